"""Every job reads a table that comes in several files."""

import numpy as np
import pandas as pd
import pyarrow.parquet as pq
import pytest

import gblend as gb
from gblend.jobs.cli import main
from tests.support.media import steady, write_media
from tests.support.small_classifiers import HERE

FEATURES = pd.DataFrame(
    {
        "id": [f"c{at:02}" for at in range(24)],
        "split": np.repeat(["test", "train", "train", "val"], 6),
        "label": ["a/b", "c"] * 12,
        "pose": [[at % 2, at / 100] for at in range(24)],
    }
)


def write_parts(folder, *parts):
    folder.mkdir()
    (folder / "_SUCCESS").touch()
    for at, part in enumerate(parts):
        pd.DataFrame(part).to_parquet(folder / f"{at}.parquet", index=False)
    return folder


@pytest.fixture
def videos(tmp_path):
    for at, name in enumerate("ab"):
        write_media(tmp_path / f"v/{name}.mkv", pts_s=steady(3 + at, 2))
    return tmp_path / "v"


def test_directories_of_parts_go_through_all_jobs(tmp_path):
    table = tmp_path / "features.parquet"
    FEATURES.to_parquet(table, partition_cols=["split", "label"], index=False)
    manifest = gb.Manifest.from_table(table, videos=f"{table}/")
    assert manifest.tasks[0].classes == ("a/b", "c")
    assert manifest.table.sort_by("clip_id")["split"].to_pylist() == FEATURES["split"].tolist()

    pq.write_to_dataset(manifest.table, tmp_path / "clips", partition_cols=["split"])
    assert main(["preprocess", f"--manifest={tmp_path}/clips", f"--videos={table}", f"--out={tmp_path}/data"]) == 0
    with gb.fit(tmp_path / "data", "features", method="linear", out=tmp_path / "run", compute=HERE) as run:
        for given in (table, table / "**/*.parquet"):
            labels = {each.file: each.label for each in run.predict(given)}
            assert labels == dict(zip(FEATURES["id"], FEATURES["label"], strict=True))
        assert run.evaluate(table, videos=table).scores["accuracy"] == 1.0

    values = FEATURES[["id", "pose"]].rename(columns={"id": "clip_id"})
    data = gb.Dataset(tmp_path / "data").add_column(write_parts(tmp_path / "more", values[5:], values[:5]), name="more")
    for clip in gb.ClipDataset(data, split="test", modalities=["pose", "more"]):
        np.testing.assert_allclose(clip["inputs"]["more"], clip["inputs"]["pose"], rtol=1e-5)


@pytest.mark.parametrize("source", ["csv", "events"])
@pytest.mark.parametrize("ending", ["", "/", "/*.parquet"])
def test_parts_may_differ_in_inferred_types_and_may_be_empty(videos, tmp_path, source, ending):
    first = {"path": "a.mkv", "split": "train", "label": "x", "start": 0, "end": 2, "site": None}
    second = {**first, "path": "b.mkv", "label": "y", "start": 0.5, "site": "z"}
    parts = write_parts(tmp_path / "t.parquet", [first], [second], pd.DataFrame([first])[:0])
    pd.DataFrame([first, second]).to_parquet(tmp_path / "one.parquet")
    expected = gb.Manifest.from_dataset(source, videos, annotations=tmp_path / "one.parquet")
    assert gb.Manifest.from_dataset(source, videos, annotations=f"{parts}{ending}").table == expected.table


@pytest.mark.parametrize(
    ("other", "problem"), [({"end": 2}, "differ in the columns end"), ({"label": 1}, "their types")]
)
def test_parts_that_do_not_fit_together_are_refused(videos, tmp_path, other, problem):
    row = {"path": "a.mkv", "split": "train", "label": "x"}
    with pytest.raises(gb.InputError, match=problem):
        gb.Manifest.from_table(write_parts(tmp_path / "t", [row], [row | other]), videos=videos)


def test_several_tables_keep_their_lines_and_need_the_same_units(videos, tmp_path, capsys):
    (tmp_path / "a.csv").write_text("path,split,label,end\na.mkv,train,x,2\n")
    tables = [str(tmp_path / name) for name in ("a.csv", "b.csv")]
    command = ["manifest", "csv", "--annotations", *tables, f"--videos={videos}", f"--out={tmp_path}/m.parquet"]
    for end, split, problem in (("end_ms", "val", "differ in end"), ("end", "x", "b.csv, line 2"), ("end", "val", "")):
        (tmp_path / "b.csv").write_text(f"class,file,split,{end}\ny,b.mkv,{split},2\n")
        assert main(command) == bool(problem)
        assert problem in capsys.readouterr().err
    assert pd.read_parquet(tmp_path / "m.parquet")["uri"].tolist() == ["a.mkv", "b.mkv"]


def test_manifests_with_other_classes_are_not_joined(videos, tmp_path):
    for name in "ab":
        row = {"path": f"{name}.mkv", "split": "train", "label": name}
        gb.Manifest.from_table([row], videos=videos, out=tmp_path / f"{name}.parquet")
    with pytest.raises(gb.InputError, match="has other classes"):
        gb.Manifest.load(tmp_path / "*.parquet", videos=videos)


def test_auto_asks_for_the_root_of_tables_in_several_folders(tmp_path):
    (tmp_path / "lists/a").mkdir(parents=True)
    (tmp_path / "lists/a/clips.csv").write_text("path,label\na.mkv,x\nb.mkv,y\n")
    with pytest.raises(gb.InputError, match=r"wildcards in its folder.*--videos"):
        gb.auto(tmp_path / "lists/*/clips.csv", out=tmp_path / "out")


@pytest.mark.parametrize("ending", ["", "/*/*.parquet"])
@pytest.mark.parametrize(
    ("log", "kind"), [("data/_delta_log/0.json", "delta"), ("metadata/v1.metadata.json", "iceberg"), ("metadata/a", "")]
)
def test_a_table_with_versions_gets_one_warning(videos, tmp_path, lines, log, kind, ending):
    rows = pd.DataFrame({"path": ["a.mkv", "b.mkv"], "split": "train", "label": ["x", "y"], "day": [1, 2]})
    rows.to_parquet(tmp_path / "data", partition_cols=["day"])
    (tmp_path / log).parent.mkdir()
    (tmp_path / log).touch()
    assert len(gb.Manifest.from_table(f"{tmp_path}/data{ending}", videos=videos)) == 2
    assert sum("deleted" in line and f"read_{kind}" in line for line in lines) == bool(kind)
