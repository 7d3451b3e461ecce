"""Clips with the YouTube id and the start of a training clip get a note, whatever their bytes."""

import numpy as np
import pytest

import gblend as gb
from gblend.jobs.cli import main
from gblend.pipelines.media.digests import Digest
from gblend.runs.identity import seen_clips
from gblend.runs.identity.leaks import file_leaks
from gblend.runs.identity.seen_keys import hash_keys
from gblend.runs.identity.youtube_origins import segment_origins
from gblend.schemas.run import SEEN_FILE
from tests.support.fitted_runs import HERE
from tests.support.media import steady, write_media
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


@pytest.mark.parametrize(
    ("name", "is_noted"),
    [
        ("measurement_001.wav", False),
        ("Participant_01_02.mp4", False),
        ("MEASUREMENT_000030.wav", False),
        ("measurEment_001.wav", True),
        ("abcdefghijk_000030_000040.mp4", True),
    ],
)
def test_a_word_of_eleven_letters_is_no_id_unless_it_has_the_span_of_kinetics(name, is_noted):
    seen = seen_clips.seen_files({f"train/{name}": Digest.parse("1f")})
    uri = f"test/{name}"
    scored = seen_clips.ScoredClips(clip_ids=[uri], uris=[uri], digests={uri: Digest.parse("9f")})
    assert seen.match(scored).same_origin.tolist() == [is_noted]


def test_a_run_that_stored_only_names_recognizes_the_same_name():
    name = f"{VIDEO}_000030_000040.mp4"
    former = seen_clips.SeenClips(stores=[""], keys=hash_keys("name ", [name]))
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


@pytest.mark.parametrize(
    ("name", "start_s", "is_noted"),
    [
        ("val/aB-3456789c.mkv", 30.0, True),
        ("YaB-3456789c.wav", 30.0, True),
        ("aB-3456789c_000030_000040.mp4", None, True),
        ("cD-3456789e.mp4", 50.0, True),
        ("aB-3456789c.mp4", 40.0, False),
        ("aB-3456789c.mp4", None, False),
        ("clip_000001.mp4", 30.0, False),
        ("Interview01.mp4", 30.0, False),
    ],
)
def test_a_segment_of_a_whole_video_has_its_start_in_the_manifest(name, start_s, is_noted):
    trained = {"aB-3456789c.mp4": 30.0, "clip_000001.mp4": 30.0, "Interview01.mp4": 30.0}
    trained["cD-3456789e_000050.mp4"] = None
    digests = {uri: Digest.parse(f"{at}f") for at, uri in enumerate(trained)}
    seen = seen_clips.seen_files(digests, origins=segment_origins(trained, trained.values()))
    origins = segment_origins([name], [start_s])
    scored = seen_clips.ScoredClips(clip_ids=[name], uris=[name], digests={name: Digest.parse("9f")}, origins=origins)
    matches = seen.match(scored)
    assert matches.same_origin.tolist() == [is_noted]
    assert not matches.same.any()


@pytest.mark.release
@pytest.mark.in_process
def test_segments_of_another_download_get_the_note_as_files_and_as_a_dataset(tmp_path, monkeypatch, caplog):
    def download(name, starts_s, *, split):
        rows = ["path,start,end,label,split"]
        for at, start_s in enumerate(starts_s):
            file = f"aB-345678x{at}.mkv"
            write_media(tmp_path / name / file, pts_s=steady(2.0, fps=5.0), title=f"{name} {at}")
            rows.append(f"{file},{start_s},{start_s + 1},{'ab'[at % 2]},{split}")
        (tmp_path / f"{name}.csv").write_text("\n".join(rows))
        assert main(f"manifest csv --annotations {name}.csv --videos {name} --out {name}.parquet".split()) == 0
        flags = "--modalities rgb --rgb.short-side-px 32"
        assert main(f"preprocess --manifest {name}.parquet --videos {name} --out {name}-data {flags}".split()) == 0

    monkeypatch.chdir(tmp_path)
    download("first", [1] * 8, split="train")
    download("second", [1, 0, 1, 1], split="test")
    config = gb.recipes.small_cpu().with_settings(TINY | {"epochs": 1, "blend.refit_epochs": 0, "modalities": ()})
    with gb.fit("first-data", config, method="uni:rgb", out="run", compute=HERE) as run:
        run.evaluate("second-data", views=1, compute=HERE)
        assert "3 of the 4 test clips may come from training files" in caplog.text
        run.evaluate("second.csv", videos="second", views=1, out="files.json")
        assert "3 of the 4 clips may come from training files" in caplog.text
