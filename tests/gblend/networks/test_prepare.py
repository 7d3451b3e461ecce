"""Versions of cuDNN with faulty 3D convolutions are refused before anything trains on a GPU, and only then."""

import pytest
import torch

from gblend.config import ComputeConfig
from gblend.networks.make_model import make_model
from gblend.networks.model import BlendModel
from gblend.networks.prepare import prepare_for_training, restoring_backends
from tests.support.tiny import tiny_config

ON_GPUS = ComputeConfig(gpus_per_worker=1.0)


@pytest.fixture(autouse=True)
def faulty_cudnn(monkeypatch):
    monkeypatch.setattr(torch.backends.cudnn, "version", lambda: 91002)
    with restoring_backends():
        yield


def network_of(*modalities: str) -> BlendModel:
    return make_model(modalities, 3, tiny_config().model, seed=0, shapes={"pose": (4, 6)})


def test_a_video_network_for_gpus_is_refused_with_a_hint():
    with pytest.raises(ValueError, match=r"slow or wrong with cuDNN 9\.10\.2 \(torch .*\); install torch 2\.11 or new"):
        prepare_for_training(network_of("rgb", "logmel"), tiny_config(), ON_GPUS)


def test_training_on_a_cpu_or_without_videos_is_not():
    prepare_for_training(network_of("rgb", "logmel"), tiny_config(), ComputeConfig())
    prepare_for_training(network_of("logmel", "pose"), tiny_config(), ON_GPUS)


@pytest.mark.skipif(not hasattr(torch.backends, "python_native"), reason="this PyTorch uses Triton only to compile")
@pytest.mark.parametrize(("compute", "uses_triton"), [(ON_GPUS, False), (ComputeConfig(), True)])
def test_training_on_a_gpu_gives_no_operation_to_triton_which_needs_a_compiler(compute, uses_triton):
    with restoring_backends():
        prepare_for_training(network_of("logmel"), tiny_config(), compute)
        assert torch.backends.python_native.triton.enabled == uses_triton
    assert torch.backends.python_native.triton.enabled
