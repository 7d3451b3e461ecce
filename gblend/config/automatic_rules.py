"""The table of automatic rules. Each is a stored setting, and work from before it keeps the value of its version.

A new rule needs its field, with today's value as the default, a row in `RULES`, and a branch where it applies.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields
from typing import Any

from gblend.config.dotted_names import Settings
from gblend.schemas.checks import require_one_of
from gblend.schemas.features import STORED_MODALITIES

PASS_WINDOWS = "pass_windows"
SEGMENT_FLOW = "input.segment_flow"
FLOW_FIRST_LAYER = "model.flow_first_layer"
STACK_SUM = "stack_sum"
UNTRAINED_START = "untrained_start"
HARDLY_TRAINED = "hardly_trained_fused"


@dataclass(frozen=True, kw_only=True, slots=True)
class Rule:
    """A row of `RULES`."""

    former: Mapping[int, str]
    """Values of earlier releases, by the last settings version that had them (`gblend.config.versions`)."""
    applies: Callable[[Settings], bool]
    """Whether the rule can change a run with these complete, nested settings. Otherwise it is idle."""
    has_flag: bool = False
    """Without a flag, only work of earlier releases has another value than the default, or work whose user has
    overruled it by another setting."""
    corrects_fault: bool = False
    """Whether the best settings of an earlier release's search get today's value."""


def repeats_windows(settings: Settings) -> bool:
    """Whether the passes of an epoch all show the same window of a clip, given complete, nested settings.

    Only work of earlier releases does that. With balanced sampling or a transform, it too draws windows for each step.
    """
    draws_by_step = settings["sampling"] == "balanced" or any(settings["input"]["transforms"].values())
    has_passes = settings["min_epoch_steps"] > 0 or settings["epoch_passes"] > 1
    return settings[PASS_WINDOWS] == "repeated" and has_passes and not draws_by_step


def _may_read(settings: Settings, *modalities: str) -> bool:
    return not settings["modalities"] or any(name in modalities for name in settings["modalities"])


def _fits_heads(settings: Settings) -> bool:
    return settings["model"]["head_init"] == "regression"


def _fine_tunes_flow(settings: Settings) -> bool:
    encoders = settings["model"]["encoders"]
    is_loaded = bool(encoders["flow"] or settings["model"]["visual_weights"] or settings["init"])
    return _may_read(settings, "flow") and is_loaded and encoders["trained"] in ("last-blocks", "norms")


RULES = {
    "keep_epoch_0": Rule(former={5: "never", 6: "if-better"}, applies=_fits_heads, has_flag=True),
    "stand_in": Rule(
        former={5: "never", 6: "always"},
        applies=lambda run: run["missing"] == "zero" and run["modality_dropout"] == 0,
        has_flag=True,
    ),
    # The windows that it has chosen are settings themselves.
    "default_windows": Rule(former={5: "recipe", 6: "encoders"}, applies=lambda _: False),
    "model.fitted_features": Rule(former={5: "train", 6: "eval"}, applies=_fits_heads),
    "model.block_order": Rule(
        former={5: "registered", 6: "forward"},
        applies=lambda run: any(run["model"]["encoders"][name] for name in (*STORED_MODALITIES, "other")),
    ),
    "model.fused_dropout_position": Rule(
        former={7: "before-projection"},
        applies=lambda run: bool(run["model"]["fused_layers"] and run["model"]["fused_projection"]),
    ),
    PASS_WINDOWS: Rule(
        former={8: "repeated"},
        applies=lambda run: _may_read(run, *STORED_MODALITIES) and repeats_windows({**run, PASS_WINDOWS: "repeated"}),
        corrects_fault=True,
    ),
    FLOW_FIRST_LAYER: Rule(former={9: "frozen"}, applies=_fine_tunes_flow, corrects_fault=True),
    SEGMENT_FLOW: Rule(
        former={9: "own-segments"},
        applies=lambda run: _may_read(run, "flow") and run["input"]["frame_sampling"] == "segments",
        corrects_fault=True,
    ),
    STACK_SUM: Rule(former={9: "one"}, applies=lambda _: True, corrects_fault=True),
    UNTRAINED_START: Rule(
        former={10: "measured"}, applies=lambda run: run["blend"]["measure"] == "loss", corrects_fault=True
    ),
    # Like ``predict_by``, it only selects among the scores of a run.
    HARDLY_TRAINED: Rule(former={11: "kept"}, applies=lambda _: False, corrects_fault=True),
}
"""By dotted name. Upgraded settings are stored in this order."""

RULES_WITHOUT_FLAG = tuple(name for name, rule in RULES.items() if not rule.has_flag)


def idle_rules(settings: Settings) -> set[str]:
    """Return the `RULES` that cannot change a run with these complete, nested settings."""
    return {name for name, rule in RULES.items() if not rule.applies(settings)}


def require_rule_values(config: Any, section: str) -> None:
    """Require today's or a former value in the fields of a section that are rules without a flag."""
    for item in fields(config):
        if (name := section + item.name) in RULES_WITHOUT_FLAG:
            allowed = dict.fromkeys([str(item.default), *RULES[name].former.values()])
            require_one_of(name, getattr(config, item.name), tuple(allowed))
