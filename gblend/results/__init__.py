"""What finished runs say. The way of `gblend compare`, from its runs to the last line on the terminal:

    jobs/compare.py              plans the runs, and lets `run_plans` of jobs/train.py train them (`gblend.runs`)
      comparison.py              joins all that follows, for the terminal, ``table.json`` and the report
        comparison_table.py      fills the table (table.py) with scores, differences and cost of every method
          noise.py               says what may be chance
        advice.py                which method to use and why, in sentences
        predictor_scores.py      scores of the same models by every predictor
        run_notes.py             what else readers must know about the runs
      comparison.py              again, `Comparison.to_text`: the advice, then the tables (table_columns.py)
      jobs/report.py             the page (`gblend.report`), with the curves and estimates of method_runs.py
    jobs/cli.py                  prints the path of the page

``text_format.py`` has the words and number formats of all of them.
"""
