"""What passes between Ray Tune and the workers of a search."""

from concurrent.futures import ThreadPoolExecutor

from gblend.search.trial_relay import EPOCH, TrialRelay


def result(epoch: int) -> dict[str, int]:
    return {EPOCH: epoch}


def test_a_worker_waits_after_every_epoch_until_tune_wants_the_next_and_tune_gets_each_epoch_once():
    relay = TrialRelay()
    relay.begin(0, [result(1)])  # From before the search was interrupted.
    with ThreadPoolExecutor() as threads:
        again, new = threads.submit(relay.report, 0, result(1)), threads.submit(relay.report, 0, result(2))
        assert [relay.next_result(0), relay.next_result(0)] == [result(1), result(2)]
        assert not new.done()
        last = threads.submit(relay.next_result, 0)
        assert again.result(5.0)
        assert new.result(5.0)
        relay.end(0, result(3))
        assert last.result(5.0) == result(3)
    assert relay.next_result(0) is None


def test_a_worker_learns_that_tune_has_stopped_the_trial():
    relay = TrialRelay()
    relay.begin(0, [])
    with ThreadPoolExecutor() as threads:
        goes_on = threads.submit(relay.report, 0, result(1))
        assert relay.next_result(0) == result(1)
        relay.end(0)
        assert not goes_on.result(5.0)


def test_a_request_of_a_process_that_tune_has_lost_takes_no_result_from_its_successor():
    relay = TrialRelay()
    relay.begin(0, [result(1)])
    relay.next_result(0)
    with ThreadPoolExecutor() as threads:
        try:
            lost = threads.submit(relay.next_result, 0)
            assert relay.report(0, result(1))  # This returns when the request waits.
            successor = threads.submit(relay.next_result, 0)
            assert lost.result(30.0) is None
            threads.submit(relay.report, 0, result(2))
            assert successor.result(30.0) == result(2)
        finally:
            relay.end_all()
