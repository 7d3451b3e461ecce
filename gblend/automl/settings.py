"""``auto.json``: what a directory of `auto` began with, and what its work was made of."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from gblend.automl.upgrades import upgrade_auto_settings
from gblend.embedding.extractor import MOTION
from gblend.embedding.presets import Preset, PresetEncoder
from gblend.errors import InputError
from gblend.schemas.run import AUTO_DATA, AUTO_FILE
from gblend.storage.documents import field_values, read_object, read_optional, write_json
from gblend.storage.files import exists, is_directory, list_directory


@dataclass(frozen=True, kw_only=True, slots=True)
class AutoSettings:
    """The contents of ``auto.json``. The defaults are those of a new directory."""

    encoders: Preset = field(default_factory=dict)
    videos: str = ""
    """Root of the files of the last source."""
    sparse: bool = True
    """Whether the dataset stores bursts and excerpts."""
    loops_audio: bool = True
    """Whether short audio is repeated if the length of a clip predicts its class."""
    short_epochs: bool = True
    """Whether an epoch has fewer steps than in the recipe ``features``."""
    optional_audio: bool = True
    """Whether a model of frames and audio also predicts muted videos."""
    seeds: Sequence[int] = (0,)
    """Those of the comparison. The model does not depend on them."""
    clips: str | None = ""
    """Checksum of the clips that the runs were trained on. Empty before the first run; None if it is unknown."""
    held_out: str = ""
    """Checksum of the table of predictions as `auto` wrote it."""
    records_corrections: bool = False
    """Whether ``corrections.json`` covers the tables that were set aside."""


def read_settings(root: str) -> AutoSettings:
    """Return the settings of a directory, which may be new."""
    if not exists(f"{root}/{AUTO_FILE}"):
        return AutoSettings()
    stored = upgrade_auto_settings(read_object(f"{root}/{AUTO_FILE}"), root)
    stored["encoders"] = {name: PresetEncoder.from_json(values) for name, values in stored["encoders"].items()}
    return AutoSettings(**{name: value for name, value in stored.items() if name in AutoSettings.__dataclass_fields__})


def update_settings(root: str, **changes: Any) -> AutoSettings:
    """Change some settings of a directory, and return all."""
    settings = replace(read_settings(root), **changes)
    encoders = {name: by.to_json() for name, by in settings.encoders.items()}
    stored = read_optional(path := f"{root}/{AUTO_FILE}")  # With the keys of other releases.
    write_json(path, stored | field_values(settings) | {"encoders": encoders})
    return settings


def started_settings(root: str, chosen: Preset, *, is_chosen: bool) -> AutoSettings:
    """Return the settings with the encoders that the directory began with, or else with the chosen ones.

    Only the pre-trained models are compared, so a directory keeps their options.
    """
    if not exists(f"{root}/{AUTO_FILE}"):
        # A call that was stopped in its first step has left only the manifest.
        others = [name for name in list_directory(root) if not name.startswith((".", "clips."))]
        if others or (exists(root) and not is_directory(root)):
            raise InputError(f"{root} exists, and `gblend auto` did not make it; choose a new directory for --out")
    started = read_settings(root)
    if not started.encoders or (is_chosen and not exists(f"{root}/{AUTO_DATA}")):
        return replace(started, encoders=chosen, loops_audio=True)  # The first choice may have been unavailable.
    if is_chosen and _models(started.encoders) != _models(chosen):
        names = ", ".join(encoder for encoder, _ in _models(started.encoders).values())
        raise InputError(f"{root} began with other encoders ({names}); leave the choice out, or choose another --out")
    return started


def _models(preset: Preset) -> dict[str, tuple[str, tuple[int, ...]]]:
    return {name: (by.encoder, by.options.layers) for name, by in preset.items() if by.encoder != MOTION}
