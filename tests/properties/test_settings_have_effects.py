"""A setting changes the batch or the result, or the job says that it has no effect.

The job says so by an error, or by a warning if a release has accepted the setting. A warning is true: the result is the
same to the bit. `EXCEPTIONS` has the settings that may stay silent. Whether an effect is the right one is the subject
of ``test_window_settings.py``, ``test_transform_settings.py``, ``test_model_settings.py`` and
``test_training_settings.py``.
"""

from functools import reduce
from typing import Literal, get_args, get_origin

import pytest

from gblend.config.automatic_rules import RULES
from gblend.config.settings import setting_names
from gblend.methods.names import BUILT_IN
from tests.support.cases import share
from tests.support.setting_setups import TINY, Setup, Trials

pytestmark = [pytest.mark.in_process, pytest.mark.slow]

SECTIONS = ("input.", "model.", "optim.", "loss.", "blend.", "precise_bn")

SETTINGS = [name for name in setting_names(TINY) if name.startswith(SECTIONS) and name not in RULES]
"""``test_fitted_start.py`` and ``test_stand_in.py`` have the data on which each of the rules has an effect."""

EXCEPTIONS = {
    "blend.probes": "It decides where probes train, and promises the same weights.",
    "optim.clip_norm": "It is a limit, which the gradients may never reach.",
    "blend.weight_cap": "It is a limit, which the weights may never reach.",
    "blend.fused_floor": "It is a limit, which the weights may never reach.",
    "blend.probe_epochs": "It is a limit, which the super-epochs may never reach.",
    "blend.first_epochs": "It is a limit, which the run may never reach.",
    "blend.holdout_max_clips": "It is a limit, which the holdout set may never reach.",
    "blend.ogm_last_epoch": "It is a limit, which the run may never reach.",
    "blend.overfitting_floor": "It is a limit, which O may never reach.",
    "blend.probe_end": "The best epoch of a probe may be its last one.",
    "model.encoders.applies_to": "Its default stands for one of the other values.",
}
"""Settings that may change nothing without a word. All but the first must have an effect in their `HOMES`."""

OWN = "tests.support.setting_setups"

VALUES = {
    "input.frames": 3,
    "input.frame_step": 2,
    "input.scale_px": 20,
    "input.jitter_px": (18, 30),
    "input.crop_px": 12,
    "input.mel_frames": 24,
    "input.time_masks": (2, 8),
    "input.band_masks": (2, 8),
    "input.mixup_alpha": 0.5,
    **{f"input.transforms.{name}": f"{OWN}:halve" for name in ("rgb", "flow", "logmel", "waveform")},
    "input.transforms.other": {"a": f"{OWN}:halve"},
    **{f"model.encoders.{name}": f"{OWN}:Moments" for name in ("rgb", "flow", "logmel", "waveform")},
    "model.encoders.other": {"a": f"{OWN}:Moments"},
    "model.encoders.last_blocks": 2,
    "model.encoders.learning_rate_factor": 0.5,
    "model.encoders.size_px": 16,
    "model.encoders.applies_to": "loaded",
    "model.visual_depth": 18,
    "model.visual_layers": (1, 2, 1),
    "model.visual_residual": "bottleneck",
    "model.visual_width": 3,
    "model.visual_grid": 2,
    "model.visual_pooling": "max",
    "model.visual_batch_norm_eps": 0.1,
    "model.visual_weights": "ROOT/weights.pt",
    "model.audio_depth": 18,
    "model.audio_layers": (1, 2, 1),
    "model.audio_residual": "bottleneck",
    "model.audio_width": 12,
    "model.audio_weights": "ROOT/weights.pt",
    "model.tensor_width": 6,
    "model.tensor_dropout": (0.2, 0.4),
    "model.fusion": "lmf",
    "model.mid_stages": 1,
    "model.se_reduction": 2,
    "model.nl_reduction": 4,
    "model.lmf_rank": 2,
    "model.token_layers": 1,
    "model.token_heads": 2,
    "model.fused_layers": 1,
    "model.fused_hidden": 12,
    "model.fused_projection": 6,
    "model.fused_dropout": 0.3,
    "model.unimodal_dropout": 0.3,
    "precise_bn_iters": 1,
    "optim.learning_rate": 0.03,
    "optim.momentum": 0.5,
    "optim.weight_decay": 0.05,
    "optim.milestones": (1,),
    "optim.warmup_epochs": 0.75,
    "optim.clip_norm": 0.01,
    "loss.label_smoothing": 0.2,
    "loss.class_weights": "balanced",
    "loss.callable": f"{OWN}:squared_error",
    "blend.holdout_share": 0.34,
    "blend.train_on": "rest",
    "blend.holdout_max_clips": 6,
    "blend.holdout_seed": 1,
    "blend.first_epochs": 3,
    "blend.next_epochs": 2,
    "blend.shrinkage": 0.5,
    "blend.smoothing": 0.5,
    "blend.weight_cap": 0.34,
    "blend.fused_floor": 0.95,
    "blend.fixed_weights": (0.5, 0.1, 0.4),
    "blend.probes": "sequential",
    "blend.probe_epochs": 1,
    "blend.probe_fraction": 0.5,
    "blend.refit_epochs": 1,
    "blend.ogm_alpha": 0.9,
    "blend.ogm_last_epoch": 0,
    "blend.ogm_noise": 0.0,
    "blend.refit_on": "val",
    "blend.pareto_gain": 2.0,
    "blend.teacher_strength": 1.0,
}
"""The value that a setting is changed to. A setting with a list of choices needs none, and gets each of them."""


def media(*modalities: str, method: str = "equal", **settings) -> Setup:
    method = f"uni:{modalities[0]}" if len(modalities) == 1 else method
    return Setup(data="media", method=method, settings={"modalities": modalities, "batch_size": 3, **dotted(settings)})


def features(method: str = "equal", data: str = "features", **settings) -> Setup:
    return Setup(data=data, method=method, settings={"modalities": ("a", "b"), **dotted(settings)})


def dotted(settings: dict) -> dict:
    """Return the settings by their whole names, given the last part of each. A modality names its encoder."""
    whole = {name.rpartition(".")[2]: name for name in setting_names(TINY) if ".transforms." not in name}
    encoders = {name: f"transformers:ROOT/{settings[name]}" for name in settings.keys() & {"rgb", "waveform"}}
    return {whole[name]: value for name, value in (settings | encoders).items()}


SUPER_EPOCHS = {"epochs": 4, "first_epochs": 2, "next_epochs": 1, "schedule": "constant"}

SETUPS = {
    "rgb": media("rgb", mel_alignment="clip"),
    "flow": media("flow"),
    "one frame": media("rgb", frames=1),
    "logmel": media("logmel"),
    "exact logmel": media("logmel", mel_alignment="exact"),
    "r2plus1d": media("rgb", visual_block="r2plus1d"),
    "mid": media("rgb", "logmel", fusion="mid"),
    "weights": media("rgb", visual_weights="ROOT/weights.pt"),
    "init": features(init="ROOT/source"),
    "image model": media("rgb", rgb="dinov2"),
    "video model": media("rgb", rgb="videomae", frames=4),
    "AST": media("waveform", waveform="ast", mel_alignment="clip"),
    "Whisper": media("waveform", waveform="whisper"),
    "wav2vec 2.0": media("waveform", waveform="wav2vec2", mel_alignment="exact"),
    "frozen": media("rgb", "waveform", method="ogm-ge", rgb="dinov2", waveform="ast", trained="none"),
    "multi-label": features(data="multi-label"),
    "without val": features(data="without val"),
    "groups": features(data="groups", holdout_share=0.25),
    "mlp": features(tensor_encoder="mlp", fused_layers=0),
    "no encoder": features(tensor_encoder="none"),
    "steps": features(schedule="step", milestones=(2,), epochs=3),
    **{fusion: features(fusion=fusion) for fusion in ("se-gate", "nl-gate", "lmf", "tokens")},
    **{method: features(method) for method in BUILT_IN},
    "online": features("online", **SUPER_EPOCHS),
    "one super-epoch": features("online", epochs=2),
    "tracked": features("tracked", **SUPER_EPOCHS),
    "probe-free": features("probe-free", **SUPER_EPOCHS, track_since="start", encoder_rates="weighted"),
    "overfitting": features("tracked", **SUPER_EPOCHS | {"epochs": 8, "first_epochs": 7}, learning_rate=0.5),
    "fixed": features("fixed", fixed_weights=(0.2, 0.3, 0.5)),
    "ogm-ge": features("ogm-ge", epochs=2),
    "mmpareto without encoders": features("mmpareto", tensor_encoder="none"),
    "linear+equal": features("linear+equal", tensor_encoder="mlp"),
}

HOMES = {
    "rgb": "input.frame input.scale input.jitter input.crop input.flip input.transforms.rgb model.encoders.rgb "
    "model.visual",
    "flow": "input.transforms.flow model.encoders.flow precise_bn",
    "logmel": "input.mel input.time_masks input.band_masks input.transforms.logmel model.encoders.logmel model.audio",
    "r2plus1d": "model.r2plus1d",
    "mid": "model.mid",
    "weights": "model.encoders.applies_to",
    "image model": "model.encoders.size_px model.encoders.last_blocks",
    "video model": "model.encoders.trained",
    "AST": "model.encoders.learning_rate_factor",
    "Whisper": "model.encoders.whisper input.transforms.waveform model.encoders.waveform",
    "multi-label": "loss.multi_label",
    "without val": "blend.train_on",
    "groups": "blend.holdout_by",
    "mlp": "model.tensor_dropout",
    "steps": "optim.milestones",
    "se-gate": "model.se_",
    "nl-gate": "model.nl_",
    "lmf": "model.lmf",
    "tokens": "model.token",
    "online": "blend.probes blend.probe_epochs blend.probe_fraction blend.staleness blend.reuse",
    "tracked": "blend.first blend.next blend.track blend.measure blend.generalization blend.overfitting "
    "blend.shrinkage blend.smoothing blend.weight_cap blend.fused_floor",
    "overfitting": "blend.probe_end",
    "fixed": "blend.fixed blend.encoder_rates",
    "ogm-ge": "blend.ogm blend.rivals",
    "mmpareto": "blend.pareto",
    "umt": "blend.teacher",
    "linear+equal": "blend.refit_on",
}
"""By setup, how the names of the settings begin that must have an effect there. All others have one in ``equal``."""


def values_of(setting: str, setup: Setup) -> list:
    """Return the values of a setting that differ from the setup's, and from the default."""
    *sections, name = setting.split(".")
    field = reduce(getattr, sections, TINY).__dataclass_fields__[name]
    assert setting in VALUES or get_origin(field.type) is Literal, f"add {setting} to VALUES"
    values = [VALUES[setting]] if setting in VALUES else get_args(field.type)
    return [value for value in values if value not in (field.default, setup.settings.get(setting))]


def home_of(setting: str) -> str:
    return next((setup for setup, starts in HOMES.items() if setting.startswith(tuple(starts.split()))), "equal")


@pytest.fixture(scope="module")
def trials(tmp_path_factory):
    return Trials(tmp_path_factory.mktemp("settings"))


COMPARED_EXACTLY = """
    input.frames input.frame_step input.frame_sampling input.scale_px input.jitter_px input.crop_px input.crop
    input.mel_frames input.mel_alignment input.flip input.time_masks input.band_masks input.mixup_alpha
    input.transforms.rgb input.transforms.flow input.transforms.logmel input.transforms.waveform input.transforms.other
    model.visual_block model.visual_depth model.visual_layers model.visual_residual model.visual_width model.visual_grid
    model.r2plus1d_middle model.audio_stem model.audio_depth model.audio_layers model.audio_residual model.audio_width
    model.tensor_encoder model.tensor_width model.fusion model.se_reduction model.nl_reduction model.lmf_rank
    model.token_layers model.fused_layers model.fused_hidden model.fused_projection
    model.encoders.rgb model.encoders.waveform
    model.encoders.trained model.encoders.last_blocks model.encoders.learning_rate_factor
    optim.name optim.learning_rate optim.momentum optim.weight_decay optim.schedule optim.milestones optim.warmup_epochs
    optim.clip_norm loss.label_smoothing loss.class_weights loss.callable loss.multi_label
    blend.holdout_share blend.holdout_max_clips blend.first_epochs blend.next_epochs blend.track_since blend.measure
    blend.encoder_rates blend.generalization_discount blend.overfitting_floor blend.shrinkage blend.smoothing
    blend.weight_cap blend.fused_floor blend.scale blend.fixed_weights blend.staleness blend.probe_epochs
""".split()  # noqa: SIM905
"""The other four files compare these with a reference in every run of the tests, so a few of them are enough here."""


@pytest.mark.parametrize(
    "setting", [*(name for name in SETTINGS if name not in COMPARED_EXACTLY), *share(COMPARED_EXACTLY, 3)]
)
def test_every_setting_has_an_effect_where_it_belongs(setting, trials):
    setup = SETUPS[home_of(setting)]
    changed = trials.outcome(setup, {setting: values_of(setting, setup)[0]})
    assert not changed.refusal
    assert not changed.warns_of(setting)
    assert (changed.result == trials.unchanged(setup).result) == (setting == "blend.probes")


CASES = [
    (name, setting, value) for name in SETUPS for setting in SETTINGS for value in values_of(setting, SETUPS[name])
]


@pytest.mark.parametrize(
    ("name", "setting", "value"),
    [*share(CASES, 7), ("mmpareto without encoders", "blend.rivals", "former")],
    ids=str,
)
def test_a_setting_changes_the_result_or_the_job_says_that_it_has_no_effect(name, setting, value, trials):
    changed = trials.outcome(SETUPS[name], {setting: value})
    is_same = changed.result == trials.unchanged(SETUPS[name]).result
    if changed.refusal:
        assert "\n" not in changed.refusal
    elif changed.warns_of(setting):
        assert is_same
    else:
        assert not is_same or setting in EXCEPTIONS


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        ("AST", {"input.time_masks": (2, 8), "input.band_masks": (2, 8), "model.encoders.whisper_padding": "none"}),
        ("Whisper", {"input.mel_frames": 24, "input.flip": "horizontal", "model.audio_width": 12}),
        ("image model", {"model.visual_width": 3, "model.fusion": "lmf", "input.mel_alignment": "exact"}),
        ("logmel", {"input.band_masks": (2, 1), "input.crop_px": 12, "loss.multi_label": "mean"}),
        ("equal", {"model.lmf_rank": 2, "model.tensor_dropout": (0.2, 0.4), "blend.shrinkage": "noise"}),
        ("equal", {"blend.holdout_by": "video"}),
        ("ogm-ge", {"blend.refit_epochs": 1, "blend.first_epochs": 1, "blend.train_on": "rest"}),
        ("mmpareto without encoders", {"blend.scale": "heads", "blend.pareto_gain": 2.0, "model.tensor_width": 6}),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_settings_that_releases_have_ignored_in_silence_get_a_warning(name, changes, trials):
    changed = trials.outcome(SETUPS[name], changes)
    assert [setting for setting in changes if not changed.warns_of(setting)] == []
    assert changed.result == trials.unchanged(SETUPS[name]).result
