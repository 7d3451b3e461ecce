"""`gblend embed --text` on a dataset that was made of a table with features, labels and text."""

import json
import re
import shlex

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from gblend.data.clip_index import read_index
from gblend.data.shard_reader import ClipReader
from gblend.jobs.cli import main
from gblend.storage.dataset_files import read_dataset_info

pytestmark = pytest.mark.in_process

ENCODER = "tests.jobs.test_embed_text:letters"
TITLES = ["a cat", "", "dogs", None, "a b", "bb", "ab", "b"]


def letters(texts):
    """An encoder that counts two letters."""
    return [[text.count("a"), text.count("b")] for text in texts]


class Table:
    """The user's table, and the dataset made of it."""

    def __init__(self, root):
        self.file, self.manifest, self.data = (str(root / name) for name in ("t.parquet", "m.parquet", "data"))

    def preprocess(self, titles, **columns) -> None:
        """Write the table and make the dataset."""
        rows = {
            "path": [f"clip{i}" for i in range(len(titles))],
            "split": ["train", "train", "train", "val"] * (len(titles) // 4),
            "label": ["x", "y"] * (len(titles) // 2),
            "look": [[float(i), 1.0] for i in range(len(titles))],
            "title": titles,
            **columns,
        }
        pq.write_table(pa.table(rows), self.file)
        places = ["--videos", self.file]
        assert main(["manifest", "csv", "--annotations", self.file, *places, "--out", self.manifest]) == 0
        assert main(["preprocess", "--manifest", self.manifest, *places, "--out", self.data]) == 0

    def words(self) -> dict[str, list[float]]:
        """What the dataset has of the modality, by clip."""
        info, words = read_dataset_info(self.data), {}
        for split in info.splits:
            index = read_index(self.data, info, split, ("words",))
            reader = ClipReader(self.data, info, ("words",))
            for clip, shard, row in zip(index.clip_ids, index.shards, index.rows.tolist(), strict=True):
                words[clip] = reader.read(shard, row).columns.get("words", np.empty(0)).tolist()
        return words


@pytest.fixture
def table(tmp_path):
    return Table(tmp_path)


def embed(table, *flags, text="title"):
    return main(["embed", "--data", table.data, "--text", text, "--encoder", ENCODER, "--name", "words", *flags])


def expected(titles):
    return {f"clip{i}": letters([title])[0] if title else [] for i, title in enumerate(titles)}


def test_every_clip_with_a_text_gets_its_vector(table, capsys):
    table.preprocess(TITLES)
    assert embed(table) == 0
    assert table.words() == expected(TITLES)
    assert "6 of 8 clips have words, 2 channels" in capsys.readouterr().out


def test_corrected_and_new_texts_are_named_and_encoded_again(table, capsys):
    table.preprocess(TITLES)
    assert embed(table) == 0
    table.preprocess(TITLES)
    assert "lack words" not in capsys.readouterr().out
    corrected = ["aaaa", *TITLES[1:], "abab", "", "new", "b"]
    table.preprocess(corrected)
    (command,) = re.findall(r"clips with a new title lack words: run `gblend (.*)`", capsys.readouterr().out)
    assert main(shlex.split(command)) == 0
    assert table.words() == expected(corrected)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--text", "nothing"], r"text 'nothing': this column of .* does not exist; its columns of text: .*title"),
        (["--encoder", "timm:resnet18"], "encoder 'timm:resnet18' does not read text"),
    ],
)
def test_what_is_no_text_is_refused_in_one_line(table, capsys, flags, message):
    table.preprocess(TITLES)
    capsys.readouterr()
    assert embed(table, *flags) == 1
    error = capsys.readouterr().err
    assert re.search(message, error)
    assert error.count("\n") == 1


def test_another_column_of_text_replaces_the_first_only_on_request(table, capsys):
    table.preprocess(TITLES, plot=["b"] * len(TITLES))
    assert embed(table) == 0
    assert embed(table, text="plot") == 1
    told = rf"'words' that was made by {ENCODER} \(SHA-256 \w+\) of the text title; choose another --name"
    assert re.search(told, capsys.readouterr().err)
    assert embed(table, "--on-change", "redo", text="plot") == 0
    assert table.words() == {clip: [0.0, 1.0] for clip in expected(TITLES)}


def test_a_run_on_text_of_a_table_says_why_it_reads_no_video(table, tmp_path, capsys):
    table.preprocess(TITLES)
    assert embed(table) == 0
    run = str(tmp_path / "run")
    assert main(["train", "features", "--data", table.data, "--out", run, "--method", "equal", "--epochs", "1"]) == 0
    assert json.loads((tmp_path / "run" / "inputs.json").read_text())["encoders"]["words"]["column"] == "title"
    assert "gblend evaluate" in capsys.readouterr().out
    assert main(["predict", "--run", run, str(tmp_path / "video.mp4")]) == 1
    assert "column of your own, which a video file does not hold" in capsys.readouterr().err


def test_a_column_of_the_same_name_is_told_which_encoder_made_it(table, tmp_path, capsys):
    table.preprocess(TITLES)
    words = ["--data", table.data, "--name", "words"]
    assert main(["embed", *words, "--text", "title", "--encoder", ENCODER]) == 0
    values = str(tmp_path / "words.parquet")
    pq.write_table(pa.table({"clip_id": ["clip0"], "words": [[1.0, 2.0, 3.0]]}), values)
    capsys.readouterr()
    assert main(["column", *words, "--values", values]) == 1
    told = rf"was made by {ENCODER} \(SHA-256 \w+\) of the text title; choose another --name, or replace it"
    assert re.search(told, capsys.readouterr().err)
    assert main(["column", *words, "--values", values, "--on-change", "redo"]) == 0
    assert table.words()["clip0"] == [1.0, 2.0, 3.0]
