"""Utilities for the running process itself, apart from its work.

logs.py              the logger of gblend; brief_log.py selects the lines that the demo shows
progress.py          bars and lines of progress; durations.py measures speed and time left
threads.py           calls of a file system or a store for many files at once
invocation.py        the command that has called the library
termination.py       SIGTERM
collector.py         the garbage collector of gblend's own processes
fork_server.py       the process from which workers are forked; fork_server_setup.py runs in it
import_path.py       where child processes find gblend and the user's modules
global_state.py      temporary changes of variables, log levels, threads and garbage collection
system.py            what depends on the operating system: locks, processes, cores and memory
machine_limits.py    what this process may use of them, and what a cluster can add
reservation.py       what the entrypoint of a submitted job holds
node_check.py        whether a node of a cluster finds the code and the files that the driver finds
"""
