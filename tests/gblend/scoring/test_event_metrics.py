import numpy as np
import pytest

from gblend.schemas.task import Event
from gblend.scoring.event_metrics import average_precision, event_f1, left_out_s, right_seconds


def event(start_s, end_s, label="dog", *, file="a", probability=None):
    return Event(file=file, start_s=start_s, end_s=end_s, label=label, probability=probability)


def random_events(rng, count, *, predicted):
    starts, lengths = rng.uniform(0, 40, count), rng.uniform(1, 12, count)
    return [
        event(
            float(start_s),
            float(start_s + length_s),
            rng.choice(["dog", "cat"]).item(),
            file=rng.choice(["a", "b"]).item(),
            probability=float(rng.uniform()) if predicted else None,
        )
        for start_s, length_s in zip(starts, lengths, strict=True)
    ]


def test_average_precision_is_that_of_a_sum_by_hand():
    # Annotated: 0-10, 20-30, 40-50, 60-70. By probability: right (1/1), wrong, right (2/3), a second prediction to the
    # first event and so wrong, right (3/5). The fourth event is missed. Area: (1 + 2/3 + 3/5) / 4.
    truth = [event(start_s, start_s + 10) for start_s in (0, 20, 40, 60)]
    spans = [(1, 10), (11, 19), (20, 28), (0, 10), (42, 50)]
    predicted = [event(*span, probability=0.9 - at / 10) for at, span in enumerate(spans)]
    assert average_precision(truth, predicted, least_overlap=0.5)["dog"] == pytest.approx((1 + 2 / 3 + 3 / 5) / 4)
    # At 0.85, 20-28 and 42-50 overlap by 0.8 only; 1-10 by 0.9.
    assert average_precision(truth, predicted, least_overlap=0.85)["dog"] == pytest.approx(1 / 4)


def reference(truth, predicted, least):
    """Average precision from its definition: at each of many recalls, the best precision of any longer list."""
    ranked = sorted(predicted, key=lambda each: each.probability, reverse=True)
    taken, right = set(), []
    for prediction in ranked:
        overlaps = {}
        for at, other in enumerate(truth):
            if other.file == prediction.file and at not in taken:
                points = np.sort([prediction.start_s, prediction.end_s, other.start_s, other.end_s])
                meets = max(prediction.start_s, other.start_s) < min(prediction.end_s, other.end_s)
                union = points[3] - points[0]
                overlaps[at] = (points[2] - points[1]) / union if meets else 0.0
        best = max(overlaps, key=overlaps.get, default=None)
        right.append(best is not None and overlaps[best] >= least)
        if right[-1]:
            taken.add(best)
    total = 0.0
    for wanted in range(1, len(truth) + 1):
        precisions = [sum(right[:n]) / n for n in range(1, len(right) + 1) if sum(right[:n]) >= wanted]
        total += max(precisions, default=0.0)
    return total / len(truth)


def test_average_precision_agrees_with_its_definition():
    rng = np.random.default_rng(0)
    for _ in range(20):
        truth, predicted = random_events(rng, 12, predicted=False), random_events(rng, 40, predicted=True)
        for least in (0.1, 0.3, 0.5):
            scores = average_precision(truth, predicted, least_overlap=least)
            assert scores.keys() == {each.label for each in truth}
            for label, score in scores.items():
                of_class = [[each for each in events if each.label == label] for events in (truth, predicted)]
                assert score == pytest.approx(reference(*of_class, least))


def test_a_class_that_is_never_predicted_scores_zero():
    assert average_precision([event(0, 1)], [event(0, 1, "cat")], least_overlap=0.3) == {"dog": 0.0}


def test_right_seconds_are_those_of_a_fine_grid():
    rng = np.random.default_rng(1)
    lengths_s = {"a": 50.0, "b": 30.0, "c": 5.0}
    truth, predicted = random_events(rng, 8, predicted=False), random_events(rng, 8, predicted=True)

    def classes(events, file, time_s):
        return {each.label for each in events if each.file == file and each.start_s <= time_s < each.end_s}

    times = [(file, time_s) for file, length_s in lengths_s.items() for time_s in np.arange(0.005, length_s, 0.01)]
    for left_out in ([], [event(8, 20), event(15, 30), event(25, float("inf"), file="b")]):
        known = [time for time in times if not classes(left_out, *time)]
        right = [classes(truth, *time) == classes(predicted, *time) for time in known]
        share = right_seconds(truth, predicted, lengths_s=lengths_s, left_out=left_out)
        assert share == pytest.approx(np.mean(right), abs=2e-3)
        assert 0.1 < np.mean(right) < 0.9
        assert left_out_s(left_out, lengths_s=lengths_s) == pytest.approx((len(times) - len(known)) / 100)


def test_only_right_predictions_count_where_events_are_left_out():
    truth, left_out = [event(0, 4), event(20, 24)], [event(10, 30)]
    predicted = [event(11, 15, probability=0.9), event(20, 24, probability=0.8), event(0, 4, probability=0.7)]
    assert average_precision(truth, predicted, least_overlap=0.5)["dog"] == pytest.approx(2 / 3)
    assert average_precision(truth, predicted, least_overlap=0.5, left_out=left_out) == {"dog": 1.0}
    other = event(26, 28, "cat", probability=0.5)
    assert event_f1(truth, [*predicted, other]) == pytest.approx(4 / 6)
    assert event_f1(truth, [*predicted, other], left_out=left_out) == 1.0
