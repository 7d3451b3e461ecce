"""Benchmarks. ``python -m benchmarks.NAME`` runs the script NAME from any of these folders.

speed/      speed of gblend, compared with minimal programs for the same work
faults/     tests that kill processes and nodes at random moments, disturb a store, or use damaged videos
studies/    accuracy of training methods and settings
shared/     modules that several scripts use
"""

from pathlib import Path

__path__ += [str(Path(__file__).with_name(folder)) for folder in ("speed", "faults", "studies", "shared")]
