"""The second table of `benchmarks.speed.predict`: what it takes to keep a GPU busy with ``paper-r3d50``.

This checkout and release 0.7.0 take turns at writing the predictions of the same videos, with ten windows of each and
a stand-in for the GPU (stand_in_predict.py). CPU times are medians over the rounds, in which the stand-in does not
sleep. They include the little that PyTorch still computes, and not the start of the processes.

Then the stand-in sleeps so long that all cores could decode the videos and cut their windows `HEADROOM` times as fast
as it computes, by the CPU time of this checkout. Its busy share counts from its first window to its last, and needs an
idle machine. If TorchCodec is installed, a plain pipeline (plain_ray_predict.py) runs once with the same stand-in.

`compression_effect` compares the probabilities of a pre-trained ResNet-50 for frames with and without the H.264 of the
dataset, which gblend repeats for a prediction and the plain pipeline skips.

The table in docs/benchmarks.md is from five videos of 256p, cut to 10 s: the samples of Synchformer (3), and those of
MMAction2 (2) with the audio of one of these. In a profile by py-spy, decoding the source takes 38 % of the time, x264
31 %, decoding its packets 6 %, and color conversions 7 %. The largest other part is the copy of each batch, with 2 %.
"""

import importlib
import importlib.util
import json
import shutil
import statistics
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch

import gblend as gb
from benchmarks.shared.job import ROOT, environment, extract_release
from benchmarks.shared.table import table
from gblend.process.machine_limits import count_cores
from gblend.schemas import RgbSpec

RELEASE, RELEASE_COMMIT = "0.7.0", "f77ecda8"

WINDOWS, HEADROOM = 10, 1.3

MAX_PASSES = 1.0
MAX_THREAD_RATIO = 0.1
MIN_BUSY_SHARE = 0.85

MAX_CPU_RATIO = 0.95
"""Decoding alone takes 0.77, and the predictions depend on its codecs and color conversions."""

CLASSIFIER = "resnet50.a1_in1k"


@dataclass(frozen=True, kw_only=True, slots=True)
class Round:
    """What one program has reported of predicting all clips."""

    cpu_s: dict[str, float]
    """For a clip: of the ``decoders``, the ``loaders``, the model's ``own`` process, and the model's ``thread``."""
    calls: list[tuple[float, int]]
    """The start of each call of the stand-in, and its number of windows."""

    @property
    def all_s(self) -> float:
        """The CPU time of all processes for a clip."""
        return self.cpu_s["decoders"] + self.cpu_s["loaders"] + self.cpu_s["own"]

    @property
    def windows(self) -> int:
        """The number of windows that the stand-in has read."""
        return sum(count for _, count in self.calls)

    def elapsed_s(self, window_s: float) -> float:
        """Return the time from the start of the stand-in's first window to the end of its last."""
        (first_s, _), (last_s, count) = self.calls[0], self.calls[-1]
        return last_s + count * window_s - first_s


def _copy_videos(videos: Sequence[Path], folder: Path, *, count: int) -> list[str]:
    folder.mkdir()
    chosen = (videos[at % len(videos)] for at in range(count))
    return [str(shutil.copy(video, folder / f"{at:04}{video.suffix}")) for at, video in enumerate(chosen)]


def _stand_in_command(function: str, *arguments: str) -> list[str]:
    program = f"import sys, stand_in_predict; stand_in_predict.{function}(*sys.argv[1:])"
    return [sys.executable, "-c", program, *arguments]


def _start(stack: ExitStack, root: str, work: Path, files: Sequence[str]) -> Callable[[float], Round]:
    """Start to serve with the code of a checkout. The result predicts with so many seconds for a window."""
    command = _stand_in_command("serve", str(work / "run"), *files)
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    server = stack.enter_context(subprocess.Popen(command, env=environment(root=root), cwd=work, text=True, **pipes))

    def predict(window_s: float) -> Round:
        assert server.stdin is not None
        assert server.stdout is not None
        print(window_s, file=server.stdin, flush=True)
        return Round(**json.loads(server.stdout.readline() or sys.exit(f"the code in {root} has failed")))

    return predict


def _plain_round(window_s: float, files: Sequence[str]) -> Round:
    command = [sys.executable, "-m", "benchmarks.speed.plain_ray_predict", str(window_s), *files]
    done = subprocess.run(command, env=environment(), cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True)
    return Round(**json.loads(done.stdout.splitlines()[-1]))


def measure_gpu_path(videos: Sequence[Path], work: Path, *, clips: int, rounds: int) -> bool:
    """Print the table, and return whether this checkout is within all limits."""
    former = extract_release(RELEASE, RELEASE_COMMIT, work / "release")
    shutil.copy(Path(__file__).with_name("stand_in_predict.py"), work)
    files = _copy_videos(videos, work / "clips", count=clips)
    train = _stand_in_command("train", str(work / "clips"), Path(files[0]).name, str(work / "run"))
    subprocess.run(train, env=environment(root=former), cwd=work, check=True, capture_output=True)
    with ExitStack() as stack:
        programs = {"gblend": _start(stack, ROOT, work, files), RELEASE: _start(stack, former, work, files)}
        quick = {name: list[Round]() for name in programs}
        for turn in range(rounds):
            for name in [*programs][:: -1 if turn % 2 else 1]:
                quick[name].append(programs[name](0.0))
        decoding_s = statistics.median(each.cpu_s["decoders"] + each.cpu_s["loaders"] for each in quick["gblend"])
        window_s = HEADROOM * decoding_s / count_cores() / WINDOWS
        slow = {name: predict(window_s) for name, predict in programs.items()}
    if importlib.util.find_spec("torchcodec") is None:
        print("pip install torchcodec to compare with a plain pipeline")
    else:
        slow["plain Ray Data"] = _plain_round(window_s, files)
        quick["plain Ray Data"] = [slow["plain Ray Data"]] * rounds

    def medians(value: Callable[[Round], float]) -> list[float]:
        return [statistics.median(map(value, each)) for each in quick.values()]

    def over_release(value: Callable[[Round], float]) -> list[float]:
        return [
            statistics.median(value(one) / value(other) for one, other in zip(each, quick[RELEASE], strict=True))
            for each in quick.values()
        ]

    passes = medians(lambda each: each.windows / clips / WINDOWS)
    thread, in_all = over_release(lambda each: each.cpu_s["thread"]), over_release(lambda each: each.all_s)
    busy = [each.windows * window_s / each.elapsed_s(window_s) for each in slow.values()]
    rows = [
        ["passes of a window through the encoders", *passes, f"at most {MAX_PASSES:g}"],
        [f"CPU time of the model's thread, over {RELEASE}", *thread, f"at most {MAX_THREAD_RATIO}"],
        [f"all CPU time, over {RELEASE}", *in_all, f"at most {MAX_CPU_RATIO}"],
        ["share of the time in which the stand-in computes", *busy, f"at least {MIN_BUSY_SHARE}"],
        ["clips per second", *(clips / each.elapsed_s(window_s) for each in slow.values()), ""],
        ["CPU ms for a clip", *medians(lambda each: 1e3 * each.all_s), ""],
        ["  in decoders", *medians(lambda each: 1e3 * each.cpu_s["decoders"]), ""],
        ["  in loader processes", *medians(lambda each: 1e3 * each.cpu_s["loaders"]), ""],
        ["  in the model's process", *medians(lambda each: 1e3 * each.cpu_s["own"]), ""],
        ["    in the model's thread", *medians(lambda each: 1e3 * each.cpu_s["thread"]), ""],
    ]
    print(table(["what", *quick, "limit"], rows))
    print(f"\nThe stand-in takes {1e3 * window_s:.1f} ms for a window, with {count_cores()} cores.")
    if len(in_all) > 2:
        print(f"gblend takes {in_all[0] / in_all[2]:.2f} times the CPU time of the plain pipeline.")
    is_cheap = passes[0] <= MAX_PASSES and thread[0] <= MAX_THREAD_RATIO and in_all[0] <= MAX_CPU_RATIO
    return is_cheap and busy[0] >= MIN_BUSY_SHARE


def compression_effect(videos: Sequence[Path], work: Path) -> str:
    """Describe how H.264 changes the mean probabilities of ImageNet's classes over one frame of each window."""
    model = importlib.import_module("timm").create_model(CLASSIFIER, pretrained=True).eval()
    mean, sd = (torch.tensor(model.pretrained_cfg[name]).view(3, 1, 1) for name in ("mean", "std"))
    names = [Path(file).name for file in _copy_videos(videos, work / "clips", count=len(videos))]
    rows = [{"path": name, "label": "ab"[at % 2], "split": "train"} for at, name in enumerate(names)]
    manifest = gb.Manifest.from_table(rows, videos=work / "clips")

    @torch.no_grad()
    def probabilities(codec: Any) -> np.ndarray:
        rgb = RgbSpec(fps=15, short_side_px=256, codec=codec)
        by_clip = []
        for clip in gb.ClipDataset(gb.preprocess(manifest, out=work / codec, modalities=["rgb"], rgb=rgb).path):
            frames = clip["inputs"]["rgb"]
            frames = frames[np.linspace(0, len(frames) - 1, WINDOWS).astype(int)]
            top, left = ((side - 224) // 2 for side in frames.shape[2:])
            crops = frames[..., top : top + 224, left : left + 224]
            by_clip.append(model((crops / 255 - mean) / sd).softmax(dim=1).mean(dim=0).numpy())
        return np.stack(by_clip)

    raw, compressed = probabilities("raw"), probabilities("h264")
    changes, same = np.abs(raw - compressed).max(axis=1), (raw.argmax(axis=1) == compressed.argmax(axis=1)).sum()
    return (
        f"With the second compression, the largest change of a video's probabilities by {CLASSIFIER} is "
        f"{changes.mean():.3f} on average, and at most {changes.max():.3f}. {same} of {len(videos)} videos keep their "
        "most probable class."
    )
