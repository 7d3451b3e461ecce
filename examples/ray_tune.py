"""`gblend.fit` in your own Tuner. Arguments: a dataset of features and a directory, as absolute paths or URLs."""

import sys

from ray import tune
from ray.tune.schedulers import ASHAScheduler

import gblend as gb


def search(data, out, recipe):
    def trial(settings):
        run = f"{out}/runs/{tune.get_context().get_trial_id()}"  # A restored trial resumes there.
        gb.fit(data, recipe.with_settings(settings), method="online", out=run, after_epoch=tune.report)

    scheduler = ASHAScheduler(max_t=recipe.epochs)
    return tune.Tuner(
        tune.with_resources(trial, {"cpu": 2, "gpu": 0}),
        param_space={"optim.learning_rate": tune.grid_search([2e-3, 1e-7])},
        tune_config=tune.TuneConfig(metric="score", mode="max", scheduler=scheduler),
        run_config=tune.RunConfig(name="tune", storage_path=out),
    ).fit()


if __name__ == "__main__":
    best = search(sys.argv[1], sys.argv[2], gb.recipes.features()).get_best_result()
    print(best.config)
