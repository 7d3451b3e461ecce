"""A run of `tests.support.labelled_videos` beside what it should predict and score."""

import json
from collections.abc import Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np

import gblend as gb
from gblend.methods import RunSpec, find_method, needed_runs
from gblend.process.logs import redirect_log
from tests.support.labelled_videos import MODALITIES, TASKS, VIDEOS, narrow_recipe, write_dataset, write_videos
from tests.support.plain_predictions import Predictions, combine_heads, name_of, predict_heads, whole_clips
from tests.support.plain_scores import TOLERANCE, Task, assert_mean_of_tasks, assert_score

MISSING = {
    "drop": {"missing": "drop"},
    "zero": {"missing": "zero"},
    "dropout": {"missing": "drop", "modality_dropout": 0.3},
}
"""The settings for each way to train on clips that lack a modality."""


class ScoredRun:
    """Trains one case. Ensembles are trained in a comparison, because only that can evaluate them."""

    def __init__(self, case: Mapping[str, str], root: Path) -> None:
        self.case, self.tasks, self.modalities = case, TASKS[case["tasks"]], MODALITIES[case["recipe"]]
        self.videos, self.data = write_videos(root), write_dataset(root, case["tasks"])
        method = case["method"].replace(":video", f":{self.modalities[0]}").replace(":audio", f":{self.modalities[-1]}")
        self.method, self.log = find_method(method), list[str]()
        settings = {"model.fusion": case["fusion"], "predict_by": case["predictor"], "measure_by": case["metric"]}
        if method == "fixed":  # The first head is never trained.
            settings["blend.fixed_weights"] = [*range(len(self.modalities) + 1)] * len(self.tasks)
        epochs = 2 if self.method.has_super_epochs or self.method.keeps_best_epoch else 1
        config = narrow_recipe(case["recipe"], root, epochs=epochs).with_settings(settings | MISSING[case["missing"]])
        options = {"out": root / "-".join(case.values()).replace(":", "-")}
        options["compute"] = gb.ComputeConfig(in_process=True, log=(case["tracker"],))
        with redirect_log(self.log.append):
            if self.method.is_ensemble:
                self.comparison = gb.compare(self.data, config, methods=[method], seeds=[0], **options)
                self.run = next(run for run in self.comparison.runs if run.method == method)
                members = needed_runs(RunSpec(method=method, seed=0), self.modalities, config)
                paths = {f"{name}/": Path(self.run.path).with_name(spec.name) for name, spec in members.items()}
            else:
                self.run = gb.fit(self.data, config, method=method, **options)
                paths = {"": self.run.path}
        self.networks = {prefix: gb.load_network(path) for prefix, path in paths.items()}
        self.result = self.read("result.json")

    def read(self, name: str) -> Any:
        text = Path(self.run.path, name).read_text()
        return [*map(json.loads, text.splitlines())] if name.endswith(".jsonl") else json.loads(text)

    @cached_property
    def clips(self) -> dict[str, dict[str, Any]]:
        return whole_clips(self.data, self.modalities)

    @cached_property
    def classes(self) -> dict[str, list[str]]:
        classes = next(iter(self.networks.values())).classes
        return {task: [*(classes[task] if len(self.tasks) > 1 else classes)] for task in self.tasks}

    @property
    def main(self) -> str:
        """The head or predictor that the settings choose."""
        branches, predictor = next(iter(self.networks.values())).network.branches, self.case["predictor"]
        if self.method.is_ensemble:
            return "mean" if predictor == "fused" else predictor
        if len(branches) == 1:
            return branches[0]
        is_trained = all(self.name(task, "fused") in self.result["predictions"]["ranking"] for task in self.tasks)
        return "stack" if predictor == "fused" and not is_trained else predictor

    def metric(self, task: str) -> str:
        """The metric that the settings choose."""
        return "mAP" if task == "event" else self.case["metric"].replace("auto", "accuracy").replace("-", "_")

    def name(self, task: str, name: str) -> str:
        return name_of(task, name, self.tasks)

    def scored_ids(self, split: str) -> list[str]:
        """Return the clips that the run is scored on, in the order of the dataset."""
        if split == "heldout":
            return self.read("holdout.json")
        return [
            video.id
            for video in map(VIDEOS.get, self.clips)
            if video.split == split
            and any(video.labels[task] is not None for task in self.tasks)
            and (self.case["missing"] == "zero" or all(map(video.has, self.modalities)))
        ]

    def expected(self, ids: Sequence[str], **options: Any) -> Predictions:
        """Return the predictions of all heads and predictors. The options are those of `predict_heads`."""
        heads, clips = {}, [self.clips[each] for each in ids]
        for prefix, network in self.networks.items():
            needs_all = self.case["missing"] == "drop"
            for name, values in predict_heads(
                network, clips, tasks=self.tasks, fused_needs_all=needs_all, **options
            ).items():
                task, _, head = name.rpartition("/")
                heads[self.name(task, prefix + head)] = values
        return heads | combine_heads(heads, self.run.path, tasks=self.tasks)

    def labels(self, task: str, ids: Sequence[str]) -> tuple[np.ndarray, np.ndarray]:
        """Return which clips have a label in the manifest, and their classes as numbers or masks."""
        labels, classes = [VIDEOS[each].labels[task] for each in ids], self.classes[task]
        known = [label for label in labels if label is not None]
        truth = [[name in label for name in classes] if task == "event" else classes.index(label) for label in known]
        return np.array([label is not None for label in labels]), np.array(truth)

    def scorable(self, task: str, probabilities: np.ndarray, ids: Sequence[str]) -> Task:
        """Return the probabilities and the labels of the clips that have both."""
        is_labelled, truth = self.labels(task, ids)
        has_prediction = ~np.isnan(probabilities[is_labelled, 0])
        return probabilities[is_labelled][has_prediction], truth[has_prediction]

    def assert_scores(self, scores: Mapping[str, dict], expected: Predictions, ids: Sequence[str]) -> None:
        """Compare scores of single tasks, and of all tasks together, with those of the expected predictions."""
        assert scores
        for name, score in scores.items():
            if name in expected:
                task = name.partition("/")[0] if len(self.tasks) > 1 else self.tasks[0]
                assert_score(score, self.scorable(task, expected[name], ids))
            elif "event" in self.tasks:
                assert_mean_of_tasks(score, [self.scorable(t, expected[f"{t}/{name}"], ids) for t in self.tasks])
            else:  # Two tasks are one, whose classes are the pairs.
                has_both = np.all([self.labels(task, ids)[0] for task in self.tasks], axis=0)
                (first, of_first), (second, of_second) = (
                    self.scorable(task, expected[f"{task}/{name}"][has_both], np.array(ids)[has_both])
                    for task in self.tasks
                )
                pairs = (first[:, :, None] * second[:, None, :]).reshape(-1, first.shape[1] * second.shape[1])
                assert_score(score, (pairs, of_first * second.shape[1] + of_second))


def assert_same_predictions(found: Predictions, expected: Predictions) -> None:
    """Both have the same heads and predictors, and these have no prediction for the same clips."""
    assert found.keys() == expected.keys()
    for name, probabilities in expected.items():
        np.testing.assert_allclose(found[name], probabilities, rtol=0, atol=TOLERANCE, equal_nan=True, err_msg=name)
