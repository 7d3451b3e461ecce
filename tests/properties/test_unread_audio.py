"""A model that reads only the start of the audio says so for exactly the clips of which it reads less than half."""

import random
import re
import shutil
from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path

import fsspec
import pyarrow.parquet as pq
import pytest
from torch import nn

import gblend as gb
from gblend.data import clip_lengths, unread_audio
from gblend.data.choose_window import CENTRAL
from gblend.data.dataset_summary import noted_clips, summarize_dataset
from gblend.inference.formats import prediction_rows
from gblend.jobs.cli import main
from gblend.process.logs import redirect_log
from gblend.runs.finished_runs import read_run
from gblend.runs.unread_audio import long_audio_notes
from gblend.schemas.clip_notes import CLIPPED_AUDIO
from gblend.schemas.features import RgbSpec, WaveformSpec
from gblend.schemas.tables import NOTES
from gblend.storage.dataset_files import read_dataset_info, read_ledger
from gblend.storage.shard_files import ShardFiles
from gblend.workers.evaluate_run import EvaluationTask
from gblend.workers.worker import WorkerProcess
from tests.support.cases import case_seed
from tests.support.media import gray_level, steady, tone, write_float_audio, write_media

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

READ_S = 0.5
EXCERPTS_S = 2
COUNT = re.compile(r"[Ii]n (\d+) of (\d+) (?:clips|files).* reads less than half")

CONFIG = gb.recipes.small_cpu().with_settings(
    {
        "modalities": ["rgb", "logmel"],
        "missing": "zero",
        "epochs": 1,
        "min_epoch_steps": 0,
        "batch_size": 4,
        "precise_bn_iters": 0,
        "blend.refit_epochs": 0,
        "input": {"frames": 1, "scale_px": 8, "crop_px": 8, "mel_alignment": "clip", "mel_frames": round(100 * READ_S)},
    }
)


def reading(*modalities):
    encoders = {name: f"{__name__}:Mean" for name in modalities if name != "look"}
    return CONFIG.with_settings({"modalities": modalities, "model.encoders": encoders})


class Mean(nn.Linear):
    """An encoder of any modality."""

    output_dim = 2

    def __init__(self, channels):
        super().__init__(channels, self.output_dim)

    def forward(self, values):
        return super().forward(values.flatten(2).mean(dim=2))


@dataclass(frozen=True, kw_only=True)
class Clip:
    video_s: float | None = None
    start_s: float = 0.0
    audio_s: float = 0.0

    @property
    def read_s(self):
        return min(self.audio_s, max(0.0, READ_S - self.start_s))

    @property
    def is_noted(self):
        return self.read_s < self.audio_s / 2


def draw_clip(rng):
    """No length is near twice `READ_S`, where the rounding of time stamps would decide."""
    start_s = rng.choice([0.0, 0.0, 0.2, 1.2])
    audio_s = rng.choice([0.2, 0.4, 0.8, 1.4, 2.4])
    if rng.random() < 0.3:
        return Clip(audio_s=audio_s)
    return Clip(video_s=start_s + audio_s + rng.choice([0.0, 2.0]), start_s=start_s, audio_s=audio_s)


RNG = random.Random(case_seed())
CLIPS = {f"train/{'ab'[at % 2]}/{at}.mkv": draw_clip(RNG) for at in range(12)} | {
    "test/a/long.mkv": Clip(audio_s=6.0),
    "test/a/half.mkv": Clip(audio_s=2 * READ_S),
    "test/a/no-audio.mkv": Clip(video_s=3.0),
    "test/b/short-audio.mkv": Clip(video_s=1.8, audio_s=0.6),
    "test/b/late-audio.mkv": Clip(video_s=1.0, start_s=0.4, audio_s=0.6),
}


def counts_in(lines):
    return [(int(found[1]), int(found[2])) for line in lines if (found := COUNT.search(line))]


def count_noted(prefix=""):
    return sum(clip.is_noted for name, clip in CLIPS.items() if name.startswith(prefix))


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    root = tmp_path_factory.mktemp("unread") / "videos"
    for at, (name, clip) in enumerate(CLIPS.items()):
        write_media(
            root / name,
            pts_s=clip.video_s and steady(clip.video_s),
            image=lambda frame, at=at: gray_level(at + frame, height=16, width=16),
            waveform=tone(300 + 10 * at, seconds=clip.audio_s) if clip.audio_s else None,
            audio_start_s=clip.start_s,
        )
    return root


@pytest.fixture(scope="module")
def data(videos):
    return gb.preprocess(
        gb.Manifest.from_folder(videos, val=0.0),
        out=videos.parent / "data",
        modalities=("rgb", "logmel", "waveform"),
        rgb=RgbSpec(fps=5.0, short_side_px=16),
        waveform=WaveformSpec(max_duration_s=EXCERPTS_S),
        max_cpus=1,
    ).path


@pytest.fixture(scope="module")
def trained(data, videos):
    lines = []
    with redirect_log(lines.append):
        run = gb.fit(data, reading("rgb", "logmel"), out=videos.parent / "run")
    with run:
        yield run, lines


def test_a_prediction_tells_how_much_was_read_and_the_csv_keeps_its_columns(trained, videos, lines):
    predictions = trained[0].predict([videos / name for name in CLIPS], views=1)
    for prediction, clip in zip(predictions, CLIPS.values(), strict=True):
        found = re.search(r"only (\S+) s of its (\S+) s of audio are read", prediction.note)
        assert bool(found) == ("unread-audio" in prediction.note_kinds) == clip.is_noted
        if found:
            assert [*map(float, found.groups())] == pytest.approx([clip.read_s, clip.audio_s], abs=0.011)
    assert counts_in(lines) == [(count_noted(), len(CLIPS))]
    assert any("`gblend predict --stride-s` slides a window" in line for line in lines)  # A stride of 1 s skips half.
    assert prediction_rows(predictions)[0] == ["file", "class", "a", "b", "error"]


def test_a_directory_of_predictions_counts_them_and_keeps_its_columns(trained, videos, tmp_path, lines):
    table = trained[0].write_predictions(videos / "test", out=tmp_path / "predictions", views=1).to_arrow()
    assert counts_in(lines) == [(2, 5)]
    assert table.column_names[-3:] == ["reason", "note", "probabilities"]


@pytest.mark.parametrize("is_of_0_14", [False, True])
def test_the_count_of_a_directory_covers_the_rows_that_it_keeps(is_of_0_14, trained, videos, tmp_path, lines):
    names = random.Random(case_seed()).sample([name for name in CLIPS if name != "test/a/long.mkv"], 5)
    jobs = [["test/a/long.mkv", *names[:3]], [*names[1:], "test/a/long.mkv"], [*names[1:], "test/a/long.mkv"]]
    for job in jobs:
        trained[0].write_predictions([videos / name for name in job], out=tmp_path, views=1)
        for part in tmp_path.glob("part-*") if is_of_0_14 else ():
            table = pq.ParquetFile(part).read()
            metadata = {key: value for key, value in table.schema.metadata.items() if key != b"gblend.notes"}
            pq.write_table(table.replace_schema_metadata(metadata), part)
    assert counts_in(lines) == [(sum(CLIPS[name].is_noted for name in job), len(job)) for job in jobs]


def test_training_counts_the_clips_once_and_keeps_the_note_with_the_run(trained, data, lines):
    run, logged = trained
    gb.fit(data, reading("rgb", "logmel"), out=run.path)
    assert counts_in(logged) == counts_in(lines) == [(count_noted(), len(CLIPS) - 1)]


def test_an_evaluation_counts_them_once_unless_it_hides_the_audio(trained, data, videos, tmp_path, lines):
    run = trained[0]
    run.evaluate(data, views=1)
    assert counts_in(lines) == [(2, 4)]
    run.evaluate(data, views=1, without=["logmel"])
    on_files = run.evaluate(videos / "test", views=1, images=False, out=tmp_path / "scores.json")
    assert counts_in(lines) == [(2, 4), (2, 5)]
    assert "In 2 clips, the model reads less than half" in (tmp_path / on_files.report).read_text()


def test_excerpts_are_measured_against_the_clip(data, videos, tmp_path, lines):
    config = reading("waveform").with_settings({"input.mel_frames": 1000})
    with gb.fit(data, config, out=tmp_path) as run:
        (long, half) = run.predict([videos / "test/a/long.mkv", videos / "test/a/half.mkv"])
        (events,) = run.detect_events([videos / "test/a/half.mkv"], stride_s=0.5)
    assert events.notes == ()  # A model of audio alone misses no video.
    assert (long.note, half.note) == ("only 2 s of its 6 s of audio are read", "")
    of_training, of_prediction = [line for line in lines if COUNT.search(line)]
    assert all("excerpts" in line and "start" not in line for line in (of_training, of_prediction))
    assert "both --waveform.max-duration-s and --input.mel-frames" in of_training


def test_the_remedy_for_excerpts_as_long_as_the_window_lets_the_model_read_more(videos, tmp_path):
    manifest, notes = gb.Manifest.from_folder(videos, val=0.0), []
    for length_s in (1, 2):
        waveform = WaveformSpec(max_duration_s=length_s)
        data = gb.preprocess(
            manifest, out=tmp_path / f"{length_s}", modalities=["waveform"], waveform=waveform, max_cpus=1
        )
        config = reading("waveform").with_settings({"input.mel_frames": 100 * length_s})
        with gb.fit(data, config, out=tmp_path / f"run-{length_s}") as run:
            notes.append(run.predict([videos / "test/a/long.mkv"])[0].note)
    assert notes == [f"only {length_s} s of its 6 s of audio are read" for length_s in (1, 2)]


def test_a_clip_that_was_removed_before_audio_was_added_is_not_counted(videos, tmp_path, lines):
    root = Path(shutil.copytree(videos, tmp_path / "videos"))
    removed = random.Random(case_seed()).choice(
        [name for name, clip in CLIPS.items() if clip.is_noted and clip.video_s]
    )

    def store(*modalities):
        options = {"rgb": RgbSpec(fps=5.0, short_side_px=16), "max_cpus": 1}
        return gb.preprocess(
            gb.Manifest.from_folder(root, val=0.0), out=tmp_path / "data", modalities=modalities, **options
        )

    def count(path):
        return counts_in(long_audio_notes("equal", CONFIG.input, gb.load_run_data(path, CONFIG)))

    store("rgb")
    (root / removed).unlink()
    data = store("rgb", "logmel", "waveform")
    fsspec.filesystem("memory").put(f"{data.path}/", "/unread-removed/", recursive=True)
    assert count(data.path) == count("memory://unread-removed") == [(count_noted() - 1, len(CLIPS) - 2)]
    kept_s = sorted(clip.video_s or clip.audio_s for name, clip in CLIPS.items() if name != removed)
    sampled_s = clip_lengths.sample_lengths_s(data.path, read_dataset_info(data.path), max_shards=len(CLIPS))
    assert sorted(sampled_s) == pytest.approx(kept_s, abs=0.2)  # One frame
    data.embed("examples.custom_extractor:Pitch", name="pitch")
    assert main(["inspect", data.path]) == 0
    shutil.copy2(videos / removed, root / removed)
    assert count(store("rgb", "logmel", "waveform").path) == [(count_noted(), len(CLIPS) - 1)]


def test_a_model_that_also_reads_embeddings_counts_the_start_of_each_window(data, videos, tmp_path):
    dataset = gb.Dataset(shutil.copytree(data, tmp_path / "data"))
    dataset.embed("tests.support.tiny_encoder:TinyEncoder", name="look")
    long = write_media(tmp_path / "long.mkv", pts_s=steady(20), waveform=tone(300, seconds=20))
    notes = []
    for modalities in (["logmel", "look"], ["look"]):
        with gb.fit(dataset, reading(*modalities), out=tmp_path / modalities[0]) as run:
            notes.append(run.predict([long], views=2)[0].note)
    window_s = min(READ_S, float(re.search(r"2 windows of (\S+) s", notes[1])[1]))
    assert notes[0] == f"{notes[1]}; only {2 * window_s:g} s of its 20 s of audio are read"


@pytest.mark.parametrize(
    ("method", "changes"),
    [
        ("uni:rgb", {}),
        ("equal", {"modalities": ["rgb"]}),
        ("equal", {"modalities": ["logmel"], "input.mel_alignment": "exact"}),
        ("equal", {"modalities": ["logmel"], "input.mel_alignment": "stretch"}),
        ("equal", {"input.mel_frames": 1000}),
    ],
)
def test_other_runs_get_no_note(data, method, changes):
    config = CONFIG.with_settings(changes)
    assert long_audio_notes(method, config.input, gb.load_run_data(data, config)) == ()


@pytest.mark.parametrize("modality", ["logmel", "waveform"])
def test_a_store_gives_the_same_count(data, modality):
    fsspec.filesystem("memory").put(f"{data}/", f"/unread-{modality}/", recursive=True)
    config = CONFIG.with_settings({"modalities": [modality]})
    local, remote = (
        long_audio_notes(f"uni:{modality}", config.input, gb.load_run_data(path, config))
        for path in (data, f"memory://unread-{modality}")
    )
    assert len(local) == 1
    assert remote == local


@pytest.fixture
def unseen(data, tmp_path):
    """A dataset of which this process has read nothing."""
    return str(shutil.copytree(data, tmp_path / "unseen"))


@pytest.fixture
def reads(monkeypatch):
    """How often the lengths of the clips were read, by shard."""
    counts = Counter()

    def count(owner, name):
        read = getattr(owner, name)

        def counting(files, shard, file):
            counts[shard] += 1
            return read(files, shard, file)

        monkeypatch.setattr(owner, name, counting)

    count(ShardFiles, "read_table")
    count(clip_lengths, "read_shard_table")
    return counts


@pytest.mark.parametrize("has_index", [True, False])
def test_a_process_scans_each_shard_once(unseen, reads, has_index):
    if not has_index:
        path = Path(unseen, "dataset.json")
        path.write_text(replace(read_dataset_info(unseen), index="").dumps())
    opened = [gb.load_run_data(unseen, CONFIG) for _ in range(2)]
    first = long_audio_notes("equal", CONFIG.input, opened[0])
    reads.clear()
    assert long_audio_notes("uni:logmel", CONFIG.input, opened[1]) == first != ()
    assert not reads


def test_workers_leave_the_scan_to_the_driver(unseen, reads, monkeypatch, tmp_path):
    monkeypatch.setattr(unread_audio, "_scanned_shards", lambda *_: {})  # As if each step had its own process.
    run = gb.fit(unseen, reading("logmel"), out=tmp_path / "run")
    assert set(reads.values()) == {2}  # The sample of the plan, and the scan.
    assert counts_in(read_run(run.path).result.notes) == [(count_noted(), len(CLIPS) - 1)]
    task = EvaluationTask(run=run.path, data=unseen, split="test", views=CENTRAL)
    _, opened = task.open(None)
    reads.clear()
    replace(task, findings=opened.findings).work(WorkerProcess.alone(gb.ComputeConfig(in_process=True), sharers=1))
    assert not reads


def test_a_sliding_window_reads_all_and_gets_no_note(trained, videos, lines):
    (found,) = trained[0].detect_events([videos / "test/a/long.mkv"], stride_s=0.5)
    assert found.notes == ("no video",)
    assert not counts_in(lines)


def test_clipped_float_audio_is_noted_in_the_ledger_and_the_prediction_and_is_no_damage(trained, tmp_path, lines):
    for label in "ab":
        file = write_float_audio(tmp_path / f"sounds/train/{label}/loud.wav", [tone(440, seconds=0.4, peak=6000.0)])
    (prediction,) = predictions = trained[0].predict([file])
    assert (CLIPPED_AUDIO in prediction.note, "damaged" in prediction.note_kinds) == (True, False)
    assert "note" not in prediction_rows(predictions)[0]
    trained[0].write_predictions(tmp_path / "sounds", out=tmp_path / "predictions", views=1)
    counted = [line for line in lines if CLIPPED_AUDIO in line or "repaired" in line]
    assert counted == [f"in {count} of {count} files {CLIPPED_AUDIO}" for count in (1, 2)]
    manifest = gb.Manifest.from_folder(tmp_path / "sounds", val=0.0, test=0.0)
    data = gb.preprocess(manifest, out=tmp_path / "data", modalities=("logmel",), max_cpus=1)
    assert f"{CLIPPED_AUDIO} in 2 clips" in noted_clips(summarize_dataset(data.path))
    assert NOTES not in read_ledger(data.path).column_names  # Earlier releases can continue the dataset.
