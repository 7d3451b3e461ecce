"""Turn the predictions of `gblend evaluate` into a submission to the EPIC-KITCHENS-100 action recognition challenge.

    python examples/epic_submission.py RUN/evaluation/test-10xcentre.clips.parquet ANNOTATIONS submission.zip

For val, which has labels, it prints the challenge's top-1 accuracies: overall, for unseen participants and for tail
classes, and the overall top-5. Format and metrics are those of https://github.com/epic-kitchens/C1-Action-Recognition.
"""

import json
import sys
import zipfile
from pathlib import Path

import numpy as np
import pandas as pd

SUPERVISION = {"sls_pt": 2, "sls_tl": 3, "sls_td": 3}
"""Pre-training on Kinetics, labelled segments, the training split. Set ``sls_pt`` to 0 if you train from scratch."""


def write_submission(clips: pd.DataFrame, out: Path) -> None:
    """Write the score of every verb and noun by narration id. The index of a class in gblend is its official id."""
    results = {
        clip["clip_id"]: {task: dict(enumerate(clip[f"{task}/log_probs"].tolist())) for task in ("verb", "noun")}
        for clip in clips.to_dict("records")
    }
    submission = {"version": "0.2", "challenge": "action_recognition", **SUPERVISION, "results": results}
    with zipfile.ZipFile(out, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("test.json", json.dumps(submission))


def in_top_five(clip: dict) -> dict[str, bool]:
    """Return whether the labels are among the five most likely. An action's score is that of verb times noun."""
    scores = {task: clip[f"{task}/log_probs"] for task in ("verb", "noun")}
    of_label = {task: values[int(clip[f"{task}/label"])] for task, values in scores.items()}
    scores["action"], of_label["action"] = np.add.outer(*scores.values()), of_label["verb"] + of_label["noun"]
    return {task: (values >= of_label[task]).sum() <= 5 for task, values in scores.items()}


def accuracies(clips: pd.DataFrame, annotations: Path) -> pd.DataFrame:
    """Return the accuracy by subset and task. An action is in the tail if its verb or its noun is."""
    correct, tail = pd.DataFrame(), pd.DataFrame()
    for task in ("verb", "noun"):
        correct[task] = clips[f"{task}/log_probs"].map(np.argmax) == clips[f"{task}/label"]
        tail[task] = clips[f"{task}/label"].isin(pd.read_csv(annotations / f"EPIC_100_tail_{task}s.csv")[task])
    correct["action"], tail["action"] = correct.all(axis=1), tail.any(axis=1)
    unseen = pd.read_csv(annotations / "EPIC_100_unseen_participant_ids_validation.csv")["participant_id"]
    is_unseen = clips["clip_id"].str.partition("_")[0].isin(unseen)
    subsets = {"overall": correct, "unseen": correct.loc[is_unseen], "tail": correct.astype(float).where(tail)}
    subsets["overall, top-5"] = pd.DataFrame([in_top_five(clip) for clip in clips.to_dict("records")])
    return pd.DataFrame({name: subset.mean() for name, subset in subsets.items()}).T


def main(predictions: Path, annotations: Path, out: Path) -> None:
    columns = [f"{task}/{name}" for task in ("verb", "noun") for name in ("label", "log_probs")]
    clips = pd.read_parquet(predictions, columns=["clip_id", *columns])
    is_val = bool(clips["verb/label"].notna().to_numpy().any())
    official = pd.read_csv(annotations / ("EPIC_100_validation.csv" if is_val else "EPIC_100_test_timestamps.csv"))
    if missing := sorted({*official["narration_id"]} - {*clips.dropna(subset="verb/log_probs")["clip_id"]}):
        sys.exit(f"{len(missing)} segments have no prediction, such as {missing[0]}; `gblend inspect` tells why")
    write_submission(clips, out)
    print(accuracies(clips, annotations).round(4) if is_val else f"{len(clips)} segments are in {out}")


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(*map(Path, sys.argv[1:]))
