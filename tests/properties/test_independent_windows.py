"""The windows that a clip shows in different steps are drawn independently: in a run, its probes and its refit."""

import pickle
import random
import uuid
from collections import Counter
from itertools import pairwise
from pathlib import Path

import fsspec
import pytest
import torch
from scipy import stats

import gblend as gb
from gblend.data.shared_loader import LoaderSettings
from tests.support.cases import seeds
from tests.support.gloo_workers import run_on_workers
from tests.support.recorded_steps import (
    FRAMES,
    HEIGHT_PX,
    TINY,
    WIDTH_PX,
    recording_steps,
    single_labels,
    windows_by_clip,
    write_timed_clips,
)

pytestmark = pytest.mark.slow

STEPS_PER_PASS = 3
"""Of the 12 clips that are not held out."""

FALSE_ALARM = 1e-7
"""Chance that a right draw fails one assertion."""

STARTS = FRAMES - TINY["input.frames"] + 1

REFIT_STREAM = 1 + TINY["epochs"]

PROBES = {
    "none": {},
    "on all clips": {"blend.first_epochs": 1, "blend.next_epochs": 1},
    "on a part": {"blend.first_epochs": 2, "blend.probe_fraction": 0.7},
}

TRANSFORM = "torchvision.transforms.v2:RandomHorizontalFlip(p=0.5)"


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_timed_clips(tmp_path_factory.mktemp("data"), single_labels(15))


def record_run(data, out, settings, method, seed, loader):
    """Train a run, and write the steps of this worker."""
    config = gb.recipes.small_cpu().with_settings(TINY | settings)
    compute = gb.ComputeConfig(loader_processes=int(loader == "process"))
    if loader == "byte ranges":
        compute = gb.ComputeConfig(loader_processes=0, cache_gib=1e-6, cache_dir=f"{out}/cache")
        url = f"memory://{uuid.uuid4().hex}"
        fsspec.filesystem("memory").put(data, url, recursive=True)
        data = url
    loaded = gb.load_run_data(data, config, LoaderSettings.of(compute, device=torch.device("cpu"), workers_here=1))
    assert loaded.train.reader.by_ranges == (loader == "byte ranges")
    with recording_steps() as steps:
        gb.Runner(data=loaded, config=config, data_path=data).run(gb.RunSpec(method=method, seed=seed), f"{out}/run")
    rank = torch.distributed.get_rank() if torch.distributed.is_initialized() else 0
    Path(out, f"{rank}.pickle").write_bytes(pickle.dumps(steps))


def chance_of_same(sides):
    """A crop's offset is a rounded uniform number, so each end of its range has half the chance of the others."""
    last = sides - TINY["input.crop_px"]
    return (last - 1) / last**2 + 2 / (2 * last) ** 2


def assert_independent(steps):
    """Two windows that follow each other agree in each of their parts as often as two independent ones do."""
    by_clip = {}
    for (_, _, clip), windows in windows_by_clip(steps).items():
        by_clip.setdefault(clip, []).extend(windows)
    pairs = [pair for windows in by_clip.values() for pair in list(pairwise(windows))[::2]]
    chances = {
        "frames": 1 / STARTS,
        "top_px": chance_of_same(HEIGHT_PX),
        "left_px": chance_of_same(WIDTH_PX),
        "is_mirrored": 1 / 2,
    }
    for part, chance in chances.items():
        same = sum(getattr(one, part) == getattr(other, part) for one, other in pairs)
        assert stats.binomtest(same, len(pairs), chance).pvalue > FALSE_ALARM, f"{part}: {same} of {len(pairs)}"

    # Nor do whole windows come back later, as they would if a probe or an epoch repeated another.
    repeats = sum(count - 1 for windows in by_clip.values() for count in Counter(windows).values())
    all_pairs = sum(len(windows) * (len(windows) - 1) / 2 for windows in by_clip.values())
    chance = chances["frames"] * chances["top_px"] * chances["left_px"] * chances["is_mirrored"]
    assert repeats <= stats.poisson.isf(FALSE_ALARM, all_pairs * chance)


def check(data, out, *, passes, sampling, transform, probes, workers, loader, seed):
    settings = {"min_epoch_steps": passes * STEPS_PER_PASS, "sampling": sampling, "input.transforms.rgb": transform}
    settings |= {"blend.refit_epochs": 1, **PROBES[probes]}
    arguments = (data, str(out), settings, "equal" if probes == "none" else "online", seed, loader)
    if workers == 1:
        record_run(*arguments)
    else:
        assert run_on_workers(workers, record_run, *arguments) == {0}
    steps = [step for file in sorted(out.glob("*.pickle")) for step in pickle.loads(file.read_bytes())]
    probe_streams = {step.stream for step in steps if len(step.branches) == 1} - {REFIT_STREAM}
    assert bool(probe_streams) == (probes != "none")
    assert steps[-1].stream == REFIT_STREAM
    assert max(step.number for step in steps if step.stream == 0) + 1 == passes * STEPS_PER_PASS
    assert_independent(steps)


@pytest.mark.parametrize(
    ("loader", "workers", "probes"),
    [("memory", 2, "on all clips"), ("process", 1, "none"), ("byte ranges", 1, "on a part")],
)
def test_each_pass_draws_its_own_windows_with_every_loader(data, tmp_path, loader, workers, probes):
    options = {"passes": 3, "sampling": "uniform", "transform": None, "seed": 0}
    check(data, tmp_path, probes=probes, workers=workers, loader=loader, **options)


@pytest.mark.parametrize("seed", seeds(3))
def test_the_windows_of_a_clip_in_different_steps_are_independent(data, tmp_path, seed):
    rng = random.Random(seed)
    check(
        data,
        tmp_path,
        passes=rng.randint(1, 4),
        sampling=rng.choice(["uniform", "balanced"]),
        transform=rng.choice([None, TRANSFORM]),
        probes=rng.choice([*PROBES]),
        workers=rng.choice([1, 1, 2]),
        loader=rng.choice(["memory", "memory", "process", "byte ranges"]),
        seed=seed,
    )
