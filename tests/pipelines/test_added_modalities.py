"""Modalities that are added to a finished dataset: as if made at once, and the rest of the dataset stays as it is."""

import shutil
from dataclasses import replace

import numpy as np
import pyarrow as pa
import pytest

from gblend.pipelines import dataset as dataset_module, engines
from gblend.pipelines.dataset import ChangedDatasetError, PreprocessConfig, ShardError, preprocess, preview
from gblend.pipelines.manifest import CheckedManifest, read_manifest
from gblend.pipelines.shards.dataset_plan import DatasetPlan
from gblend.pipelines.shards.found_shards import find_shards
from gblend.pipelines.shards.plan import ShardPlan
from gblend.schemas.features import MODALITIES, FeatureSpec, FlowSpec, RgbSpec
from gblend.schemas.layout import DatasetInfo
from gblend.storage.files import Store
from tests.support.small_jobs import FEATURES, GOOD, config, contents, files_below, run

pytestmark = pytest.mark.slow


def test_modalities_added_later_give_the_dataset_that_making_all_at_once_gives(one_process, videos, tmp_path):
    names = [*GOOD[:5], "mute.mkv", "sound.mkv", *GOOD[5:]]
    (tmp_path / "once").mkdir()
    run(config(videos, tmp_path / "once", names))
    for modalities in (("rgb",), ("logmel",), ("flow",)):
        run(config(videos, tmp_path, names, features=replace(FEATURES, modalities=modalities)))
    assert contents(tmp_path / "data") == contents(tmp_path / "once/data")


def test_adding_a_modality_leaves_the_other_files_and_the_readable_dataset_alone(one_process, videos, tmp_path):
    run(config(videos, tmp_path, GOOD, features=replace(FEATURES, modalities=("rgb", "logmel"))))
    before = {name: path.stat().st_mtime_ns for name, path in files_below(tmp_path / "data").items()}
    seen = []

    def look(line):
        seen.append((tmp_path / "data/dataset.json").exists())

    summary = preprocess(config(videos, tmp_path, GOOD, features=replace(FEATURES, modalities=("flow",))), say=look)
    assert all(seen)
    assert summary.present == dict.fromkeys(MODALITIES, len(GOOD))
    after = {name: path.stat().st_mtime_ns for name, path in files_below(tmp_path / "data").items()}
    changed = {name for name in after if after[name] != before.get(name)}
    expected = {"flow.arrow", "flow.index", "done.json", "dataset.json", "index.parquet"}
    assert {name.rsplit("/", 1)[-1] for name in changed} == expected


def test_a_modality_that_is_not_asked_for_stays_with_the_settings_it_has(one_process, videos, tmp_path):
    raw = replace(FEATURES, rgb=replace(FEATURES.rgb, codec="raw"), modalities=("rgb",))
    run(config(videos, tmp_path, GOOD, features=raw))
    run(config(videos, tmp_path, GOOD, features=replace(FEATURES, modalities=("logmel",))))
    info = DatasetInfo.loads((tmp_path / "data/dataset.json").read_text(), what="x")
    assert info.features.modalities == ("rgb", "logmel")
    assert info.features.rgb.codec == "raw"


def test_other_sampling_is_refused_for_a_modality_added_later(one_process, videos, tmp_path):
    run(config(videos, tmp_path, GOOD, features=replace(FEATURES, modalities=("rgb",))))
    other = FeatureSpec(rgb=RgbSpec(fps=5.0, fixed_size_px=(48, 64)), modalities=("flow",))
    with pytest.raises(ChangedDatasetError, match=r"rgb\.fps: 10\.0 there, 5\.0 now.*repeat the settings"):
        run(config(videos, tmp_path, GOOD, features=other))


@pytest.mark.parametrize("known", [False, True])
def test_a_clip_that_fails_when_flow_is_added_later_fails_as_in_one_step_unless_readers_know_the_shard(
    one_process, videos, tmp_path, known
):
    own = shutil.copytree(videos, tmp_path / "videos")
    settings = config(own, tmp_path, GOOD[:3])
    rows = read_manifest(settings.manifest).table
    task = engines.ShardTask(name="train/00000", rows=rows, in_dataset=known)
    first = replace(settings, features=replace(FEATURES, modalities=("rgb", "logmel")))
    engines.write_task(task, first)
    (own / GOOD[1]).write_bytes(b"no video")
    if known:
        with pytest.raises(ShardError, match="put its file back, or take the clip out of the manifest"):
            engines.write_task(task, settings)
    else:
        assert engines.write_task(task, settings).ledger["status"].to_pylist() == ["ok", "failed", "ok"]


def test_only_what_shards_lack_is_estimated(one_process, videos, tmp_path):
    run(config(videos, tmp_path, GOOD, features=replace(FEATURES, modalities=("rgb", "flow"))))
    before = contents(tmp_path / "data")
    estimate, _ = preview(config(videos, tmp_path, GOOD))
    assert estimate.clips == len(GOOD)
    assert contents(tmp_path / "data") == before
    run(config(videos, tmp_path, GOOD))
    added = sum(path.stat().st_size for path in (tmp_path / "data").rglob("logmel.arrow"))
    assert estimate.size_bytes.high < 5 * added


def test_network_flow_that_a_dataset_holds_is_prepared_before_a_shard_lacks_it(monkeypatch, tmp_path):
    weighed = []
    monkeypatch.setattr("gblend.pipelines.features.flow.resolve_flow_spec", lambda spec: weighed.append(spec) or spec)
    raft = FeatureSpec(flow=FlowSpec(algorithm="raft", raft_weights_sha256="0" * 64))
    plan = ShardPlan(name="train/00000", split="train", positions=np.arange(1))
    before = DatasetPlan(
        config=PreprocessConfig(manifest="m", videos="v", out=str(tmp_path)),
        manifest=CheckedManifest(table=pa.table({}), tasks=()),
        store=Store(str(tmp_path)),
        features=raft,
        info=None,
        shards=[plan],
        unused=[],
        found=find_shards(Store(str(tmp_path)), None),
    )
    dataset_module._resolve_features(before)
    assert weighed == [raft.flow]
