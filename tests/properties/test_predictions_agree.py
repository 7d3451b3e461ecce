"""Stored predictions, `evaluate`, `predict`, `load_network` and ONNX agree. Logs and trackers have the same scores.

These paths share code, so each is compared with what `tests.support.plain_predictions` computes from the logits of the
model, and every score with that of scikit-learn on the labels of the manifest. CI trains a run for every value of the
lists below, and `make test-deep` one for every pair of values.
"""

import json
import re
from functools import cache
from typing import get_args, get_type_hints

import numpy as np
import onnxruntime
import pyarrow.parquet as pq
import pytest
import torch
from torch.utils.data import default_collate

import gblend as gb
from gblend.config.model_config import Fusion
from gblend.config.versions import LARGE_DATASET_RECIPES
from gblend.data.choose_window import Crops
from gblend.inference.formats import prediction_rows, prediction_table
from gblend.methods import all_methods, find_method
from gblend.methods.planning import has_fused_head
from gblend.recipes import RECIPES
from gblend.schemas.task import TaskKind, decode_tasks
from gblend.scoring.head_metrics import metric_text
from tests.support.cases import DEEP_SEED, case_seed
from tests.support.covering import covering
from tests.support.labelled_videos import VIDEOS
from tests.support.plain_scores import TOLERANCE, metric_of
from tests.support.scored_run import ScoredRun, assert_same_predictions
from tests.support.trackers import curves_at, use_trackers

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

HERE = gb.ComputeConfig(in_process=True)
SETTINGS = get_type_hints(gb.TrainConfig)
LISTS = {
    "method": all_methods(["video", "audio"]),
    "recipe": tuple(name for name in RECIPES if name not in LARGE_DATASET_RECIPES),  # They vary paper-r3d50.
    "fusion": get_args(Fusion),
    "tasks": (*get_args(TaskKind), *(f"single+{kind}" for kind in get_args(TaskKind))),
    "missing": (*get_args(SETTINGS["missing"]), "dropout"),
    "predictor": get_args(SETTINGS["predict_by"]),
    "metric": get_args(SETTINGS["measure_by"]),
    "crops": get_args(Crops),
    "tracker": get_args(get_args(get_type_hints(gb.ComputeConfig)["log"])[0]),
}


def is_possible(case: dict[str, str]) -> bool:
    """Whether gblend accepts these values together."""
    method, recipe, tasks = (case.get(name) for name in ("method", "recipe", "tasks"))
    refusals = [
        method in ("linear", "linear+equal") and recipe not in (None, "features"),
        case.get("fusion") == "mid" and recipe in ("features", "pretrained"),
        method == "ogm-ge" and "multi" in (tasks or ""),
        case.get("missing") == "dropout" and method is not None and not has_fused_head([method]),
        case.get("metric") in ("balanced-accuracy", "f1") and tasks not in (None, "single"),
        case.get("metric") == "accuracy" and "multi" in (tasks or ""),
    ]
    return not any(refusals)


CASES = covering(LISTS, together=1 if DEEP_SEED is None else 2, is_possible=is_possible, seed=case_seed())
WITH_MODEL = [case for case in CASES if not find_method(case["method"]).is_ensemble]
EXPORTED = WITH_MODEL
if DEEP_SEED is None:  # An export takes as long as all other checks of three runs. tests/jobs/test_export.py has more.
    EXPORTED = [
        {**CASES[0], "method": "equal", "recipe": "demo", "fusion": "lmf", "tasks": "single", "missing": "drop"}
    ]

TEST_CLIPS = [video.id for video in VIDEOS.values() if video.split == "test"]
"""They include one without audio, one without video, and one without a label."""

FILES = TEST_CLIPS[:3]
"""One without video, one without audio, and one with both."""


def for_all(cases):
    return pytest.mark.parametrize("run", cases, ids=lambda case: " ".join(case.values()), indirect=True)


@pytest.fixture(scope="module")
def train(tmp_path_factory):
    root = tmp_path_factory.mktemp("agree")
    with pytest.MonkeyPatch.context() as patch:
        use_trackers(patch, root)
        yield cache(lambda **case: ScoredRun(case, root))


@pytest.fixture
def run(request, train, monkeypatch, tmp_path_factory) -> ScoredRun:
    if request.param["tasks"] == "single+multi" and find_method(request.param["method"]).is_ensemble:
        # MLflow's file store cannot hold both `final/val/mean` and `final/val/mean/loss_nats` (docs/monitoring.md).
        monkeypatch.setenv("MLFLOW_TRACKING_URI", f"sqlite:///{tmp_path_factory.getbasetemp()}/mlflow.db")
    return train(**request.param)


def stored_scores(run: ScoredRun, split: str) -> dict[str, dict]:
    """Return the scores of all heads and predictors in ``result.json``."""
    return run.result["scores"][split] | (run.result["predictions"] or {"scores": {split: {}}})["scores"][split]


def test_the_cases_have_every_value():
    assert {name: {case[name] for case in CASES} for name in LISTS} == {name: {*LISTS[name]} for name in LISTS}


@for_all(CASES)
def test_stored_predictions_and_their_scores(run):
    for split in ("heldout", "val", "test"):
        ids = run.scored_ids(split)
        expected = run.expected(ids)
        for task in run.tasks:
            stored = gb.load_outputs(f"{run.run.path}/predictions.npz", task if len(run.tasks) > 1 else "")[split]
            is_labelled, labels = run.labels(task, ids)
            np.testing.assert_array_equal(stored.labels[is_labelled], labels)
            probabilities = np.where(stored.counted[:, :, None], np.exp(stored.log_probs), np.nan)
            found = {run.name(task, head): values for head, values in zip(stored.heads, probabilities, strict=True)}
            assert_same_predictions(found, {n: np.where(is_labelled[:, None], expected[n], np.nan) for n in found})
        if split != "heldout":
            scores = stored_scores(run, split)
            run.assert_scores(scores if split == "test" else {run.main: scores[run.main]}, expected, ids)
            main_metric = "mean" if run.case["tasks"] == "single+multi" else run.metric(run.tasks[0])
            assert run.run.scores[split] == scores[run.main]["metrics"][main_metric]


@for_all(CASES)
def test_the_best_head_is_the_best_on_the_holdout_clips_that_all_heads_predict(run):
    if run.result["predictions"] is None:
        assert [len(network.network.branches) for network in run.networks.values()] == [1]
        return
    ids = [each for each in run.scored_ids("heldout") if all(map(VIDEOS[each].has, run.modalities))]
    expected = run.expected(ids)
    for task in run.tasks:
        ranking = [name for name in run.result["predictions"]["ranking"] if name.startswith(run.name(task, ""))]
        best, *others = (run.scorable(task, expected[name], ids) for name in ranking)
        for other in others:
            metric = run.metric(task)
            assert metric_of(metric, best, favor=TOLERANCE) >= metric_of(metric, other, favor=-TOLERANCE) - 1e-9


@for_all(WITH_MODEL)
def test_scores_without_a_modality(run):
    ids = run.scored_ids("test")
    assert [*run.result["without"]] in ([], [*run.modalities])
    for modality, by_split in run.result["without"].items():
        expected = run.expected(ids, without=modality)
        for predictor in {run.main, "fused"}:
            if predictor in by_split["test"]:
                run.assert_scores({predictor: by_split["test"][predictor]}, expected, ids)
            else:
                assert np.isnan(expected[run.name(run.tasks[0], predictor)]).all()


@for_all(CASES)
def test_evaluate_averages_the_windows_of_every_clip(run):
    views = {"views": 2, "crops": run.case["crops"]}
    path = f"evaluation/test-2x{run.case['crops']}"
    if run.method.is_ensemble:
        run.comparison.evaluate(**views, compute=HERE)
    else:
        run.run.evaluate(**views, missing="zero", compute=HERE)
    table = pq.read_table(f"{run.run.path}/{path}.clips.parquet")
    assert sorted(table["clip_id"].to_pylist()) == sorted(TEST_CLIPS)
    if run.method.is_ensemble and run.case["missing"] != "zero":  # The row of a dropped clip has only its id.
        table = table.filter([all(map(VIDEOS[each].has, run.modalities)) for each in table["clip_id"].to_pylist()])
    ids = table["clip_id"].to_pylist()
    assert {task.name: [*task.classes] for task in decode_tasks(table.schema.metadata, what="")} == run.classes
    expected = run.expected(ids, **views)
    for task, classes in run.classes.items():
        for clip_id, label in zip(ids, table[run.name(task, "label")].to_pylist(), strict=True):
            if isinstance(label, list):
                assert {classes[each] for each in label} == {*VIDEOS[clip_id].labels[task]}
            else:
                assert (None if label is None else classes[label]) == VIDEOS[clip_id].labels[task]
        for column in (name for name in table.column_names if name.startswith(run.name(task, "log_probs"))):
            name = run.name(task, column.partition(".")[2] or run.main)
            found = np.exp([row or [np.nan] * len(classes) for row in table[column].to_pylist()])
            assert_same_predictions({name: found}, {name: expected[name]})
    scores = run.read(f"{path}.json")
    assert scores["predict_by"] == run.main
    main = {name: score for name, score in (scores["heads"] | scores["ways"]).items() if name.endswith(run.main)}
    run.assert_scores(main, expected, ids)


@for_all(WITH_MODEL)
def test_predict_gives_files_the_probabilities_of_their_clips(run):
    with run.run:
        predictions = run.run.predict([run.videos / f"{each}.mkv" for each in FILES], views=3)
    expected = run.expected(FILES, views=3)
    found = {}
    for name in expected:
        task, _, by = name.rpartition("/")
        rows = [dict(prediction.top(None, task=task, by=by)) for prediction in predictions]
        found[name] = np.array([[row.get(each, np.nan) for each in run.classes[task or run.tasks[0]]] for row in rows])
    assert_same_predictions(found, expected)
    csv_titles, *csv_rows = prediction_rows(predictions)
    parquet = prediction_table(predictions, run.networks[""].trained.inputs.by_key, rows=range(len(FILES)))
    for task, classes in run.classes.items():
        main = found[run.name(task, run.main)]
        columns = [csv_titles.index(run.name(task, name)) for name in classes]
        np.testing.assert_array_equal(
            [[np.nan if row[at] == "" else row[at] for at in columns] for row in csv_rows], main
        )
        stored = parquet[run.name(task, "probabilities")].to_pylist()
        np.testing.assert_array_equal([row or [np.nan] * len(classes) for row in stored], main)
        threshold = 0.5 if task == "event" else 0.0
        best = [classes[row.argmax()] if row.max() >= threshold else "" for row in main]
        assert [row[csv_titles.index(run.name(task, "class"))] for row in csv_rows] == best


@for_all([case for case in WITH_MODEL if case["recipe"] == "features"])
def test_predict_gives_arrays_the_probabilities_of_their_clips(run):
    clips = [run.clips[each] for each in TEST_CLIPS]
    arrays = {
        name: [clip["inputs"][name] if clip["present"][name] else None for clip in clips] for name in run.modalities
    }
    predictions, expected = run.run.predict(arrays), run.expected(TEST_CLIPS)
    found = {
        name: np.array([each.outputs.get(name, np.full(values.shape[1], np.nan)) for each in predictions])
        for name, values in expected.items()
    }
    assert_same_predictions(found, expected)


def central_windows(run: ScoredRun) -> dict:
    """Return a batch of all test clips. `open_clips` would leave out those that the run is not scored on."""
    (network,) = run.networks.values()
    clips = gb.ClipDataset(run.data, split="test", modalities=run.modalities, window=network.window, unlabelled="keep")
    return default_collate([*clips.select_modalities(network.modalities)])


@for_all(WITH_MODEL)
def test_load_network(run):
    (network,) = run.networks.values()
    scored = default_collate([*network.open_clips(run.data)])
    assert scored["clip_id"] == run.scored_ids("test")
    for batch in (scored, central_windows(run)):
        with torch.no_grad():
            found = {name: values.numpy() for name, values in network(batch["inputs"], batch["present"]).items()}
        assert_same_predictions(found, run.expected(batch["clip_id"]))
    by_task = {task: run.name(task, run.main) for task in run.tasks}
    assert network.predict_by == (by_task if len(by_task) > 1 else run.main)


@for_all(EXPORTED)
def test_onnx(run, tmp_path):
    run.run.export_onnx(tmp_path / "model.onnx")
    session, batch = onnxruntime.InferenceSession(tmp_path / "model.onnx"), central_windows(run)
    inputs = batch["inputs"] | {f"has_{name}": mask for name, mask in batch["present"].items()}
    names = [output.name.removeprefix("probabilities/") for output in session.get_outputs()]
    for clips in (slice(None), slice(1)):
        found = session.run(None, {name: values[clips].numpy() for name, values in inputs.items()})
        assert_same_predictions(dict(zip(names, found, strict=True)), run.expected(batch["clip_id"][clips]))
    described = {key: json.loads(text) for key, text in session.get_modelmeta().custom_metadata_map.items()}
    main = {task: f"probabilities/{run.name(task, run.main)}" for task in run.tasks}
    for key, by_task in (("classes", run.classes), ("predict_by", main)):
        assert described[key] == (by_task if len(run.tasks) > 1 else by_task[run.tasks[0]])


@for_all(WITH_MODEL)
def test_the_history_and_the_log_have_the_metric_of_the_run_after_every_epoch(run, monkeypatch):
    history, ids = run.read("history.jsonl"), run.scored_ids("heldout")
    kept_epoch = run.result["kept_epoch"]
    if run.method.estimates_weights:  # O and G are those of the fused head itself, so its history has no stand-in.
        monkeypatch.setattr(run.networks[""].network, "stand_in_without", ())
    if run.method.name != "linear+equal":  # Its history is that of one of its two members.
        run.assert_scores(history[-1 if kept_epoch is None else kept_epoch]["heldout"], run.expected(ids), ids)
    for record in history[1:]:
        (line,) = (line for line in run.log if line.startswith(f"{run.method.name} seed 0: epoch {record['epoch']} of"))
        for head, score in record["heldout"].items():
            metric = run.metric(head.rpartition("/")[0] or run.tasks[0])
            shown = re.search(rf"holdout {re.escape(metric_text(metric))}:([^;]*,)? {head} ([\d.]+)", line)
            assert shown, line
            assert shown[2] == f"{score['metrics'][metric]:.3f}"


@for_all(CASES)
def test_the_log_and_the_tracker_have_the_stored_scores(run):
    val, test = run.run.scores["val"], run.run.scores["test"]
    result_line = rf"{re.escape(run.method.name)} seed 0: {run.main} .* val {val:.3f}, test {test:.3f},"
    assert any(re.search(result_line, line) for line in run.log)

    expected: dict[str, list] = {}

    def add(prefix: str, epoch: int, score: dict) -> None:
        for name, value in {"loss_nats": score["loss_nats"], **score["metrics"]}.items():
            if value is not None:
                expected.setdefault(f"{prefix}/{name}", []).append((epoch, pytest.approx(value, rel=1e-6)))

    for record in [] if run.method.is_ensemble else run.read("history.jsonl"):
        for clips in ("train", "heldout"):
            for head, score in record[clips].items():
                add(f"{clips}/{head}", record["epoch"], score)
    for split, heads in run.result["scores"].items():
        add(f"final/{split}", run.result["epochs"], stored_scores(run, split)[run.main])
        for head, score in heads.items():
            add(f"final/{split}/{head}", run.result["epochs"], score)
    curves = curves_at(run.case["tracker"], run.run.path)
    assert {name: curves[name] for name in curves if name.startswith(("train/", "heldout/", "final/"))} == expected
