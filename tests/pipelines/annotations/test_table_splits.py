"""The names of tables give their splits."""

import shlex
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

import gblend as gb
from gblend.api.auto_dataset import list_clips, read_source
from gblend.jobs.cli import main
from gblend.pipelines.manifest import DrawnSplits
from gblend.pipelines.media.root import MediaRoot
from tests.support.cases import seeds


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("media").mkdir()


def write_tables(*names, **cells):
    """Write tables of ten clips, whose column ``origin`` has the name of their table."""
    for name in names:
        files = [f"{name.replace('/', '-')}{letter}.wav" for letter in "abcdefghij"]
        for file in files:
            Path("media", file).write_text(file)
        rows = pd.DataFrame({"path": files, "label": ["x", "y"] * 5, "origin": name, **cells})
        Path(name).parent.mkdir(exist_ok=True)
        (rows.to_csv if name.endswith(".csv") else rows.to_parquet)(name, index=False)
    return names


def splits_by_table(manifest):
    return manifest.to_pandas().groupby("origin")["split"].agg(set).to_dict()


@pytest.mark.parametrize(
    ("names", "given"),
    [
        (("train.csv", "val.csv", "test.csv"), "*.csv"),
        (("TrainSet.csv", "birds_dev.csv", "testlist01.csv"), None),
        (("train.csv", "eval.csv", "test.csv"), None),
        (("trainval.csv", "devel.csv", "testLabels.csv"), None),
        (("train_val.csv", "valLabels.csv", "held-out.csv"), None),
        (("fold1_train.csv", "fold1_val.csv", "fold1_evaluate.csv"), None),
        (("development/meta.csv", "val/meta.csv", "evaluation/meta.csv"), None),
        (("train/clips.csv", "validation/clips.csv", "test/clips.csv"), None),
        (("hub/train-00000.parquet", "hub/validation-00000.parquet", "hub/test-00000.parquet"), "hub"),
    ],
)
def test_names_give_the_splits_to_manifests_and_to_auto(names, given):
    write_tables(*names)
    expected = dict(zip(names, [{"train"}, {"val"}, {"test"}], strict=True))
    assert splits_by_table(gb.Manifest.from_table(given or names, videos="media")) == expected
    assert (
        splits_by_table(read_source(given or names, MediaRoot(url="media"), groups="", file="m.parquet")[0]) == expected
    )


def test_val_is_drawn_from_train_alone():
    manifest = gb.Manifest.from_table(write_tables("train.csv", "test.csv"), videos="media", val=0.4)
    assert splits_by_table(manifest) == {"train.csv": {"train", "val"}, "test.csv": {"test"}}


def test_a_column_comes_before_the_name():
    tables = [*write_tables("train.csv"), *write_tables("test.csv", split="val")]
    assert splits_by_table(gb.Manifest.from_table(tables, videos="media"))["test.csv"] == {"val"}


def test_a_draw_that_replaces_named_splits_says_so():
    manifest = gb.Manifest.from_table(write_tables("train.csv", "test.csv"), videos="media", test=0.1)
    assert "train" in splits_by_table(manifest)["test.csv"]
    assert any("mix the tables train.csv, test.csv" in note for note in manifest.report.notes)


def test_no_draw_is_advised_if_some_tables_name_their_split():
    with pytest.raises(gb.InputError, match=r"^more\.csv has no column 'split'; .* into its name$"):
        gb.Manifest.from_table(write_tables("more.csv", "test.csv"), videos="media")


def test_auto_keeps_the_splits_that_an_earlier_release_has_drawn(lines):
    tables = write_tables("train.csv", "test.csv")
    drawn = gb.Manifest.from_table(tables, videos="media", val=0.1, test=0.1, out="clips.parquet")
    again = list_clips(tables, MediaRoot(url="media"), groups="", out=".")
    assert again.table["split"] == drawn.table["split"]
    assert any("mix the tables" in line for line in lines)


def test_auto_draws_whole_videos_if_the_named_splits_share_them(lines):
    (table,) = write_tables("train.csv")
    clips = pd.read_csv(table)
    for start_s, name in enumerate(["train.csv", "test.csv"]):
        clips.assign(start_s=start_s, end_s=start_s + 1).to_csv(name, index=False)
    drawn = list_clips(["train.csv", "test.csv"], MediaRoot(url="media"), groups="", out=".").table.to_pandas()
    assert (set(drawn.groupby("uri").split.nunique()), drawn.split.nunique()) == ({1}, 3)
    assert any("mix the tables" in line for line in lines)


@pytest.mark.parametrize("names", [("train.csv", "test.csv"), ("birds.csv", "frogs.csv")])
def test_the_command_that_auto_advises_for_bad_rows_gives_the_splits_of_auto(names):
    write_tables(*names, start_s=0)
    expected, _ = read_source("*.csv", MediaRoot(url="media"), groups="", file="good.parquet")
    with open(names[0], "a") as file:
        file.write("late.wav,x,here,soon\n")
    with pytest.raises(gb.InputError, match="--bad-rows is a flag of") as refusal:
        read_source("*.csv", MediaRoot(url="media"), groups="", file="advised.parquet")
    _, *words = shlex.split(str(refusal.value).split("`")[-2])
    assert main([*words, "--bad-rows", "report"]) == 0
    assert pd.read_parquet("advised.parquet").split.tolist() == expected.table["split"].to_pylist()


def test_auto_keeps_named_splits_that_share_a_video_only_later():
    tables = write_tables("train.csv", "test.csv", start_s=0, end_s=1)
    list_clips(tables, MediaRoot(url="media"), groups="", out=".")
    added = pd.read_csv("train.csv").assign(origin="test.csv", start_s=1, end_s=2)
    added.to_csv("test.csv", mode="a", header=False, index=False)
    assert splits_by_table(list_clips(tables, MediaRoot(url="media"), groups="", out="."))["test.csv"] == {"test"}


def test_an_existing_directory_keeps_an_eval_table_in_test():
    tables = write_tables("train.csv", "eval.csv", "test.csv")
    rows = pd.concat(pd.read_csv(name).assign(split="train" if name == "train.csv" else "test") for name in tables)
    before = gb.Manifest.from_table(rows, videos="media", val=0.1, out="clips.parquet")
    for _ in range(2):
        again = list_clips(tables, MediaRoot(url="media"), groups="", out=".")
        assert again.table["split"] == before.table["split"]
        assert "eval.csv stays a part of test" in again.report.warnings[0]


@pytest.mark.parametrize(("val", "second"), [("val.csv", "eval.csv"), ("dev.csv", "holdout.csv")])
def test_a_second_held_out_table_is_test_if_another_is_val(val, second):
    manifest = list_clips(
        write_tables("train.csv", val, second, "test.csv"), MediaRoot(url="media"), groups="", out="."
    )
    assert splits_by_table(manifest) == {"train.csv": {"train"}, val: {"val"}, second: {"test"}, "test.csv": {"test"}}
    (warning,) = DrawnSplits.of(manifest.table.schema).warnings
    assert f"test.csv and {second} together are test" in warning


def test_rows_of_val_in_a_column_count_as_such_a_table():
    tables = [
        *write_tables("clips.csv", split=["train"] * 6 + ["Validation"] * 4),
        *write_tables("eval.csv", "test.csv"),
    ]
    assert splits_by_table(gb.Manifest.from_table(tables, videos="media"))["eval.csv"] == {"test"}


@pytest.mark.parametrize(("names", "split"), [(("eval.csv", "test.csv"), "val"), (("eval.csv", "val.csv"), "test")])
def test_an_eval_table_that_has_a_split_to_itself_gets_no_warning(names, split):
    manifest = gb.Manifest.from_table(write_tables("train.csv", *names), videos="media")
    assert (splits_by_table(manifest)["eval.csv"], manifest.report.warnings) == ({split}, [])


def test_an_existing_directory_keeps_an_eval_table_in_val():
    tables = write_tables("train.csv", "val.csv", "eval.csv", "test.csv")
    rows = pd.concat(pd.read_csv(name).assign(split=name[:-4].replace("eval", "val")) for name in tables)
    before = gb.Manifest.from_table(rows, videos="media", out="clips.parquet")
    for _ in range(2):
        again = list_clips(tables, MediaRoot(url="media"), groups="", out=".")
        assert again.table["split"] == before.table["split"]
        assert again.report.warnings == [
            "The table eval.csv stays a part of val, where --out has it. With a new --out, it is test."
        ]


@pytest.mark.parametrize("rows", [10, 4])
def test_also_if_val_has_all_its_clips(rows):
    tables = write_tables("train.csv", "val.csv", "test.csv")
    together = pd.concat(pd.read_csv(name).assign(split=name[:-4]) for name in tables)
    before = gb.Manifest.from_table(together, videos="media", out="clips.parquet")
    pd.read_csv("val.csv")[:rows].to_csv("eval.csv", index=False)
    again = list_clips([*tables, "eval.csv"], MediaRoot(url="media"), groups="", out=".")
    assert again.table["split"] == before.table["split"]


@pytest.mark.parametrize("rows", [10, 4])
def test_an_eval_table_that_copies_val_stays_val_unless_an_existing_directory_has_it_in_test(rows):
    tables = [*write_tables("train.csv", "val.csv", "test.csv"), "eval.csv"]
    pd.read_csv("val.csv")[:rows].to_csv("eval.csv", index=False)
    manifest = gb.Manifest.from_table(tables, videos="media")
    assert splits_by_table(manifest) == {"train.csv": {"train"}, "val.csv": {"val"}, "test.csv": {"test"}}
    assert (manifest.table.num_rows, manifest.report.warnings) == (30, [])
    former = ["train"] * 10 + ["test"] * rows + ["val"] * (10 - rows) + ["test"] * 10
    together = pd.concat(map(pd.read_csv, tables[:3])).assign(split=former)
    before = gb.Manifest.from_table(together, videos="media", out="clips.parquet").to_pandas()
    again = gb.Manifest.from_table(tables, videos="media", out="clips.parquet").to_pandas()
    assert again.set_index("uri")["split"].to_dict() == before.set_index("uri")["split"].to_dict()


@pytest.mark.parametrize("split", ["val", "test"])
def test_also_if_it_has_other_segments_of_their_files(split):
    tables = write_tables("train.csv", "val.csv", "test.csv", start=0.0, end=1.0)
    segments = pd.concat(map(pd.read_csv, tables[1:])).assign(start=1.0, end=2.0, origin="eval.csv")
    segments.to_csv("eval.csv", index=False)
    rows = pd.concat([*(pd.read_csv(name).assign(split=name[:-4]) for name in tables), segments.assign(split=split)])
    gb.Manifest.from_table(rows, videos="media", out="clips.parquet")
    again = gb.Manifest.from_table([*tables, "eval.csv"], videos="media", out="clips.parquet")
    assert splits_by_table(again)["eval.csv"] == {split}


def test_alternative_splits_get_a_warning_with_the_tables_of_one():
    clips = pd.concat(map(pd.read_csv, write_tables("a.csv", "b.csv")), ignore_index=True)
    for number in range(3):
        is_test = clips.index // 5 == number
        clips[is_test].to_csv(f"testlist0{number}.csv", index=False)
        clips[~is_test].to_csv(f"trainlist0{number}.csv", index=False)
    manifest = gb.Manifest.from_table("*list0*.csv", videos="media")
    assert manifest.to_pandas().split.value_counts().to_dict() == {"test": 15, "train": 5}
    warning = DrawnSplits.of(manifest.table.schema).warnings[0]
    assert "15 of the 20 training clips" in warning
    _, *tables = shlex.split(warning.split("`")[3])
    advised = gb.Manifest.from_table(tables, videos="media")
    assert advised.to_pandas().split.value_counts().to_dict() == {"train": 15, "test": 5}
    assert advised.report.warnings == []


def test_parts_of_train_that_share_clips_with_other_splits_are_no_alternatives():
    tables = write_tables("train-0.csv", "train-1.csv", "val.csv", "test.csv")
    for part, other in zip(tables[:2], tables[2:], strict=True):
        pd.read_csv(other)[:2].to_csv(part, mode="a", header=False, index=False)
    warnings = gb.Manifest.from_table(tables, videos="media").report.warnings
    assert ["alternative" in warning for warning in warnings] == [False, False]


@pytest.mark.parametrize("seed", seeds(8))
def test_an_overlap_moves_no_clip_of_the_test_table_into_train(seed):
    rng = np.random.default_rng(seed)
    names = write_tables("train.csv", "val.csv", "test.csv", start_s=0, end_s=1)
    tables = {name: pd.read_csv(name) for name in names}
    for name in names:
        start_s = rng.integers(2)  # The same clips, or others of their files.
        shared = tables[rng.choice([other for other in names if other != name])].sample(3, random_state=rng)
        rows = pd.concat([tables[name], shared.assign(start_s=start_s, end_s=start_s + 1)])
        rows.assign(origin=name).to_csv(name, index=False)
    manifest = list_clips(rng.permutation(names).tolist(), MediaRoot(url="media"), groups="", out=".")
    assert splits_by_table(manifest) == {name: {name.removesuffix(".csv")} for name in names}
    files = manifest.to_pandas().groupby("split")["uri"].agg(set)
    assert files["train"].isdisjoint(files["val"] | files["test"])
    assert len(set.union(*files)) == 30


@pytest.mark.parametrize(
    ("names", "given", "is_warned"),
    [
        (("seen.csv", "unseen.csv"), None, True),
        (("2023.csv", "2024.csv"), None, True),
        (("fold1/clips.csv", "fold2/clips.csv"), None, True),
        (("part-1999.csv", "part-2000.csv"), None, False),
        (("a/clips.csv", "b/clips.csv"), None, True),
        (("hub/train.parquet", "hub/private.parquet"), "hub", True),
        (("clips.csv", "clips_2.csv", "clips_10.csv"), None, False),
        ((f"ray/0_{'a1' * 16}_000.parquet", f"ray/1_{'2b' * 16}_000.parquet"), "ray", False),
    ],
)
def test_a_draw_warns_of_several_tables_but_not_of_the_parts_of_one(names, given, is_warned):
    write_tables(*names)
    warnings = gb.Manifest.from_table(given or names, videos="media", test=0.1).report.warnings
    assert [all(name in warning for name in names) for warning in warnings] == [True] * is_warned


def test_the_advised_command_keeps_named_splits():
    tables = write_tables("my train.csv", "my test.csv")
    (warning,) = gb.Manifest.from_table(tables, videos="media", test=0.1).report.warnings
    assert main(shlex.split(warning.split("`")[1])[1:]) == 0
    assert splits_by_table(gb.Manifest.load("named-splits.parquet", videos="media"))["my test.csv"] == {"test"}


def test_the_advised_model_trains_on_all_parts_of_the_largest_table():
    tables = write_tables("another.csv", "clips-1.csv", "clips-2.csv")
    (warning,) = gb.Manifest.from_table(tables, videos="media", test=0.1).report.warnings
    assert "gblend auto 'clips*.csv'" in warning
    assert "--data another.csv" in warning


def write_copy_of_val(*, by_table=lambda name: {}, **test_cells):
    names = [*write_tables("train.csv", "val.csv"), "test.csv"]
    pd.read_csv("val.csv").assign(origin="test.csv", **test_cells).to_csv("test.csv", index=False)
    for name in names:
        pd.read_csv(name).assign(**by_table(name)).to_csv(name, index=False)
    return names


def own_ids(name):
    return {"clip_id": [f"{name}{at}" for at in range(10)]}


@pytest.mark.parametrize("by_table", [own_ids, lambda name: {"split": name.removesuffix(".csv")}])
def test_a_copy_of_val_is_only_test_also_with_its_own_ids_or_a_column_of_splits(by_table):
    tables = write_copy_of_val(by_table=by_table)
    for _ in range(2):
        splits = splits_by_table(list_clips(tables, MediaRoot(url="media"), groups="", out="."))
        assert (splits["test.csv"], "val.csv" in splits) == ({"test"}, False)


@pytest.mark.parametrize("is_existing", [False, True])
def test_val_stays_beside_a_copy_without_labels_and_in_an_existing_directory(is_existing):
    tables = write_copy_of_val(by_table=own_ids, **({} if is_existing else {"label": None}))
    if is_existing:
        gb.Manifest.from_table(tables, videos="media", out="clips.parquet")
    manifest = list_clips(tables, MediaRoot(url="media"), groups="", out=".")
    assert splits_by_table(manifest)["val.csv"] == {"val"}
    assert len(DrawnSplits.of(manifest.table.schema).warnings) == is_existing


@pytest.mark.parametrize("label", ["x", None])
def test_placeholders_in_a_copy_replace_no_label(label):
    with pytest.raises(gb.InputError, match="label"):
        gb.Manifest.from_table(write_copy_of_val(label=label), videos="media")


def test_an_overlap_among_reported_bad_rows_has_a_warning():
    manifest = gb.Manifest.from_table(write_copy_of_val(), videos="media", bad_rows="report")
    assert "val.csv, test.csv have 10 clips in several splits" in manifest.report.warnings[0]


@pytest.mark.parametrize(
    ("first", "cells", "second"),
    [
        ("train.csv", {}, "train_eval.csv"),
        ("train.csv", {}, "train_val.csv"),
        ("all.csv", {"split": "train"}, "dev.csv"),
    ],
)
def test_an_unclear_name_beside_training_clips_is_not_train(first, cells, second):
    with pytest.raises(gb.InputError, match=f"{second} has no column 'split'"):
        gb.Manifest.from_table([*write_tables(first, **cells), *write_tables(second, "test.csv")], videos="media")


def test_auto_draws_if_the_training_table_is_one_group():
    tables = [*write_tables("dev.csv", group="one"), *write_tables("eval.csv", group=[*"abcdefghij"])]
    assert "mix the tables" in list_clips(tables, MediaRoot(url="media"), groups="", out=".").report.warnings[0]
