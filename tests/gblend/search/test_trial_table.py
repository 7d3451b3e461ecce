"""The table of trials at the end of a search."""

from gblend.search.trial_config import TrialConfig
from gblend.search.trial_results import Trial, TrialEpoch
from gblend.search.trial_table import trial_table
from tests.support.tiny_search import CONFIG


def trial(number, score, *, method="online", state="finished", **settings):
    reached = (TrialEpoch(epoch=3, super_epoch=1, value=score, branch_epochs=3.0, seconds=1.0),) if score else ()
    config = TrialConfig(method=method, settings={"optim.weight_decay": 0.1, **settings})
    return Trial(number=number, point={}, trial_config=config, seed=0, state=state, metric="accuracy", reached=reached)


def cells(trials, winner):
    titles, _, *rows = trial_table(trials, CONFIG, winner=winner).splitlines()
    return titles.split(), [row.split() for row in rows]


def test_every_trial_has_a_row_and_every_setting_that_varies_a_column():
    trials = [
        trial(0, 0.5),
        trial(1, 0.7, method="probe-free"),
        trial(2, 0.9, state="stopped", later=("1 optim.learning_rate 0.2",), **{"optim.learning_rate": 0.1}),
        trial(3, None, state="failed"),
    ]
    titles, rows = cells(trials, trials[1])
    assert titles[:6] == ["trial", "method", "track_since", "encoder_rates", "learning_rate", "state"]
    assert [row[:6] for row in rows] == [
        ["1", "probe-free", "start", "weighted", "0.05", "finished"],
        ["0", "online", "–", "equal", "0.05", "finished"],
        ["2", "online", "–", "equal", "0.2", "stopped"],
        ["3", "online", "–", "equal", "0.05", "failed"],
    ]


def test_a_long_search_shows_its_best_ten_trials_the_first_one_and_the_winner():
    trials = [trial(number, 0.1 + number / 100) for number in range(20)]
    _, (*rows, note) = cells(trials, trials[4])
    assert [int(row[0]) for row in rows] == [*range(19, 9, -1), 4, 0]
    assert "12 of 20 trials" in " ".join(note)
