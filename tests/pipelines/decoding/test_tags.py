"""The tags of a file may have any encoding."""

import gblend as gb
from gblend.schemas import RgbSpec
from tests.support.media import steady, tone, write_media


def test_a_tag_that_is_not_utf_8_fails_no_clip(tmp_path):
    rows = []
    for name, codec in (("a.avi", "mpeg4"), ("b.mkv", "libx264"), ("c.mov", "libx264")):
        audio = tone(440, seconds=1)
        path = write_media(tmp_path / "v" / name, pts_s=steady(1), waveform=audio, video_codec=codec, title="a cafe")
        assert b"a cafe" in path.read_bytes()
        path.write_bytes(path.read_bytes().replace(b"a cafe", "a café".encode("latin-1")))
        rows.append({"path": name, "label": codec, "split": "train"})
    clips = gb.Manifest.from_table(rows, videos=tmp_path / "v")
    rgb = RgbSpec(short_side_px=16, max_frames=2)
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb", "logmel"], rgb=rgb, max_cpus=1)
    assert data.counts["present"] == {"rgb": 3, "logmel": 3}
