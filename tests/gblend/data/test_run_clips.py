"""Large datasets: V and T' are limited, the clips are chosen once per machine, and hashes stay those of stored runs."""

import hashlib
import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from gblend.api.settings.resolve import resolve_config
from gblend.config import BlendConfig, TrainConfig
from gblend.config.versions import former_rules
from gblend.data import run_clips
from gblend.data.run_data import load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.data.text_column import TextColumn
from gblend.runs.identity.run_files import describe_data_change
from gblend.schemas import FeatureSpec, Task
from gblend.search.trial_task import shared_config
from tests.support.shards import Clip, write_dataset

CLIPS = 1200
SPEC = FeatureSpec(modalities=("logmel",))
TASKS = (Task(name="verb", kind="single", classes=("a", "b", "c")), Task(name="é", kind="multi", classes=("x", "y")))


def labels_of(number: int) -> dict:
    return {"verb": number // 2 % 3, "é": [[], [0], [0, 1], None][number % 4]}


def config_with(limit: int) -> TrainConfig:
    return TrainConfig(name="test", blend=BlendConfig(holdout_max_clips=limit))


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    logmel = np.zeros((1, 40), np.float16)
    clips = [Clip(name=f'c"{i}', group=f"g{i // 2}", labels=labels_of(i), logmel=logmel) for i in range(CLIPS)]
    return write_dataset(tmp_path_factory.mktemp("data"), {"train": clips}, spec=SPEC, tasks=TASKS, per_shard=500)


def test_v_and_the_training_slice_are_limited_and_all_other_clips_are_trained_on(data):
    run = load_run_data(data, config_with(60))
    assert len(run.heldout) == pytest.approx(60, abs=4)  # Groups have two clips, and classes their own targets.
    assert len(run.train_slice) == pytest.approx(len(run.heldout), abs=4)
    assert len(run.train) + len(run.heldout) == CLIPS
    assert set(run.heldout.index.groups).isdisjoint(run.train.index.groups)
    assert np.bincount(run.heldout.index.labels["verb"]) == pytest.approx([20] * 3, abs=5)


def test_a_limit_changes_the_fingerprint_only_if_it_changes_v(data):
    unlimited, above, below = (load_run_data(data, config_with(limit)) for limit in (0, 240, 239))
    assert (above.heldout_ids, above.fingerprint) == (unlimited.heldout_ids, unlimited.fingerprint)
    assert below.fingerprint != unlimited.fingerprint


def test_work_that_an_earlier_release_has_begun_keeps_its_v(data, tmp_path):
    large = json.loads(Path(data, "dataset.json").read_text())
    large["shards"][0]["clips"] = 200_000
    (tmp_path / "dataset.json").write_text(json.dumps(large))
    config, folders = TrainConfig(name="test"), {"data": str(tmp_path), "out": str(tmp_path)}
    assert resolve_config(config, **folders) == config
    stored = config.to_json()
    del stored["blend"]["holdout_max_clips"]
    (tmp_path / "config.json").write_text(json.dumps(stored))
    assert resolve_config(config, **folders) == config_with(0).with_settings(former_rules(1))
    assert resolve_config(config_with(60), **folders) == config_with(60).with_settings(former_rules(1))


def test_another_limit_is_named_as_the_cause_of_other_clips():
    stored = {**config_with(60).to_json(), "data_fingerprint": "with 60"}
    assert describe_data_change("run", stored, config_with(0).to_json(), {})[1].endswith("--blend.holdout-max-clips 60")


def test_the_shared_runs_of_a_search_have_the_v_of_its_trials():
    assert shared_config(config_with(60)).blend.holdout_max_clips == 60


def test_if_all_groups_exceed_the_limit_v_is_the_smallest(data):
    pool = load_run_data(data, config_with(0)).train.index
    groups = TextColumn(["a"] * 500 + ["b"] * 100 + ["c"] * (len(pool) - 600))
    is_heldout = run_clips.choose_heldout(replace(pool, groups=groups), BlendConfig(holdout_max_clips=20))
    assert np.flatnonzero(is_heldout).tolist() == list(range(500, 600))


def test_hashes_that_are_made_in_chunks_are_those_of_the_whole_json(data, monkeypatch):
    monkeypatch.setattr("gblend.data.text_column.CHUNK_ROWS", 7)
    run = load_run_data(data, config_with(0), LoaderSettings(memory_bytes=0))
    ids, groups = [f'c"{i}' for i in range(CLIPS)], [f"g{i // 2}" for i in range(CLIPS)]
    labels = {task.name: [labels_of(i)[task.name] for i in range(CLIPS)] for task in TASKS}
    text = json.dumps([SPEC.format_version, SPEC.to_json()], sort_keys=True) + json.dumps([ids, labels, groups])
    assert run.fingerprint == hashlib.sha256(text.encode()).hexdigest()
    names = ["abc"[label] for label in labels["verb"]], [each and ["xy"[at] for at in each] for each in labels["é"]]
    rows = sorted(zip(ids, groups, ["train"] * CLIPS, *names, strict=True), key=lambda row: row[0])
    assert run.annotations == hashlib.sha256(json.dumps(rows).encode()).hexdigest()[:16]


def test_the_clips_are_chosen_once_for_all_runs_of_a_machine(data, monkeypatch):
    first = load_run_data(data, config_with(60))
    monkeypatch.setattr(run_clips, "open_split", pytest.fail)
    again = load_run_data(data, replace(config_with(60), epochs=3))
    assert (again.heldout_ids, again.train_slice) == (first.heldout_ids, first.train_slice)
