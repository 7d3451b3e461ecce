"""``--dry-run`` of `train` and `compare`: every method trains briefly on the real workers, and its time is projected.

job.py             hands one run of each method to the workers, and collects the estimate
  task.py          what a worker does with it
    sample.py      chooses the clips
    short_run.py   the `Runner` with two epochs, and the checks of its result
    hardware.py    the time of an all-reduce, and the free memory of the GPUs
    projection.py  from the times of the phases to those of a run, and of all runs
      saves.py     the checkpoints of the real run
  compiled.py      from a second, compiled rehearsal of the longest method to what compiling would save
estimate.py        the result, and its table
"""
