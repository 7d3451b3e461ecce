"""The results of finished runs. The way of `gblend compare`, from its runs to the last line on the terminal:

    api/training.py              plans the runs, and has workers train them (`gblend.workers`)
      comparison.py              joins all that follows, for the terminal, ``table.json`` and the report
        selection.py             chooses among the scores of each run and its evaluations (score_records.py)
        comparison_table.py      fills the table (table.py) with scores, differences and cost of every method
          trained_scores.py      leaves out the scores on clips that a model has trained on
          differences.py         pairs the runs of two methods, on the clips that stored_predictions.py reads
            paired_interval.py   the 95 % interval of their difference
          training_summary.py    cost, epochs and the score on training clips
        baseline.py              adds the differences to a method that the user names
        advice.py                the verdict
          choice.py              which method to use
          answers.py             its three answers, in sentences
          score_limits.py        what the models know of the scored clips
        predictor_scores.py      scores of the same models by every predictor
        run_notes.py             what else readers must know, such as underfitting.py and class_coverage.py
      comparison.py              again, `ComparisonResult.to_text`: the advice, then the tables (table_columns.py)
      export.py                  ``table.csv`` and ``to_pandas()``
      api/comparison.py          the page (`gblend.report`), with the curves and estimates of method_runs.py
    jobs/compare.py              prints the text, and the path of the page

``score_label.py`` says what a score is a score of, for every title, caption and column, and ``text_format.py`` has the
other words and number formats. ``model_score.py`` has the score of `gblend.auto` with its interval.
``score_warnings.py`` and ``shortcuts.py`` tell when that score misleads. ``ablation.py`` compares the methods
without a modality or on other data, and ``datasets.py`` keeps the runs of different datasets apart.
"""
