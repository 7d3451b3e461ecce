"""Finds the `DataBasis` of begun work: the one that gives its ``data_fingerprint`` on the dataset as it is now.

Since 0.16.0, ``data.json`` names it. Work of earlier releases tells only its fingerprint for certain, so the bases that
these releases may have had are tried.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import combinations, product

from gblend.config import TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.config.roles import Role, names_with
from gblend.config.settings import Settings, flatten_settings, with_defaults
from gblend.config.versions import upgrade_settings
from gblend.data.clip_index import resolve_modalities
from gblend.data.run_clips import open_run_clips
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.data.run_source import open_source, stores_alike
from gblend.errors import InputError
from gblend.runs.identity.dataset_location import DatasetLocation, read_location
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.features import DEFAULT_H264_CRF, VISUAL
from gblend.schemas.run import INPUTS_FILE
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.documents import read_object
from gblend.storage.files import exists
from gblend.storage.tensor_specs import is_shortened, specs_of_all_rows

CLIP_SETTINGS = (*names_with(TrainConfig, Role.HOLDOUT), "blend.train_on")
"""Settings that decide the clips in a fingerprint, besides the annotations."""

MOST_ADDED = 2
"""If the modalities of work are unknown, at most this many are taken to have been added since it began."""


def find_basis(directory: str, stored: Settings, data: str, *, annotations_file: str) -> DataBasis | None:
    """Return the basis of the run or search with these stored settings; None if the dataset has other clips now."""
    location, info = read_location(directory, stored), read_dataset_info(data)
    settings = flatten_settings(with_defaults(upgrade_settings(stored, has_multi_label=False)))
    chosen = {name: settings[name] for name in CLIP_SETTINGS}
    config = TrainConfig(name="", annotations_file=annotations_file).with_settings(chosen)
    if location.basis is None:
        candidates = _former_bases(directory, location, config, data, info)
    else:
        candidates = [(location.basis, [location.basis.features])]
    for basis, versions in candidates:
        with suppress(InputError):  # The dataset cannot be read in that way. The job reports what its own way lacks.
            source = open_source(data, config, begun=basis)
            features = [each for each in versions if stores_alike(each, info.features, source.basis.modalities)]
            fingerprints = open_run_clips(source, config, features=features).fingerprints if features else []
            if stored.get("data_fingerprint") in fingerprints:
                return replace(basis, features=features[fingerprints.index(stored["data_fingerprint"])])
    return None


def _former_bases(
    directory: str, location: DatasetLocation, config: TrainConfig, data: str, info: DatasetInfo
) -> Iterator[tuple[DataBasis, list[FeatureSpec]]]:
    """Yield what work of a release up to 0.15.0 may have had, today's values first, each with all possible features."""
    features, modalities = _former_features(info.features), tuple(config.modalities or location.checksums)
    if exists(path := f"{directory}/{INPUTS_FILE}"):
        inputs = RunDatasetInfo.from_json(read_object(path), what=path)
        features, modalities = [inputs.features], inputs.modalities
    default = resolve_modalities(info, ())
    choices = [modalities] if modalities else _subsets(default, fewest=max(1, len(default) - MOST_ADDED))
    for read in choices:
        has_tensors = not {*read} <= {*info.features.modalities}
        for counts_removed in (False, True) if has_tensors else (False,):
            columns = info.columns | (specs_of_all_rows(data, info) if counts_removed else {})
            long = [name for name in read if name in columns and is_shortened(columns[name])]
            present = tuple(name for name in long if not columns[name].averaged)
            for sampled in dict.fromkeys([present, *_subsets(long)]):
                basis = DataBasis(
                    modalities=tuple(read), features=info.features, counts_removed=counts_removed, sampled=sampled
                )
                yield basis, features


def _former_features(present: FeatureSpec) -> list[FeatureSpec]:
    """Return the features before some modalities were added, whose settings were then today's or the defaults."""
    default, versions = FeatureSpec(), {}
    for modalities in _subsets(present.modalities):
        added = [name for name in present.modalities if name not in modalities]
        former = {
            "rgb": [replace(present.rgb, codec=default.rgb.codec, h264_crf=DEFAULT_H264_CRF)],
            "flow": [default.flow, replace(default.flow, preset="fast")],
            "logmel": [default.logmel],
            "waveform": [default.waveform],
        }
        if VISUAL.isdisjoint(modalities):  # The first frames may have brought another size.
            former["rgb"].append(replace(former["rgb"][0], short_side_px=default.rgb.short_side_px, fixed_size_px=None))
        for specs in product(*([getattr(present, name), *former[name]] for name in added)):
            with suppress(InputError):  # No dataset had this combination.
                version = replace(present, modalities=modalities, **dict(zip(added, specs, strict=True)))
                versions.setdefault(json.dumps(version.to_json()), version)
    return list(versions.values())


def _subsets(names: Sequence[str], *, fewest: int = 0) -> list[tuple[str, ...]]:
    """Return the subsets of some names, the largest first.

    >>> _subsets("ab")
    [('a', 'b'), ('a',), ('b',), ()]
    """
    return [subset for size in range(len(names), fewest - 1, -1) for subset in combinations(names, size)]
