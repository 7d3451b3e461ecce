"""Train tiny runs in this process, and read what they wrote."""

import hashlib
import math
import shutil
import tempfile
from pathlib import Path

import torch

from gblend.config import TrainConfig
from gblend.methods import RunSpec, with_needed_runs
from gblend.runs.runner import Runner
from gblend.schemas.run import epoch_record, estimate_record
from gblend.storage.documents import read_json, read_lines, write_json
from tests.support.tiny import MODALITIES, tiny_config, tiny_data


def train_run(directory: Path, method: str, *, config=None, needed=None, seed: int = 0, data=None, data_path="memory"):
    runner = Runner(data=data or tiny_data(), config=config or tiny_config(), data_path=data_path)
    return runner.run(RunSpec(method=method, seed=seed), str(directory), needed)


FINISHED = tempfile.TemporaryDirectory(prefix="gblend-finished-runs-")


def train_once(method: str, config: TrainConfig) -> Path:
    """Return a run on which others build. It is trained once for all tests, which copy it."""
    directory = Path(FINISHED.name, hashlib.sha256(f"{method} {config}".encode()).hexdigest())
    if not directory.exists():
        train_run(directory, method, config=config)
    return directory


def train_offline(root: Path, config=None):
    """Train an ``offline`` run with finished probes, and return its estimate."""
    runs = with_needed_runs([RunSpec(method="offline", seed=0)], MODALITIES, config or tiny_config())
    for run in runs[:-1]:
        shutil.copytree(train_once(run.method, config or tiny_config()), root / run.name)
    probes = dict(zip((*MODALITIES, "fused"), (str(root / run.name) for run in runs), strict=False))
    train_run(root / "offline", "offline", config=config, needed=probes)
    return estimates_of(root / "offline")[0]


def train_single_modalities(root: Path, config=None) -> dict[str, str]:
    """Return the directories of finished unimodal runs by head."""
    directories = {head: root / f"uni-{head}" for head in MODALITIES}
    for head, directory in directories.items():
        shutil.copytree(train_once(f"uni:{head}", config or tiny_config()), directory)
    return {head: str(directory) for head, directory in directories.items()}


def remove_new_settings(directory: Path) -> dict:
    """Rewrite ``config.json`` as an earlier version would, without two settings, one of them in a section."""
    config = read_json(str(directory / "config.json"))
    del config["micro_batches"], config["optim"]["clip_norm"]
    write_json(str(directory / "config.json"), config)
    return config


def parameters(directory: Path) -> dict[str, torch.Tensor]:
    return torch.load(directory / "checkpoint.pt", weights_only=True)


def assert_same_parameters(left: Path, right: Path) -> None:
    one, other = parameters(left), parameters(right)
    assert one.keys() == other.keys()
    for name, values in one.items():
        assert torch.equal(values, other[name]), name


def history_of(directory: Path):
    return [epoch_record(line) for line in read_lines(str(directory / "history.jsonl"))]


def estimates_of(directory: Path):
    return [estimate_record(line) for line in read_lines(str(directory / "weights.jsonl"))]


def start_on_v(record, head):
    """Return the loss on V from which a probe starts: ln 3 for an untrained head that is far worse than guessing."""
    is_far_worse = min(record.heldout[head].loss_nats, record.train[head].loss_nats) > 1.1 * math.log(3)
    return math.log(3) if record.epoch == 0 and is_far_worse else record.heldout[head].loss_nats
