"""The parts of `gblend demo`:

atari.py         records clips of games
atari_jobs.py    the jobs of ``--ray``, and the summary of their results
audio_mlp.py     the audio encoder of ``--keypad``
check_jobs.py    the jobs of ``--keypad`` with ``--gpus`` or ``--workers``, which check a user's cluster
check_verdict.py whether that check has passed
keypad.py        generates videos on which joint training hurts
keypad_jobs.py   the jobs of ``--keypad``, and the summary of their results; keypad_settings.json has their settings
ray_jobs.py      the commands of such jobs, as they are submitted and shown
ray_head.py      the Ray head to which they are submitted
supervisor.py    ends its processes
"""
