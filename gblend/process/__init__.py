"""What concerns the running process, and not its work.

logs.py              the logger of gblend
progress.py          bars and lines of progress; durations.py measures speed and time left
invocation.py        the command that has called the library
termination.py       SIGTERM
global_state.py      temporary changes of variables, log levels and threads
system.py            what depends on the operating system: locks, processes, cores and memory
machine_limits.py    what this process may use of them, and what a cluster can add
"""
