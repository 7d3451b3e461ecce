"""Training one run, its checkpoints and run directory, and reading finished runs back.

The path of a clip to a step:

    api/training.py                    hands the runs that plan.py plans to workers (`gblend.workers`)
      data/run_data.py                 opens the splits (data/split.py), in every worker
      runs/runner.py                   has make_trainer.py make the model, and trainer.py go through the epochs
        training/loop.py               takes batches
          data/batches.py              collects them from the loader (data/shared_loader.py)
            data/stored_clip_dataset.py    reads a clip, chooses a window, and makes the input of the model
          training/step.py             forward pass, loss and update

Meanwhile, ``saver.py`` writes ``run_state.py`` to ``checkpoints.py``, and ``recorder.py`` hands the records to
``loggers.py``, every few steps of ``step_monitor.py`` to ``step_log.py``, and the time left to ``progress.py``.
``loggers.py`` sends ``curves.py`` to each ``log_service.py``: ``event_files.py``, ``mlflow_log.py``, ``wandb_log.py``.
``history.py`` measures every epoch, and ``run_scores.py`` the result. ``run_files.py``, ``same_work.py``
and ``dataset_location.py`` recognize a run and its dataset.

``finished_runs.py`` reads the records of a run back, and ``trained_network.py`` its model. ``evaluation.py`` scores
that model with several views, for ``evaluation_files.py``. ``learning_check.py`` warns of a run that does not learn.
``seen_clips.py`` records a run's training clips, and ``leaks.py`` writes the notes on leaked clips.
``last_checkpoint.py`` makes an unfinished run usable. ``average_trainer.py`` trains ``linear+equal``.
``head_regression.py`` fits the heads of epoch 0, and ``trained_layers.py`` names the layers that train after it.
``missing_modalities.py`` finds what a fused head cannot do without.
``unused_settings.py`` finds the settings that no run of a job uses.
`gblend.estimation` describes how a loss weight is estimated.
"""
