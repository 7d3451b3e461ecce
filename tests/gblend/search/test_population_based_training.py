import pytest

from gblend.config.settings import changes_of
from gblend.search import population_based_training as module
from gblend.search.population_based_training import Member, exploit, explore, generation_ends, train_population
from gblend.search.sampling import random_points
from gblend.search.search_config import Search
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_files import begin_trial, trial_directory, write_reached
from gblend.search.trial_results import TrialEpoch
from tests.support.tiny import tiny_config
from tests.support.tiny_search import make_search


@pytest.mark.parametrize("epochs", [1, 2, 3, 5, 7, 10, 12, 45])
def test_generations_are_at_most_five_and_end_with_the_training(epochs):
    ends = generation_ends(epochs)
    assert ends == sorted(set(ends))
    assert ends[-1] == epochs
    assert len(ends) <= 5


def test_the_worst_quarter_copies_the_best_quarter():
    objectives = {number: number / 10 for number in range(8)}
    sources = set()
    for generation in range(30):
        copies = exploit(objectives, seed=3, generation=generation)
        assert list(copies) == [0, 1]
        assert set(copies.values()) <= {6, 7}
        sources |= set(copies.values())
        assert exploit(objectives, seed=3, generation=generation) == copies
    assert sources == {6, 7}


@pytest.mark.parametrize(("members", "copies"), [(0, 0), (1, 0), (2, 1), (3, 1), (4, 1), (5, 2), (9, 3)])
def test_at_most_half_of_a_population_copies_others(members, copies):
    assert len(exploit(dict.fromkeys(range(members), 0.5), seed=0, generation=0)) == copies


def space(draw) -> TrialConfig:
    first = draw.integer("blend.first_epochs", 1, 3)
    return TrialConfig(
        method="online",
        settings={
            "blend.first_epochs": first,
            "blend.smoothing": draw.choice("blend.smoothing", (0.0, 0.3, 0.6)),
            "optim.learning_rate": draw.real("optim.learning_rate", 0.01, 0.1, scale="log"),
        },
    )


START = {"blend.first_epochs": 2, "blend.smoothing": 0.3, "optim.learning_rate": 0.05}


def test_only_changeable_settings_change_and_they_start_from_their_current_values():
    rates = []
    for number in range(20):
        one = Member(point=START, trial_config=TrialConfig(method="online", settings=dict(START)))
        one = explore(space, one, tiny_config(epochs=9), epoch=2, seed=(0, 0, number))
        two = explore(space, one, tiny_config(epochs=9), epoch=4, seed=(0, 1, number))
        assert {name: two.trial_config.settings[name] for name in START} == START
        assert two.point["blend.first_epochs"] == 2
        changes = changes_of(two.trial_config.config(tiny_config(epochs=9)))
        last = {change.name: change.value for change in changes}
        assert {name: last.get(name, START[name]) for name in START} == two.point
        assert {change.epoch for change in changes} <= {2, 4}
        rates.append(two.point["optim.learning_rate"])
    assert len(set(rates)) > 5
    assert all(0.01 <= rate <= 0.1 for rate in rates)


def test_loss_weights_change_together():
    def weights(draw) -> TrialConfig:
        values = [draw.real(f"weight.{head}", 0.02, 1.0, scale="log") for head in ("rgb", "logmel", "fused")]
        return TrialConfig(
            method="fixed", settings={"blend.fixed_weights": tuple(value / sum(values) for value in values)}
        )

    point = {"weight.rgb": 0.2, "weight.logmel": 0.2, "weight.fused": 0.1}
    start = Member(
        point=point, trial_config=TrialConfig(method="fixed", settings={"blend.fixed_weights": (0.4, 0.4, 0.2)})
    )
    moved = explore(weights, start, tiny_config(epochs=9), epoch=3, seed=(0, 0, 1))
    (change,) = changes_of(moved.trial_config.config(tiny_config(epochs=9)))
    assert (change.epoch, change.name) == (3, "blend.fixed_weights")
    assert sum(change.value) == pytest.approx(1.0)
    assert change.value == pytest.approx([value / sum(moved.point.values()) for value in moved.point.values()])


def begin_trials(search: Search, points, *, epochs: list[int]) -> None:
    """Write the files of trials that have finished some epochs."""
    for number, (sample, finished) in enumerate(zip(points, epochs, strict=True)):
        directory = trial_directory(search.out, number)
        begin_trial(directory, number=number, point=sample.point, trial_config=sample.output, seed=0)
        results = [
            TrialEpoch(epoch=epoch, super_epoch=1, value=0.5, branch_epochs=float(epoch), seconds=0.1)
            for epoch in range(1, finished + 1)
        ]
        write_reached(directory, "accuracy", results)


def train_nothing(*_) -> None:
    """Return as if the training had been interrupted."""


def test_no_trial_copies_another_before_all_have_finished_the_generation(tmp_path):
    search = make_search(tmp_path, space="weights")
    points = random_points(search.draw_trial, seed=0, count=2)
    begin_trials(search, points, epochs=[2, 1])
    with pytest.raises(RuntimeError, match="1 trials have not reached epoch 2; run the same command again"):
        train_population(search, points, train=train_nothing)
    assert not (tmp_path / "generations.json").exists()


def test_a_restarted_population_skips_finished_generations(tmp_path, monkeypatch):
    search = make_search(tmp_path, space="weights")
    points = random_points(search.draw_trial, seed=0, count=2)
    begin_trials(search, points, epochs=[3, 4])
    generations: list[int] = []
    monkeypatch.setattr(module, "evolve", lambda *_, generation, **__: generations.append(generation))
    with pytest.raises(RuntimeError, match="1 trials have not reached epoch 4"):
        train_population(search, points, train=train_nothing)
    assert generations == [0]
