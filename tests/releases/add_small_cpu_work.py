"""Let 0.8.0 write what `test_small_cpu_work.py` continues: ``python -m tests.releases.add_small_cpu_work``.

No flag sets the fused head or the width of the audio encoder, whose defaults have changed since.
"""

import subprocess

from tests.releases.add_release import MANIFEST, PROGRAM, kill_on_its_way, kill_when, new_archive
from tests.releases.archives import HERE
from tests.support.tone_videos import write_videos

ARCHIVE = HERE / "guide_work/small_cpu_work.tar.xz"

PREPROCESS = (
    "preprocess --manifest clips.parquet --videos videos --out data --modalities rgb logmel --rgb.short-side-px 16"
)
FLAGS = (
    "small-cpu --data data --batch-size 4 --input.frames 2 --input.crop-px 16 --input.scale-px 16 --input.mel-frames 8 "
    "--model.visual-layers 1 --model.audio-layers 1 --model.visual-width 2 --model.visual-grid 1 "
    "--optim.learning-rate 0.03 --blend.refit-epochs 0"
)
COMPARE = f"compare {FLAGS} --methods uni:logmel equal --seeds 0 --workers 1 --out comparison"
TUNE = f"tune {FLAGS} --space schedules --num-samples 2 --final-seeds 1 --out search"


def add_small_cpu_work():
    with new_archive("621ec63", ARCHIVE) as options:
        out = options["cwd"]
        write_videos(out / "videos")
        for command in (MANIFEST, PREPROCESS):
            subprocess.run([*PROGRAM, *command.split()], check=True, **options)
        job = subprocess.Popen([*PROGRAM, *COMPARE.split(), "--in-process"], **options)
        kill_on_its_way(job, out / "comparison/runs/equal-s0", epochs=5)
        job = subprocess.Popen([*PROGRAM, *TUNE.split()], **options)
        kill_when(job, lambda: any(file.read_text().count("\n") > 2 for file in out.glob("search/**/history.jsonl")))


if __name__ == "__main__":
    add_small_cpu_work()
