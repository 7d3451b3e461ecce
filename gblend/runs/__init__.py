"""Training one run, its checkpoints and run directory, and reading finished runs back.

The path of a clip to a step:

    api/training.py                    hands the runs that plan.py plans to workers (`gblend.workers`)
      data/run_data.py                 opens the splits (data/split.py), in every worker
      runs/runner.py                   has make_trainer.py make the model, and trainer.py go through the epochs
        training/loop.py               takes batches
          data/batches.py              collects them from the loader (data/shared_loader.py)
            data/stored_clip_dataset.py    reads a clip, chooses a window, and makes the input of the model
          training/step.py             forward pass, loss and update

Before the first step:

    unused_settings.py     finds the settings that no run of a job uses
    identity/              recognizes a stored run, its dataset and its training clips
    source_run.py          loads the model of ``init``
    repeated_windows.py    notes that a run repeats the windows of that source, or its own
    mirrored_classes.py    notes that a flip turns two classes into each other
    dominant_clips.py      notes that some clips make up the variance of a modality
    unread_audio.py        notes that a run reads only the start of long clips
    flow_notes.py          notes that an encoder of flow is blind to directions, also for finished runs
    head_regression.py     fits the heads of epoch 0; trained_layers.py names the layers that train after it

During training:

    saver.py               writes run_state.py to checkpoints.py, as often as save_rule.py allows
    history.py             measures every epoch; learning_check.py warns of a run that does not learn
    noisy_weights.py       warns of estimates that are mostly chance, also for finished runs
    epoch_check.py         compares the workers' parameters, for a dry run and the check of a cluster
    model_selection.py     chooses the epoch whose model the run keeps
    recorder.py            hands the records to tracking/, and the time left to progress.py
    step_monitor.py        makes a record of every few steps, for step_log.py
    average_trainer.py     trains ``linear+equal``

After training:

    run_scores.py          scores the result; missing_modalities.py chooses the heads for clips that lack a modality
    model_notes.py         all notes on a stored model; stack_notes.py has that on overconfident heads
    start_notes.py         notes that an earlier release has counted an untrained loss as generalization
    schedule_notes.py      notes that a run has ended inside its warm-up, or before its first milestone
    hardly_trained.py      tells from the loss weights whether ``stack`` predicts in place of the fused head
    exposure.py            counts the trained clips of each score, and names what val has chosen
    run_output.py          builds the result, and writes the run
    finished_runs.py       reads the records of a run back, and trained_network.py its model
    evaluation.py          scores that model with several views, for evaluation_files.py
      evaluation_notes.py  the notes on it and on its clips, which only the driver makes
    fold_clips.py          chooses the clips of a run's fold, also in other data
    hidden_modalities.py   says what predicts without a modality
    last_checkpoint.py     makes an unfinished run usable

`gblend.estimation` describes how a loss weight is estimated.
"""
