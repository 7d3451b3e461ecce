"""Let 0.6.0 and 0.7.0 write what `test_wrong_colors.py` repairs: ``python -m tests.releases.add_wrong_colors``.

The archive has videos, their manifest, and two datasets in H.264 with two clips in each shard. 0.7.0 wrote ``new``.
0.6.0 wrote ``extended`` from the first two shards' videos, and 0.7.0 added the others.
"""

import subprocess
import tempfile

from tests.releases.add_release import PROGRAM, new_archive
from tests.releases.archives import HERE
from tests.support.known_media import Source, waves, write_source
from tests.support.paths import ROOT

ARCHIVE = HERE / "guide_work/wrong_colors.tar.xz"

WIDE, UPRIGHT = Source(duration_s=0.3), Source(duration_s=0.3, rotation_deg=90)
"""They are stored with 32 and with 42 rows."""

VIDEOS = dict(zip("abcdefgh", [UPRIGHT, WIDE, WIDE, WIDE, UPRIGHT, UPRIGHT, WIDE, UPRIGHT], strict=True))

PREPROCESS = (
    "preprocess --manifest clips.parquet --videos videos --modalities rgb logmel --rgb.short-side-px 32 "
    "--rgb.codec h264 --clips-per-shard 2"
)


def preprocess(names, out, options):
    rows = [f"{name}.mp4,{'xy'[number % 2]},train\n" for number, name in enumerate(names)]
    (options["cwd"] / "clips.csv").write_text("path,label,split\n" + "".join(rows))
    for command in ("manifest csv --annotations clips.csv --videos videos --out clips.parquet", f"{PREPROCESS} {out}"):
        subprocess.run([*PROGRAM, *command.split()], check=True, **options)


def add_wrong_colors():
    with new_archive("f77ecda", ARCHIVE) as options, tempfile.TemporaryDirectory() as former:
        (videos := options["cwd"] / "videos").mkdir(parents=True)
        for number, (name, source) in enumerate(VIDEOS.items()):
            write_source(videos / f"{name}.mp4", source, shifted_waves(number))
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, former], check=True)
        subprocess.run(["git", "checkout", "--quiet", "709d359"], cwd=former, check=True)
        preprocess("abcd", "--out extended", options | {"env": options["env"] | {"PYTHONPATH": former}})
        for out in ("--out extended", "--out new"):
            preprocess(VIDEOS, out, options)


def shifted_waves(video):
    """Return `waves` with frames that no other video has."""
    return lambda number, *place: waves(100 * video + number, *place)


if __name__ == "__main__":
    add_wrong_colors()
