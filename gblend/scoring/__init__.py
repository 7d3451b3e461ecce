"""Scores: from the outputs of a model to the numbers that runs are compared by. The way of the outputs of all heads:

    training/outputs.py      runs the model on every clip
      head_outputs.py        log-probabilities, stored in ``predictions.npz``
        predictors.py        joins the heads in several ways (combine_heads.py), with the weights of fit_stack.py
          head_metrics.py    the metrics of a task (metrics.py)
            schemas/run.py   `HeadScore` and the documents of a run, which hold the scores
              compared_by.py     chooses the score by which runs are compared

``event_metrics.py`` scores events over time, ``temperature.py`` calibrates a model, and ``clip_scores.py`` makes the
table of every clip's probabilities. ``guessing.py`` has what a model must beat to have learned anything.
``unscored_classes.py`` has the note on a mean over only some of the classes.
"""
