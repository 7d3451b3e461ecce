"""Let a release write what `test_guide_work.py` checks: ``python -m tests.releases.add_guide_work COMMIT``.

The archive guide_work/COMMIT.tar.xz has what the guides store: a dataset in H.264 with flow, a run of ``paper-r3d50``
with narrow networks, and a run with ``--init``. Each run is there twice, finished and killed on its way. The archive
also has the commands, and the windows and predictions that the release has read from them.
"""

import json
import subprocess
import sys

from tests.releases.add_release import MANIFEST, PROGRAM, kill_on_its_way, new_archive
from tests.releases.archives import HERE
from tests.support.camera_videos import TEXTURE
from tests.support.media import steady, tone, write_media

CLASSES = {"down": (1, 400.0), "up": (-1, 1600.0)}
"""The direction and the pitch of each class. A horizontal flip changes neither."""

COMMANDS = {
    "data": "preprocess --manifest clips.parquet --videos videos --rgb.fps 15 --rgb.short-side-px 32 --rgb.codec h264 "
    "--flow.downscale 2",
    "paper": "train paper-r3d50 --data data --method equal --modalities rgb flow logmel --input.frames 2 "
    "--input.crop-px 16 --input.scale-px 16 --input.jitter-px 16 20 --input.mel-frames 8 --model.visual-depth None "
    "--model.visual-layers 1 --model.visual-width 4 --model.audio-depth None --model.audio-layers 1 "
    "--model.audio-width 4 --model.fused-hidden 16 --blend.holdout-share 0.2",
    "tuned": "train small-cpu --data data --init paper --epochs 12 --blend.refit-epochs 0",
}
"""By their ``--out``."""

STOP_AFTER_EPOCHS = {"paper": 35, "tuned": 6}

READ = """
import numpy as np
import gblend as gb

clips = gb.ClipDataset("data", split="test", window=gb.InputConfig(frames=12, crop_px=32, mel_frames=20))
values = {name: np.stack([clips[at]["inputs"][name] for at in (0, len(clips) - 1)]) for name in clips[0]["inputs"]}
for name in ("paper", "tuned"):
    with gb.load_run(name) as run:
        values[name] = np.array([each.probability for each in run.predict("videos/test")])
"""
"""A program for any release. Its windows are longer than the clips, so they show the padding too."""


def write_videos(root):
    """Write a texture that moves at 25 frames/s, which is no multiple of the stored rate."""
    texture = TEXTURE[:32].transpose(1, 0, 2)
    for label, (direction, hz) in CLASSES.items():
        for number, split in enumerate(["train"] * 6 + ["val", "test"] * 2):
            write_media(
                root / split / label / f"{label}{'abcdefghij'[number]}.mp4",
                pts_s=steady(0.6),
                image=lambda i, top=100 + 50 * number, step=direction: texture[top - step * i :][:32].copy(),
                waveform=tone(hz, seconds=0.6, peak=hz / 4000),
                video_codec="libx264",
                audio_codec="aac",
            )


def add_guide_work(commit):
    with new_archive(commit, HERE / f"guide_work/{commit}.tar.xz") as options:
        out = options["cwd"]
        write_videos(out / "videos")
        for command in (MANIFEST, *(f"{command} --out {name}" for name, command in COMMANDS.items())):
            subprocess.run([*PROGRAM, *command.split()], check=True, **options)
        for name, epochs in STOP_AFTER_EPOCHS.items():
            job = subprocess.Popen([*PROGRAM, *COMMANDS[name].split(), "--out", f"stopped-{name}"], **options)
            kill_on_its_way(job, out / f"stopped-{name}", epochs=epochs)
        subprocess.run([sys.executable, "-c", f"{READ}np.savez('values.npz', **values)"], check=True, **options)
        (out / "commands.json").write_text(json.dumps(COMMANDS, indent=1))


if __name__ == "__main__":
    add_guide_work(*sys.argv[1:])
