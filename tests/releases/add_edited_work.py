"""Let 0.15.0 write what `test_edited_work.py` continues: ``python -m tests.releases.add_edited_work``.

The archive has a dataset of features whose longest clip was removed. 0.15.0 took its length for all clips. On that
dataset, it has a finished run, the same run killed on its way, and a comparison by folds.
"""

import subprocess

from tests.releases.add_release import PROGRAM, kill_on_its_way, new_archive
from tests.releases.archives import HERE
from tests.support.edited_datasets import Collection

ARCHIVE = HERE / "guide_work/edited_work.tar.xz"

PREPROCESS = "preprocess --manifest clips.parquet --videos media --out data"
SETTINGS = "features --data data --epochs 12 --min-epoch-steps 20 --model.tensor-width 8 --optim.learning-rate 0.03"
TRAIN = f"train {SETTINGS} --out"
COMPARE = f"compare {SETTINGS} --methods uni:pose --folds 3 --out comparison --seeds"


def add_edited_work():
    with new_archive("41bbaf4", ARCHIVE) as options:
        out = options["cwd"]
        clips = Collection(out, has_videos=False, sizes=(12, 4, 4))
        uncut = clips.add(length_s=2.0)

        def run(command):
            subprocess.run([*PROGRAM, *command.split()], check=True, **options)

        for _ in range(2):
            clips.manifest().save(out / "clips.parquet")
            run(PREPROCESS)
            clips.rows.pop(uncut, None)
        run(f"{TRAIN} finished")
        run(f"{COMPARE} 0")
        kill_on_its_way(subprocess.Popen([*PROGRAM, *TRAIN.split(), "stopped"], **options), out / "stopped", epochs=3)


if __name__ == "__main__":
    add_edited_work()
