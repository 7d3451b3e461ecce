"""Size and error of the flow in datasets of the same clips, for `benchmarks.speed.guide_path`."""

import statistics
from collections.abc import Mapping
from pathlib import Path

import numpy as np
import pyarrow as pa

from benchmarks.shared.table import table
from gblend.data.image_reader import ImageReader
from gblend.data.inputs import flow_to_pixels
from gblend.data.stored_clip import decode_clip_rows
from gblend.storage.dataset_files import read_dataset_info


def read_flow_px(data: Path) -> dict[str, np.ndarray]:
    """Return the fields of each clip as the loader decodes them: (fields, 2, height, width), in pixels."""
    spec = read_dataset_info(str(data)).features
    clips = {}
    for path in data.glob("*/*/flow.arrow"):
        for row in pa.ipc.open_file(str(path)).read_all().to_batches():
            levels = np.stack([*ImageReader(decode_clip_rows({"flow": row}, {}), "flow", spec)])
            clips[row["clip_id"][0].as_py()] = flow_to_pixels(levels.astype(np.float32), spec.flow.bound_px)
    return clips


def mean_length_px(fields: np.ndarray) -> float:
    """Return the mean length of the vectors. Of a difference of fields, that is the endpoint error.

    >>> mean_length_px(np.array([[[[3.0, 0.0]], [[4.0, 1.0]]]]))
    3.0
    """
    return float(np.linalg.norm(fields, axis=1).mean())


def storage_table(datasets: Mapping[str, Path], *, raw: Path) -> str:
    """Return the MB for a clip of each dataset, and the endpoint error of its flow against the uncompressed one."""
    exact = read_flow_px(raw)
    rows = []
    for name, data in datasets.items():
        stored = read_flow_px(data)
        sizes_mb = [
            sum(path.stat().st_size for path in data.glob(f"*/*/{modality}.arrow")) / len(exact) / 1e6
            for modality in ("rgb", "logmel", "flow")
        ]
        error_px = statistics.fmean(mean_length_px(stored[clip] - fields) for clip, fields in exact.items())
        rows.append([name, *sizes_mb, sum(sizes_mb), error_px])
    headers = ["stored flow", "rgb, MB", "logmel, MB", "flow, MB", "all, MB", "endpoint error, px"]
    return f"{table(headers, rows)}\nmean motion: {statistics.fmean(map(mean_length_px, exact.values())):.1f} px"
