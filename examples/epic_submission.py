"""Turn the predictions of `gblend evaluate` into a submission to the EPIC-KITCHENS-100 action recognition challenge.

    python examples/epic_submission.py RUN/evaluation/test-10xcentre.clips.parquet ANNOTATIONS test.zip --sls-pt 5

For val, which has labels, it prints the challenge's top-1 accuracies: overall, for unseen participants and for tail
classes, and the overall top-5. Given a comparison in place of the file, it prints them with a row for each method.
Format and metrics are those of https://github.com/epic-kitchens/C1-Action-Recognition.

A submission declares its supervision on the scale of https://github.com/epic-kitchens/SLS. The level of the training
data follows from the run and its dataset. That of the pre-training is yours to give, because weights do not tell it.
"""

import argparse
import json
import sys
import zipfile
from collections.abc import Collection
from dataclasses import replace
from itertools import compress
from pathlib import Path

import numpy as np
import pandas as pd

import gblend as gb
from gblend.data.choose_window import Views
from gblend.data.run_data import RunData, join_clips, load_run_data
from gblend.results.selection import select_scores
from gblend.runs.evaluation_files import clip_scores_path, evaluation_path, read_evaluation
from gblend.runs.finished_runs import read_run
from gblend.runs.identity.dataset_location import find_dataset, is_dataset_of
from gblend.runs.identity.leaks import seen_by
from gblend.runs.identity.seen_clips import identify_stored_clips
from gblend.runs.trained_network import stored_inputs
from gblend.schemas.features import STORED_MODALITIES
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.paths import absolute

TASKS = ("verb", "noun")

PRETRAINING_LEVELS = (
    "0 none, 1 public images, 2 public labelled videos, 3 self-supervised on public data, 4 also on EPIC-KITCHENS, "
    "5 private data such as IG-65M"
)

LABELLED_SEGMENTS = 3
"""The level of the training labels: classes, with the start and end of each segment."""


def official_segments(annotations: Path, table: str) -> set[str]:
    """Return the narration ids of one of the annotation files."""
    return set(pd.read_csv(annotations / f"EPIC_100_{table}.csv")["narration_id"])


def open_data(run: gb.Run, moved_to: str = "", annotations_file: str = "") -> RunData:
    """Open the dataset of a run, with its present annotations or with former ones."""
    settings = read_run(run.path).config
    has_moved = moved_to and is_dataset_of(run.path, settings, moved_to)
    data = moved_to if has_moved else find_dataset(run.path, settings)
    # No feature is read, so the statistics of a source run, which may be elsewhere too, do not matter.
    return load_run_data(data, replace(run.config, annotations_file=annotations_file, standardized_by_source=()))


def evaluated_data(predictions: Path) -> str:
    """Return the dataset that `gblend evaluate` has read for a file of predictions; empty if that is unknown."""
    evaluation = predictions.with_name(predictions.name.replace(".clips.parquet", ".json"))
    return read_evaluation(str(evaluation)).data if evaluation.suffix == ".json" and evaluation.exists() else ""


def own_segments(run: gb.Run, moved_to: str) -> set[str]:
    """Return the ids of the segments that a run itself has trained on."""
    try:
        data = open_data(run, moved_to, run.config.annotations_file)
    except gb.InputError:  # `preprocess --on-change redo` deletes former annotations.
        return recognized_segments(run, moved_to)
    refitted = [clips for split, clips in data.splits.items() if split in run.config.blend.refit_splits]
    return set(join_clips([data.train, *refitted]).index.clip_ids)


def recognized_segments(run: gb.Run, moved_to: str) -> set[str]:
    """Return today's training segments and all others whose videos the run has seen, without those that it held out.

    A repaired video has other bytes, so the run's record of its files alone would declare too little.
    """
    data = open_data(run, moved_to)
    print(f"The dataset has changed since {run.path} was trained, so segments that joined train later count, too.")
    seen = seen_by(run.path, data=moved_to)[0]
    clips = identify_stored_clips(join_clips([data.train, data.heldout, *data.splits.values()]), [seen])
    scored = [part for split, part in data.splits.items() if split not in run.config.blend.refit_splits]
    is_scored = np.isin(clips.clip_ids, list(join_clips(scored).index.clip_ids) if scored else [])
    return set(compress(clips.clip_ids, (~is_scored | seen.match(clips).same) & ~seen.was_held_out(clips)))


def training_segments(run: gb.Run, moved_to: str = "") -> set[str]:
    """Return the ids of the segments that a run or its source (``--init``) has trained on, without held-out ones."""
    config = run.config
    segments = own_segments(run, moved_to)
    if config.init:
        inputs = stored_inputs(config.init)
        if inputs is None:
            print(f"The source run {config.init} cannot be read, so it counts as pre-training on other data.")
        elif any(task.name in TASKS for task in inputs.by_key.values()):
            segments |= training_segments(gb.load_run(config.init), moved_to)
    return segments


def training_data_level(trained: set[str], *, train: set[str], val: set[str]) -> int:
    """Return the lowest level that allows these segments: a quarter of train, train, train and val, or more.

    >>> [training_data_level({*trained}, train={*"abcd"}, val={"v"}) for trained in ("a", "abc", "av", "ax")]
    [2, 3, 4, 5]
    """
    if trained - train - val:
        return 5
    if trained & val:
        return 4
    return 3 if len(trained) > len(train) / 4 else 2


def pretraining_level(config: gb.TrainConfig, modalities: Collection[str], declared: int | None) -> int:
    """Return the declared level of the pre-training, or 0 for built-in encoders that start from scratch."""
    weights = list(config.model.weight_files().values())
    weights += [config.model.encoders.paths()[name] for name in config.model.encoders.pretrained()]
    if declared == 0 and weights:
        sys.exit(f"--sls-pt is 0, but the run starts from {weights[0]}; choose from: {PRETRAINING_LEVELS}")
    if declared is not None:
        return declared
    reads_features = not set(modalities) <= set(STORED_MODALITIES)
    if weights or config.init or config.model.encoders.paths() or reads_features:
        sys.exit(f"the run may be pre-trained; declare on what with --sls-pt: {PRETRAINING_LEVELS}")
    return 0


def write_submission(clips: pd.DataFrame, supervision: dict[str, int], out: Path) -> None:
    """Write the score of every verb and noun by narration id. The index of a class in gblend is its official id."""
    results = {
        clip["clip_id"]: {task: dict(enumerate(clip[f"{task}/log_probs"].tolist())) for task in TASKS}
        for clip in clips.to_dict("records")
    }
    submission = {"version": "0.2", "challenge": "action_recognition", **supervision, "results": results}
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("test.json", json.dumps(submission))


def in_top_five(clip: dict) -> dict[str, bool]:
    """Return whether the labels are among the five most likely. An action's score is that of verb times noun."""
    scores = {task: clip[f"{task}/log_probs"] for task in TASKS}
    of_label = {task: values[int(clip[f"{task}/label"])] for task, values in scores.items()}
    scores["action"], of_label["action"] = np.add.outer(*scores.values()), of_label["verb"] + of_label["noun"]
    return {task: (values >= of_label[task]).sum() <= 5 for task, values in scores.items()}


def participant_of(segment: str) -> str:
    """Return P01 for the narration id P01_101_7."""
    return segment.partition("_")[0]


def accuracies(clips: pd.DataFrame, annotations: Path, trained: set[str]) -> pd.DataFrame:
    """Return the accuracy by subset and task. An action is in the tail if its verb or its noun is.

    "unseen" has the challenge's unseen participants, unless the run has trained on them. "unseen by this run" also has
    those whom the run has held out.
    """
    correct, tail = pd.DataFrame(), pd.DataFrame()
    for task in TASKS:
        correct[task] = clips[f"{task}/log_probs"].map(np.argmax) == clips[f"{task}/label"]
        tail[task] = clips[f"{task}/label"].isin(pd.read_csv(annotations / f"EPIC_100_tail_{task}s.csv")[task])
    correct["action"], tail["action"] = correct.all(axis=1), tail.any(axis=1)
    listed = pd.read_csv(annotations / "EPIC_100_unseen_participant_ids_validation.csv")["participant_id"]
    participants = clips["clip_id"].map(participant_of)
    is_unseen = ~participants.isin([participant_of(segment) for segment in trained])
    subsets = {
        "overall": correct,
        "unseen": correct.loc[is_unseen & participants.isin(listed)],
        "unseen by this run": correct.loc[is_unseen],
        "tail": correct.astype(float).where(tail),
        "overall, top-5": pd.DataFrame([in_top_five(clip) for clip in clips.to_dict("records")]),
    }
    table = pd.DataFrame({name: subset.mean() for name, subset in subsets.items()}).T
    return table.assign(segments=[subset["action"].count() for subset in subsets.values()])


def read_predictions(predictions: Path, annotations: Path) -> tuple[pd.DataFrame, bool]:
    """Return the predictions for all official segments of a split, and whether that is val."""
    columns = [f"{task}/{name}" for task in TASKS for name in ("label", "log_probs")]
    clips = pd.read_parquet(predictions, columns=["clip_id", *columns])
    is_val = bool(clips["verb/label"].notna().to_numpy().any())
    official = official_segments(annotations, "validation" if is_val else "test_timestamps")
    if missing := sorted(official - {*clips.dropna(subset="verb/log_probs")["clip_id"]}):
        sys.exit(f"{len(missing)} segments have no prediction, such as {missing[0]}; `gblend inspect` tells why")
    return clips.loc[clips["clip_id"].isin(list(official))], is_val


def val_predictions(comparison: gb.Comparison, data: str) -> dict[str, Path]:
    """Return the files of the runs by their directories, all with the windows that the comparison's table has."""
    runs = [read_run(run.path) for run in comparison.runs]
    windows = select_scores(runs, data=data).windows.get("val", Views())
    files = {run.directory: Path(clip_scores_path(evaluation_path(run.directory, "val", windows))) for run in runs}
    if not all(file.exists() for file in files.values()):
        sys.exit(f"not all runs are evaluated on val; run `gblend evaluate --run {comparison.path} --split val` first")
    return files


def compare_methods(comparison: gb.Comparison, annotations: Path, data: str = "") -> pd.DataFrame:
    """Return the challenge's accuracies on val with a row for each method, as means over its seeds."""
    rows = []
    for directory, file in val_predictions(comparison, data).items():
        run = gb.load_run(directory)
        clips, _ = read_predictions(file, annotations)
        trained = training_segments(run, data or evaluated_data(file))
        if leaked := trained.intersection(clips["clip_id"]):
            print(f"{directory} has trained on {len(leaked)} of these segments, so its accuracies are too high.")
        table = accuracies(clips, annotations, trained).drop(index="unseen by this run", columns="segments")
        rows.append(pd.Series(table.stack(), name=run.method))
    by_method = pd.DataFrame(rows).groupby(level=0, sort=False)
    table = pd.DataFrame(by_method.mean())
    table["runs", ""] = by_method.size()
    return table


def main(
    predictions: Path, annotations: Path, out: Path | None = None, sls_pt: int | None = None, data: str = ""
) -> None:
    data = absolute(data) if data else ""
    if data:
        read_dataset_info(data)  # A wrong path must not go unnoticed where the run finds its dataset itself.
    if not predictions.is_dir():
        score_or_submit(predictions, annotations, out, sls_pt, data)
    elif out is not None or sls_pt is not None:
        sys.exit(f"a submission is of one model; in place of {predictions}, name a file in a run's folder evaluation")
    else:
        print(compare_methods(gb.load_comparison(predictions), annotations, data).round(4).to_string())


def score_or_submit(predictions: Path, annotations: Path, out: Path | None, sls_pt: int | None, data: str) -> None:
    """Print the accuracies of one run on val, and write its submission if ``out`` is given."""
    clips, is_val = read_predictions(predictions, annotations)
    if predictions.absolute().parent.name != "evaluation":
        sys.exit(f"{predictions} must be in the folder evaluation of its run, which tells the training segments")
    run = gb.load_run(predictions.absolute().parents[1])
    moved_to = data or evaluated_data(predictions)
    trained = training_segments(run, moved_to)
    if is_val:
        print(accuracies(clips, annotations, trained).round(4))
        if leaked := trained.intersection(clips["clip_id"]):
            print(f"The run has trained on {len(leaked)} of these segments, so the accuracies are too high.")
    elif out is None:
        sys.exit("test segments have no labels to score; name a zip file for the submission")
    if out is not None:
        train, val = official_segments(annotations, "train"), official_segments(annotations, "validation")
        supervision = {
            "sls_pt": pretraining_level(run.config, open_data(run, moved_to).modalities, sls_pt),
            "sls_tl": LABELLED_SEGMENTS,
            "sls_td": training_data_level(trained, train=train, val=val),
        }
        write_submission(clips, supervision, out)
        print(f"The run has trained on {len(trained & train)} of {len(train)} train segments, ", end="")
        print(f"and on {len(trained & val)} of {len(val)} val segments.")
        print(f"{out} has {len(clips)} segments, and declares SLS-{'-'.join(map(str, supervision.values()))}.")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "predictions", type=Path, help="a file that `gblend evaluate` has written into a run, or a comparison"
    )
    parser.add_argument("annotations", type=Path, help="the folder with the official CSV files")
    parser.add_argument("out", type=Path, nargs="?", help="the zip file for the leaderboard")
    parser.add_argument("--sls-pt", type=int, choices=range(6), help=f"pre-training: {PRETRAINING_LEVELS}")
    parser.add_argument("--data", default="", help="the dataset, if it has moved since `gblend evaluate`")
    try:
        main(**vars(parser.parse_args()))
    except (gb.InputError, FileNotFoundError) as error:
        sys.exit(str(error))
