"""`auto` drops no correction unnoticed, takes no date for a class, and keeps a model that stays the same."""

import shutil
from pathlib import Path

import numpy as np
import pytest

import gblend

pytestmark = pytest.mark.slow

TABLE, WRONG, RIGHT = "out/held-out.csv", "00.npz,1-2", "00.npz,07"


def auto(source, **options):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("gblend.api.auto.MIN_EPOCH_STEPS", 1)
        return gblend.auto(source, videos="files", out="out", compare=False, **options)


@pytest.fixture(scope="module")
def first_call(tmp_path_factory):
    folder, rng = tmp_path_factory.mktemp("first"), np.random.default_rng(0)
    (folder / "files").mkdir()
    for at in range(20):
        np.savez(folder / f"files/{at:02d}.npz", a=rng.normal(3 * (at % 2), 1, 4))
    rows = [f"{at:02d}.npz,{'1-2' if at % 2 or not at else '07'}" for at in range(20)]
    (folder / "labels.csv").write_text("\n".join(["path,label", *rows]))
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        auto("labels.csv")
    return folder


@pytest.fixture(autouse=True)
def in_copy(first_call, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(first_call, tmp_path / "copy"))


@pytest.fixture
def warnings_of(caplog):
    def call(source):
        caplog.clear()
        auto(source)
        return " ".join(each.message for each in caplog.records if each.levelname == "WARNING")

    return call


def edit(path, old, new, *, to=None):
    text = Path(path).read_text()
    assert old in text
    Path(to or path).write_text(text.replace(old, new))


@pytest.mark.release
@pytest.mark.parametrize("table", [TABLE, "copy.csv"])
def test_the_first_table_lacks_a_correction_until_it_is_made_there(warnings_of, table):
    edit(TABLE, WRONG, RIGHT, to=table)
    assert "corrections" not in warnings_of(table)
    assert "1 of the clips, such as 00.npz (label: '1-2' instead of '07')" in warnings_of("labels.csv")
    edit("labels.csv", WRONG, RIGHT)
    edit("labels.csv", "01.npz,1-2", "01.npz,07")
    assert "corrections" not in warnings_of("labels.csv")


@pytest.mark.release
def test_an_older_copy_of_the_table_does_not_undo_a_correction_unnoticed(warnings_of):
    shutil.copy(TABLE, "older.csv")
    edit(TABLE, WRONG, RIGHT)
    auto(TABLE)
    assert "such as 00.npz (label: '1-2' instead of '07')" in warnings_of("older.csv")


def test_edits_of_a_table_that_was_never_given_are_named_until_they_are_given_up(warnings_of):
    edit(TABLE, WRONG, RIGHT)
    Path(TABLE).write_text("\n".join(row for row in Path(TABLE).read_text().split("\n") if "05.npz" not in row))
    for _ in range(2):
        assert "without your corrections of 2 of the clips" in warnings_of("labels.csv")
    Path("out/corrections.json").unlink()
    assert "corrections" not in warnings_of("labels.csv")


def test_a_table_that_was_only_saved_again_has_no_corrections(warnings_of):
    edit(TABLE, ",1-2", ",02-Jan")
    assert "corrections" not in warnings_of("labels.csv")
    edit(TABLE, "path,label", "a,b")
    assert "are not used, and cannot be compared" in warnings_of("labels.csv")


def test_a_table_that_an_earlier_release_has_set_aside_counts(warnings_of):
    edit(TABLE, WRONG, RIGHT, to="out/former-held-out-1.csv")
    assert "without your corrections of 1 of the clips" in warnings_of("labels.csv")


@pytest.mark.parametrize(("old", "new"), [(",1-2", ",02-Jan"), (",07,", ",7,"), (WRONG, "00.npz,1/2/2026")])
def test_classes_that_a_spreadsheet_has_converted_are_refused(old, new):
    edit(TABLE, old, new)
    for _ in range(2):
        with pytest.raises(gblend.InputError, match=r"a spreadsheet has converted: '(1-2|07)' to"):
            auto(TABLE)


@pytest.mark.parametrize(("name", "is_noted"), [("few", False), ("46024", True)])
def test_a_renamed_class_makes_another_model(warnings_of, name, is_noted):
    edit(TABLE, ",1-2", f",{name}")
    assert ("spreadsheet" in warnings_of(TABLE)) == is_noted
    assert f'"{name}"' in Path("out/model/inputs.json").read_text()
    assert '"1-2"' in Path("out/former-model-1/inputs.json").read_text()


def test_another_metric_keeps_the_model_with_its_files():
    Path("out/model/notes.txt").touch()
    opened = gblend.load_run("out/model")
    made = auto("labels.csv", measure_by="f1")
    assert (Path("out/model/notes.txt").exists(), Path("out/former-model-1").exists()) == (True, False)
    assert (made.model.config.measure_by, made.model.scores["test"]) == ("f1", pytest.approx(made.scores[0].value))
    assert opened.predict("files/01.npz")[0].error is None
