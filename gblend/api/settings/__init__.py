"""The settings of a job. ``resolve.py`` gives each its value, from the origins that the other files read."""

from gblend.aliases import old_names

__getattr__ = old_names(__name__)
