"""Training and measurements with two workers give the results of one.

All tests share two processes that communicate through a file, because starting processes takes most of the time. They
do the work of `tests.support.distributed_work`.
"""

import numpy as np
import pytest
import torch
import torch.multiprocessing as mp
from torch import nn

from gblend.networks import distributed
from gblend.schemas.run import REFIT
from tests.support.distributed_work import (
    BY_ACCURACY,
    HEADS,
    MICRO_BATCHED,
    STEPS,
    clips_to_normalise,
    estimated,
    joint_model,
    measured,
    measured_tasks,
    one_sgd_step,
    one_step_with_synced_norm,
    outputs,
    outputs_of_one_clip,
    run_worker,
    train_pretrained_network,
)

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def two_workers(tmp_path_factory) -> list[dict]:
    directory = tmp_path_factory.mktemp("two")
    mp.start_processes(run_worker, args=(directory,), nprocs=2, start_method="forkserver")
    return [torch.load(directory / f"{rank}.pt", weights_only=False) for rank in range(2)]


@pytest.mark.guarantee("exact-losses")
def test_losses_of_an_odd_number_of_clips_equal_those_of_one_worker(two_workers):
    for head, losses in measured(joint_model()).items():
        np.testing.assert_allclose(two_workers[0]["measured"][head], losses, rtol=1e-6)
        np.testing.assert_array_equal(two_workers[0]["measured"][head], two_workers[1]["measured"][head])


def test_outputs_of_an_odd_number_of_clips_equal_those_of_one_worker(two_workers):
    expected = outputs(joint_model())
    for part in ("log_probs", "counted", "labels", "positions"):
        np.testing.assert_allclose(two_workers[0]["outputs"][part], expected[part], rtol=1e-5, atol=1e-6)
        np.testing.assert_array_equal(two_workers[0]["outputs"][part], two_workers[1]["outputs"][part])


def test_metrics_of_several_tasks_equal_those_of_one_worker(two_workers):
    expected = measured_tasks()
    for head, metrics in expected["metrics"].items():
        assert two_workers[0]["tasks"]["metrics"][head] == pytest.approx(metrics, rel=1e-6), head
        assert two_workers[0]["tasks"]["metrics"][head] == two_workers[1]["tasks"]["metrics"][head]
        np.testing.assert_allclose(two_workers[0]["tasks"]["correct"][head], expected["correct"][head])
    for key, task_outputs in expected["outputs"].items():
        for part in ("log_probs", "counted", "labels"):
            np.testing.assert_allclose(
                two_workers[0]["tasks"]["outputs"][key][part], task_outputs[part], rtol=1e-5, atol=1e-6
            )


@pytest.mark.parametrize("part", ["generalization", "overfitting", "weights", "overfitting_se", "weights_se"])
@pytest.mark.parametrize(("run", "options"), [("estimated", {}), ("by accuracy", BY_ACCURACY)])
def test_the_estimate_from_given_networks_equals_that_of_one_worker(two_workers, run, options, part):
    np.testing.assert_allclose(two_workers[0][run][part], estimated(**options)[part], rtol=1e-5, atol=1e-7)
    assert two_workers[0][run] == two_workers[1][run]


@pytest.mark.parametrize("kind", STEPS)
def test_a_step_on_unequal_shares_equals_that_on_the_whole_batch(two_workers, kind):
    for name, values in one_sgd_step(kind).items():
        torch.testing.assert_close(two_workers[0]["step"][kind][name], values, rtol=1e-4, atol=1e-6)


@pytest.mark.parametrize("kind", MICRO_BATCHED)
def test_a_step_in_micro_batches_equals_that_on_the_whole_batch(two_workers, kind):
    alone = one_sgd_step(kind, micro_batches=3)
    for name, values in one_sgd_step(kind).items():
        torch.testing.assert_close(alone[name], values, rtol=1e-4, atol=1e-6)
        torch.testing.assert_close(two_workers[0]["pieces"][kind][name], values, rtol=1e-4, atol=1e-6)
        assert torch.equal(two_workers[0]["pieces"][kind][name], two_workers[1]["pieces"][kind][name])


def test_synced_batch_norm_equals_batch_norm_of_all_clips(two_workers):
    x, upstream = clips_to_normalise()
    norm = nn.BatchNorm3d(3, dtype=torch.float64)
    x.requires_grad_()
    outputs = [norm(x) for _ in range(2)]
    outputs[-1].backward(upstream)
    workers = [results["shared norm"] for results in two_workers]
    torch.testing.assert_close(torch.cat([worker["output"] for worker in workers]), outputs[-1].detach())
    torch.testing.assert_close(torch.cat([worker["gradient"] for worker in workers]), x.grad)
    torch.testing.assert_close(workers[0]["scale"] + workers[1]["scale"], norm.weight.grad)
    torch.testing.assert_close(workers[0]["offset"] + workers[1]["offset"], norm.bias.grad)
    for name, values in norm.named_buffers():
        for worker in workers:
            torch.testing.assert_close(worker["buffers"][name], values)


@pytest.mark.parametrize("missing", ["drop", "zero"])
def test_a_step_with_synced_batch_norm_equals_that_of_one_worker(two_workers, missing):
    for name, values in one_step_with_synced_norm(missing).items():
        torch.testing.assert_close(two_workers[0]["shared norms"][missing][name], values, rtol=1e-3, atol=1e-5)


@pytest.mark.parametrize("run", ["trained", "zero"])
def test_workers_end_with_the_same_parameters_and_the_same_buffers(two_workers, run):
    for name, values in two_workers[0][run].items():
        assert torch.equal(values, two_workers[1][run][name]), name


def test_heads_with_weight_zero_do_not_change_and_do_not_block_workers(two_workers):
    before = joint_model()
    for name, _ in before.named_parameters():
        same = torch.equal(two_workers[0]["zero"][name], before.state_dict()[name])
        assert same is ("logmel" not in name), name


def test_running_statistics_are_averaged_and_counters_are_not(two_workers):
    for name, values in two_workers[0]["averaged"].items():
        assert (values == (4 if name.endswith("num_batches_tracked") else 5)).all(), name


def test_a_condition_is_true_only_if_it_holds_on_all_workers(two_workers):
    assert [results["agreed"] for results in two_workers] == [[True, False]] * 2


def test_all_workers_have_the_values_of_worker_0(two_workers):
    for results in two_workers:
        assert results["sent"]["who"] == 0
        assert results["sent"]["values"].tolist() == [0.5] * 3


def test_all_workers_have_the_probes_that_worker_0_received(two_workers):
    trained, received = two_workers[0]["probed"]
    for losses in (received, *two_workers[1]["probed"]):
        for head in HEADS:
            np.testing.assert_array_equal(losses[head], trained[head])


def test_all_workers_of_an_online_run_have_the_same_scores(two_workers):
    assert two_workers[0]["online"]["scores"] == two_workers[1]["online"]["scores"]
    assert all(results["online"]["again"] == results["online"]["scores"] for results in two_workers)


def test_the_stored_outputs_give_the_scores_of_the_run(two_workers):
    scores, rescored = two_workers[0]["online"]["predictions"], two_workers[0]["online"]["from file"]
    assert scores == two_workers[1]["online"]["predictions"]
    for split, predictors in scores.scores.items():
        # The file does not hold outputs of the refitted head.
        assert {**rescored.scores[split], REFIT: predictors[REFIT]} == predictors
    assert scores.stack_weights == rescored.stack_weights


def test_with_one_worker_every_collective_is_the_identity():
    values = torch.tensor([1.0, 2.0])
    network = joint_model()
    before = {name: buffer.clone() for name, buffer in network.named_buffers()}
    distributed.average_buffers(network)
    distributed.barrier()
    assert (distributed.rank(), distributed.world_size()) == (0, 1)
    assert distributed.all_reduce_sum(values).tolist() == [1.0, 2.0]
    assert distributed.wrap_ddp(network, unused=True) is network
    assert all(torch.equal(buffer, before[name]) for name, buffer in network.named_buffers())


def test_a_worker_without_clips_takes_part_in_measuring_outputs(two_workers):
    alone = outputs_of_one_clip()
    for results in two_workers:
        np.testing.assert_allclose(results["one clip"]["log_probs"], alone["log_probs"], atol=1e-6)
        assert results["one clip"]["labels"].tolist() == alone["labels"].tolist()


def test_two_workers_train_a_custom_network_with_an_unused_layer(two_workers):
    parts = two_workers[0]["careless"]
    assert any("unused" in name for name in parts)
    for name, values in parts.items():
        assert torch.equal(values, two_workers[1]["careless"][name]), name


def test_two_workers_train_the_last_block_of_a_pretrained_network(two_workers, tmp_path):
    alone = train_pretrained_network(tmp_path)
    for name, values in two_workers[0]["pretrained"].items():
        assert torch.equal(values, two_workers[1]["pretrained"][name]), name
        if name.startswith("encoders.rgb.network.") and "layer4.0." not in name:
            assert torch.equal(values, alone[name]), name
