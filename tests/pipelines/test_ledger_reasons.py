"""Each reason of the ledger, caused by a file."""

import os

import gblend as gb
from gblend.pipelines.decoding.clip_types import DecodeLimits
from gblend.schemas import RgbSpec
from gblend.schemas.tables import REASONS
from tests.support.media import steady, write_media
from tests.support.odd_media import Format, write_corpus, write_odd

CAUSED_ELSEWHERE = {
    "unavailable",  # decoding/test_local_media.py
    "too-slow",  # decoding/test_subprocess_client.py, as the next two
    "out-of-memory",
    "decoder-crash",
    "internal-error",  # features/test_make_clips.py
    "error-rate",  # test_dataset.py
}


def test_every_reason_reaches_the_ledger(tmp_path):
    root = tmp_path / "videos"
    expected = write_corpus(root)
    for reason in (
        "outside-root",
        "missing-file",
        "not-a-file",
        "bad-span",
        "too-large",
        "too-long",
        "no-samples",
    ):
        expected[f"{reason}.mp4"] = reason
        (root / f"{reason}.mp4").touch()
    rows = [
        {"path": name, "label": "x", "split": "train", "start": 9 if why == "bad-span" else None}
        for name, why in expected.items()
    ]
    clips = gb.Manifest.from_table(rows, videos=root)
    for path in root.glob("*.mp4"):
        path.unlink()
    (root / "outside-root.mp4").symlink_to(write_odd(tmp_path / "outside.mp4", Format()))
    os.mkfifo(root / "not-a-file.mp4")
    write_odd(root / "bad-span.mp4", Format())
    write_odd(root / "too-large.mp4", Format(size_px=(480, 640), fps=1))
    write_media(root / "too-long.mp4", pts_s=steady(9), video_codec="libx264")
    audio = write_odd(root / "no-samples.mp4", Format(video=None, options={"movflags": "faststart"}))
    os.truncate(audio, audio.read_bytes().index(b"mdat") + 4)
    limits, rgb = DecodeLimits(max_pixels=100_000, max_duration_s=5), RgbSpec(short_side_px=16)
    data = gb.preprocess(
        clips, out=tmp_path / "data", modalities=["rgb", "logmel"], rgb=rgb, limits=limits, max_error_rate=1
    )
    assert {row["uri"]: row["reason"] for row in data.ledger().to_pylist()} == expected
    assert {*expected.values(), *CAUSED_ELSEWHERE} == {None, *REASONS}
