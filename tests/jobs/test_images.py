"""Images with a text beside each, from the folder to predictions. The color tells one half, the text the other."""

import json
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from gblend.jobs.cli import main, run as run_job
from gblend.jobs.inspect import inspect

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

RED, BLUE = (200, 0, 0), (0, 0, 200)


def colour(images):
    """An encoder of images: the mean of each channel."""
    return images.float().mean(dim=(2, 3)) / 255


def letters(texts):
    """An encoder of text that counts two letters."""
    return [[text.count("a"), text.count("b")] for text in texts]


def write_image(path: Path, rgb, text: str | None) -> str:
    path.parent.mkdir(parents=True, exist_ok=True)
    Image.fromarray(np.full((20, 30, 3), rgb, np.uint8)).save(path)
    if text is not None:
        path.with_suffix(".txt").write_text(text)
    return str(path)


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> Path:
    root = tmp_path_factory.mktemp("images")
    for label, rgb, text in (("red a", RED, "an aal a"), ("red b", RED, "b bb"), ("blue a", BLUE, "aa\x1b[31m a")):
        for at in range(10):
            write_image(root / "videos" / label / f"{at}.png", rgb, text if at else None)
    manifest, made = str(root / "clips.parquet"), root / "data"
    assert main(["manifest", "folder", "--videos", str(root / "videos"), "--out", manifest]) == 0
    places = ["--videos", str(root / "videos"), "--out", str(made)]
    assert main(["preprocess", "--manifest", manifest, *places, "--rgb.short-side-px", "16"]) == 0
    for flags in (["--name", "look", "--encoder", f"{__name__}:colour"], ["--name", "words", "--text", "text"]):
        encoder = [] if "look" in flags else ["--encoder", f"{__name__}:letters"]
        assert main(["embed", "--data", str(made), "--device", "cpu", *flags, *encoder]) == 0
    return made


def test_texts_beside_images_are_counted_and_shown_without_control_characters(data, capsys):
    capsys.readouterr()
    assert run_job(inspect, [str(data), "--json"]) == 0
    (text,) = json.loads(capsys.readouterr().out)["texts"]
    assert (text["name"], sum(text["clips"].values()), sum(text["with_words"].values())) == ("text", 30, 27)
    assert set(text["examples"]) <= {"an aal a", "b bb", "aa [31m a"}
    assert run_job(inspect, [str(data)]) == 0
    assert "text: 27 of 30 clips have words" in capsys.readouterr().out


def test_an_image_is_predicted_with_the_text_beside_it_and_a_missing_one_is_named(data, tmp_path, capsys):
    run = str(tmp_path / "run")
    flags = ["--method", "equal", "--epochs", "2", "--missing", "zero"]
    assert main(["train", "features", "--data", str(data), "--out", run, *flags]) == 0
    assert "gblend predict" in capsys.readouterr().out
    files = [write_image(tmp_path / name, BLUE, text) for name, text in (("a.jpg", "a a a"), ("b.jpg", None))]
    assert main(["predict", "--run", run, *files]) == 0
    logged = capsys.readouterr()
    whole, silent = map(json.loads, logged.out.splitlines())
    assert whole["missing"] == {}
    assert "words" in whole["predictions"]
    assert "words" in silent["missing"]
    assert silent["class"]
    assert "1 of 2 files have no prediction by words: no text in a file beside it, such as photo.txt" in logged.err
