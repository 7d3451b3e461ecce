"""A dict of Tune's domains is a search space."""

import numpy as np
import pytest
from ray import tune
from scipy.stats import ks_2samp

import gblend as gb
from gblend.search.sampling import random_point
from gblend.search.search_spaces import find_space
from gblend.search.trial_files import load_trials
from gblend.search.tune_space import refuse_tune_objects, space_text
from tests.support.feature_tables import SHORT, write_features
from tests.support.fitted_runs import VECTORS
from tests.support.local_search import train_trials_here


def draws_of_gblend_and_tune(domain):
    space = find_space(space_text({"x": domain}))
    points = (random_point(lambda draw: space(draw, SHORT, ()), seed=0, number=number) for number in range(500))
    return [each.output.settings["x"] for each in points], domain.sample(size=500, random_state=0)


@pytest.mark.parametrize("domain", [tune.uniform(1, 99), tune.loguniform(1e-4, 1), tune.lograndint(1, 99)])
def test_a_range_has_the_distribution_that_it_has_in_tune(domain):
    assert ks_2samp(*draws_of_gblend_and_tune(domain)).pvalue > 0.001


@pytest.mark.parametrize(
    "domain",
    [tune.choice([2, 7]), tune.randint(1, 4), tune.qrandint(1, 4), tune.qrandint(3, 16, 4), tune.quniform(0, 0.3, 0.1)],
)
def test_a_discrete_domain_has_the_values_that_it_has_in_tune(domain):
    ours, theirs = draws_of_gblend_and_tune(domain)
    assert np.unique(ours) == pytest.approx(np.unique(theirs))


@pytest.mark.parametrize("value", [tune.randn(), tune.sample_from(lambda _: 1), tune.grid_search([1, 2])])
def test_other_domains_point_to_a_tuner(value, tmp_path):
    with pytest.raises(gb.InputError, match=r"epochs.*your own Tuner"):
        gb.tune(write_features(tmp_path, VECTORS), SHORT, out=tmp_path / "out", space={"epochs": value})


def test_a_scheduler_points_to_a_tuner():
    with pytest.raises(gb.InputError, match=r"^scheduler .*your own Tuner"):
        refuse_tune_objects(search="random", scheduler=tune.schedulers.ASHAScheduler())


@pytest.mark.release
@pytest.mark.in_process
def test_such_a_search_resumes_unless_a_domain_has_changed(tmp_path, monkeypatch):
    train_trials_here(monkeypatch)
    out = str(tmp_path / "search")
    options = {"data": write_features(tmp_path, VECTORS), "config": SHORT, "out": out, "final_seeds": [1]}
    rate = tune.loguniform(1e-3, 1e-2)
    gb.tune(**options, space={"method": "equal", "optim.learning_rate": rate}, num_samples=1)
    (first,) = load_trials(out)
    gb.tune(**options, space={"optim": {"learning_rate": rate}, "method": "equal"}, num_samples=2)
    kept, added = load_trials(out)
    assert kept == first
    assert 1e-3 <= added.trial_config.settings["optim.learning_rate"] <= 1e-2
    with pytest.raises(gb.InputError, match="holds another search"):
        gb.tune(**options, space={"method": "equal", "optim.learning_rate": tune.uniform(1e-3, 1e-2)})
