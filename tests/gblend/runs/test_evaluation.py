"""Evaluation of finished runs: the run's own scores from one window, averages over several, and errors."""

import json
import shutil
from dataclasses import replace
from functools import partial
from pathlib import Path

import fsspec
import numpy as np
import pytest
import torch

from gblend.data import clip_memory
from gblend.data.choose_window import Views, Window
from gblend.data.inputs import cut_window, to_inputs
from gblend.data.shard_reader import ClipReader
from gblend.data.shared_loader import LoaderSettings
from gblend.process.durations import Timer
from gblend.runs.evaluation import evaluate, measure_views, open_evaluation, shared_order
from gblend.runs.finished_runs import read_run
from gblend.runs.trained_network import load_trained
from gblend.schemas import Task
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.shard_cache import ShardCache
from tests.support.noisy_dataset import CONFIG, SPEC, noisy_clip, train_on, write_noisy
from tests.support.shards import write_dataset, write_done

pytestmark = pytest.mark.slow

ONE = Views(windows_in_time=1)


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    return write_noisy(tmp_path_factory.mktemp("noisy"))


@pytest.fixture(scope="module")
def equal(data, tmp_path_factory) -> str:
    return train_on(data, tmp_path_factory.mktemp("equal"), "equal")


def assert_its_own_scores(run: str, data: str) -> None:
    result = read_run(run).result
    for split in ("val", "test"):
        evaluation = evaluate(*open_evaluation(run, data, split, ONE))
        assert evaluation.heads == result.scores[split]
        assert evaluation.ways == (result.predictions.scores[split] if result.predictions else {})
        assert evaluation.primary_score == result.primary_score(split)


def test_central_window_alone_gives_the_scores_of_the_run(equal, data):
    assert_its_own_scores(equal, data)


def test_without_a_modality_it_gives_the_scores_that_the_run_has_stored(equal, data):
    evaluation = evaluate(*open_evaluation(equal, data, "test", ONE), without=("logmel",))
    stored = read_run(equal).result.without["logmel"]["test"]
    assert {name: score for name, score in evaluation.ways.items() if score.count} == stored


def test_result_does_not_depend_on_the_size_of_the_pieces(equal, data, monkeypatch):
    trained, train = open_evaluation(equal, data, "train", Views(windows_in_time=3))
    whole = measure_views(trained, train.clips)[""]
    monkeypatch.setattr("gblend.training.outputs.PIECE_BYTES", 1)
    pieces = []
    in_pieces = measure_views(trained, train.clips, after=pieces.append)[""]
    assert pieces == [16, 8]
    np.testing.assert_array_equal(in_pieces.positions, np.arange(24))
    np.testing.assert_allclose(in_pieces.log_probs, whole.log_probs, atol=1e-6)


def test_probabilities_are_averaged_over_the_windows_of_a_clip(equal, data):
    trained, test = open_evaluation(equal, data, "test", Views(windows_in_time=4, crops="three"))
    outputs = measure_views(replace(trained, refitted_head=None), test.clips)[""]
    info = read_dataset_info(data)
    reader = ClipReader(data, info, trained.inputs.modalities)
    for at, (shard, row) in enumerate(zip(test.clips.index.shards, test.clips.index.rows, strict=True)):
        clip = reader.read(shard, int(row))
        stored = len(clip.flow or clip.rgb)
        last = max(0, stored - 3)  # A window has two frames with one between them, so it spans three.
        present = {name: torch.tensor([clip.has(name)]) for name in trained.inputs.modalities}
        total = {head: 0.0 for head in trained.model.head_names}
        for start in np.floor(np.linspace(0, last, 4)).astype(int):
            for left in (0.0, 0.5, 1.0):  # The frame is wider than high.
                window = Window(start_frame=int(start), top=0.5, left=left, mirrored=False)
                arrays = cut_window(clip, window, CONFIG.input, info.features, trained.inputs.modalities)
                batch = to_inputs({name: torch.from_numpy(a)[None] for name, a in arrays.items()}, trained.spec)
                with torch.no_grad():
                    logits = trained.model(batch, present)
                for head in total:
                    total[head] = total[head] + logits[head].softmax(dim=1)[0] / 12
        for number, head in enumerate(outputs.heads):
            if head != "fused" and not clip.has(head):
                assert not outputs.counted[number, at]
            else:
                np.testing.assert_allclose(np.exp(outputs.log_probs[number, at]), total[head], rtol=1e-4)


def test_image_is_decoded_once_for_all_windows_of_its_clip(equal, data, monkeypatch):
    trained, test = open_evaluation(equal, data, "test", Views(windows_in_time=10, crops="three"))
    decoded = []

    class CountingReader(clip_memory.ImageReader):
        def __getitem__(self, at):
            decoded.append(bytes(self._images[at]))
            return super().__getitem__(at)

    monkeypatch.setattr(clip_memory, "ImageReader", CountingReader)
    measure_views(trained, test.clips)
    assert len(decoded) == len(set(decoded))
    # Windows show 16 images of five clips each, 3 of one clip and 1 of another. The type checker of the tests looks at
    # a random image of each clip, which may be one that no window shows.
    assert 5 * 16 + 3 + 1 <= len(decoded) <= 5 * 17 + 3 + 1


def test_loader_processes_do_not_change_the_result(equal, data):
    views = Views(windows_in_time=3)
    alone, fed = (
        evaluate(*open_evaluation(equal, data, "test", views, feeding))
        for feeding in (None, LoaderSettings(processes=2))
    )
    assert fed == alone


def test_remote_files_are_read_once_through_the_cache(equal, data, tmp_path, monkeypatch):
    write_done(Path(data))
    fs = fsspec.filesystem("memory")
    fs.put(data, "/evaluated", recursive=True)
    opened, open_file = [], type(fs).open

    def counted(self, path, *args, **given):
        opened.append(path)
        return open_file(self, path, *args, **given)

    monkeypatch.setattr(type(fs), "open", counted)
    cache = ShardCache(str(tmp_path / "cache"), limit_bytes=2**30)
    try:
        remote = evaluate(*open_evaluation(equal, "memory://evaluated", "test", ONE, LoaderSettings(cache=cache)))
    finally:
        fs.rm("/evaluated", recursive=True)
    assert remote.heads == evaluate(*open_evaluation(equal, data, "test", ONE)).heads
    files = sorted(path for path in opened if path.endswith(".arrow"))
    assert len(files) == len(set(files)) == 2 * 3  # Frames, flow and log-mel of two shards.


def test_progress_is_reported_about_once_a_second(equal, data, monkeypatch):
    monkeypatch.setattr("gblend.training.outputs.PIECE_BYTES", 1)  # Pieces of 16 and 8 clips.
    times_s = iter([0.0, 1.1, 1.9])
    monkeypatch.setattr("gblend.runs.evaluation.Timer", partial(Timer, clock=lambda: next(times_s)))
    reports = []
    evaluate(*open_evaluation(equal, data, "train", ONE), report=lambda *report: reports.append(report))
    assert reports == [(16 / 24, "train")]


@pytest.mark.parametrize("world", [1, 2, 3])
def test_order_has_every_window_once_and_gives_workers_whole_clips(world):
    order = shared_order(range(4, 11), views=3, world=world)
    assert sorted(order) == list(range(12, 33))
    for rank in range(world):
        whole = [window // 3 for window in order[rank::world]][: 3 * (7 // world)]
        assert all(len(set(whole[at : at + 3])) == 1 for at in range(0, len(whole), 3))


def test_clips_without_a_modality_follow_the_policy_of_the_run(data, tmp_path):
    run = train_on(data, tmp_path, "equal", replace(CONFIG, epochs=1, missing="drop"))
    evaluation = evaluate(*open_evaluation(run, data, "test", Views(windows_in_time=2)))
    assert (evaluation.clips, evaluation.excluded_clips) == (5, 2)  # One clip has no audio, and one no flow.
    assert {score.count for score in evaluation.heads.values()} == {5}


def copy_run(run: str, to: Path) -> Path:
    shutil.copytree(run, to)
    return to


def test_run_without_inputs_json_takes_them_from_the_dataset(equal, data, tmp_path):
    run = copy_run(equal, tmp_path / "older")
    (run / "inputs.json").unlink()
    assert_its_own_scores(str(run), data)
    with pytest.raises(ValueError, match=r"by an earlier version without inputs.json; name the dataset"):
        load_trained(str(run))


def test_missing_settings_have_their_defaults(equal, data, tmp_path):
    run = copy_run(equal, tmp_path / "older")
    settings = json.loads((run / "config.json").read_text())
    for section, name in (("input", "jitter_px"), ("input", "flip"), ("model", "lmf_rank")):
        settings[section].pop(name)
    (run / "config.json").write_text(json.dumps(settings))
    assert_its_own_scores(str(run), data)


def test_unknown_setting_is_named(equal, tmp_path):
    run = copy_run(equal, tmp_path / "newer")
    settings = json.loads((run / "config.json").read_text())
    settings["model"]["quantum"] = True
    (run / "config.json").write_text(json.dumps(settings))
    with pytest.raises(ValueError, match=r"config.json was written by another version of gblend .*quantum"):
        load_trained(str(run))


def notes_on_data(opened):
    return tuple(note for note in opened.notes if "overconfident" not in note)


def notes_on_classes(opened):
    return tuple(note for note in notes_on_data(opened) if "--stand-in" not in note)


def test_labels_of_another_dataset_are_matched_by_the_names_of_their_classes(equal, data, tmp_path):
    own = open_evaluation(equal, data, "test", ONE)[1].clips
    other = write_noisy(tmp_path / "other", tasks=(Task(name="action", kind="single", classes=("new", "c", "b")),))
    _, opened = open_evaluation(equal, other, "test", ONE)
    expected = {name: label for name, label in zip(own.index.clip_ids, own.index.labels[""].to_pylist(), strict=True)}
    found = dict(zip(opened.clips.index.clip_ids, opened.clips.index.labels[""].to_pylist(), strict=True))
    assert found == {name: {1: 2, 2: 1}[label] for name, label in expected.items() if label != 0}
    unknown = sum(label == 0 for label in expected.values())
    assert notes_on_classes(opened) == (
        f"Left out: {unknown} of 7 test clips, which are of classes that the model does not know (new).",
        "The balanced accuracy of action covers only 2 of its 3 classes, because no test clip has the others: a.",
    )
    evaluate(*open_evaluation(equal, other, "test", ONE))


def test_classes_that_the_network_never_saw_are_named_with_its_scores(equal, data, tmp_path):
    run = copy_run(equal, tmp_path / "rare")
    result = json.loads((run / "result.json").read_text())
    untrained = "No clip to train on has these classes of action: c."
    result |= {"untrained_classes": {"": 1}, "untrained_class_names": {"": ["c"]}, "notes": ["In other words."]}
    (run / "result.json").write_text(json.dumps(result))
    assert notes_on_classes(open_evaluation(str(run), data, "test", ONE)[1]) == (untrained,)


def test_clips_that_all_lack_audio_are_scored_by_the_heads_that_prediction(data, tmp_path):
    run = train_on(data, tmp_path / "run", "equal", replace(CONFIG, epochs=1, missing="drop"))
    silent = [noisy_clip(f"s{i}", i, audio=False, labels={"action": i % 3}) for i in range(6)]
    mute = write_dataset(tmp_path / "mute", {"test": silent}, spec=SPEC)
    trained, opened = open_evaluation(run, mute, "test", ONE)
    assert notes_on_data(opened) == (
        "Every clip of test lacks audio (logmel); each head is scored on those that it can predict.",
    )
    evaluation = evaluate(trained, opened)
    counts = {name: score.count for name, score in (evaluation.heads | evaluation.ways).items() if name != "refit"}
    assert counts == {"rgb": 6, "flow": 6, "logmel": 0, "fused": 0, "best-head": 6, "mean": 6, "stack": 6}
    with pytest.raises(ValueError, match="no clip of split 'test' has all of rgb, flow, logmel; use --missing zero"):
        open_evaluation(run, mute, "test", ONE, missing="drop")


def test_checkpoint_of_another_network_is_refused(equal, tmp_path):
    run = copy_run(equal, tmp_path / "mixed")
    settings = json.loads((run / "config.json").read_text())
    settings["model"]["fused_hidden"] = 16
    (run / "config.json").write_text(json.dumps(settings))
    with pytest.raises(ValueError, match=r"checkpoint.pt does not fit the model that the run's settings describe"):
        load_trained(str(run))


def test_ensembles_and_unfinished_runs_are_refused(equal, tmp_path):
    run = copy_run(equal, tmp_path / "joined")
    result = json.loads((run / "result.json").read_text())
    (run / "result.json").write_text(json.dumps({**result, "method": "ensemble"}))
    with pytest.raises(ValueError, match="is an ensemble, which has no model"):
        load_trained(str(run))
    (run / "result.json").unlink()
    with pytest.raises(ValueError, match=r"holds no result\.json; is it a run directory"):
        load_trained(str(run))
