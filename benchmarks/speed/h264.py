"""Compares the H.264 of new datasets with that of format 9: bytes, PSNR, and the harm to a pre-trained encoder.

    python -m benchmarks.h264 VIDEO [VIDEO ...] [--crf 23] [--sheet PNG] [--check]

Frames are those of the guides' flags. PSNR is that of every fifth RGB frame, against the frame before encoding in the
same chroma format. Distance is the cosine distance of DINOv2-small's embedding from that of this lossless frame, for
the central crop of `EMBEDDED` frames of each video.

On the nine videos of `benchmarks.speed.guide_path`, the packets take 1.26 times the bytes of format 9 at the same PSNR
of 36.6 dB, and have 1.03 times the distance. The limits for these means are 1.4, a loss of 0.3 dB, and 1.15. Single
videos have 1.17 to 1.37, -0.18 to 0.33 dB, and 0.77 to 1.89.
"""

import argparse
import importlib
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import torch

from benchmarks.shared.table import table
from gblend.data.image_reader import ImageReader
from gblend.data.stored_clip import StoredClip
from gblend.pipelines.decoding.clip_builder import DecodedClip
from gblend.pipelines.decoding.clip_types import ClipRequest
from gblend.pipelines.decoding.decode_frames import decode_clips
from gblend.schemas import FeatureSpec, RgbSpec
from gblend.schemas.features import H264
from gblend.schemas.upgrades import FORMER_H264
from gblend.storage.h264 import encode_h264

SPEC, EMBEDDED, CROP_PX = FeatureSpec(rgb=RgbSpec(fps=15.0, short_side_px=256, codec="h264")), 5, 224
MAX_LOSS_DB, MAX_DISTANCE, MAX_BYTES = 0.3, 1.15, 1.4


def source_frames(video: Path) -> Sequence[np.ndarray]:
    """Return the frames that ``preprocess`` encodes of the first 10 s."""
    clip = ClipRequest(clip_id="", start_s=0.0, end_s=10.0)
    (result,) = decode_clips(str(video), [clip], rgb=SPEC.rgb, sample_rate_hz=16_000, media=("video",))
    if not isinstance(result.outcome, DecodedClip) or result.outcome.video is None:
        sys.exit(f"{video} has no frames that can be decoded")
    return result.outcome.video.frames


def round_trip(frames: Sequence[np.ndarray], crf: int, settings: Mapping[str, Any]) -> tuple[int, list[np.ndarray]]:
    """Return the bytes of a clip, and its frames as the loader decodes them."""
    packets, (height, width) = encode_h264(frames, crf=crf, settings=settings), frames[0].shape[:2]
    return sum(map(len, packets)), [*ImageReader(StoredClip(rgb=packets, height=height, width=width), "rgb", SPEC)]


def crops(frames: Sequence[np.ndarray]) -> np.ndarray:
    """Return the central crops of `EMBEDDED` frames."""
    top, left = ((side - CROP_PX) // 2 for side in frames[0].shape[:2])
    chosen = np.linspace(0, len(frames) - 1, EMBEDDED + 2).astype(int)[1:-1]
    return np.stack([frames[at][top : top + CROP_PX, left : left + CROP_PX] for at in chosen])


@torch.inference_mode()
def embed(model: Any, images: np.ndarray) -> torch.Tensor:
    return model((torch.from_numpy(images).permute(0, 3, 1, 2) / 255 - 0.45) / 0.225).pooler_output


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.h264", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("videos", nargs="+", type=Path)
    parser.add_argument("--crf", type=int, default=SPEC.rgb.h264_crf)
    parser.add_argument("--sheet", type=Path, help="image with a crop of each video: lossless, format 9, and new")
    parser.add_argument("--check", action="store_true", help="exit with 1 if the mean misses a limit")
    options = parser.parse_args()
    transformers = importlib.import_module("transformers")  # An import would let the type checker read all its models.
    model, figures, sheet = transformers.AutoModel.from_pretrained("facebook/dinov2-small").eval(), [], []
    for video in options.videos:
        frames = source_frames(video)
        lossless = [cv2.cvtColor(cv2.cvtColor(each, cv2.COLOR_BGR2YUV_I420), cv2.COLOR_YUV2RGB_I420) for each in frames]
        reference, column, of_video = embed(model, crops(lossless)), [crops(lossless)[2]], []
        for settings in (FORMER_H264, H264):
            size, decoded = round_trip(frames, options.crf, settings)
            psnr_db = np.mean([min(60.0, cv2.PSNR(*pair)) for pair in zip(lossless[::5], decoded[::5], strict=True)])
            distance = 1 - torch.cosine_similarity(embed(model, crops(decoded)), reference).mean()
            of_video.append([size / 1e6, psnr_db, float(distance)])
            column.append(crops(decoded)[2])
        figures.append(of_video)
        sheet.append(np.concatenate(column))
    if options.sheet:
        cv2.imwrite(str(options.sheet), np.concatenate(sheet, axis=1)[..., ::-1])
    rows: list[list[Any]] = [
        [name, new[0], new[0] / old[0], new[1], new[1] - old[1], new[2] / old[2]]
        for name, (old, new) in zip(
            [*(video.name for video in options.videos), "mean"], [*figures, np.mean(figures, axis=0)], strict=True
        )
    ]
    print(table(["video", "MB", "over format 9", "dB", "minus format 9", "distance over format 9"], rows))
    _, _, size, _, gain_db, distance = rows[-1]
    return int(options.check and (size > MAX_BYTES or gain_db < -MAX_LOSS_DB or distance > MAX_DISTANCE))


if __name__ == "__main__":
    sys.exit(main())
