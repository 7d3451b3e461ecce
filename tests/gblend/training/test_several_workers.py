"""What only shows on several workers: waiting in turn, and zeros in place of no gradient."""

import pytest
import torch

import gblend as gb
from gblend.training.step_summary import summarize_steps
from gblend.training.step_trace import StepOutcome, StepTrace
from gblend.training.train_state import Learner
from gblend.training.unreached import drop_unreached_gradients


def small_model():
    return gb.make_model(("a", "b"), 2, gb.recipes.features().model, seed=0, shapes={"a": (3,), "b": (3,)})


def wait_in_turn(rank, directory):
    torch.distributed.init_process_group("gloo", f"file://{directory}/group", rank=rank, world_size=2)
    model = small_model()
    learner = Learner(model=model, weights={}, optimizer=torch.optim.SGD(model.parameters()))
    outcomes = [StepOutcome(terms=[], clipped_by=None)]
    traces = [
        StepTrace(outcomes=outcomes, epoch=1.0, learning_rate=1.0, clips=4, marks=(0.0, wait_s, 10.0))
        for wait_s in ([8.0, 1.0, 2.0], [0.0, 8.0, 2.0])[rank]
    ]
    record = summarize_steps(traces, [learner], step=3, stage="epochs", micro_batches=1)
    torch.distributed.destroy_process_group()
    (directory / str(rank)).write_text(str(record.waiting_fraction))


@pytest.mark.slow
def test_each_step_waits_for_its_latest_worker(tmp_path):
    torch.multiprocessing.start_processes(wait_in_turn, args=(tmp_path,), nprocs=2, start_method="forkserver")
    assert [float((tmp_path / rank).read_text()) for rank in "01"] == pytest.approx([(8 + 8 + 2) / 30] * 2)


@pytest.mark.parametrize(
    ("branches", "is_detached", "by_hook", "kept"),
    [(["a"], False, "", "a"), (["a"], False, "b", "ab"), (["fused"], False, "", "ab"), (["b", "fused"], True, "", "b")],
)
def test_an_encoder_keeps_its_gradient_if_a_loss_reaches_it_even_with_zeros(branches, is_detached, by_hook, kept):
    model = small_model()
    model.detached = is_detached
    for name, parameter in model.named_parameters():
        parameter.grad = torch.full_like(parameter, name.startswith(f"encoders.{by_hook}."))
    drop_unreached_gradients(model, branches)
    assert [name for name, part in model.encoders.items() if next(part.parameters()).grad is not None] == [*kept]
    assert [name for name, part in model.heads.items() if next(part.parameters()).grad is not None] == branches
