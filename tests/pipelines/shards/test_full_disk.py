import subprocess

import pytest

from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.dataset import ShardError, preprocess
from gblend.pipelines.manifest import write_manifest
from gblend.pipelines.settings import PreprocessConfig
from gblend.schemas.features import FeatureSpec, RgbSpec
from gblend.storage.dataset_files import find_done
from gblend.storage.files import Store
from tests.support.media import ordinary_clip
from tests.support.text_tables import parse_table


@pytest.fixture
def small_disk(tmp_path):
    """A file system of 24 KiB."""
    folder = tmp_path / "disk"
    folder.mkdir()
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=24k", "tmpfs", folder], capture_output=True)
    if mounted.returncode:
        pytest.skip("mounting a small file system is not allowed here")
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


def test_a_full_disk_is_one_line_and_the_rerun_with_room_completes(one_process, small_disk, tmp_path):
    names = [f"{i}.mp4" for i in range(4)]
    for i, name in enumerate(names):
        ordinary_clip(tmp_path / "videos" / name, hz=300 + 50 * i)
    table, _ = build_manifest(
        parse_table("path,split,label\n" + "".join(f"{n},train,a\n" for n in names), what="x"), files=names
    )
    write_manifest(table, str(tmp_path / "clips.parquet"))

    def run(out):
        settings = PreprocessConfig(
            manifest=str(tmp_path / "clips.parquet"),
            videos=str(tmp_path / "videos"),
            out=str(out),
            features=FeatureSpec(rgb=RgbSpec(fps=10.0, fixed_size_px=(48, 64))),
            clips_per_shard=2,
        )
        preprocess(settings)

    def contents(folder):
        return {str(p.relative_to(folder)): p.read_bytes() for p in folder.rglob("*") if p.is_file()}

    out = small_disk / "data"
    with pytest.raises(ShardError, match=r"shard train/0000\d .*no space left at .*; make room and run") as caught:
        run(out)
    assert "\n" not in str(caught.value)
    left = contents(out)
    assert "dataset.json" not in left
    for shard in {name.rsplit("/", 1)[0] for name in left if name.endswith("done.json")}:
        assert find_done(Store(str(out)), shard) is not None
    subprocess.run(["mount", "-o", "remount,size=16m", small_disk], check=True)
    run(out)
    run(tmp_path / "roomy")
    assert contents(out) == contents(tmp_path / "roomy")
