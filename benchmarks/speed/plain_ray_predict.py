"""A plain Ray Data pipeline with TorchCodec for the windows of ``paper-r3d50``, for gpu_predict.py.

    python -m benchmarks.plain_ray_predict SECONDS_PER_WINDOW VIDEO...

Tasks decode the source videos and send their windows to an actor, whose stand-in for a GPU sleeps for each. Nothing is
checked, compressed or written. It prints what a clip has cost. Each process counts its own CPU time from its second
call on, so neither its start nor Ray's own processes count.
"""

import importlib
import json
import os
import sys
import time
from collections import defaultdict
from typing import Any

import numpy as np

FPS, FRAMES, WINDOWS, SHORT_SIDE_PX, CROP_PX, RATE_HZ, MEL_FRAMES = 15, 16, 10, 256, 224, 16_000, 100


def decode(row: dict[str, Any]) -> dict[str, Any]:
    """Return the windows of a video that has audio."""
    started_s, decoders = time.process_time(), importlib.import_module("torchcodec.decoders")
    video = decoders.VideoDecoder(row["item"], num_ffmpeg_threads=1, seek_mode="approximate")
    stated = video.metadata
    frames = video.get_frames_at([*(np.arange(int(stated.duration_seconds * FPS)) * stated.average_fps // FPS)]).data
    if min(frames.shape[2:]) != SHORT_SIDE_PX:
        frames = importlib.import_module("torchvision.transforms.v2.functional").resize(frames, [SHORT_SIDE_PX])
    top, left = ((side - CROP_PX) // 2 for side in frames.shape[2:])
    crops = frames[..., top : top + CROP_PX, left : left + CROP_PX].permute(0, 2, 3, 1).numpy()
    audio = decoders.AudioDecoder(row["item"], sample_rate=RATE_HZ, num_channels=1).get_all_samples().data[0]
    to_mel = importlib.import_module("torchaudio").transforms.MelSpectrogram(RATE_HZ, 512, 400, 160, n_mels=40)
    log_mel = to_mel(audio).add(1e-6).log().T.numpy()
    starts = np.linspace(0, len(crops) - FRAMES, WINDOWS).astype(int)
    mel_starts = np.linspace(0, len(log_mel) - MEL_FRAMES, WINDOWS).astype(int)
    return {
        "rgb": np.stack([crops[start : start + FRAMES] for start in starts]),
        "logmel": np.stack([log_mel[start : start + MEL_FRAMES] for start in mel_starts]),
        "decoder": os.getpid(),
        "decoder_s": started_s,
    }


class StandIn:
    """Sleeps for each window, and adds its clocks to the rows."""

    def __init__(self, window_s: float) -> None:
        self._window_s = window_s

    def __call__(self, batch: dict[str, Any]) -> dict[str, Any]:
        """Take a batch of one clip."""
        clocks_s = {"start_s": time.perf_counter(), "own_s": time.process_time()}
        time.sleep(len(batch["rgb"]) * WINDOWS * self._window_s)
        kept = {name: batch[name] for name in ("decoder", "decoder_s")}
        return kept | {name: [time_s] * len(batch["rgb"]) for name, time_s in clocks_s.items()}


def _per_call_s(clocks_s: list[list[float]]) -> float:
    """Return the mean time between two calls, given the clock of each process at the start of its calls."""
    counted = [sorted(of_process)[1:] for of_process in clocks_s if len(of_process) > 2]
    return sum(each[-1] - each[0] for each in counted) / sum(len(each) - 1 for each in counted)


def main() -> None:
    import ray.data

    from gblend.workers.session import connect

    window_s, files = float(sys.argv[1]), sys.argv[2:]
    with connect(uses_ray_data=True):
        clips = ray.data.from_items(files, override_num_blocks=len(files))
        clips.context.enable_progress_bars = False
        pool = ray.data.ActorPoolStrategy(size=1)
        stand_in: Any = StandIn
        predicted = clips.map(decode).map_batches(
            stand_in, fn_constructor_args=(window_s,), batch_size=1, compute=pool, num_cpus=0
        )
        rows = predicted.take_all()
    by_decoder = defaultdict[int, list[float]](list)
    for row in rows:
        by_decoder[row["decoder"]].append(row["decoder_s"])
    own_s = _per_call_s([[row["own_s"] for row in rows]])
    cpu_s = {"decoders": _per_call_s([*by_decoder.values()]), "loaders": 0.0, "own": own_s, "thread": own_s}
    print(json.dumps({"cpu_s": cpu_s, "calls": sorted((row["start_s"], WINDOWS) for row in rows)}))


if __name__ == "__main__":
    main()
