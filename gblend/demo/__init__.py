"""The parts of `gblend demo`:

atari.py           records the clips
ray_jobs.py        the jobs of ``--ray``, and the summary of their results
ray_head.py        the Ray head to which they are submitted
supervisor.py    ends its processes
"""
