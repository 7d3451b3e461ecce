"""GPUs that the installed PyTorch cannot use are refused with the way out, by every job that takes one."""

import re
import subprocess
from types import SimpleNamespace

import pytest
import torch

from gblend.api.settings.gpus import require_device, with_gpu_resources
from gblend.config import ComputeConfig
from gblend.errors import InputError
from gblend.networks.prepare import require_conv3d
from gblend.workers.gpu_nodes import find_gpus
from gblend.workers.worker import set_up_process
from tests.support.paths import ROOT

ONE_GPU = ComputeConfig(gpus=1, gpus_per_worker=1.0)

USES = {
    "new work": lambda: find_gpus(ONE_GPU),
    "stored settings": lambda: with_gpu_resources(ComputeConfig(gpus_per_worker=1.0)),
    "a worker": lambda: set_up_process(ONE_GPU),
    "predict": lambda: require_device("cuda", may_be_remote=True),
}

SECTION = "Older GPUs and drivers"


@pytest.fixture
def install(monkeypatch):
    def install(describe):
        monkeypatch.delenv("RAY_ADDRESS", raising=False)
        monkeypatch.setattr("ray.is_initialized", lambda: False)
        monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
        monkeypatch.setattr(torch.cuda, "get_device_properties", describe)
        monkeypatch.setattr(torch.cuda, "get_arch_list", lambda: ["sm_75", "sm_80", "sm_120", "compute_120"])

    return install


def gpu(major, minor):
    return lambda _: SimpleNamespace(name="Tesla X", major=major, minor=minor, total_memory=2**34)


@pytest.mark.parametrize("use", USES)
def test_a_gpu_without_kernels_is_refused_by_its_name(use, install):
    install(gpu(7, 0))
    with pytest.raises(InputError, match=rf"no kernels for the Tesla X .* 7\.0, but only sm_75 .*{SECTION}"):
        USES[use]()


@pytest.mark.parametrize("use", USES)
def test_an_old_driver_leads_to_the_same_section(use, install):
    def describe(_):
        raise RuntimeError("The NVIDIA driver on your system is too old.")

    install(describe)
    with pytest.raises(InputError, match=f"CUDA does not start on .* too old. With .* below 580.*{SECTION}"):
        USES[use]()


@pytest.mark.parametrize("capability", [(7, 5), (8, 9), (13, 0)])
def test_compatible_kernels_and_ptx_count(capability, install):
    install(gpu(*capability))
    assert len(find_gpus(ONE_GPU)) == 1


def test_an_old_second_gpu_is_refused_only_by_a_run_that_needs_it(install, monkeypatch):
    install(lambda index: [gpu(8, 9), gpu(6, 1)][index](index))
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 2)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    for use in ("new work", "stored settings", "predict"):
        USES[use]()
    with pytest.raises(InputError, match=r"compute capability 6\.1"):
        find_gpus(ComputeConfig(gpus=2, gpus_per_worker=1.0))


def test_the_commands_of_that_section_pin_the_pytorch_that_the_refusal_of_cudnn_names(tmp_path):
    with pytest.raises(InputError, match=rf"torch 2\.7: .*{SECTION}"):
        require_conv3d(91002, torch_version="2.14.1+cu126")
    names = ("constraints.txt", "jobs/cluster/runtime-env.yaml")
    (tmp_path / "jobs/cluster").mkdir(parents=True)
    for name in names:
        (tmp_path / name).write_text((ROOT / name).read_text())
    commands = (ROOT / "docs/gpus.md").read_text().partition(f"## {SECTION}\n")[2].split("```")[1].removeprefix("sh")
    subprocess.run(["sh", "-ec", commands], cwd=tmp_path, check=True)
    pins, environment = ((tmp_path / name).read_text() for name in names)
    found = re.findall(r"^(?:torch|torchaudio|torchvision|triton)==.*", pins, flags=re.MULTILINE)
    assert found == ["torch==2.7.0", "torchaudio==2.7.0", "torchvision==0.22.0"]
    assert 'constraints.txt # torch-2.7"' in environment
