"""Search for loss weights and their schedule with Ray Tune (`gblend tune`). The way of a trial:

    trial_points.py            draws points (sampling.py) of a space (search_spaces.py, tune_space.py), and checks them
      near_recipe.py           those of the built-in spaces (recipe_spaces.py) start from the recipe
      search_warnings.py       tells before the start what the search cannot do
    run_search.py              has Ray Tune start trials at them, or at those of optuna_search.py
      parallel_trials.py       how many at once
      trial_callback.py        queues them for workers (`gblend.workers`), and records their ends
        trial_task.py          trains one, and measures its objective after every epoch
          trial_relay.py       passes that to Ray Tune, whose scheduler (schedulers.py, cuts.py) may stop the trial
        trial_files.py         keeps its state, from which a restarted search continues with search_file.py
      trial_results.py         the best trial, and ``trials.parquet``; trial_table.py shows them
    race.py                    trains the best trials and the recipe's with further seeds; winner.py chooses
    final_comparison.py        trains the winner and the baselines with new seeds; verdict.py judges them

With ``--no-retrain``, choice.py takes the place of the race, and stored_models.py that of the final comparison.

Tune gets only the settings of a trial and its objectives, and its trainable trains nothing:

- The queue and its workers are those of every other job. A group of GPUs takes tens of seconds to start, so it stays
  for many trials, and runs that several trials build on are trained once. A trainable could do neither.
- The callback is the one place where Tune runs our code in the driver, which has the queue.
- The relay is needed because Tune takes results only from its own trainable, which is in another process than the
  worker. Both relay and trainable stay on the driver's node, so Tune never notices that a worker was lost.

``search_config.py`` has what all trials share, ``trial_config.py`` what makes each different, ``cost.py`` their cost,
``budget.py`` the time used, and ``search_progress.py`` the work left. With ``population_based_training.py``, bad trials
copy good ones after each generation.
"""
