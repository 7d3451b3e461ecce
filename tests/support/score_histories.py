"""A dataset with runs, whose labels and splits change while they are evaluated, and the scores that they should have.

The expected scores come from `predict` and the labels that were written here, by scikit-learn.
"""

import json
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import numpy as np
import pandas as pd
from sklearn.metrics import accuracy_score, f1_score, log_loss

import gblend as gb
from tests.support.frame_folders import write_wav

PARTS = np.repeat(["train", "val", "test"], [24, 24, 12])
"""Val is as large as train, so the score on training clips is one on all of them."""

CLIPS = np.arange(len(PARTS))
HAS_A = CLIPS % 4 != 3

QUICK = {"epochs": 1, "min_epoch_steps": 0, "batch_size": 8, "blend.holdout_share": 0, "blend.refit_epochs": 0}
METRICS = {"accuracy": accuracy_score, "f1": lambda truth, said: f1_score(truth, said, average="macro")}


@dataclass(frozen=True)
class Version:
    """The annotations of the dataset at some time. A clip without a split is not in it."""

    splits: np.ndarray
    labels: dict[str, np.ndarray]

    def content(self, split):
        clips = CLIPS[self.splits == split]
        return clips.tolist(), [labels[clips].tolist() for labels in self.labels.values()]


class History:
    """The ``kind`` is features (``a`` and ``b``), the same with two tasks, or audio, which has several windows."""

    def __init__(self, root: Path, kind: str, *, seed: int, has_test: bool):
        self.root, self.is_audio, self.rng = root, kind == "audio", np.random.default_rng(seed)
        tasks = ("verb", "noun") if kind == "tasks" else ("",)
        labels = {task: np.concatenate([self.rng.permutation(np.arange(12) % 3) for _ in range(5)]) for task in tasks}
        signal = sum(np.roll(np.eye(6), 3 * at, axis=1)[each] for at, each in enumerate(labels.values()))
        self.features = {name: self.rng.normal(2 * signal).astype(np.float32) for name in "ab"}
        for clip in CLIPS if self.is_audio else ():  # The centre of a clip has a random pitch.
            pitches = np.repeat([labels[""][clip], self.rng.integers(3), labels[""][clip]], 24_000)
            write_wav(
                root / f"media/{clip:02}.wav", 0.5 * np.sin(np.arange(len(pitches)) * (0.1 + pitches + clip / 999))
            )
        recipe = gb.recipes.small_cpu() if self.is_audio else gb.recipes.features()
        self.config = recipe.with_settings(QUICK | ({} if self.is_audio else {"missing": "zero", "epochs": 3}))
        self.first = self.today = Version(np.where(has_test | (PARTS != "test"), PARTS, ""), labels)
        self.write(self.first, "data")
        self.trained: dict[str, set[int]] = {}
        """By method, the clips that its run or its source has trained on."""
        self.evaluations: dict[tuple[str, int], Version] = {}
        self.outputs = cache(self._outputs)

    def write(self, version, name):
        clips = pd.DataFrame({"id": [f"clip{clip:02}" for clip in CLIPS], "split": version.splits})
        for task, labels in version.labels.items():
            clips[f"label.{task}" if task else "label"] = [f"c{label}" for label in labels]
        if self.is_audio:
            clips["path"] = [f"{clip:02}.wav" for clip in CLIPS]
            manifest = gb.Manifest.from_table(clips[version.splits != ""], videos=self.root / "media")
            return gb.preprocess(manifest, out=self.root / name, modalities=["logmel"], max_cpus=1)
        clips["a"] = [row.tolist() if has else None for row, has in zip(self.features["a"], HAS_A, strict=True)]
        clips["b"] = self.features["b"].tolist()
        clips[version.splits != ""].to_parquet(file := self.root / f"{name}.parquet")
        return gb.preprocess(gb.Manifest.from_table(file, videos=file), out=self.root / name, max_cpus=1)

    def path(self, method):
        return self.root / method.replace(":", "-")

    def train(self, method, *, source_clips=(), refits=False):
        """Train a run. Its source has trained on train and on ``source_clips``."""
        self.trained[method] = {*CLIPS[PARTS == "train"], *source_clips, *(CLIPS[PARTS == "val"] if refits else ())}
        init = None
        if len(source_clips):
            splits = np.where(np.isin(CLIPS, [*self.trained[method]]), "train", "")
            data = self.write(Version(splits, self.first.labels), "source-data")
            init = gb.fit(data, self.config, method=method, out=self.root / "source")
        config = self.config.with_settings({"blend.refit_on": "val"} if refits else {})
        gb.fit(self.root / "data", config, method=method, init=init, out=self.path(method))

    def correct(self, split):
        """Change the labels of four clips of a split."""
        clips = self.rng.choice(CLIPS[self.today.splits == split], 4, replace=False)
        labels = {task: np.where(np.isin(CLIPS, clips), (of + 1) % 3, of) for task, of in self.today.labels.items()}
        self.today = Version(self.today.splits, labels)
        self.write(self.today, "data")

    def add_to_test(self, *, from_train):
        """Add the test clips, and so many training clips."""
        splits = np.where((PARTS == "test") | (from_train > CLIPS), "test", self.today.splits)
        self.today = Version(splits, self.today.labels)
        self.write(self.today, "data")

    def load(self, **options):
        return gb.load_comparison(*map(self.path, self.trained), **options)

    def evaluate(self, split, *, views, predict_by):
        self.evaluations[split, views] = self.today
        return self.load(predict_by="fused").evaluate(split=split, views=views, predict_by=predict_by)

    def expected(self, split):
        """Return the annotations and the windows by which the runs should be compared; None if they have no score."""
        stored = {views: version for (name, views), version in self.evaluations.items() if name == split}
        is_own = split in self.first.splits
        wanted = (self.first if is_own else self.today).content(split)
        alike = {views: version for views, version in stored.items() if version.content(split) == wanted}
        choices = {1: self.first, **alike} if is_own else alike or stored
        return [(choices[views], views) for views in sorted(choices)]

    def _outputs(self, method, views):
        """Return the probabilities of every head and predictor for each clip."""
        clips = {"a": [row if has else None for row, has in zip(self.features["a"], HAS_A, strict=True)]}
        clips = self.root / "media" if self.is_audio else clips | ({} if "uni" in method else {"b": self.features["b"]})
        with gb.load_run(self.path(method)) as run:
            return [each.outputs for each in run.iter_predictions(clips, views=views)]

    def _ranking(self, method, task, metric):
        """Order the heads by their scores on the val clips that all of them predict, with the first labels."""
        clips = CLIPS[(PARTS == "val") & HAS_A]
        truth, outputs = self.first.labels[task][clips], self.outputs(method, 1)

        def rank(head):
            probabilities = np.array([outputs[clip][head] for clip in clips])
            return -METRICS[metric](truth, probabilities.argmax(axis=1)), log_loss(truth, probabilities)

        return sorted((f"{task}/{head}".lstrip("/") for head in ("a", "b", "fused")), key=rank)

    def score(self, method, predictor, version, split, *, views, metric, task=None, among=CLIPS):
        """Return a score, with its clips. Without ``task``, a clip must be right in all tasks."""
        outputs = self.outputs(method, views if self.is_audio else 1)
        tasks = [*version.labels] if task is None else [task]
        said = {}
        for each in tasks:
            names = [f"{each}/{predictor}".lstrip("/")]
            names = self._ranking(method, each, metric) if predictor == "best-head" else names
            rows = ((clip, [outputs[clip][name] for name in names if name in outputs[clip]]) for clip in among)
            said[each] = {clip: found[0].argmax() for clip, found in rows if found and version.splits[clip] == split}
        clips = [*said[tasks[0]]]
        if len(tasks) > 1:
            return np.mean([all(said[t][clip] == version.labels[t][clip] for t in tasks) for clip in clips]), clips
        return METRICS[metric](version.labels[tasks[0]][clips], [*said[tasks[0]].values()]), clips

    def stored_scores(self):
        return [json.loads((self.path(method) / "result.json").read_text()) for method in self.trained]
