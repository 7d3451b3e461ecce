"""``--compile inductor``: what is compiled, when, and what it leaves behind."""

import contextvars
import copy
import gc
import json
import os
import subprocess
import sys
import weakref
from dataclasses import replace

import pytest
import torch
from torch import nn
from torch.optim.optimizer import register_optimizer_step_post_hook

import gblend as gb
from gblend.config import BlendConfig, ComputeConfig, EncodersConfig
from gblend.data.empty_inputs import empty_inputs
from gblend.jobs.cli import main
from gblend.methods import RunSpec
from gblend.networks.compiling import call_compiled, compiler_settings, missing_tool
from gblend.networks.make_model import make_model
from gblend.networks.prepare import restoring_backends
from gblend.networks.resnet import ResidualBlock
from gblend.networks.resnet2d import resnet2d
from gblend.networks.resnet3d import resnet3d
from gblend.runs.runner import Runner
from gblend.training.compile_ahead import compile_ahead
from gblend.training.mixed_precision import bf16_autocast
from tests.support import compiled_workers
from tests.support.interrupted_runs import assert_same_run
from tests.support.noisy_dataset import CONFIG as NOISY_CONFIG, write_noisy
from tests.support.tiny import CLASSES, tiny_config, tiny_data
from tests.support.traced_graphs import traced_graphs
from tests.support.trained_runs import assert_same_parameters, history_of

COMPILED = ComputeConfig(compile="inductor")
MODALITIES = ("rgb", "logmel")


class Small(nn.Module):
    output_dim = 3

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.layer = nn.Linear(channels, 3)

    def forward(self, x):
        return torch.tanh(self.layer(x.flatten(2).mean(dim=2)))


class WeightNormed(Small):
    def __init__(self, channels: int) -> None:
        super().__init__(channels)
        self.layer = nn.utils.weight_norm(self.layer)


def two_encoders():
    """Return a compiled model with a trunk and a custom encoder, and its inputs."""
    config = replace(tiny_config().model, encoders=EncodersConfig(rgb=f"{__name__}:Small"))
    model = make_model(MODALITIES, len(CLASSES), config, seed=0).train()
    model.compile_parts()
    return model, {"rgb": torch.randn(4, 3, 2, 8, 8), "logmel": torch.randn(4, 1, 8, 40)}


@pytest.mark.slow
def test_a_run_compiles_one_graph_for_each_trunk_before_its_first_step(tmp_path, lines):
    """Some batches have one clip with audio, some have none, and some are complete."""
    config = tiny_config(missing="zero", micro_batches=2, blend=BlendConfig(first_epochs=2, refit_epochs=1))
    data = replace(tiny_data(train=25, absent={"logmel": [0, 1, 2, 3, 5, 7, 8]}), modalities=MODALITIES)
    counts = []
    with traced_graphs() as graphs, register_optimizer_step_post_hook(lambda *_: counts.append(len(graphs))):
        for name, compute in (("compiled", COMPILED), ("eager", ComputeConfig())):
            runner = Runner(data=data, config=config, data_path="memory", compute=compute)
            runner.run(RunSpec(method="online", seed=0), str(tmp_path / name))
    assert set(counts) == {2}
    symbolic = [shape for graph in graphs for shape in graph if None in shape]
    assert symbolic == [(None, 3, 2, 8, 8), (None, 1, 8, 40)]
    assert_same_parameters(tmp_path / "compiled", tmp_path / "eager")  # This backend calls the same kernels.
    assert [line.split()[0] for line in lines if "compil" in line] == ["compiling", "compiled"]


@pytest.mark.release
@pytest.mark.parametrize(("clips", "absent"), [(31, []), (32, [0])])
def test_batches_on_both_sides_of_16_clips_are_compiled_before_the_first_step(clips, absent):
    config = tiny_config(batch_size=16, missing="zero" if absent else "drop")
    data = replace(tiny_data(train=clips, absent={"logmel": absent}), modalities=("logmel",))
    model = make_model(data.modalities, len(CLASSES), config.model, seed=0).train()
    model.compile_parts()
    with traced_graphs() as graphs, compiler_settings(cores=1):
        compile_ahead(model, data, config)
        ahead = len(graphs)
        for size in (16, 15, 2):
            model(empty_inputs(data, config, clips=size))
        assert len(graphs) == ahead


@pytest.mark.slow
def test_the_graph_for_empty_waveforms_serves_real_ones():
    config = tiny_config().with_settings({"model.encoders.waveform": f"{__name__}:Small"})
    data = replace(tiny_data(), modalities=("waveform",))
    model = make_model(data.modalities, len(CLASSES), config.model, seed=0).train()
    model.compile_parts()
    with traced_graphs() as graphs, compiler_settings(cores=1):
        compile_ahead(model, data, config)
        model({"waveform": torch.randn(empty_inputs(data, config)["waveform"].shape)})
        assert len(graphs) == 1


@pytest.mark.release
@pytest.mark.filterwarnings("ignore:.*weight_norm.*:FutureWarning")
def test_a_model_that_cannot_be_copied_is_compiled_by_its_first_step(tmp_path):
    encoders = {"model.encoders.rgb": f"{__name__}:WeightNormed", "model.encoders.logmel": f"{__name__}:Small"}
    config = tiny_config(epochs=1).with_settings(encoders)
    data = replace(tiny_data(), modalities=MODALITIES)
    with traced_graphs() as graphs:
        for name, compute in (("compiled", COMPILED), ("eager", ComputeConfig())):
            runner = Runner(data=data, config=config, data_path="memory", compute=compute)
            runner.run(RunSpec(method="equal", seed=0), str(tmp_path / name))
    assert graphs
    assert_same_parameters(tmp_path / "compiled", tmp_path / "eager")


@pytest.mark.slow
def test_a_discarded_branch_is_freed_without_a_collection():
    model, inputs = two_encoders()
    with traced_graphs() as graphs, compiler_settings(cores=1):
        model(inputs)
        gc.disable()
        try:
            branch = model.branch("fused")
            branch(inputs)["fused"].sum().backward()
            encoders = [weakref.ref(encoder) for encoder in branch.encoders.values()]
            del branch
            assert [encoder() for encoder in encoders] == [None, None]
        finally:
            gc.enable()
        assert len(graphs) == 2


@pytest.mark.slow
def test_a_hook_that_comes_after_compiling_is_called():
    model, inputs = two_encoders()
    with traced_graphs(), compiler_settings(cores=1):
        before = model(inputs)
        for layer in (model.encoders["logmel"].stem[0], model.encoders["rgb"].network.layer):
            layer.register_forward_hook(lambda module, inputs, output: -output)
        after = model(inputs)
    model.compiled = False
    for name in MODALITIES:
        assert not torch.allclose(after[name], before[name])
        torch.testing.assert_close(after[name], model(inputs)[name])


@pytest.mark.slow
@pytest.mark.parametrize("variable", [None, "5"])
def test_the_settings_of_pytorch_hold_for_the_run_and_are_restored(variable, monkeypatch):
    from torch._dynamo import config as dynamo
    from torch._functorch import config as aot_autograd
    from torch._inductor import config as inductor

    def settings():
        return dynamo.optimize_ddp, aot_autograd.donated_buffer, dynamo.recompile_limit, inductor.compile_threads

    monkeypatch.delenv("TORCHINDUCTOR_COMPILE_THREADS", raising=False)
    if variable:
        monkeypatch.setenv("TORCHINDUCTOR_COMPILE_THREADS", variable)
    with inductor.patch(compile_threads=5):
        before = settings()
        with restoring_backends(replace(COMPILED, cpus_per_worker=3.5)):
            assert settings() == (False, False, 64, 5 if variable else 3)
        assert settings() == before


@pytest.mark.slow
def test_a_users_loop_may_retain_a_graph_and_add_a_hook():
    def loop():
        model = gb.BlendModel(encoders={"rgb": Small(3)}, heads={"rgb": nn.Linear(3, 2)})
        model.encoders["rgb"].layer = nn.Sequential(nn.Linear(3, 3), nn.ReLU(), nn.Linear(3, 3))
        model.compile_parts()
        inputs, calls = {"rgb": torch.randn(4, 3, 2)}, []
        model(inputs)["rgb"].sum().backward()
        loss = model(inputs)["rgb"].sum()
        first, again = (torch.autograd.grad(loss, [*model.parameters()], retain_graph=True) for _ in range(2))
        torch.testing.assert_close(first, again)
        model.encoders["rgb"].layer.register_forward_hook(lambda *_: calls.append(1))
        model(inputs)
        assert calls

    with traced_graphs("aot_eager") as graphs:
        contextvars.Context().run(loop)  # It has PyTorch's default settings, and takes its changes with it.
    assert graphs


class WrongSize(Small):
    def forward(self, x):
        return self.layer(x.flatten(1))


@pytest.mark.slow
@pytest.mark.parametrize("tool", [None, "a C++ compiler (g++)"])
def test_an_error_of_the_users_code_is_not_blamed_on_the_compiler(tool, monkeypatch):
    monkeypatch.setattr("gblend.training.compile_ahead.missing_tool", lambda device: tool)
    config = tiny_config().with_settings({"model.encoders.rgb": f"{__name__}:WrongSize"})
    model = make_model(("rgb",), len(CLASSES), config.model, seed=0).train()
    model.compile_parts()
    with (
        traced_graphs(),
        compiler_settings(cores=1),
        pytest.raises(RuntimeError, match="be multiplied") as error,
    ):
        compile_ahead(model, replace(tiny_data(), modalities=("rgb",)), config)
    assert type(error.value) is RuntimeError


def test_a_missing_compiler_is_named(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("CXX", raising=False)
    assert missing_tool(torch.device("cpu")) == "a C++ compiler (g++)"
    monkeypatch.setenv("CC", "my-cc")
    assert missing_tool(torch.device("cuda")) in ("a C compiler (my-cc)", "the Python package triton")


@pytest.mark.release
@pytest.mark.parametrize("workers", [1, 2])
def test_without_a_compiler_one_line_has_the_remedy_and_the_run_resumes_with_it(tmp_path, workers):
    data = write_noisy(tmp_path / "data")
    (tmp_path / "config.json").write_text(json.dumps(NOISY_CONFIG.to_json()))
    command = f"train {tmp_path}/config.json --data {data} --out {tmp_path}/run --method uni:logmel"
    environment = os.environ | {"CXX": "no-such-g++", "TORCHINDUCTOR_CACHE_DIR": str(tmp_path / "cache")}
    arguments = [sys.executable, "-m", "gblend", *command.split(), f"--workers={workers}", "--compile"]
    ended = subprocess.run([*arguments, "inductor"], env=environment, capture_output=True, text=True, check=False)
    output = ended.stdout + ended.stderr
    assert ended.returncode == 1
    assert "needs a C++ compiler (no-such-g++)" in ended.stderr.splitlines()[-1]
    assert "--compile none" in ended.stderr.splitlines()[-1]
    assert (output.count("compiling the encoders"), output.count("needs a C++"), "Traceback" in output) == (1, 1, False)
    assert main([*command.split(), "--compile", "none", "--in-process"]) == 0


@pytest.mark.release
@pytest.mark.timeout(1800)
def test_two_workers_compile_once_keep_no_probe_and_resume_to_the_bit(tmp_path, monkeypatch):
    def train(name, compiler, killed_at=None):
        torch.multiprocessing.spawn(compiled_workers.run_worker, args=(tmp_path / name, compiler, killed_at), nprocs=2)
        return [torch.load(tmp_path / name / f"{rank}.pt") for rank in range(2)]

    def losses(name):
        return [each.loss_nats for record in history_of(tmp_path / name / "run") for each in record.heldout.values()]

    monkeypatch.setenv("TORCHINDUCTOR_CACHE_DIR", str(tmp_path / "cache"))
    for facts in train("whole", "inductor"):
        assert (set(facts["graphs"]), facts["alive"]) == ({2}, [0, 0, 0])
    train("eager", "none")
    # A sum of 1,728 products in fp32 has an error of 2^-24 times its root. Some 50 steps add to it, and amplify it.
    assert losses("whole") == pytest.approx(losses("eager"), rel=1e-3)
    assert all(last < first for first, last in zip(losses("whole")[:3], losses("whole")[-3:], strict=True))
    with pytest.raises(torch.multiprocessing.ProcessExitedException):
        train("killed", "inductor", killed_at=30)
    assert [facts["cached"] for facts in train("killed", "inductor")] == [2, 2]
    assert_same_run(tmp_path / "killed/run", tmp_path / "whole/run")


def gradients_by_part(trunk, call, x, upstream, *, bf16):
    trunk = copy.deepcopy(trunk)
    with bf16_autocast(x.device) if bf16 else torch.autocast(x.device.type, enabled=False):
        features = call(trunk, x)
    (features.float() * upstream).sum().backward()
    return [torch.cat([each.grad.flatten() for each in part.parameters()]) for part in (trunk.stem, *trunk.stages)]


@pytest.mark.release
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("make_trunk", [resnet3d, resnet2d])
@pytest.mark.parametrize(
    "device",
    [
        "cpu",
        pytest.param(
            "cuda", marks=[pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="no CUDA")]
        ),
    ],
)
def test_compiled_gradients_at_depth_50_are_as_exact_as_eager_ones(device, make_trunk):
    """Both are compared with fp32. Compiled code rounds less often, so twice the eager error leaves room for chance."""
    torch.manual_seed(0)
    width = 64 if device == "cuda" else 16
    config = replace(gb.recipes.paper_r3d50().model, visual_width=width, audio_width=width)
    channels, size = (3, (8, 64, 64)) if make_trunk is resnet3d else (1, (100, 40))
    trunk = make_trunk(config, in_channels=channels).to(device)
    for block in (part for part in trunk.modules() if isinstance(part, ResidualBlock)):
        nn.init.constant_(block.convs[-1][-1].weight, 0.02)  # In a fresh trunk, gradients in bf16 are mostly noise.
    x, upstream = torch.randn(8, channels, *size, device=device), torch.randn(8, trunk.output_dim, device=device)
    exact = gradients_by_part(trunk, nn.Module.__call__, x, upstream, bf16=False)
    eager = gradients_by_part(trunk, nn.Module.__call__, x, upstream, bf16=True)
    with compiler_settings(cores=2):
        compiled = gradients_by_part(trunk, call_compiled, x, upstream, bf16=True)
    for of_exact, of_eager, of_compiled in zip(exact, eager, compiled, strict=True):
        limit = 2 * (of_eager - of_exact).norm()
        passes = [bool((factor * of_compiled - of_exact).norm() <= limit) for factor in (1.0, 0.0, 2.0, torch.nan)]
        assert passes == [True, False, False, False], (limit / of_exact.norm(), (of_compiled - of_exact).norm() / limit)
