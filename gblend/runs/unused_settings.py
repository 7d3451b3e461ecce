"""Which settings can have no effect on the runs of a job, and what the runs lack for them.

Releases have accepted these settings, so they get a warning and no error (`gblend.api.settings.unused_warnings`).
Custom methods and fusions get the whole configuration, and count as readers of all settings of their kind. A limit
that is never reached, and a value that means the same as the default, are not detected.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from gblend.config import TrainConfig
from gblend.config.automatic_rules import idle_rules
from gblend.config.model_config import FINE_TUNING
from gblend.methods import Method, RunSpec, find_method, is_custom, with_needed_runs
from gblend.methods.average import Average
from gblend.methods.base import Unimodal
from gblend.methods.mmpareto import MMParetoMethod
from gblend.methods.own_settings import SETTINGS, with_own_settings
from gblend.methods.planning import METHOD_SETTINGS, ignored_by_solver
from gblend.schemas.features import STORED_MODALITIES

Unused = Iterator[tuple[Iterable[str], str]]
"""Names of settings, each group with the end of the sentence "It has no effect ..."."""

VISUAL_TRUNK = [name for name in SETTINGS if name.startswith(("model.visual_", "model.r2plus1d_"))]
AUDIO_TRUNK = [name for name in SETTINGS if name.startswith("model.audio_")]
TENSOR_ENCODER = [name for name in SETTINGS if name.startswith("model.tensor_")]

FUSION_SETTINGS = {
    "mid": ["model.mid_stages"],
    "se-gate": ["model.se_reduction"],
    "nl-gate": ["model.nl_reduction"],
    "lmf": ["model.lmf_rank"],
    "tokens": ["model.token_layers", "model.token_heads"],
}

ON_ENCODERS = ("encoder_rates", "ogm_alpha", "ogm_last_epoch", "ogm_noise", "pareto_gain", "teacher_strength")
"""Fields of `BlendConfig` that act only on the gradients or the learning rates of encoders."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunFacts:
    """The properties of a dataset and of its joint model that decide whether a setting is used."""

    modalities: tuple[str, ...]
    has_multi_label: bool
    has_val: bool
    groups_are_videos: bool
    """Whether each group of the training and holdout clips is one source video."""
    has_whisper: bool
    trains_encoders: bool
    """Whether an encoder has a parameter that is not frozen."""
    trains_batch_norm: bool
    has_only_trunks: bool
    """Whether all encoders are built-in residual networks."""


def unused_settings(methods: Iterable[tuple[str, TrainConfig]], facts: RunFacts) -> dict[str, str]:
    """Return the settings that no run uses, each with the end of the sentence "It has no effect ...".

    ``methods`` are names, each with the configuration that it is given. The runs that they build on count, too.
    """
    runs = [
        (run.method, with_own_settings(run.method, config))
        for name, config in methods
        for run in with_needed_runs([RunSpec(method=name, seed=0)], facts.modalities, config)
    ]
    # The reasons are those of the last run, which is neither a prerequisite nor the control ``linear``.
    runs.sort(key=lambda run: not find_method(run[0]).has_solver)
    by_run = [_unused_by_run(name, config, facts) for name, config in runs]
    return {name: reason for name, reason in by_run[-1].items() if all(name in unused for unused in by_run)}


def _unused_by_run(name: str, config: TrainConfig, facts: RunFacts) -> dict[str, str]:
    method = find_method(name)
    groups = []
    if not is_custom(name):
        groups += _of_method(method, config)
        if not facts.trains_batch_norm:  # A custom method may add layers.
            groups.append((["precise_bn_iters"], "without a BatchNorm layer that trains"))
    config = method.configure(config)
    read = {method.modality} if isinstance(method, Unimodal) else {*facts.modalities}
    groups += _of_modalities(config, read)
    groups += _of_windows(config, read, facts)
    groups += _of_encoders(config, read, facts)
    groups += _of_fusion(method, config)
    groups += _of_training(config, facts)
    groups += _of_rules(method, config, facts)
    groups.append((ignored_by_solver(name, SETTINGS), "without gradient steps"))
    unused: dict[str, str] = {}
    for settings, reason in groups:
        for setting in settings:
            unused.setdefault(setting, reason)
    return unused


def _of_modalities(config: TrainConfig, read: set[str]) -> Unused:
    for modality in STORED_MODALITIES:
        if modality not in read:
            yield [f"input.transforms.{modality}", f"model.encoders.{modality}"], f"without the modality {modality}"
    if read.isdisjoint(config.input.transforms.other):
        yield ["input.transforms.other"], "without its modality"
    if read.isdisjoint(config.model.encoders.other):
        yield ["model.encoders.other"], "without its modality"


def _of_windows(config: TrainConfig, read: set[str], facts: RunFacts) -> Unused:
    window = config.input
    has_frames, has_audio = bool(read & {"rgb", "flow"}), bool(read & {"logmel", "waveform"})
    is_stretched = has_audio and window.mel_alignment == "stretch"
    # Exact audio starts with the frames, also in a run that does not read them.
    follows_frames = has_audio and window.mel_alignment == "exact" and not {"rgb", "flow"}.isdisjoint(facts.modalities)
    if not has_frames:
        names = ["frame_sampling", "scale_px", "jitter_px", "crop_px", "crop", "flip"]
        if not (is_stretched or follows_frames):
            names += ["frames", "frame_step"]
        yield [f"input.{name}" for name in names], "without the modality rgb or flow"
    if window.frames == 1 and not is_stretched:
        yield ["input.frame_step"], "with --input.frames 1"
    if not has_audio:
        yield ["input.mel_frames"], "without the modality logmel or waveform"
        if window.frame_sampling != "segments":  # Segments are refused without the alignment ``clip``.
            yield ["input.mel_alignment"], "without the modality logmel or waveform"
    if "logmel" not in read:
        hint = "; the log-mel that an encoder computes from the waveform is not masked" if "waveform" in read else ""
        yield ["input.time_masks", "input.band_masks"], f"without the modality logmel{hint}"
        if is_stretched:
            yield ["input.mel_frames"], "on the waveform with --input.mel-alignment stretch; choose exact or clip"
    for name, (_, width) in (("input.time_masks", window.time_masks), ("input.band_masks", window.band_masks)):
        if width == 1:
            yield [name], "with a width of 1, because every mask is narrower than that; give at least 2"


def _of_encoders(config: TrainConfig, read: set[str], facts: RunFacts) -> Unused:
    model, encoders = config.model, config.model.encoders
    built_in, pretrained = read - encoders.paths().keys(), read.intersection(encoders.pretrained())
    if not built_in & {"rgb", "flow"}:
        yield VISUAL_TRUNK, "without a built-in encoder of rgb or flow"
    if "logmel" not in built_in:
        yield AUDIO_TRUNK, "without the built-in encoder of logmel"
    if built_in.issubset(STORED_MODALITIES):
        yield TENSOR_ENCODER, "without a built-in encoder of an added modality"
    if model.tensor_encoder == "none":
        yield ["model.tensor_width"], "with --model.tensor-encoder none"
    if model.tensor_encoder != "mlp":
        yield ["model.tensor_dropout"], "without --model.tensor-encoder mlp"
    is_loaded = bool(config.init or model.with_weight_file(read))
    if not is_loaded:
        yield ["model.encoders.applies_to"], "without --init or a file of weights"
    if not (pretrained or (is_loaded and model.fine_tunes_loaded)):
        yield [f"model.encoders.{name}" for name in FINE_TUNING], "without a pre-trained encoder"
    if not pretrained & {"rgb", "flow"}:
        yield ["model.encoders.size_px"], "without a pre-trained encoder of rgb or flow"
    if not (facts.has_whisper and "waveform" in read):
        yield ["model.encoders.whisper_padding"], "without Whisper"


def _of_fusion(method: Method, config: TrainConfig) -> Unused:
    model = config.model
    if method.is_unimodal or method.is_ensemble:
        names = [
            "model.fusion",
            "model.fused_layers",
            "model.fused_hidden",
            "model.fused_projection",
            "model.fused_dropout",
        ]
        yield [*names, *(name for own in FUSION_SETTINGS.values() for name in own)], "without a fused head"
    if not model.fused_layers and model.fusion not in ("lmf", "tokens"):
        yield ["model.fused_projection"], "in a linear head; add --model.fused-layers 2"
    if "model.fusion" in config.custom_code():
        return
    for fusion, own in FUSION_SETTINGS.items():
        if model.fusion != fusion:
            yield own, f"without --model.fusion {fusion}"
    if not model.fused_layers and model.fusion not in ("lmf", "tokens"):
        yield ["model.fused_hidden"], "in a linear head; add --model.fused-layers 2"


def _of_training(config: TrainConfig, facts: RunFacts) -> Unused:
    optim = config.optim
    if optim.warmup_epochs >= config.epochs:
        yield ["optim.schedule", "optim.milestones"], "in a run that ends before its warm-up does"
    if optim.milestones and min(optim.milestones) >= config.epochs:
        yield ["optim.milestones"], f"in a run that ends after epoch {config.epochs}"
    if not optim.weight_decay:
        yield ["optim.weight_decay_on"], "with --optim.weight-decay 0"
    if not facts.has_multi_label:
        yield ["loss.multi_label"], "without a multi-label task"
    if config.loss.callable:
        yield ["loss.multi_label"], "with --loss.callable"
    if facts.has_val or config.blend.holdout_share:
        yield ["blend.train_on"], "with a split val, or with a --blend.holdout-share above 0"
    if not facts.trains_encoders:
        yield _of_blend(ON_ENCODERS), "with frozen encoders"


def _of_rules(method: Method, config: TrainConfig, facts: RunFacts) -> Unused:
    idle = idle_rules(config.to_json())
    yield idle & {"keep_epoch_0"}, "without --model.head-init regression"
    yield idle & {"stand_in"}, "without --missing zero, or with --modality-dropout"
    # The former variant of MMPareto also has other loss weights.
    if not facts.trains_encoders and not isinstance(method, MMParetoMethod):
        yield ["blend.rivals"], "with frozen encoders"
    if facts.groups_are_videos:
        yield ["blend.holdout_by"], "where every group is one video"
    if facts.has_val and not (config.blend.holdout_share or method.estimates_weights):
        yield ["blend.holdout_by"], "with --blend.holdout-share 0, unless loss weights are estimated"
    if method.heads != "all" or isinstance(method, Average) or len(facts.modalities) == 1:
        yield ["stand_in"], "with the chosen methods"


def _of_method(method: Method, config: TrainConfig) -> Unused:
    """Yield the settings that a built-in method does not read."""
    unread = [name for name in METHOD_SETTINGS if not method.reads(name)]
    has_estimates = method.estimates_weights and method.has_super_epochs
    if not has_estimates:
        unread += ["first_epochs", "next_epochs"]
    if method.heads != "all":
        unread.append("refit_epochs")
    if not method.has_former_variant:
        unread.append("rivals")
    # Some methods make these two choices themselves.
    plain = config.with_settings({"blend.start": "new", "blend.scale": "one"})
    if method.starts_from_unimodal(plain):
        unread.append("start")
    if method.configure(plain).blend.scale != "one":
        unread.append("scale")
    yield _of_blend(unread), "with the chosen methods"
    if method.heads == "fused":
        yield ["model.unimodal_dropout"], "without a unimodal head"
    if has_estimates:
        yield from _of_super_epochs(method, config)


def _of_super_epochs(method: Method, config: TrainConfig) -> Unused:
    count = len(method.super_epochs(config))
    too_few = f"with {count} super-epoch{'s' if count > 1 else ''}; lower --blend.first-epochs, or train longer"
    # A method without probes has no estimate before its first super-epoch.
    estimates = count if method.reads("probes") else count - 1
    if config.epochs - config.blend.first_epochs < 2:
        yield ["blend.next_epochs"], too_few
    if estimates < 2:
        yield _of_blend(["smoothing", "staleness", "track_since"]), too_few
    if not method.probe_epochs(config):
        yield _of_blend(["probes", "probe_epochs"]), "if no probe is trained"


def _of_blend(fields: Sequence[str]) -> list[str]:
    return [f"blend.{name}" for name in fields]
