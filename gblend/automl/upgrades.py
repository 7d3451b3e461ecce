"""Directories that `auto` of former releases has written."""

import logging
from typing import Any

from gblend.pipelines.shards.media_digests import read_digests
from gblend.runs.finished_runs import run_names
from gblend.storage.files import Store, is_local
from gblend.storage.paths import absolute

logger = logging.getLogger(__name__)


def upgrade_auto_settings(stored: dict[str, Any], root: str) -> dict[str, Any]:
    """Add the settings that ``auto.json`` lacked up to release 0.5.0, so that the directory keeps its work."""
    runs = run_names(root)
    trains_as_today = stored.get("recipe") == 2 or not (stored.get("clips") or runs)  # Since 0.5.0.
    return {
        "encoders": {},
        "sparse": False,  # Up to 0.4.0.
        "loops_audio": "motion" in stored.get("encoders", {}),  # Both came with 0.4.0.
        "short_epochs": trains_as_today,
        "optional_audio": trains_as_today,
        "clips": None if runs else "",  # 0.2.0 stored no checksum.
        **stored,
        "seeds": (0, 1) if any(name.endswith("-s1") for name in runs) else (0,),  # 0.2.0 compared two, and users may.
    }


def warn_without_digests(data: str, videos: str) -> None:
    """Warn if a finished dataset cannot tell whether its files were replaced."""
    if is_local(videos) and not read_digests(Store(absolute(data))):
        logger.warning(
            f"{data} is from an earlier release, which kept no digests of its files; if some were replaced since by "
            "older ones with the same names, delete that folder and repeat the command"
        )
