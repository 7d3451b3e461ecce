"""Versions of stored settings, and the one function that upgrades them.

``config.json``, ``search.json`` and ``best.json`` name the version whose defaults their work began with:

    1   releases before 0.2.0
    2   0.2.0: the recipe ``features`` has other models, and V has a limit
    3   the loss of a multi-label task is a sum over classes
    4   ``ogm-ge`` and ``mmpareto`` follow their authors' code, and ``train`` defaults to ``equal``
    5   ``paper-r3d50`` pools after the stem of its visual encoders, and ``init`` brings no augmentation;
        ``blend.encoder_rates`` also applies above the fusion ``mid``
    6   fitted heads keep their features in training, and their model may be the one that a run keeps; the forward pass
        decides the last blocks; windows suit the encoders; other heads stand in for a fused head that lacks a modality
    7   ``small-cpu`` and ``demo`` have another fused head, and a wider encoder of log-mel; the rules of
        version 6 are settings, and other heads stand in only if they beat the fused head
    8   ``small-cpu`` and ``demo`` have precise BatchNorm; the dropout of a fused head follows its projection
    9   each pass of an epoch draws its own windows
    10  the first layer of a pre-trained encoder of flow trains if its kernels are equal; a frame from a segment comes
        with the flow that begins at it; the weights of ``stack`` may have a sum below 1
    11  an untrained head that is far worse than guessing starts its estimate from guessing; ``paper-r3d50`` has precise
        BatchNorm
    12  ``stack`` predicts in place of a fused head that estimates have hardly trained
    13  ``epic-csn152`` holds out videos

When a default changes what is trained, raise `VERSION` and add the former value to `former_defaults`. An automatic
rule gets a row in `gblend.config.automatic_rules` instead.
"""

from functools import reduce
from operator import attrgetter, getitem
from typing import Any

from gblend.config.automatic_rules import HARDLY_TRAINED, RULES
from gblend.config.model_config import AUDIO_WIDTH, POOLING
from gblend.config.settings import Settings, flatten_settings, nest_settings, setting_names, with_defaults
from gblend.config.train_config import TrainConfig
from gblend.errors import InputError
from gblend.storage.urls import without_signatures

VERSION = 13

VERSION_KEY = "settings_version"

MULTI_LABEL_LOSS, HOLDOUT_LIMIT = "loss.multi_label", "blend.holdout_max_clips"
HOLDOUT_BY = "blend.holdout_by"
RIVALS = "blend.rivals"
PRECISE_BN = "precise_bn_iters"

BASE_RECIPE = "base_recipe"
"""This key identifies no work, because the settings derived from it do.
Up to version 3, ``name`` stood for it."""

FEATURES_OF_VERSION_1 = {
    "min_epoch_steps": 0,
    "model.tensor_encoder": "conv",
    "model.tensor_width": 64,
    "model.tensor_dropout": (0.0, 0.0),
    "model.fused_layers": 2,
    "model.fused_dropout": 0.5,
    "optim.learning_rate": 1e-3,
    "blend.holdout_share": 0.2,
    "blend.refit_epochs": 2,
    "predict_by": "stack",
}
"""Settings in which the recipe ``features`` differed from today's."""

SAME_POOLING = ("small-cpu", "demo", "features", "ogm-resnet18")
"""Recipes whose pooling has not changed. Any other name may hide ``paper-r3d50``."""

SMALL_MODEL_OF_VERSION_6 = {
    AUDIO_WIDTH: 8,
    "model.fused_projection": 0,
    "model.fused_layers": 2,
    "model.fused_hidden": 64,
}
"""Settings in which ``small-cpu`` and ``demo`` differed from today's. They are the defaults of `ModelConfig`."""

SAME_MODEL = ("features", "pretrained", "paper-r3d50", "ogm-resnet18")
"""Recipes that version 7 has not changed. Any other name may hide ``small-cpu``."""

LARGE_DATASET_RECIPES = ("kinetics-r3d50", "audioset-r3d50", "epic-csn152")
"""Variants of ``paper-r3d50`` since 0.16.0. A ``name`` that users gave their own settings does not stand for them."""


ALWAYS_HASHED = frozenset(
    [
        "name",
        "modalities",
        "fold",
        "annotations_file",
        "epochs",
        "patience",
        "batch_size",
        "precision",
        "micro_batches",
        "batch_norm",
        "missing",
        "modality_dropout",
        "input.frames",
        "input.frame_step",
        "input.scale_px",
        "input.jitter_px",
        "input.crop_px",
        "input.mel_frames",
        "input.mel_alignment",
        "input.flip",
        "input.time_masks",
        "input.band_masks",
        "model.visual_block",
        "model.visual_depth",
        "model.visual_layers",
        "model.visual_residual",
        "model.visual_width",
        "model.visual_grid",
        "model.visual_weights",
        "model.r2plus1d_middle",
        "model.audio_stem",
        "model.audio_depth",
        "model.audio_layers",
        "model.audio_residual",
        "model.audio_width",
        "model.audio_weights",
        "model.encoders.rgb",
        "model.encoders.flow",
        "model.encoders.logmel",
        "model.encoders.waveform",
        "model.encoders.other",
        "model.encoders.trained",
        "model.encoders.last_blocks",
        "model.encoders.learning_rate_factor",
        "model.encoders.size_px",
        "model.fusion",
        "model.mid_stages",
        "model.se_reduction",
        "model.nl_reduction",
        "model.lmf_rank",
        "model.token_layers",
        "model.token_heads",
        "model.fused_hidden",
        "model.fused_dropout",
        "optim.name",
        "optim.learning_rate",
        "optim.momentum",
        "optim.weight_decay",
        "optim.schedule",
        "optim.milestones",
        "optim.warmup_epochs",
        "optim.clip_norm",
        "blend.holdout_share",
        "blend.holdout_max_clips",
        "blend.holdout_seed",
        "blend.first_epochs",
        "blend.next_epochs",
        "blend.measure",
        "blend.probe_end",
        "blend.generalization_discount",
        "blend.overfitting_floor",
        "blend.shrinkage",
        "blend.smoothing",
        "blend.weight_cap",
        "blend.fused_floor",
        "blend.scale",
        "blend.fixed_weights",
        "blend.probes",
        "blend.staleness",
        "blend.probe_epochs",
        "blend.probe_fraction",
        "blend.reuse",
        "blend.start",
        "blend.refit_epochs",
        "blend.ogm_alpha",
        "blend.refit_on",
        "blend.pareto_gain",
        "blend.teacher_strength",
        "loss.label_smoothing",
        "loss.class_weights",
        "loss.callable",
        "later",
        "predict_by",
        "measure_by",
    ]
)
"""The settings that existed when hashes first named directories. Add none: others count unless at their default."""

HASHED_TOGETHER = tuple(f"input.transforms.{name}" for name in ("rgb", "flow", "logmel", "waveform", "other"))
"""Stored hashes have all of these settings if any differs from its default."""

NEVER_HASHED = (BASE_RECIPE, MULTI_LABEL_LOSS, RIVALS, *RULES)
"""All runs in a directory share these settings, also if they have former values."""


def settings_to_hash(config: TrainConfig) -> dict[str, Any]:
    """Return the nested settings whose hash names a directory. A new setting at its default leaves it as it is."""
    default = type(config)(name="")
    names = setting_names(config)
    changed = {name for name in names if attrgetter(name)(config) != attrgetter(name)(default)}
    if not changed.isdisjoint(HASHED_TOGETHER):
        changed.update(HASHED_TOGETHER)
    hashed = (ALWAYS_HASHED | changed).difference(NEVER_HASHED)
    values = config.to_json()
    settings: dict[str, Any] = {}
    for path in (name.split(".") for name in names if name in hashed):
        section = reduce(lambda parent, key: parent.setdefault(key, {}), path[:-1], settings)
        section[path[-1]] = reduce(getitem, path, values)
    return settings


def base_recipe_of(stored: Settings) -> str:
    """Return the built-in recipe that stored settings derive from, or their name if they tell none.

    >>> base_recipe_of({"name": "demo"}), base_recipe_of({"name": "kinetics-r3d50"})
    ('demo', '')
    """
    recipe = stored.get(BASE_RECIPE, stored.get("name", ""))
    # Work without this setting is older than the recipes, and its release has taken the name for the recipe.
    is_older = "data_fingerprint" in stored and "epoch_passes" not in stored
    return "" if recipe in LARGE_DATASET_RECIPES and (is_older or BASE_RECIPE not in stored) else recipe


def version_of(stored: Settings) -> int:
    """Return the version of complete stored settings. Versions 1 and 2 wrote no number, and differ in their keys.

    >>> version_of({"settings_version": 3}), version_of({"epochs": 3})
    (3, 1)
    """
    if VERSION_KEY not in stored:
        return 2 if {"model.tensor_encoder", HOLDOUT_LIMIT} <= flatten_settings(stored).keys() else 1
    version = stored[VERSION_KEY]
    if not isinstance(version, int) or not 1 <= version <= VERSION:
        raise InputError(f"{VERSION_KEY} is {version!r}, and this gblend reads 1 to {VERSION}; upgrade gblend")
    return version


def former_defaults(version: int, *, recipe: str, has_multi_label: bool) -> dict[str, Any]:
    """Return, by dotted name, the defaults of a version that a recipe no longer has, and its automatic rules.

    >>> former = former_defaults(2, recipe="features", has_multi_label=True)
    >>> former["loss.multi_label"], former["stand_in"]
    ('mean', 'never')
    """
    former: dict[str, Any] = {}
    if version < 2:
        former |= {HOLDOUT_LIMIT: 0, **(FEATURES_OF_VERSION_1 if recipe == "features" else {})}
    if version < 3 and has_multi_label:
        former[MULTI_LABEL_LOSS] = "mean"
    if version < 4:
        former[RIVALS] = "former"
    if version < 5 and recipe not in SAME_POOLING:
        former[POOLING] = "auto"
    if version < 11 and recipe == "paper-r3d50":
        former[PRECISE_BN] = 0
    if version < 13 and recipe == "epic-csn152":
        former[HOLDOUT_BY] = "group"
    return former | former_rules(version) | former_model(version, recipe=recipe)


def former_rules(version: int) -> dict[str, Any]:
    """Return the part of `former_defaults` that controls automatic rules. Work of that version had no other values."""
    return {
        name: rule.former[min(last for last in rule.former if last >= version)]
        for name, rule in RULES.items()
        if version <= max(rule.former)
    }


def rules_to_repeat(stored: Settings) -> dict[str, Any]:
    """Return the rules for new work with the settings of stored work: today's, unless a flag has chosen others."""
    defaults = flatten_settings(with_defaults({}))
    values = defaults | flatten_settings(stored)
    former = former_rules(version_of(stored))
    chosen = [name for name, rule in RULES.items() if rule.has_flag and values[name] != former.get(name)]
    chosen += [HARDLY_TRAINED] if names_fused(stored) else []
    return {name: values[name] if name in chosen else defaults[name] for name in RULES}


def names_fused(stored: Settings) -> bool:
    """Whether the user has given ``predict_by fused`` for stored work. Earlier releases did not store that."""
    is_kept = stored.get(HARDLY_TRAINED) == "kept" and stored.get("predict_by") == "fused"
    return is_kept and HARDLY_TRAINED not in former_rules(version_of(stored))


def former_model(version: int, *, recipe: str) -> dict[str, Any]:
    """Return the part of `former_defaults` in which ``small-cpu`` differed: its model, and precise BatchNorm."""
    former = dict(SMALL_MODEL_OF_VERSION_6) if version < 7 and recipe not in SAME_MODEL else {}
    if version < 8:
        former[PRECISE_BN] = 0
    return former


def upgrade_settings(stored: Settings, *, has_multi_label: bool) -> dict[str, Any]:
    """Return stored settings, nested, with their version and its former defaults.

    Other settings have their defaults.

    >>> upgraded = upgrade_settings({"name": "demo", "blend": {"probe_pass": "spread"}}, has_multi_label=False)
    >>> upgraded["blend"], upgraded["base_recipe"], upgraded["settings_version"]
    ({'holdout_max_clips': 0, 'rivals': 'former'}, 'demo', 1)
    """
    version = version_of(stored)
    upgraded = nest_settings(stored)
    flat = flatten_settings(stored)
    recipe = upgraded[BASE_RECIPE] = base_recipe_of(flat)
    former = former_defaults(version, recipe=recipe, has_multi_label=has_multi_label)
    implied = {name: list(v) if isinstance(v, tuple) else v for name, v in former.items() if name not in flat}
    upgraded.get("blend", {}).pop("probe_pass", None)  # It decided where probes train, which changes no result.
    for name in ("model.visual_weights", "model.audio_weights"):  # Earlier releases stored the signatures of links.
        if isinstance(flat.get(name), str):
            implied[name] = without_signatures(flat[name])
    return nest_settings({**upgraded, **implied, **former_rules(version), VERSION_KEY: version})


def unchosen_settings(stored: Settings) -> dict[str, Any]:
    """Return the settings that the version of stored work did not offer, or that only its recipe had left off.

    The work keeps their former values.
    """
    kept = flatten_settings(upgrade_settings(stored, has_multi_label=True))
    first_versions = {MULTI_LABEL_LOSS: 3, RIVALS: 4, PRECISE_BN: 8}
    if kept[BASE_RECIPE] == "paper-r3d50" and flatten_settings(stored).get(PRECISE_BN) == 0:
        first_versions[PRECISE_BN] = 11
    return {name: kept[name] for name, since in first_versions.items() if kept[VERSION_KEY] < since}


def changed_defaults(begun: Settings, *, has_multi_label: bool) -> dict[str, Any]:
    """Return the settings whose defaults have changed since work with these upgraded, flat settings began.

    They have the values of that work. ``begun`` lacks a part of the model if its method had its own value for it.
    """
    former = former_defaults(begun[VERSION_KEY], recipe=begun[BASE_RECIPE], has_multi_label=has_multi_label)
    # Releases that wrote no version may have continued the work of an earlier one, without a limit on V.
    names = [*former, HOLDOUT_LIMIT] if begun.get(HOLDOUT_LIMIT) == 0 else former
    model = former_model(begun[VERSION_KEY], recipe=begun[BASE_RECIPE])
    model |= {PRECISE_BN: 0} if PRECISE_BN in former else {}
    return model | {name: begun[name] for name in names if name in begun}
