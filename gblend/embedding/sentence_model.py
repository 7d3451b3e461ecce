"""What a model of sentence-transformers does around its transformer, as its ``modules.json`` lists it.

    default prompt + text -> first max_seq_length tokens -> transformer -> pooling -> Dense, Normalize -> truncate_dim

The library itself is not needed. A module that is not implemented here is an error, because leaving it out would give
other vectors than the authors of the model have trained.
"""

import json
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any

import torch.nn.functional as F
from torch import Tensor, nn

from gblend.errors import InputError
from gblend.networks.backbones.hub import split_revision
from gblend.networks.backbones.identity import checksum_of

EARLIER_POOLINGS = {"pooling_mode_mean_tokens": "mean", "pooling_mode_cls_token": "cls"}
"""Poolings in settings of earlier versions, where the one that is used is true. Others have their name at the end."""

POOLED = "sentence_embedding"
"""The library's name of the pooled vector."""


class UnsupportedModuleError(InputError):
    """A model has a module that gblend does not implement."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SentenceModel:
    """The steps before and after the transformer."""

    prompt: str
    """Text before every text."""
    lower_case: bool
    max_tokens: int | None
    """Number of tokens that are read. None: as many as the tokenizer and the transformer allow."""
    pooling: str
    pools_prompt: bool
    """Whether the tokens of the prompt count in the pooling."""
    head: nn.Sequential
    """Modules after the pooling."""
    channels: int | None
    """Number of leading channels that are kept. None: all."""

    def describe(self) -> str:
        """Return a text that differs between models whose steps give other vectors."""
        settings = {field.name: getattr(self, field.name) for field in fields(self) if field.name != "head"}
        modules = [type(module).__name__ for module in self.head]
        return json.dumps([settings, modules, checksum_of(self.head)], sort_keys=True)


class Normalize(nn.Module):
    """Scales vectors to length 1."""

    def forward(self, vectors: Tensor) -> Tensor:
        """Map (text, channel) to the same shape."""
        return F.normalize(vectors, dim=1)


def load_sentence_model(model: str) -> SentenceModel | None:
    """Read the steps of a model on the hub or in a folder; None if it is not one of sentence-transformers."""
    modules = _read_json(model, "modules.json")
    if not modules:
        return None
    kinds = [_kind(module["type"]) for module in modules]
    if kinds[:2] != ["Transformer", "Pooling"] or modules[0]["path"] or set(kinds[2:]) - {"Dense", "Normalize"}:
        raise UnsupportedModuleError(f"the modules {', '.join(kinds)}")
    head = nn.Sequential()
    for kind, module in zip(kinds[2:], modules[2:], strict=True):
        head.extend(_dense(model, module["path"]) if kind == "Dense" else nn.Sequential(Normalize()))
    pooling = json.loads(_require_file(model, f"{modules[1]['path']}/config.json").read_text())
    transformer = _read_json(model, "sentence_bert_config.json")
    general = _read_json(model, "config_sentence_transformers.json")
    return SentenceModel(
        prompt=(general.get("prompts") or {}).get(general.get("default_prompt_name")) or "",
        lower_case=transformer.get("do_lower_case", False),
        max_tokens=transformer.get("max_seq_length"),
        pooling=_pooling_name(pooling),
        pools_prompt=pooling.get("include_prompt", True),
        head=head.eval().requires_grad_(False),
        channels=general.get("truncate_dim"),
    )


def pooling_of(model: str) -> str:
    """Return the pooling that a model names in the usual place; the mean if it names none."""
    return _pooling_name(_read_json(model, "1_Pooling/config.json"))


def _pooling_name(settings: dict[str, Any]) -> str:
    if named := settings.get("pooling_mode"):
        return named if isinstance(named, str) else "+".join(named)
    used = [name for name, value in settings.items() if name.startswith("pooling_mode_") and value is True]
    return "+".join(EARLIER_POOLINGS.get(name) or name.removeprefix("pooling_mode_") for name in used) or "mean"


def _kind(class_path: str) -> str:
    """Return the name of a class of the library, which has moved between its versions; the whole path for others."""
    return class_path.rpartition(".")[2] if class_path.startswith("sentence_transformers.") else class_path


def _dense(model: str, folder: str) -> nn.Sequential:
    """Load a linear layer and its activation."""
    from safetensors.torch import load_file

    settings = json.loads(_require_file(model, f"{folder}/config.json").read_text())
    path = settings.get("activation_function", "torch.nn.Tanh")
    activation = getattr(nn, path.rpartition(".")[2], None) if path.startswith("torch.nn.") else None
    names = {settings.get(key) or POOLED for key in ("module_input_name", "module_output_name")}
    if activation is None or names != {POOLED} or settings.get("use_residual"):
        raise UnsupportedModuleError(f"a Dense module with the settings {json.dumps(settings)}")
    linear = nn.Linear(settings["in_features"], settings["out_features"], bias=settings.get("bias", True))
    nn.ModuleDict({"linear": linear}).load_state_dict(load_file(_require_file(model, f"{folder}/model.safetensors")))
    return nn.Sequential(linear, activation())


def _read_json(model: str, name: str) -> Any:
    """Return the contents of an optional file. Without a connection, one that is not in the cache counts as missing."""
    path = _find_file(model, name, _raise_exceptions_for_connection_errors=False)
    return {} if path is None else json.loads(path.read_text())


def _require_file(model: str, name: str) -> Path:
    path = _find_file(model, name)
    if path is None:
        raise FileNotFoundError(f"it has no {name}")
    return path


def _find_file(model: str, name: str, **options: Any) -> Path | None:
    """Return a file of a model; None if it has none. The hub is asked only if the cache knows neither."""
    from huggingface_hub import try_to_load_from_cache
    from transformers.utils.hub import cached_file

    repository, revision = split_revision(model)
    path = None if Path(model).is_dir() else try_to_load_from_cache(repository, name, revision=revision)
    if path is None:
        path = cached_file(repository, name, revision=revision, _raise_exceptions_for_missing_entries=False, **options)
    return Path(path) if isinstance(path, str) else None
