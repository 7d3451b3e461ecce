"""Clips with the YouTube id and the start of a training clip get a note, whatever their bytes."""

import numpy as np
import pytest

import gblend as gb
from gblend.pipelines.media.digests import Digest
from gblend.runs.identity import seen_clips
from gblend.runs.identity.leaks import file_leaks
from gblend.schemas.run import SEEN_FILE
from tests.support.fitted_runs import HERE
from tests.support.recorded_steps import TINY
from tests.support.shards import gradient_clip, write_dataset

VIDEO = "Y-_3456789a"
TRAINED = [
    f"train/{VIDEO}_000030_000040.mp4",
    "clip_000001.mp4",
    "abcdefghijk.mp4",
    "dog/audio_clips_1.wav",
    f"{VIDEO}_001000_001010.mp4",
]


def leaks_of(name, run):
    seen = seen_clips.seen_files({uri: Digest.parse(f"{at}f") for at, uri in enumerate(TRAINED)})
    seen_clips.write_seen(f"{run}/{SEEN_FILE}", [seen])
    return file_leaks(
        str(run), seen_clips.ScoredClips(clip_ids=[name], uris=[name], digests={name: Digest.parse("9f")})
    )


@pytest.mark.parametrize(
    ("name", "is_noted"),
    [
        (f"val/dog/{VIDEO}_000030_000040.mkv", True),
        (f"{VIDEO}_000030.mp4", True),
        (f"Y{VIDEO}_30000_40000.flac", True),
        (f"{VIDEO}_30.000_40.000.wav", True),
        (f"frames/{VIDEO}_30/", True),
        (f"{VIDEO}_000040_000050.mp4", False),
        ("Y-_3456789b_000030_000040.mp4", False),
        ("clip_000001.mp4", False),
        ("cat/audio_clips_1.wav", False),
        (f"{VIDEO}_000001_000011.mp4", False),
        (f"{VIDEO}_1000000.wav", True),
        ("abcdefghijk.mp4", False),
    ],
)
def test_a_name_gives_a_note_and_never_counts_as_trained_on(tmp_path, name, is_noted):
    leaks = leaks_of(name, tmp_path)
    assert ["may come from training files" in doubt for doubt in leaks.doubts] == [True] * is_noted
    assert not leaks.is_seen.any()


def test_a_run_that_stored_only_names_recognizes_the_same_name():
    name = f"{VIDEO}_000030_000040.mp4"
    former = seen_clips.SeenClips(stores=[""], keys=seen_clips._keys("name ", [name]))
    scored = seen_clips.ScoredClips(clip_ids=[name], uris=[f"val/{name}"], digests={f"val/{name}": Digest.parse("9f")})
    assert former.match(scored).same_origin.tolist() == [True]


@pytest.mark.slow
def test_the_note_stays_with_the_scores_on_the_same_and_on_another_dataset(tmp_path, caplog):
    def clips(folder, starts_s):
        names = [f"{folder}/{VIDEO}_{start_s:06}.mp4" for start_s in starts_s]
        return [gradient_clip(name, uri=name, label=at % 3, seed=at) for at, name in enumerate(names)]

    data = write_dataset(
        tmp_path / "data", {"train": clips("k400", range(12)), "val": clips("k700", np.arange(10, 14))}
    )
    other = write_dataset(tmp_path / "other", {"val": clips("k600", range(9, 14))})
    config = gb.recipes.small_cpu().with_settings(TINY | {"epochs": 1, "blend.refit_epochs": 0})
    run = gb.fit(data, config, method="naive", out=tmp_path / "run", compute=HERE)
    assert "2 of the 4 val clips may come from training files" in caplog.text
    run.evaluate(other, split="val", views=1, compute=HERE)
    assert "3 of the 5 val clips may come from training files" in caplog.text
