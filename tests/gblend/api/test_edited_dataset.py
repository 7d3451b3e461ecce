"""What runs read of a dataset that is edited before, during or after their training."""

import json
import shutil
from pathlib import Path

import numpy as np
import pytest

import gblend as gb
from gblend.api.settings.resolve import resolve_config
from gblend.data.run_data import pinned
from gblend.report.run_mistakes import load_mistakes
from gblend.runs.finished_runs import read_run
from gblend.schemas import LogmelSpec, RgbSpec
from tests.support.edited_datasets import (
    HERE,
    LEVELS,
    ON_FEATURES,
    ON_FRAMES,
    WORDS,
    Collection,
    read_clips,
    stop_after,
)
from tests.support.media import gray_level, steady, write_media
from tests.support.one_process import write_in_one_process


@pytest.fixture(autouse=True)
def in_folder(monkeypatch, tmp_path):
    write_in_one_process(monkeypatch)
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def videos(tmp_path):
    return Collection(tmp_path)


@pytest.fixture
def features(tmp_path):
    return Collection(tmp_path, has_videos=False)


def inputs_of(run):
    return json.loads(Path(run.path, "inputs.json").read_text())


def annotations_of(clips):
    return json.loads((clips.data / "dataset.json").read_text())["annotations"]


def shift_the_test_clips(clips):
    """Give the shard of the test clips other rows under its name: as many, and each of the other class."""
    clips.remove("clip10")
    clips.add("test", label="day")
    shutil.rmtree(clips.data / "test")
    clips.store()


def test_former_annotations_are_refused_if_their_rows_hold_other_clips(features):
    gb.fit(features.store(), ON_FEATURES, out="run", compute=HERE)
    former = ON_FEATURES.with_settings({"annotations_file": annotations_of(features)})
    shift_the_test_clips(features)
    with pytest.raises(gb.InputError, match="does not have the clips of annotations-"):
        gb.fit(features.data, former, out="other", compute=HERE)
    with pytest.raises(gb.InputError, match=r"have changed\); choose another --out or delete it$"):
        gb.fit(features.data, ON_FEATURES, out="run", compute=HERE)


@pytest.mark.parametrize("how", ["in place", "redo", "erase"])
def test_a_training_stops_if_its_shards_are_made_again(videos, how):
    def edit(progress):
        if progress["epoch"] == 1 and how == "in place":
            shift_the_test_clips(videos)
        elif progress["epoch"] == 1:
            videos.write("clip11") if how == "redo" else videos.remove("clip11")
            videos.store(on_change="redo", erase_removed=how == "erase")

    with pytest.raises(gb.InputError, match="has changed since this job began"):
        gb.fit(videos.store(), ON_FRAMES, out="run", after_epoch=edit)


def test_adding_and_removing_clips_changes_no_running_training(videos):
    def edit(progress):
        if progress["epoch"] == 1:
            videos.remove("clip11"), videos.add("test")
            videos.store(modalities=("rgb", "logmel"))

    alone = gb.fit(videos.store(), ON_FRAMES, out="alone", compute=HERE)
    assert gb.fit(videos.data, ON_FRAMES, out="run", after_epoch=edit).scores == alone.scores == {"val": 1, "test": 1}
    assert Path("run/checkpoint.pt").read_bytes() == Path("alone/checkpoint.pt").read_bytes()


def test_a_worker_notices_other_values_under_the_same_annotations(features):
    loaded = gb.load_run_data(features.store().path, ON_FEATURES)
    clips = gb.ClipDataset(features.data)
    features.write("clip00")
    shutil.rmtree(features.data)
    features.store()
    config = pinned(ON_FEATURES, loaded)
    for read in (lambda: gb.load_run_data(str(features.data), config, basis=loaded.basis), lambda: clips[0]):
        with pytest.raises(gb.InputError, match="has changed since this job began"):
            read()


def test_removed_clips_set_no_length_and_no_modality(features):
    odd = features.add(length_s=3.0, depth=np.float32([1, 2]))
    features.rows = {odd: features.rows[odd], **features.rows}
    assert features.store().modalities == ("depth", "pose")
    row = features.remove(odd)
    run = gb.fit(features.store(), ON_FEATURES, out="run", compute=HERE)
    assert {name: spec["shape"] for name, spec in inputs_of(run)["columns"].items()} == {"pose": [4, 3]}
    assert run.scores["test"] == 1.0
    features.rows[odd] = row
    assert features.store().modalities == ("depth", "pose")


def test_the_batch_size_follows_the_clips_in_use(features, monkeypatch):
    monkeypatch.setattr("gblend.recipes.small.MIN_STEPS", 14 / 64)  # So 14 clips double the batch size.
    assert resolve_config(gb.recipes.features(), data=features.store().path, out="run").batch_size == 64
    features.remove("clip00")
    assert resolve_config(gb.recipes.features(), data=features.store().path, out="run").batch_size == 32


def test_models_skip_removed_clips_and_read_them_when_they_return(videos):
    videos.modalities = ("rgb", "waveform")
    videos.write("clip02", length_s=0.1)  # The extractor fails on one frame.
    videos.store()
    videos.remove("clip02")
    row = videos.remove("clip01")
    data = videos.store().extract(LEVELS, name="levels", device="cpu")
    assert data.counts["present"] == 12
    assert data.transcribe(name="speech", model=WORDS).counts["with_speech"] == 12

    videos.rows["clip01"] = row
    for job in (videos.store().extract(LEVELS, name="levels"), data.transcribe(name="speech", model=WORDS)):
        assert (job.counts["clips"], job.counts["shards"] - job.counts["kept_shards"]) == (13, 1)
    assert read_clips(data) == read_clips(videos.store("fresh").extract(LEVELS, name="levels"))


def test_a_shard_without_embeddings_adds_nothing_to_the_statistics(videos):
    videos.store()
    videos.file(videos.add()).write_bytes(b"the upload broke off")
    data = videos.store().extract(LEVELS, name="levels", device="cpu")
    levels = np.concatenate([clip["levels"] for clip in read_clips(data).values() if clip["split"] == "train"])
    spec = gb.load_run_data(data.path, ON_FEATURES.with_settings({"modalities": ["levels"]})).inputs.columns["levels"]
    np.testing.assert_allclose([spec.mean, spec.sd], [levels.mean(axis=0), levels.std(axis=0)])


def as_of_an_earlier_release(run):
    path = Path(run, "data.json")
    path.write_text(json.dumps({name: json.loads(path.read_text())[name] for name in ("path", "checksums")}))


@pytest.mark.parametrize("is_former", [False, pytest.param(True, marks=pytest.mark.release)])
def test_a_run_knows_its_class_names(features, is_former):
    gb.fit(features.store(), ON_FEATURES, out="run", compute=HERE)
    if is_former:
        as_of_an_earlier_release("run")
    for row in features.rows.values():
        row["title"] = "A new column changes nothing"
    gb.fit(features.store(), ON_FEATURES, out="run", compute=HERE)
    for row in features.rows.values():
        row["label"] += "time"
    with pytest.raises(gb.InputError, match="class names of the dataset have changed"):
        gb.fit(features.store(on_change="redo"), ON_FEATURES, out="run", compute=HERE)


@pytest.mark.parametrize("is_former", [False, pytest.param(True, marks=pytest.mark.release)])
def test_a_run_knows_its_spans_wherever_the_videos_lie(videos, is_former, lines):
    gb.fit(videos.store(), ON_FRAMES, out="run", compute=HERE)
    if is_former:
        as_of_an_earlier_release("run")
    videos.media = videos.root
    for row in videos.rows.values():
        row["group"], row["path"] = row["path"], f"media/{row['path']}"
    videos.data = videos.data.rename("moved").absolute()
    gb.fit(videos.store(on_change="redo"), ON_FRAMES, out="run", compute=HERE)
    assert "other contents" not in "\n".join(lines)
    for row in videos.rows.values():
        row["start"], row["end"] = 0.1, 0.4
    with pytest.raises(gb.InputError, match="files, starts or ends of the dataset's clips have changed"):
        gb.fit(videos.store(on_change="redo"), ON_FRAMES, out="run", compute=HERE)


@pytest.mark.parametrize("is_former", [False, pytest.param(True, marks=pytest.mark.release)])
def test_only_the_clips_of_a_run_cause_the_warning_of_other_contents(videos, is_former, lines):
    mistake = videos.add()
    videos.rows = {mistake: videos.rows[mistake], **videos.rows}
    videos.store()
    videos.remove(mistake)
    gb.fit(videos.store(), ON_FRAMES, out="run", compute=HERE)
    if is_former:
        as_of_an_earlier_release("run")
    mistake = videos.add()
    videos.store()
    videos.remove(mistake)
    for erases in (False, True):
        gb.fit(videos.store(erase_removed=erases), ON_FRAMES, out="run", compute=HERE)
    assert "other contents" not in "\n".join(lines)
    videos.write("clip00")
    gb.fit(videos.store(on_change="redo"), ON_FRAMES, out="run", compute=HERE)
    assert "began with other contents of rgb" in "\n".join(lines)


@pytest.mark.parametrize("is_former", [False, pytest.param(True, marks=pytest.mark.release)])
def test_a_stopped_run_keeps_its_modalities(videos, is_former, lines):
    whole = gb.fit(videos.store(), ON_FRAMES, out="whole", compute=HERE)
    with pytest.raises(KeyboardInterrupt):
        gb.fit(videos.data, ON_FRAMES, out="run", after_epoch=stop_after(2))
    if is_former:
        as_of_an_earlier_release("run")
    data = videos.store(modalities=("rgb", "logmel"), logmel=LogmelSpec(recipe="vggish-64"))
    run = gb.fit(data.extract(LEVELS, name="levels", device="cpu"), ON_FRAMES, out="run", compute=HERE)
    assert "keeps the modalities that it began with: rgb" in "\n".join(lines)
    assert Path("run/checkpoint.pt").read_bytes() == Path("whole/checkpoint.pt").read_bytes()
    assert inputs_of(run) == inputs_of(whole)

    videos.rgb = RgbSpec(fps=5.0, short_side_px=16)
    with pytest.raises(gb.InputError, match="features of the dataset have changed"):
        gb.fit(videos.store(on_change="redo"), ON_FRAMES.with_settings({"modalities": ()}), out="run", compute=HERE)


@pytest.mark.slow
def test_a_printed_comparison_says_that_its_runs_had_other_labels(videos):
    videos.modalities += ("logmel",)

    def compare(method):
        return gb.compare(videos.store(), ON_FRAMES, methods=[method], seeds=[0], out="comparison", compute=HERE)

    note = "different versions of the annotations"
    assert note not in " ".join(str(compare("uni:rgb")).split())
    videos.rows["clip01"]["label"] = "day"
    compare("uni:logmel")
    assert note in " ".join(str(gb.load_comparison("comparison")).split())


@pytest.mark.slow
def test_a_finished_run_has_its_clips_after_a_modality_was_added_that_some_lack(videos):
    write_media(videos.file("clip10"), pts_s=steady(0.4, fps=10.0), image=lambda _: gray_level(20, height=16, width=16))
    run = gb.fit(videos.store(), ON_FRAMES, out="run", compute=HERE)
    videos.modalities += ("logmel",)
    (mistakes,) = load_mistakes(read_run(run.path), videos.store().path, split="test")
    assert mistakes.clips == 4
