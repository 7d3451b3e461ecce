"""Downloads with audio in files of its own, made of links, in archives, or on a web server."""

import json
import logging
import os
import shutil
import subprocess
import sys
import tarfile
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import gblend
from gblend.inference.inputs.sources import find_sources
from gblend.inference.video_parts import SlidingWindow, decode_video
from gblend.pipelines.decoding.clip_types import ClipRequest, DecodeJob, SourceRequest
from gblend.pipelines.decoding.subprocess_client import shared_decoder
from gblend.pipelines.media.listing import list_root
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.write_shard import write_shard
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.storage.flac import from_flac
from tests.support.feature_tables import noisy_vectors, write_features
from tests.support.media import steady, tone, write_media

RGB = RgbSpec(fps=5.0, short_side_px=16)
SPEECH = np.concatenate([tone(300, seconds=1), tone(900, seconds=1), tone(1500, seconds=1)])
KINETICS = "label,youtube_id,time_start,time_end,split\n"


def video(path, waveform=None):
    return write_media(path, pts_s=steady(2), waveform=waveform)


def touch(root, *names):
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)
    return root


def table_of(root, rows, header="path,start,end,split,label", **options):
    (root.parent / "clips.csv").write_text("\n".join([header, *rows]))
    return gblend.Manifest.from_table(root.parent / "clips.csv", videos=options.pop("videos", root), **options)


def preprocess(clips, out, modalities=("rgb", "waveform"), **options):
    return gblend.preprocess(clips, out=out, modalities=modalities, rgb=RGB, **options)


def stored_audio(data):
    """Return the samples of every clip that the dataset uses."""
    samples = {}
    for row in pq.read_table(data / "ledger.parquet").to_pylist():
        flac = pa.ipc.open_file(data / row["shard"] / "waveform.arrow").read_all()["sound"][row["row"]].as_py()
        samples[row["clip_id"]] = flac and from_flac(memoryview(flac))
    return samples


def pairs(clips):
    return dict(zip(clips.table["uri"].to_pylist(), clips.table["audio.uri"].to_pylist(), strict=True))


@pytest.mark.parametrize("audio", ["audio/train/{}.flac", "video/{}.wav", "wavs/Y{}_0_10000.wav", "audio/{}.webm"])
def test_audioset_is_paired_by_id(audio, tmp_path):
    both, seen, heard = (f"clip000000{at}" for at in range(3))
    root = touch(tmp_path / "v", f"video/{both}.mp4", f"video/{seen}.mp4", audio.format(both), audio.format(heard))
    (tmp_path / "classes.csv").write_text("index,mid,display_name\n0,/m/0a,Hum\n")
    rows = ["# YTID, start_seconds, end_seconds, positive_labels", *(f"{n}, 0, 10, /m/0a" for n in (both, seen, heard))]
    (tmp_path / "balanced_train_segments.csv").write_text("\n".join(rows))
    lists = {"annotations": tmp_path / "balanced_train_segments.csv", "classes": tmp_path / "classes.csv"}
    clips = gblend.Manifest.from_dataset("audioset", root, val=0, **lists)
    assert pairs(clips) == {
        f"video/{both}.mp4": audio.format(both),
        f"video/{seen}.mp4": None,
        audio.format(heard): None,
    }
    assert clips.report.ignored == clips.report.ambiguous == ()


@pytest.mark.parametrize(
    ("videos", "audio"),
    [("{}/1.mp4", "{}/1.wav"), ("video/{}/1.mp4", "audio/{}/1.wav"), ("{}/mp4/1.mp4", "{}/wav/1.wav")],
)
def test_a_folder_is_paired_by_path(videos, audio, tmp_path):
    expected = {videos.format(name): audio.format(name) for name in ("cat", "dog")}
    lonely = audio.format("owl")
    clips = gblend.Manifest.from_folder(touch(tmp_path, *expected, *expected.values(), lonely))
    assert pairs(clips) == {**expected, lonely: None}
    assert clips.tasks[0].classes == ("cat", "dog", "owl")


@pytest.mark.parametrize(
    ("video", "audio"),
    [
        ("train/sound/1.mp4", "train/sound/1.wav"),
        ("train/sound/1.mp4", "train/audio/1.wav"),
        ("train/sound/1.mp4", "audio/train/sound/1.wav"),
    ],
)
def test_a_class_may_be_called_sound(video, audio, tmp_path):
    others = ["train/sound/2.mp4", "train/silence/3.mp4", "train/music/4.mp4"]
    clips = gblend.Manifest.from_folder(touch(tmp_path, video, audio, *others))
    assert pairs(clips) == {video: audio, **dict.fromkeys(others)}
    assert clips.tasks[0].classes == ("music", "silence", "sound")


@pytest.mark.parametrize(
    ("video", "audio"),
    [
        ("dog/1_video.mp4", "dog/1_audio.wav"),
        ("dog/1.f137.mp4", "dog/1.f140.m4a"),
        ("dog/1.f137.mp4", "dog/1.f251.webm"),
        ("dog/1.mp4", "dog/1.mp4.wav"),
        ("dog/1/video.mp4", "dog/1/audio.wav"),
        ("dog/1.mp4", "audio/1.wav"),
        ("dog/1.mp4", "extracted_audio/1_audio.wav"),
    ],
)
def test_suffixes_and_a_folder_for_all_audio_are_paired(video, audio, tmp_path):
    expected = {f"{split}/{video}": f"{split}/{audio}" for split in ("train", "val")}
    clips = gblend.Manifest.from_folder(touch(tmp_path, *expected, *expected.values()))
    assert (pairs(clips), clips.tasks[0].classes) == (expected, ("dog",))
    assert "not paired" not in " ".join(clips.report.notes)


def test_audio_whose_video_is_missing_is_no_class(tmp_path):
    clips = gblend.Manifest.from_folder(touch(tmp_path, "dog/1.mp4", "cat/2.mp4", "audio/1.wav", "audio/3.wav"))
    assert (clips.tasks[0].classes, clips.report.ignored) == (("cat", "dog"), ("audio/3.wav",))


@pytest.mark.parametrize(
    ("others", "paired"),
    [
        (["AudioWAV/1.wav"], True),
        (["cat/1.wav"], False),
        (["sound/1.wav"], False),
        (["audio/test/1.wav"], False),
        (["audio/1.wav", "cat/1.mp4"], False),
        (["audio/1.wav", "raw_audio/1.wav"], False),
    ],
)
def test_a_table_is_paired_by_a_unique_stem_or_gets_a_note(others, paired, tmp_path):
    clips = table_of(touch(tmp_path / "v", "video/dog/1.mp4", *others), ["video/dog/1.mp4,,,train,x"])
    assert ("audio.uri" in clips.table.column_names) == paired
    assert ("are not paired" in " ".join(clips.report.notes)) != paired


@pytest.mark.slow
def test_audio_files_are_aligned_in_time_and_corrected(tmp_path):
    root, data, camera = tmp_path / "v", tmp_path / "data", tone(440, seconds=2)
    for name, waveform in (("mute", None), ("zeros", 0 * camera), ("own", camera)):
        video(root / f"{name}.mkv", waveform)
    rows = [f"{name}.mkv,0.5,,train,x,{name}" for name in ("mute", "zeros", "own")]
    header = "path,start,end,split,label,id"
    preprocess(table_of(root, rows, header), data, ("rgb",))
    for name in ("mute", "zeros", "own"):
        write_media(root / f"{name}.wav", waveform=SPEECH)
    preprocess(table_of(root, rows, header), data, ("rgb",))
    assert pq.read_table(data / "ledger.parquet")["shard"].to_pylist() == ["train/00001"] * 2 + ["train/00000"]
    table_of(root, rows, header, out=tmp_path / "clips.parquet")
    preprocess(gblend.Manifest.load(tmp_path / "clips.parquet", videos=root), data)  # Adds the waveform.
    stored = stored_audio(data)
    for name, expected in (("mute", SPEECH), ("zeros", SPEECH), ("own", camera)):
        np.testing.assert_allclose(stored[name], expected[8000:32000], atol=1e-3)

    (root / "microphone.wav").write_text("not yet downloaded")
    named = [f"{rows[0]},", f"{rows[1]},gone.wav", f"{rows[2]},microphone.wav"]
    clips = table_of(root, named, f"{header},audio")
    assert "1 files in the column 'audio' do not exist, such as gone.wav" in " ".join(clips.report.notes)
    with pytest.raises(gblend.JobError, match=r"own\.mkv: its audio file: "):
        preprocess(clips, tmp_path / "named")
    write_media(root / "microphone.wav", waveform=SPEECH[:12000])
    preprocess(clips, tmp_path / "named")
    stored = stored_audio(tmp_path / "named")
    assert stored["mute"] is None
    np.testing.assert_allclose(stored["own"], np.pad(SPEECH[8000:12000], (0, 20000)), atol=1e-3)
    assert "differ in length" in pq.read_table(tmp_path / "named/ledger.parquet")["message"][2].as_py()


def test_a_column_audio_without_paths_is_only_kept(tmp_path):
    clips = table_of(touch(tmp_path / "v", "a.mp4"), ["a.mp4,train,x,yes"], "path,split,label,audio")
    assert clips.table.column_names[-2:] == ["label.label", "audio"]


def test_files_to_predict_get_their_audio_and_follow_links(tmp_path):
    video(tmp_path / "v/a.mkv")
    write_media(tmp_path / "v/a.wav", waveform=SPEECH)
    shutil.copytree(tmp_path / "v", tmp_path / "links", copy_function=os.symlink)
    job = DecodeJob(features=FeatureSpec(modalities=("rgb", "waveform"), rgb=RGB))

    def decode(source):
        whole = ClipRequest(clip_id="", start_s=None, end_s=None)
        request = SourceRequest(entry=source.entry, clips=(whole,), modalities=("waveform",), audio=source.audio)
        (result,) = shared_decoder().clips(request, job)
        return result.outcome

    for name, follow_links in (("v", False), ("v/a.mkv", False), ("links", True)):
        (source,), _ = find_sources(tmp_path / name, MediaRoot(follow_links=follow_links))
        assert decode(source).presence["has_audio"]
        window = SlidingWindow(every_s=1.0, length_s=0.8)
        first, *_ = decode_video(source.entry, job, window, audio=source.audio)
        assert first.outcome.presence["has_audio"]
    (source,), _ = find_sources(tmp_path / "links", MediaRoot())
    assert "--follow-links" in decode(source).message


def test_links_to_files_need_the_flag_which_every_job_names(tmp_path):
    video(tmp_path / "blob.mkv").rename(tmp_path / "0a1b")
    (tmp_path / "v/dog").mkdir(parents=True)
    (tmp_path / "v/dog/a.mkv").symlink_to("../../0a1b")
    with pytest.raises(gblend.InputError, match=r"1 of 1 clips are links .* add --follow-links"):
        gblend.Manifest.from_folder(tmp_path / "v")
    clips = gblend.Manifest.from_folder(tmp_path / "v", follow_links=True)
    with pytest.raises(gblend.JobError, match="--follow-links"):
        preprocess(clips, tmp_path / "data")
    assert preprocess(clips, tmp_path / "data", follow_links=True).counts["ok"] == 1


def test_a_linked_split_is_refused_or_followed_and_other_links_are_noted(tmp_path):
    names = {"train": "aaaaaaaaaaa_000000_000010.mp4", "val": "bbbbbbbbbbb_000000_000010.mp4"}
    root = touch(tmp_path / "v", f"val/{names['val']}")
    (root / "other").symlink_to(touch(tmp_path / "other", "x.mp4"))
    (tmp_path / "k.csv").write_text(
        KINETICS + "".join(f"x,{name[:11]},0,10,{split}\n" for split, name in names.items())
    )
    kinetics = partial(gblend.Manifest.from_dataset, "kinetics", root, annotations=tmp_path / "k.csv")
    assert len(kinetics()) == 1
    (root / "train").symlink_to(touch(tmp_path / "disk", names["train"]))
    (tmp_path / "disk/back").symlink_to(root)
    (tmp_path / "disk/up").symlink_to(tmp_path)
    for make in (kinetics, partial(gblend.Manifest.from_folder, root)):
        with pytest.raises(gblend.InputError, match=r"is a link to a folder with clips, .* add --follow-links"):
            make()
    assert kinetics(follow_links=True).table["uri"].to_pylist() == [f"{split}/{name}" for split, name in names.items()]
    assert len(list_root(MediaRoot(url=str(root), follow_links=True)).files) == 3


def test_folders_that_may_not_be_read_are_left_out(tmp_path):
    as_user = ["setpriv", "--bounding-set", "-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
    if as_user and not shutil.which("setpriv"):
        pytest.skip("root may read every folder, and setpriv is not installed")
    touch(tmp_path, "dog/a.mp4", "lost+found/b.mp4", "private/c.mp4")
    code = (
        "import sys; from gblend.pipelines.media.root import MediaRoot; "
        "from gblend.pipelines.media.listing import list_root; found = list_root(MediaRoot(url=sys.argv[1])); "
        "print(*found.notes, *found.files, sep='\\n')"
    )
    for name in ("lost+found", "private"):
        (tmp_path / name).chmod(0)
    listed = subprocess.run(
        [*as_user, sys.executable, "-c", code, tmp_path], capture_output=True, text=True, check=False
    )
    for name in ("lost+found", "private"):
        (tmp_path / name).chmod(0o700)
    assert listed.stdout == "1 folders are left out, because you may not read them: private\ndog/a.mp4\n", listed.stderr


def test_a_download_that_is_still_packed_says_so(tmp_path):
    root = touch(tmp_path / "v", "train/part_0.tar.gz")
    (tmp_path / "k.csv").write_text(f"{KINETICS}x,aaaaaaaaaaa,0,10,train\nx,bbbbbbbbbbb,0,10,val\n")
    for source, options in (("kinetics", {"annotations": tmp_path / "k.csv"}), ("ravdess", {})):
        with pytest.raises(gblend.InputError, match=r"archives .*; unpack them"):
            gblend.Manifest.from_dataset(source, root, **options)
    with pytest.raises(FileNotFoundError, match="it is an archive: unpack it"):
        gblend.Manifest.from_folder(root / "train/part_0.tar.gz")
    touch(root, "val/bbbbbbbbbbb_000000_000010.mp4")
    report = gblend.Manifest.from_dataset("kinetics", root, annotations=tmp_path / "k.csv").report
    assert "unpack them: train/part_0.tar.gz" in report.notes[-1]


@pytest.fixture
def web(tmp_path, monkeypatch):
    """The URL of ``tmp_path`` on a web server that sends no ranges, and the paths of the files that it has sent."""
    sent = []

    class Handler(SimpleHTTPRequestHandler):
        def copyfile(self, source, outputfile):
            sent.append(self.path)
            super().copyfile(source, outputfile)

        def log_message(self, *_):
            pass

    monkeypatch.setenv("no_proxy", "127.0.0.1")
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=tmp_path)) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}", sent
        server.shutdown()


@pytest.mark.parametrize(
    "url", ["{web}/v/", "{web}", "zip://::{root}.zip", "tar://::{root}.tar", "tar://::{root}.tar.gz"]
)
def test_roots_on_a_web_server_and_in_archives(url, web, tmp_path, monkeypatch):
    root, name = tmp_path / "v", "dark/a #1 é 5%"
    video(root / f"{name}.mkv")
    write_media(root / f"{name}.wav", waveform=SPEECH)
    shutil.make_archive(root, "zip", root)
    with tarfile.open(f"{root}.tar", "w") as plain, tarfile.open(f"{root}.tar.gz", "w:gz") as dotted:
        plain.add(root / "dark", "dark")
        dotted.add(root, ".")
    monkeypatch.setattr("gblend.pipelines.media.remote_files.READ_BYTES", 4096)
    videos, path = url.format(web=web[0], root=root), f"v/{name}" if url == "{web}" else name
    clips = table_of(root, [f"{path}.mkv,,,train,x"], videos=videos)
    assert pairs(clips) == {f"{path}.mkv": f"{path}.wav"}
    shard = write_shard(
        "train/00000", clips.table, PreprocessConfig(manifest="", videos=clips.videos, out=str(tmp_path / "data"))
    )
    assert shard.done.present["logmel"] == shard.done.present["rgb"] == 1, shard.ledger["message"]


def test_a_long_video_and_its_audio_are_downloaded_once_also_for_the_estimate(web, tmp_path, monkeypatch):
    video(tmp_path / "v/a.mkv")
    write_media(tmp_path / "v/a.wav", waveform=SPEECH)
    clips = table_of(tmp_path / "v", [f"a.mkv,{at / 2},{at / 2 + 0.5},train,x" for at in range(3)])
    monkeypatch.setattr("gblend.pipelines.job_estimate.WORTH_TRYING", 1)
    url, sent = web
    assert preprocess(clips, tmp_path / "data", videos=f"{url}/v", clips_per_shard=1).counts["present"]["waveform"] == 3
    assert sorted(sent) == ["/v/a.mkv", "/v/a.wav"]


def test_images_that_one_video_hides_are_named(tmp_path):
    root = touch(tmp_path, "cat/a.mov", *(f"{kind}/{name}.jpg" for kind in ("cat", "dog") for name in "abc"))
    notes = gblend.Manifest.from_folder(root).report.notes
    assert any(note.startswith("6 images are left out") and "cat/a.mov" in note for note in notes)


def test_features_with_more_steps_than_a_network_sees_get_a_note(tmp_path, caplog):
    (tmp_path / "f").mkdir()
    np.savez(tmp_path / "f/a.npz", long=np.ones((512, 2)), short=np.ones((256, 2)))
    with caplog.at_level(logging.WARNING, "gblend"):
        gblend.preprocess(table_of(tmp_path / "f", ["a.npz,,,train,x"]), out=tmp_path / "data")
    (note,) = (text for text in caplog.messages if "averaged" in text)
    assert note.startswith("note: long has up to 512 steps, and models see every clip averaged to 256")


def test_a_run_on_sequences_that_release_0_2_0_sampled_survives_a_repeated_preprocess(tmp_path):
    features = {"pulse": noisy_vectors(300, seed=0)[:, :, None]}
    description = Path(write_features(tmp_path, features), "dataset.json")
    stored = json.loads(description.read_text())
    assert stored["columns"]["pulse"].pop("averaged")
    description.write_text(json.dumps(stored))
    config = gblend.recipes.features().with_settings({"epochs": 1})
    scores = gblend.fit(tmp_path / "data", config, out=tmp_path / "run").scores
    table = tmp_path / "table.parquet"
    data = gblend.preprocess(gblend.Manifest.from_table(table, videos=table), out=tmp_path / "data")
    assert gblend.fit(data, config, out=tmp_path / "run").scores == scores
