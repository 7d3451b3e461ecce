"""What GPUs need, as far as a machine without one can tell."""

import numpy as np
import pytest
import torch
import yaml

import gblend as gb
from gblend.networks import distributed
from gblend.networks.backbones.from_transformers import load_model
from tests.support.feature_tables import noisy_vectors, write_features
from tests.support.paths import ROOT


def test_a_barrier_of_nccl_uses_the_workers_own_gpu(monkeypatch):
    devices = []
    monkeypatch.setattr(distributed, "world_size", lambda: 7)
    monkeypatch.setattr(distributed, "all_true", lambda _, device: devices.append(device))
    monkeypatch.setattr(torch.distributed, "get_backend_config", lambda: "cuda:nccl")
    monkeypatch.setattr(torch.cuda, "current_device", lambda: 2)
    distributed.barrier()
    assert devices == [torch.device("cuda", 2)]


def test_an_encoder_of_transformers_takes_no_kernels_from_the_hub(tmp_path):
    transformers = pytest.importorskip("transformers")
    config = transformers.Dinov2Config(hidden_size=8, num_hidden_layers=1, num_attention_heads=1, image_size=28)
    transformers.Dinov2Model(config).save_pretrained(tmp_path)
    model, _ = load_model(str(tmp_path), lambda _: transformers.AutoModel)
    assert not model.use_kernels


@pytest.mark.in_process
def test_numpy_features_go_to_the_device_of_the_model(tmp_path):
    data = write_features(tmp_path, {"a": noisy_vectors(8, seed=0)})
    model = gb.fit(data, "features", method="linear", out=tmp_path / "run").load_model().to("meta")
    devices = []
    model.network.encoders["a"].register_forward_pre_hook(lambda _, inputs: devices.append(inputs[0].device.type))
    model({"a": np.zeros((2, 8))})
    assert devices == ["meta"]


@pytest.mark.parametrize("job", ["preprocess", "train", "tune", "predict"])
def test_a_ray_job_requests_little_disk_and_has_no_limit_that_its_pod_cannot_see(job):
    cluster = yaml.safe_load((ROOT / f"jobs/cluster/rayjob-{job}.yaml").read_text())["spec"]["rayClusterSpec"]
    for group in cluster["workerGroupSpecs"]:
        resources = group["template"]["spec"]["containers"][0]["resources"]
        assert int(resources["requests"].get("ephemeral-storage", "0").removesuffix("Gi")) <= 10
        assert "ephemeral-storage" not in resources["limits"]


@pytest.mark.gpu
@pytest.mark.skipif(not torch.backends.mps.is_available(), reason="no MPS device")
def test_a_model_predicts_on_a_device_without_float64(tmp_path):
    features = {"a": noisy_vectors(8, seed=0)}
    model = gb.fit(write_features(tmp_path, features), "features", method="linear", out=tmp_path / "run").load_model()
    torch.testing.assert_close(model(features), model.to("mps")(features), check_device=False, atol=1e-4, rtol=0)
