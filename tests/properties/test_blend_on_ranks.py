"""Without BatchNorm and with the same batches, two ranks of a user's loop estimate the weights of one process."""

import math

import pytest

from tests.support.blend_ranks import CALLBACKS, LOADERS, LOUD, estimates_of, on_two_ranks
from tests.support.cases import seeds

pytestmark = pytest.mark.slow

SEEDS = seeds(2)

TOLERANCE = 2**-26
"""Half the digits of float64. Only the order of sums differs, but the weights divide by O squared."""


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    return on_two_ranks(SEEDS, tmp_path_factory.mktemp("ranks"))


def assert_same(estimates, expected):
    for estimate, other in zip(estimates, expected, strict=True):
        for name in ("valid_clips", "train_clips", "end_valid", "end_train", "weights"):
            assert getattr(estimate, name) == pytest.approx(getattr(other, name), abs=TOLERANCE), name


@pytest.mark.parametrize("loader", LOADERS)
def test_two_ranks_count_each_of_an_odd_number_of_samples_once(ranks, loader):
    for seed, first, second in zip(SEEDS, ranks[0][loader], ranks[1][loader], strict=True):
        assert [each.weights for each in first] == [each.weights for each in second]
        assert_same(first, estimates_of(seed))
        assert first[-1].end_train[-1] < first[0].start_train[-1]


@pytest.mark.parametrize("loader", LOADERS)
def test_with_batch_norm_all_ranks_measure_one_model(ranks, loader):
    assert_same(ranks[1][loader, "BatchNorm"], ranks[0]["whole", "BatchNorm"])


def test_a_model_may_gather_from_all_ranks_while_it_gets_statistics(ranks):
    for rank in ranks:
        assert_same(rank["gathering"], ranks[0]["whole", "BatchNorm"])


def test_all_ranks_start_the_heads_from_guessing_that_one_process_does(ranks):
    first, second = (rank["loud"][0] for rank in ranks)
    alone = estimates_of(0, **LOUD)[0]
    assert first == second
    assert first.reason == alone.reason
    assert first.start_valid == pytest.approx(alone.start_valid)
    assert pytest.approx(math.log(3)) in first.start_valid


def test_one_rank_with_a_plain_module_waits_for_no_other_and_is_warned(ranks):
    assert_same(ranks[0]["alone"], estimates_of(0))
    assert [sum("share of the samples" in line for line in rank["log"]) for rank in ranks] == [1, 0]


@pytest.mark.parametrize("cause", ["FSDP", "drop_last", "not finite"])
def test_every_rank_refuses_in_one_line(ranks, cause):
    assert all(cause in rank[cause] and "\n" not in rank[cause] for rank in ranks)


@pytest.mark.parametrize("callback", CALLBACKS)
def test_branch_gets_the_plain_model_and_train_a_wrapper_with_its_attributes(ranks, callback):
    assert_same(ranks[1][callback], estimates_of(0))


@pytest.mark.parametrize("generator", ["torch", "numpy", "random"])
def test_ranks_share_random_numbers_in_a_probe_where_they_do_in_the_run(ranks, generator):
    first, second = (rank[generator] for rank in ranks)
    assert [name for name in first if first[name] != second[name]] == [generator]


def test_only_a_rank_that_waits_for_the_others_names_the_remedy(ranks):
    assert [sum("model.module on one" in line for line in rank["late"]) for rank in ranks] == [1, 0]
    assert not any("model.module on one" in line for rank in ranks for line in rank["log"])


def test_one_rank_logs_what_limits_an_estimate(ranks):
    assert [any("left out" in line for line in rank["log"]) for rank in ranks] == [True, False]


@pytest.mark.filterwarnings("ignore")  # Lightning's advice on workers
@pytest.mark.parametrize(("case", "skipped_steps"), [("whole", 0), ("resumed", 4)])
def test_lightning_on_two_ranks_trains_as_one_process(ranks, case, skipped_steps):
    pytest.importorskip("lightning")
    from tests.support.lightning_ranks import fit

    expected, steps, parameters = fit(SEEDS[0])
    assert all(weights["v"] == 0 for weights in steps)
    first, second = (rank["lightning"][case] for rank in ranks)
    assert first == second
    assert_same(first[0], expected)
    assert first[1] == [pytest.approx(weights, abs=TOLERANCE) for weights in steps[skipped_steps:]]
    assert first[2] == pytest.approx(parameters, abs=TOLERANCE)


def test_the_lightning_example_of_the_manual_runs_on_two_ranks(ranks):
    pytest.importorskip("lightning")
    first, second = (rank["lightning"]["manual"] for rank in ranks)
    assert first == second
    assert first[0] == 2
