"""Defaults that the Python API and the command line share. The latter cannot import the API for a quick ``--help``."""

from typing import Final

MAX_ERROR_RATE: Final = 0.05

EMBEDDING_FPS: Final = 2.0
EMBEDDING_BATCH_SIZE: Final = 32

TRANSCRIPT_NAME: Final = "said"
TRANSCRIPTION_MODEL: Final = "transformers:openai/whisper-small"
TRANSCRIPTION_BATCH_SIZE: Final = 8

VIEWS: Final = 10
"""Windows of a clip whose predictions are averaged, as in the paper."""
TOP_CLASSES: Final = 5
EVENT_STRIDE_S: Final = 1.0

SEARCH_SPACE: Final = "blends"
SEARCH_ALGORITHM: Final = "random"
SCHEDULER: Final = "asha"
FINAL_SEEDS: Final = (1, 2, 3)
"""Seeds of the final comparison of a search."""
