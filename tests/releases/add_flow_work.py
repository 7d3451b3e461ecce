"""Let 0.12.0 write what `test_flow_work.py` continues: ``python -m tests.releases.add_flow_work``.

Its runs read frames and flow from segments, and their encoder of flow is an image model with a frozen first layer. The
archive has such a run twice, finished and killed on its way, its predictions for the test videos, and a search.
"""

import shutil
import subprocess
import sys

from tests.releases.add_release import MANIFEST, PROGRAM, kill_on_its_way, new_archive
from tests.releases.archives import HERE
from tests.support.direction_videos import write_directions, write_image_model

ARCHIVE = HERE / "guide_work/flow_work.tar.xz"

EPOCHS = 6

PREPROCESS = (
    "preprocess --manifest clips.parquet --videos videos --out data --modalities rgb flow --rgb.short-side-px 16"
)
FLAGS = (
    f"small-cpu --data data --epochs {EPOCHS} --batch-size 4 --input.frames 3 --input.frame-step 1 "
    "--input.frame-sampling segments --input.mel-alignment clip --input.crop-px 16 --input.scale-px 16 "
    "--model.encoders.flow timm:./image-model --model.visual-layers 1 --model.visual-width 2 --model.visual-grid 1 "
    "--model.fused-projection 2 --model.fused-hidden 4 --optim.name sgd --optim.learning-rate 0.1 "
    "--blend.refit-epochs 0 --predict-by fused"
)
TRAIN = f"train {FLAGS} --method equal --workers 1 --out"
TUNE = f"tune {FLAGS} --space schedules --num-samples 1 --no-retrain --out search"

PREDICT = """
import json, pathlib, gblend
with gblend.load_run("finished") as run:
    run.evaluate("data", out="scores.json")
    probabilities = [each.outputs["flow"].tolist() for each in run.predict("videos/test")]
pathlib.Path("probabilities.json").write_text(json.dumps(probabilities))
"""


def add_flow_work():
    with new_archive("a531ddda", ARCHIVE) as options:
        out = options["cwd"]
        write_directions(out / "videos", frames=6, train=4, test=1)
        write_image_model(out / "image-model")
        for command in (MANIFEST, PREPROCESS, f"{TRAIN} finished", TUNE):
            subprocess.run([*PROGRAM, *command.split()], check=True, **options)
        subprocess.run([sys.executable, "-c", PREDICT], check=True, **options)
        job = subprocess.Popen([*PROGRAM, *TRAIN.split(), "stopped", "--checkpoint-every", "1"], **options)
        kill_on_its_way(job, out / "stopped", epochs=3)
        for split in ("train", "val"):
            shutil.rmtree(out / "videos" / split)


if __name__ == "__main__":
    add_flow_work()
