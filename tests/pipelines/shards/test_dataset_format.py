"""A dataset keeps the format it was made in, whatever is added to it."""

import json
from dataclasses import replace

import pytest

from gblend.data.clip_index import read_index
from gblend.data.fingerprints import fingerprints
from gblend.pipelines.build_manifest import build_manifest
from gblend.pipelines.manifest import CheckedManifest
from gblend.pipelines.settings import PreprocessConfig
from gblend.pipelines.shards.dataset_plan import ChangedDatasetError, plan_dataset
from gblend.pipelines.shards.plan import plan_shards
from gblend.pipelines.shards.write_shard import write_shard
from gblend.schemas.features import FORMAT_VERSION, MODALITIES, FeatureSpec, FlowSpec, RgbSpec
from gblend.schemas.layout import DatasetInfo
from gblend.schemas.task import decode_tasks
from gblend.storage.dataset_files import find_done, read_dataset_info
from gblend.storage.files import Store
from tests.support.media import ordinary_clip
from tests.support.paths import SHARED
from tests.support.text_tables import parse_table

NEW = FeatureSpec(rgb=RgbSpec(fps=10.0, fixed_size_px=(48, 64)))
OLD = replace(NEW, flow=FlowSpec(preset="fast"), format_version=3)
STORED = SHARED / "compat" / "stored" / "data"


@pytest.fixture
def manifest(tmp_path):
    names = [ordinary_clip(tmp_path / "videos" / f"{i}.mp4", seconds=0.4).name for i in range(2)]
    text = "path,split,label\n" + "".join(f"{name},train,x\n" for name in names)
    table = build_manifest(parse_table(text, what="x"), files=names)[0]
    return CheckedManifest(table=table, tasks=decode_tasks(table.schema.metadata, what="x"))


def config(folder, features, **changes):
    paths = {"manifest": "", "out": str(folder / "data"), "videos": str(folder / "videos")}
    return PreprocessConfig(features=features, clips_per_shard=1, **paths, **changes)


def write(manifest, settings, shards=(0, 1)):
    """Write some of the two shards of a dataset."""
    for plan in [plan_shards(manifest, clips_per_shard=1)[i] for i in shards]:
        write_shard(plan.name, manifest.table.take(plan.positions), settings)


def scan(manifest, settings):
    """Return what a job with these settings finds in the dataset."""
    return plan_dataset(manifest, settings)


def test_a_job_adopts_the_format_of_a_dataset(manifest, tmp_path):
    write(manifest, config(tmp_path, OLD))
    same = scan(manifest, config(tmp_path, NEW))
    assert same.features == OLD
    assert [plan.work for plan in same.shards] == ["keep", "keep"]


def test_a_modality_that_is_added_has_the_format_of_the_dataset(manifest, tmp_path):
    write(manifest, config(tmp_path, replace(OLD, modalities=("rgb",))))
    more = scan(manifest, config(tmp_path, NEW))
    assert [plan.work for plan in more.shards] == ["extend", "extend"]
    write(manifest, config(tmp_path, more.features))
    done = find_done(Store(str(tmp_path / "data")), "train/00000")
    assert {done.specs[name]["format_version"] for name in MODALITIES} == {3}


def test_redo_makes_a_dataset_again_in_the_present_format(manifest, tmp_path):
    write(manifest, config(tmp_path, OLD))
    again = scan(manifest, config(tmp_path, NEW, on_change="redo"))
    assert again.features.format_version == FORMAT_VERSION
    assert [plan.work for plan in again.shards] == ["write", "write"]


def test_redo_does_not_decode_a_dataset_of_format_5_again(manifest, tmp_path):
    write(manifest, config(tmp_path, replace(OLD, format_version=5)))
    assert [plan.work for plan in scan(manifest, config(tmp_path, NEW, on_change="redo")).shards] == ["keep", "keep"]


def test_a_dataset_that_was_replaced_only_in_part_is_refused(manifest, tmp_path):
    write(manifest, config(tmp_path, OLD))
    write(manifest, config(tmp_path, NEW), shards=[0])
    with pytest.raises(ChangedDatasetError, match=r"train/00001: format_version: 3 there, 10 now; .*--on-change redo"):
        scan(manifest, config(tmp_path, NEW))


@pytest.mark.skipif(not STORED.is_dir(), reason=f"no stored dataset at {STORED}")
def test_a_run_of_release_0_1_0_recognises_its_data():
    info = read_dataset_info(str(STORED))
    splits = [read_index(str(STORED), info, split, info.features.modalities) for split in ("train", "val", "test")]
    run = json.loads((STORED.parent / "runs" / "naive" / "config.json").read_text())
    assert fingerprints([info.features], splits) == [run["data_fingerprint"]]


@pytest.mark.skipif(not STORED.is_dir(), reason=f"no stored dataset at {STORED}")
def test_a_dataset_of_release_0_1_0_is_read_and_written_as_it_was():
    text = (STORED / "dataset.json").read_text()
    info = DatasetInfo.loads(text, what="x")
    assert (info.format_version, info.features.format_version) == (3, 3)
    assert json.loads(info.dumps()) == json.loads(text)
    done = json.loads((STORED / info.shards[0].name / "done.json").read_text())
    assert {name: info.features.fingerprint(name) for name in MODALITIES}.items() <= done["fingerprints"].items()
    assert info.columns["colour"].fingerprint() == done["fingerprints"]["colour"]
