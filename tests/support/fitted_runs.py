"""Settings and helpers for runs with fitted heads or pre-trained encoders."""

import json

import gblend as gb
from gblend.config.automatic_rules import RULES
from gblend.config.settings import flatten_settings, nest_settings
from gblend.runs.finished_runs import read_run
from tests.support.encoder_kinds import KINDS
from tests.support.feature_tables import noisy_vectors
from tests.support.interrupted_runs import stop_before

HERE = gb.ComputeConfig(in_process=True)
FITTED = gb.recipes.features().with_settings(
    {"model.head_init": "regression", "epochs": 2, "min_epoch_steps": 0, "optim.learning_rate": 1e-12}
)
VECTORS = {"a": noisy_vectors(12, seed=0), "b": noisy_vectors(12, seed=1)}


def result_of(directory):
    return read_run(str(directory)).result


def begin_as_earlier_release(train, directory, version=5):
    """Leave a directory as a run of an earlier release does that is stopped before its first checkpoint."""
    stop_before(train, "start: measure the run")
    stored = flatten_settings(json.loads((directory / "config.json").read_text()))
    settings = {name: value for name, value in stored.items() if name not in RULES} | {"settings_version": version}
    (directory / "config.json").write_text(json.dumps(nest_settings(settings)))


def both_encoders(folder, visual="xclip", **changes):
    audio = KINDS["ast"].config(folder / "ear").model.encoders.waveform
    changes = {"modalities": ["rgb", "waveform"], "model.encoders.waveform": audio, **changes}
    return KINDS[visual].config(folder / "eye").with_settings(changes)
