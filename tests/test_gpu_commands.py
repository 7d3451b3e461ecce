"""Every documented command that trains on GPUs fits their memory, and the cores of the nodes that it is meant for."""

import re
import shlex

import pytest
import yaml

from gblend.api.settings.resolve import resolve_compute
from gblend.config.settings import settings_to_repeat
from gblend.config.versions import LARGE_DATASET_RECIPES
from gblend.recipes import paper_r3d50
from gblend.workers.gpu_choice import choose_resources
from tests.support.commands import assert_taken, commands_in
from tests.support.gpu_memory import A10G, chosen, counted
from tests.support.paths import ROOT

CLUSTER = ROOT / "jobs" / "cluster"
GPUS_PER_NODE = 4.0
SLURM_CORES = int(re.findall(r"^#SBATCH --cpus-per-task=(\d+)", (CLUSTER / "slurm.sbatch").read_text(), re.M)[0])
AWS_CORES = int(re.findall(r"four A10G of 24 GB, (\d+) CPUs", (CLUSTER / "aws.yaml").read_text())[0])

ALL_MODALITIES = ("rgb", "flow", "logmel")


def documented():
    """Yield each command with the cores of a node."""
    for page in (ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))):
        text = page.read_text()
        added = re.search(r"add\s+`(--gpus 8)`\s+to each `compare`", text)
        script = "\n".join(re.findall(r"```sh\n(.*?)```", text, flags=re.DOTALL)).replace("\\\n", " ")
        for command in commands_in(re.sub(r"sbatch .*slurm\.sbatch +", "gblend ", script)):
            if command[0] in ("train", "compare", "tune") and command[1] in ("paper-r3d50", *LARGE_DATASET_RECIPES):
                cores = AWS_CORES if "s3://BUCKET/data" in command else SLURM_CORES
                yield pytest.param(command + shlex.split(added[1] if added else ""), cores, id=page.stem)
    for path in (CLUSTER / "rayjob-train.yaml", CLUSTER / "rayjob-tune.yaml"):
        spec = yaml.safe_load(path.read_text())["spec"]
        (container,) = spec["rayClusterSpec"]["workerGroupSpecs"][0]["template"]["spec"]["containers"]
        cores = int(container["resources"]["limits"]["cpu"])
        yield pytest.param(commands_in(spec["entrypoint"])[0], cores, id=path.stem)


COMMANDS = list(documented())


def test_the_pages_with_gpu_commands_are_found():
    assert {"README", "kinetics", "audioset", "epic-kitchens", "clusters", "method"} <= {each.id for each in COMMANDS}


def test_no_command_trains_the_papers_model_with_equal_weights_by_default():
    commands = [each.values[0] for each in COMMANDS]
    assert [each for each in commands if each[:2] == ["train", "paper-r3d50"] and "--method" not in each] == []


@pytest.mark.parametrize(("command", "cores"), COMMANDS)
def test_the_workers_of_a_node_fit_its_cores(command, cores, monkeypatch, capsys):
    (taken,) = assert_taken([command], monkeypatch, capsys)
    compute = choose_resources(resolve_compute(taken["compute"], "data"), [{"GPU": GPUS_PER_NODE, "CPU": float(cores)}])
    assert compute.gpus_per_worker == 1
    assert 3 <= compute.loader_processes < compute.cpus_per_worker <= cores / GPUS_PER_NODE


@pytest.mark.release
@pytest.mark.parametrize(("command", "cores"), COMMANDS)
def test_a_worker_fits_the_memory_of_its_gpu(command, cores, monkeypatch, capsys, lines):
    (taken,) = assert_taken([command], monkeypatch, capsys)
    config = taken["config"]
    memory = counted(config.modalities or ALL_MODALITIES, tuple(changed_in(config, ("input", "model")).items()))
    assert chosen(config, taken["compute"], [A10G], memory)[0] == "bf16"
    assert lines == []  # Nothing warns that it may not fit.


def changed_in(config, sections):
    changed = settings_to_repeat(paper_r3d50(), config)
    return {name: v for name, v in changed.items() if name.startswith(sections) and not name.endswith("_weights")}
