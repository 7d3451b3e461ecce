"""Let 0.13.0 write what `test_demo_work.py` opens: ``python -m tests.releases.add_demo_work``.

The archive has a run with the audio encoder of the keypad demo, its predictions for the test videos, and a search that
has chosen its winner without retraining.
"""

import shutil
import subprocess
import sys

from tests.releases.add_release import MANIFEST, PROGRAM, new_archive
from tests.releases.archives import HERE
from tests.support.tone_videos import write_videos

ARCHIVE = HERE / "guide_work/demo_work.tar.xz"

PREPROCESS = (
    "preprocess --manifest clips.parquet --videos videos --out data --modalities rgb logmel --rgb.short-side-px 16"
)
FLAGS = (
    "small-cpu --data data --epochs 6 --batch-size 4 --input.frames 2 --input.crop-px 16 --input.scale-px 16 "
    "--model.visual-layers 1 --model.visual-width 2 --model.visual-grid 1 --model.fused-projection 2 "
    "--model.fused-hidden 4 --optim.learning-rate 0.01 --blend.refit-epochs 0"
)
TRAIN = (
    f"train {FLAGS} --model.encoders.logmel gblend.demo.audio_mlp:AudioMlp --input.mel-frames 48 "
    "--input.mel-alignment clip --method equal --out finished"
)
TUNE = (
    f"tune {FLAGS} --input.mel-frames 8 --model.audio-layers 1 --model.audio-width 2 --space schedules --num-samples 2 "
    "--no-retrain --out search"
)

PREDICT = """
import json, pathlib, gblend
probabilities = {}
for name in ("finished", "search"):
    with gblend.load_run(name) as run:
        probabilities[name] = [{k: v.tolist() for k, v in each.outputs.items()} for each in run.predict("videos/test")]
pathlib.Path("probabilities.json").write_text(json.dumps(probabilities))
"""


def add_demo_work():
    with new_archive("b6e949a", ARCHIVE) as options:
        write_videos(options["cwd"] / "videos")
        for command in (MANIFEST, PREPROCESS, TRAIN, TUNE):
            subprocess.run([*PROGRAM, *command.split()], check=True, **options)
        subprocess.run([sys.executable, "-c", PREDICT], check=True, **options)
        for split in ("train", "val"):
            shutil.rmtree(options["cwd"] / "videos" / split)


if __name__ == "__main__":
    add_demo_work()
