"""Search for loss weights and their schedule with Ray Tune (`gblend tune`). The way of a trial:

    run_search.py              has Ray Tune start trials at points (sampling.py) of a space (search_spaces.py)
      trial_callback.py        queues them for workers (`gblend.workers`), and records their ends
        trial_task.py          trains one, and measures its objective after every epoch
          trial_relay.py        passes that to Ray Tune, which decides whether the trial goes on
        trial_files.py         keeps its state, from which a restarted search continues
      trial_results.py         the best trial, and ``trials.parquet``
    final_comparison.py        trains the winner and the baselines with new seeds

``search_config.py`` has what all trials share, and ``trial_config.py`` what makes each different.
With ``population_based_training.py``, trials train in generations, after each of which bad ones copy good ones.
"""
