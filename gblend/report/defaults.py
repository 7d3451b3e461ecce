"""Defaults of a report, which the API names without importing what draws."""

TITLE = "Gradient-Blending report"

CLIPS_PER_SPLIT = 2
"""Number of sample clips per split."""
