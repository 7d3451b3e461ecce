"""Preprocessing jobs on a few small videos."""

from pathlib import Path

from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import PreprocessConfig, preprocess
from gblend.pipelines.manifest import write_manifest
from gblend.schemas.features import FeatureSpec, RgbSpec
from tests.support.media import ordinary_clip, steady, tone, write_media
from tests.support.text_tables import parse_table

FEATURES = FeatureSpec(rgb=RgbSpec(fps=10.0, fixed_size_px=(48, 64)))
GOOD = [f"{letter}.mp4" for letter in "abcdefgh"]


def write_videos(root: Path) -> None:
    """Write good videos, one without audio, one without frames, and one that cannot be read."""
    for i, name in enumerate(GOOD):
        ordinary_clip(root / name, hz=300 + 50 * i, seconds=0.4)
    write_media(root / "mute.mkv", pts_s=steady(0.4))
    write_media(root / "sound.mkv", waveform=tone(440, seconds=0.4))
    (root / "corrupt.mp4").write_bytes(b"\0" * 5000)


def config(videos, folder, names, **changes):
    text = "path,split,label\n" + "".join(
        f"{name},{('train', 'train', 'val', 'test')[i % 4]},{'ab'[i % 2]}\n" for i, name in enumerate(names)
    )
    table, _ = build_manifest(parse_table(text, what="x"), files=names)
    write_manifest(table, str(folder / "clips.parquet"))
    values = {"features": FEATURES, "clips_per_shard": 2, "out": str(folder / "data"), **changes}
    return PreprocessConfig(manifest=str(folder / "clips.parquet"), videos=str(videos), **values)


def run(settings):
    lines: list[str] = []
    return preprocess(settings, say=lines.append), lines


def files_below(folder):
    return {str(p.relative_to(folder)): p for p in sorted(folder.rglob("*")) if p.is_file()}


def contents(folder):
    """The bytes of a dataset, without the digests, which depend on where the media are."""
    return {name: path.read_bytes() for name, path in files_below(folder).items() if name != "media.parquet"}
