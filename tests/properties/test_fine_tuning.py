"""With every kind of encoder, the recipe ``pretrained`` keeps its fitted heads, and trains the layers that it names."""

import math
import re

import pytest
import torch

import gblend as gb
from gblend.process.logs import redirect_log
from gblend.runs.finished_runs import read_run
from gblend.storage.documents import read_lines
from gblend.training.step import set_modes
from tests.support.cases import share
from tests.support.encoder_kinds import CLASSES, KINDS, write_still_videos
from tests.support.trained_runs import history_of, parameters

pytestmark = pytest.mark.slow

HERE = gb.ComputeConfig(in_process=True, log_every=1)


@pytest.fixture(scope="module")
def with_val(tmp_path_factory):
    return write_still_videos(tmp_path_factory.mktemp("with-val"))


@pytest.fixture(scope="module")
def without_val(tmp_path_factory):
    """Without val, a run keeps its last epoch."""
    return write_still_videos(tmp_path_factory.mktemp("without-val"), val=0.0, takes=4)


@pytest.mark.parametrize("name", share([*KINDS], 8))
def test_a_rate_near_zero_keeps_epoch_0_and_a_real_one_changes_the_announced_layers(
    name, with_val, without_val, tmp_path, monkeypatch
):
    monkeypatch.setenv("TORCH_HOME", str(tmp_path))
    kind, lines = KINDS[name], []
    config = kind.config(tmp_path / "encoder", batch_size=4, **{"optim.warmup_epochs": 0.0})
    gb.fit(with_val, config.with_settings({"optim.learning_rate": 1e-12}), out=tmp_path / "still", compute=HERE)

    first, last = history_of(tmp_path / "still")
    result, fitted = read_run(str(tmp_path / "still")).result, first.heldout[kind.modality]
    assert fitted.value == 1
    assert result.kept_epoch is None  # The last epoch is as good by itself.
    for score in (last.heldout[kind.modality], result.scores["val"][kind.modality]):
        assert score.metrics["accuracy"] == 1
        assert score.loss_nats == pytest.approx(fitted.loss_nats, abs=1e-5)  # Rounding in float32.
    steps = [step["loss"][kind.modality] for step in read_lines(f"{tmp_path}/still/steps.jsonl")]
    assert max(steps) < math.log(len(CLASSES)) / 2

    with redirect_log(lines.append):
        gb.fit(without_val, config.with_settings({"optim.learning_rate": 1e-3}), out=tmp_path / "real", compute=HERE)
    prefix = f"encoders.{kind.modality}.network."
    before, after = (
        {key.removeprefix(prefix): values for key, values in parameters(tmp_path / run).items() if prefix in key}
        for run in ("still", "real")
    )
    changed = {key for key in before if not torch.equal(before[key], after[key])}
    ((count, layers),) = re.findall(r"trains ([\d,]+) of [\d,]+ parameters: ([^;\n]+)", "\n".join(lines))
    model = gb.load_network(tmp_path / "real").network
    names = dict(model.encoders[kind.modality].network.named_parameters())
    announced = {key for key in names for layer in layers.split(", ") if f"{key}.".startswith(f"{layer}.")}
    assert changed == announced
    assert announced == {key for key in names if re.match(kind.last_layers, key)}
    assert sum(before[key].numel() for key in changed) == int(count.replace(",", ""))

    encoder = model.encoders[kind.modality].requires_grad_(True)  # So every layer is one that trains.
    inputs = torch.randn(2, *encoder.example().shape[1:])
    measured = encoder(inputs)
    model.keep_measured_features()
    set_modes(model)
    torch.testing.assert_close(encoder(inputs), measured)


@pytest.mark.parametrize("trained", ["last-blocks", "norms"])
@pytest.mark.parametrize("name", share([name for name in KINDS if name.startswith(("timm", "torchvision"))], 3))
def test_each_component_of_flow_gets_its_own_gradient_through_the_frozen_blocks(name, trained, tmp_path, monkeypatch):
    monkeypatch.setenv("TORCH_HOME", str(tmp_path))
    of_frames = KINDS[name].config(tmp_path / "encoder").model.encoders
    encoders = gb.EncodersConfig(flow=of_frames.rgb, size_px=of_frames.size_px, trained=trained)
    model = gb.make_model(("flow",), 2, gb.ModelConfig(encoders=encoders), seed=0).branch("flow")
    encoder = model.encoders["flow"]
    flow = torch.randn(4, *encoder.example().shape[1:], generator=torch.Generator().manual_seed(0))

    statistics = {key: values.clone() for key, values in encoder.named_buffers()}
    set_modes(model)
    torch.nn.functional.cross_entropy(model({"flow": flow})["flow"], torch.tensor([0, 1, 0, 1])).backward()
    first = next(part for part in encoder.modules() if getattr(part, "in_channels", None) == 2)
    assert torch.equal(*first.weight.unbind(dim=1))
    assert not torch.equal(*first.weight.grad.unbind(dim=1))
    for key, values in encoder.named_buffers():
        if not any(each.requires_grad for each in encoder.get_submodule(key.rpartition(".")[0]).parameters()):
            assert torch.equal(values, statistics[key]), key
