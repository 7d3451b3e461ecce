"""Translate the names of parameters between versions of transformers.

A new version may rename the parameters of a model, as 5.18 did for DINOv2. The files on the hub keep their published
names, and every version converts these when it loads them. So the published names lead from one version to another.
"""

from collections.abc import Mapping
from copy import deepcopy
from importlib import import_module
from typing import Any

from torch import Tensor, nn


def library_model(network: nn.Module) -> tuple[str, Any] | None:
    """Return the outermost model of transformers in a network, after the prefix of its parameters' names."""
    for path, module in network.named_modules():
        if type(module).__module__.startswith("transformers.") and hasattr(module, "from_pretrained"):
            return f"{path}." if path else "", module
    return None


def published_names(network: nn.Module) -> dict[str, str]:
    """Return the published name of every parameter that this version of transformers has renamed, by its name here.

    transformers has no public function for this. `save_pretrained` calls the same one.
    """
    if (found := library_model(network)) is None:
        return {}
    prefix, model = found
    state = model.state_dict()
    names = {id(value): name for name, value in state.items()}
    published = import_module("transformers.core_model_loading").revert_weight_conversion(model, dict(state))
    pairs = ((names[id(value)], name) for name, value in published.items() if id(value) in names)
    return {prefix + here: prefix + there for here, there in sorted(pairs) if here != there}


def with_current_names(
    network: nn.Module, state: Mapping[str, Tensor], published: Mapping[str, str]
) -> Mapping[str, Tensor]:
    """Return the state that another version of transformers gave a network, as this version names it.

    ``published`` is what `published_names` returned then. What cannot be translated is left out, never initialized.
    """
    if (found := library_model(network)) is None:
        return state
    (prefix, model), expected = found, network.state_dict().keys()
    stored = {published.get(name, name).removeprefix(prefix): value for name, value in state.items()}
    converted, report = type(model).from_pretrained(
        None, config=deepcopy(model.config), state_dict=stored, output_loading_info=True
    )
    loaded = (item for item in converted.state_dict().items() if item[0] not in report["missing_keys"])
    return {prefix + name: value for name, value in loaded if prefix + name in expected}
