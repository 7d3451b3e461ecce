"""Every documented command that trains on GPUs fits their memory, and the cores of the nodes that it is meant for."""

import functools
import re
import shlex

import pytest
import yaml

from gblend.config.settings import settings_to_repeat
from gblend.recipes import paper_r3d50
from tests.support.commands import assert_taken, commands_in
from tests.support.gpu_memory import gpu_bytes
from tests.support.paths import ROOT

CLUSTER = ROOT / "jobs" / "cluster"
GPU_BYTES = 24e9
GPUS_PER_NODE = 4
SLURM_CORES = int(re.findall(r"^#SBATCH --cpus-per-task=(\d+)", (CLUSTER / "slurm.sbatch").read_text(), re.M)[0])
AWS_CORES = int(re.findall(r"four A10G of 24 GB, (\d+) CPUs", (CLUSTER / "aws.yaml").read_text())[0])

ALL_MODALITIES = ("rgb", "flow", "logmel")


def documented():
    """Yield each command with the modalities of its dataset and the cores of a node."""
    for page in (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))):
        text = page.read_text()
        added = re.search(r"add\s+`(--workers 8 --gpus-per-worker .*?)`\s+to each `compare`", text)
        script = "\n".join(re.findall(r"```sh\n(.*?)```", text, flags=re.DOTALL)).replace("\\\n", " ")
        for command in commands_in(re.sub(r"sbatch .*slurm\.sbatch +", "gblend ", script)):
            if command[0] in ("train", "compare", "tune") and command[1] == "paper-r3d50":
                # The README and the guides store no flow, and do not say on which cluster they run.
                modalities = ALL_MODALITIES if page.parent.name == "docs" else ("rgb", "logmel")
                cores = AWS_CORES if "s3://BUCKET/data" in command else SLURM_CORES
                yield pytest.param(command + shlex.split(added[1] if added else ""), modalities, cores, id=page.stem)
    for path in (CLUSTER / "rayjob-train.yaml", CLUSTER / "rayjob-tune.yaml"):
        spec = yaml.safe_load(path.read_text())["spec"]
        (container,) = spec["rayClusterSpec"]["workerGroupSpecs"][0]["template"]["spec"]["containers"]
        cores = int(container["resources"]["limits"]["cpu"])
        yield pytest.param(commands_in(spec["entrypoint"])[0], ALL_MODALITIES, cores, id=path.stem)


COMMANDS = list(documented())


@functools.cache
def counted(settings, modalities, workers):

    return gpu_bytes(paper_r3d50().with_settings(dict(settings)), modalities, workers=workers)


def test_the_pages_with_gpu_commands_are_found():
    assert {"README", "kinetics", "audioset", "epic-kitchens", "clusters", "method"} <= {each.id for each in COMMANDS}


@pytest.mark.parametrize(("command", "modalities", "cores"), COMMANDS)
def test_the_workers_of_a_node_fit_its_cores(command, modalities, cores, monkeypatch, capsys):
    (taken,) = assert_taken([command], monkeypatch, capsys)
    compute = taken["compute"]
    assert compute.gpus_per_worker == 1
    assert compute.loader_processes < compute.cpus_per_worker <= cores / GPUS_PER_NODE


@pytest.mark.slow
@pytest.mark.parametrize(("command", "modalities", "cores"), COMMANDS)
def test_a_worker_fits_the_memory_of_its_gpu(command, modalities, cores, monkeypatch, capsys):
    (taken,) = assert_taken([command], monkeypatch, capsys)
    config = taken["config"]
    names = ("batch_size", "micro_batches", "precision", "input", "model")
    settings = tuple(changed_in(config, names).items())
    assert counted(settings, config.modalities or modalities, taken["compute"].workers) < GPU_BYTES


def changed_in(config, sections):

    changed = settings_to_repeat(paper_r3d50(), config)
    return {name: v for name, v in changed.items() if name.startswith(sections) and not name.endswith("_weights")}


@pytest.mark.slow
def test_the_count_agrees_with_the_activations_of_the_recipe():
    """Without micro-batches, a GPU has 24 clips, each of which keeps about 3 GiB for the backward pass."""
    assert 72 < counted((), ("rgb", "logmel"), 8) / 2**30 < 100
