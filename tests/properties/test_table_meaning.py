"""A table means the same to `predict` as to `manifest csv`, and both have the same words for a bad row."""

from collections.abc import Iterator
from contextlib import chdir
from pathlib import Path

import pandas as pd
import pytest
from hypothesis import example, given, strategies as st

import gblend as gb
from tests.support.cases import examples
from tests.support.small_classifiers import photo_model

pytestmark = pytest.mark.in_process

TIMES = [
    *(("start", "end"), ("Start Time", "End Time"), ("onset", "offset"), ("begin_ms", "stop_ms")),
    *(("start", "duration"), ("video_start", "video_end"), ("strat", "end"), ("start_frame", "end_frame")),
]
CELLS = [
    *(("path", path) for path in ("red/1.png", "media/red/1.png", "red\\1.png", "../a.png", "/a.png", "")),
    *(("start", start) for start in ("", "0:01", "500", "-1", "soon")),
    ("id", ""),
]


@pytest.fixture(scope="module")
def run(tmp_path_factory) -> Iterator[gb.Run]:
    with photo_model(tmp_path_factory.mktemp("tables")) as run:
        yield run


def write(rows: pd.DataFrame, form: str, folder: Path):
    if form == "csv":
        rows.to_csv(folder / "clips.csv", index=False)
        return folder / "clips.csv"
    if form == "jsonl":
        rows.to_json(folder / "clips.jsonl", orient="records", lines=True)
        return folder / "clips.jsonl"
    parts = [folder / f"{at}.parquet" for at in range(len(rows) + 1)]  # The last one is empty.
    for at, part in enumerate(parts):
        rows[at : at + 1].to_parquet(part, index=False)
    return {"frame": rows, "directory": folder, "files": parts, "pattern": folder / "*.parquet"}[form]


@examples(30)
@given(
    times=st.sampled_from(TIMES),
    cell=st.sampled_from(CELLS),
    form=st.sampled_from(["csv", "jsonl", "frame", "directory", "files", "pattern"]),
)
@example(times=("video_start", "video_end"), cell=CELLS[0], form="csv")
@example(times=TIMES[0], cell=("path", "media/red/1.png"), form="directory")
@example(times=TIMES[0], cell=("start", "500"), form="files")
def test_predict_reads_a_table_as_a_manifest_does(run, tmp_path_factory, times, cell, form):
    first = {"id": "a", "path": "blue/0.png", "start": "0", "end": "50", "split": "train", "label": "blue"}
    second = {**first, "id": "b", "path": "red/0.png", "end": "90", "label": "red", cell[0]: cell[1]}
    rows = pd.DataFrame([first, second]).rename(columns={"start": times[0], "end": times[1]})
    table = write(rows, form, tmp_path_factory.mktemp("table"))
    root = Path(run.path).parent

    def of_manifest():
        clips = gb.Manifest.from_table(table, videos="media").table.to_pylist()
        return [(f"{root}/media/{clip['uri']}", clip["start_s"], clip["end_s"]) for clip in clips]

    def of_prediction():
        good, other = run.iter_predictions(table, videos="media")
        assert good.label == "blue"
        if ", line " in (other.error or ""):
            return other.error
        return [(each.file, each.start_s, each.end_s) for each in (good, other)]

    def outcome(read):
        try:
            return read()
        except gb.InputError as error:
            return str(error).partition("; bad rows")[0]

    with chdir(root):
        assert outcome(of_prediction) == outcome(of_manifest)
