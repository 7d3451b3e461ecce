"""Loader processes: the batches do not depend on their number, and errors in them are reported."""

import os
import resource
import signal
import time
from multiprocessing import forkserver, get_context
from pathlib import Path

import numpy as np
import pytest
import torch

from gblend.config import ComputeConfig, InputConfig, TrainConfig
from gblend.data.batches import Batch, measuring_loader, training_batches, training_loader
from gblend.data.run_data import load_run_data
from gblend.data.shared_loader import LoaderSettings
from gblend.schemas import FeatureSpec, RgbSpec
from tests.support.shards import gradient_clip, write_dataset

CONFIG = TrainConfig(
    name="test",
    input=InputConfig(
        frames=3,
        crop_px=16,
        scale_px=16,
        jitter_px=(16, 18),
        mel_frames=10,
        flip="horizontal",
        time_masks=(2, 4),
        band_masks=(1, 9),
    ),
)
ENTROPY = (0, 0, 3)
FORK = get_context("fork")


def write(root: Path) -> str:
    clips = [gradient_clip(f"c{i}", seed=i, label=(i // 2) % 3, group=f"g{i // 2}") for i in range(30)]
    tests = [gradient_clip(f"t{i}", seed=i) for i in range(5)]
    return write_dataset(root, {"train": clips, "test": tests}, spec=FeatureSpec(rgb=RgbSpec(fps=20.0)), per_shard=4)


@pytest.fixture(scope="module")
def data(tmp_path_factory) -> str:
    return write(tmp_path_factory.mktemp("data"))


@pytest.fixture(scope="module")
def shared_run(data):
    """The data of a run with two loader processes."""
    return load_run_data(data, CONFIG, LoaderSettings(processes=2))


def epoch(run, modalities=("rgb", "flow", "logmel")) -> list[Batch]:
    batches = training_batches(len(run.train), batch_size=6, entropy=ENTROPY, rank=0, world=1)
    return list(training_loader(run.train.select_modalities(modalities), batches, ENTROPY))


def measured(run) -> list[Batch]:
    clips = run.splits["test"]
    return list(measuring_loader(clips, list(range(len(clips))), batch_size=2, rank=0, world=1))


def assert_same(batches: list[Batch], expected_batches: list[Batch]) -> None:
    assert len(batches) == len(expected_batches) > 1
    for batch, expected in zip(batches, expected_batches, strict=True):
        assert torch.equal(batch.position, expected.position)
        assert torch.equal(batch.enlarged, expected.enlarged)
        for name in ("labels", "arrays", "present"):
            values, expected_values = getattr(batch, name), getattr(expected, name)
            assert list(values) == list(expected_values)
            assert all(torch.equal(values[key], expected_values[key]) for key in values)


@pytest.mark.guarantee("batches")
def test_batches_are_identical_for_any_number_of_processes(data, shared_run):
    alone = load_run_data(data, CONFIG)
    for run in (
        load_run_data(data, CONFIG, LoaderSettings()),
        load_run_data(data, CONFIG, LoaderSettings(processes=1)),
        shared_run,
    ):
        assert_same(epoch(alone), epoch(run))
        assert_same(measured(alone), measured(run))
        assert_same(epoch(alone, ("logmel",)), epoch(run, ("logmel",)))


def pool(run) -> set[int]:
    """Return the ids of the run's loader processes."""
    return {worker.pid for worker in run.train.feed.func.__self__._loader._iterator._workers}


def is_alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@pytest.mark.slow
def test_processes_stay_from_one_loop_to_the_next(shared_run):
    epoch(shared_run)
    before = pool(shared_run)
    epoch(shared_run)
    measured(shared_run)
    assert len(before) == 2
    assert pool(shared_run) == before


def test_leaving_a_loop_early_does_not_affect_the_next(data, shared_run):
    batches = training_batches(len(shared_run.train), batch_size=2, entropy=ENTROPY, rank=0, world=1)
    for _ in training_loader(shared_run.train, batches, ENTROPY):
        break
    assert_same(epoch(load_run_data(data, CONFIG)), epoch(shared_run))


def test_two_loops_at_once_are_an_error(shared_run):
    batches = training_batches(len(shared_run.train), batch_size=6, entropy=ENTROPY, rank=0, world=1)
    first_loop = training_loader(shared_run.train, batches, ENTROPY)
    next(first_loop)
    epoch(shared_run)
    with pytest.raises(AssertionError, match="only one loop over a SharedLoader at a time"):
        next(first_loop)


def test_the_global_random_states_are_left_alone(shared_run):
    torch.manual_seed(0)
    numpy_state, torch_state = np.random.get_state()[1].copy(), torch.get_rng_state()  # noqa: NPY002
    epoch(shared_run)
    assert torch.equal(torch.get_rng_state(), torch_state)
    np.testing.assert_array_equal(np.random.get_state()[1], numpy_state)  # noqa: NPY002


def test_a_damaged_file_is_a_one_line_error_and_the_processes_continue(tmp_path):
    run = load_run_data(write(tmp_path), CONFIG, LoaderSettings(processes=1))
    path = tmp_path / run.train.index.shards[0] / "rgb.arrow"
    whole = path.read_bytes()
    path.write_bytes(whole[:100])
    with pytest.raises(
        ValueError, match=r"^\S*rgb.arrow is not a whole Arrow file .* repeat `gblend preprocess` .*videos$"
    ):
        epoch(run)
    path.write_bytes(whole)
    assert len(epoch(run)) == 4


def test_a_killed_process_is_a_one_line_error_with_a_hint(data):
    run = load_run_data(data, CONFIG, LoaderSettings(processes=1))
    batches = training_batches(len(run.train), batch_size=2, entropy=ENTROPY, rank=0, world=1)
    loop = training_loader(run.train, batches, ENTROPY)
    next(loop)
    (victim,) = pool(run)
    time.sleep(0.2)  # Killed between two batches, it could hold a lock that PyTorch waits for when the loader ends.
    os.kill(victim, signal.SIGKILL)
    with pytest.raises(RuntimeError, match=r"^a loader process was killed .* use fewer --loader-processes, or a .*$"):
        list(loop)


@pytest.mark.slow
def test_loader_processes_end_when_their_worker_is_killed(data):
    receiver, sender = FORK.Pipe()

    def work() -> None:
        forkserver._forkserver.__init__()  # The one of the parent cannot serve a child.
        run = load_run_data(data, CONFIG, LoaderSettings(processes=1))
        epoch(run)
        sender.send(sorted(pool(run)))
        time.sleep(600)

    worker = FORK.Process(target=work)
    worker.start()
    (loader,) = receiver.recv()
    assert is_alive(loader)
    worker.kill()
    worker.join()
    deadline_s = time.monotonic() + 20.0
    while is_alive(loader) and time.monotonic() < deadline_s:
        time.sleep(0.1)
    assert not is_alive(loader)


def test_batches_are_pinned_only_for_a_gpu(data):
    """Inspect the settings of the data loader, because pinning itself needs a GPU."""
    pinned = []
    for device in ("cpu", "cuda"):
        run = load_run_data(data, CONFIG, LoaderSettings(processes=1, device=torch.device(device)))
        pinned.append(run.train.feed.func.__self__._start().pin_memory)
    assert pinned == [False, True]


def test_the_number_of_processes_is_checked():
    with pytest.raises(ValueError, match="loader_processes must be at least 0, got -1"):
        ComputeConfig(loader_processes=-1)


def test_missing_shared_memory_is_a_one_line_error_with_a_hint(data):
    run = load_run_data(data, CONFIG, LoaderSettings(processes=1))
    batches = training_batches(len(run.train), batch_size=2, entropy=ENTROPY, rank=0, world=1)
    loop = training_loader(run.train, batches, ENTROPY)
    next(loop)
    (victim,) = pool(run)
    resource.prlimit(victim, resource.RLIMIT_FSIZE, (0, 0))  # No file grows any more, those in /dev/shm neither.
    with pytest.raises(
        RuntimeError, match=r"^a batch could not be handed over .*/dev/shm; use fewer --loader-processes, or a .*$"
    ):
        epoch(run)  # Its batches are larger than the slots so far.
