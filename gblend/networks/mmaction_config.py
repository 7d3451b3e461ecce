"""Read the configuration that MMAction2 stores in a checkpoint. It is Python source, which is parsed and never run.

It has what the tensors do not show: the eps of BatchNorm, strides, pooling, and the normalization of frames. Names and
defaults are those of MMAction2 0.24 and 1.2 (open-mmlab/mmaction2, ``mmaction/models/backbones``).
"""

import ast
from collections.abc import Mapping
from typing import Any

PLAIN_RESNET: Mapping[str, Any] = {
    "style": "pytorch",
    "strides": (1, 2, 2, 2),
    "spatial_strides": (1, 2, 2, 2),
    "dilations": (1, 1, 1, 1),
    "conv1_stride_s": 2,
    "conv1_stride_t": 1,
    "pool1_stride_s": 2,
    "pool1_stride_t": 1,
    "with_pool2": False,
}
"""The arguments of MMAction2's backbones that change no tensor's shape, with the values that gblend's trunks have."""

BACKBONE_DEFAULTS: Mapping[str, Mapping[str, Any]] = {
    "ResNet": {},
    "ResNet3d": {"temporal_strides": (1, 1, 1, 1), "with_pool2": True},
    "ResNet3dCSN": {"temporal_strides": (1, 2, 2, 2), "with_pool2": True, "norm_cfg": {"eps": 1e-3}},
}
"""The backbones that can equal a trunk, with the defaults in which they may differ from it."""


def parse_config(text: str) -> dict[str, Any]:
    """Return the variables of a configuration. Lists become tuples, and values that are no literals None.

    >>> parse_config("model = dict(mean=[1, 2], head=print('not run'))")
    {'model': {'mean': (1, 2), 'head': None}}
    """
    try:
        statements = ast.parse(text).body
    except (SyntaxError, ValueError, RecursionError):  # The caller then logs that it has no configuration.
        return {}
    return {
        statement.targets[0].id: _value(statement.value)
        for statement in statements
        if isinstance(statement, ast.Assign) and isinstance(statement.targets[0], ast.Name)
    }


def _value(node: ast.expr) -> Any:
    match node:
        case ast.Constant(value=value):
            return value
        case ast.List(elts=items) | ast.Tuple(elts=items):
            return tuple(map(_value, items))
        case ast.Call(func=ast.Name(id="dict"), keywords=keywords):
            return {keyword.arg: _value(keyword.value) for keyword in keywords}
        case _:
            return None


def section(config: Mapping[str, Any], *keys: str) -> Mapping[str, Any]:
    """Return a nested dictionary of a configuration; empty if there is none."""
    for key in keys:
        value = config.get(key)
        config = value if isinstance(value, Mapping) else {}
    return config


def with_backbone_defaults(backbone: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments of a backbone, with the `BACKBONE_DEFAULTS` of its type."""
    kind = str(backbone.get("type")).rpartition(".")[2]  # A type may have the scope ``mmaction.``.
    return {**BACKBONE_DEFAULTS.get(kind, {}), **backbone, "type": kind}


def backbone_differences(backbone: Mapping[str, Any], *, temporal_strides: tuple[int, ...]) -> tuple[str, ...]:
    """Return the arguments of a backbone with which it computes something else than a trunk with the same tensors.

    >>> backbone_differences(with_backbone_defaults({"type": "ResNet3d"}), temporal_strides=(1, 2, 2, 2))
    ('with_pool2=True', 'temporal_strides=(1, 1, 1, 1)')
    """
    if backbone["type"] not in BACKBONE_DEFAULTS:
        return (f"type={backbone['type']!r}",)
    ours = {**PLAIN_RESNET, "temporal_strides": temporal_strides}
    return tuple(f"{name}={backbone[name]!r}" for name, value in ours.items() if backbone.get(name, value) != value)
