"""The inputs that a run stores, and the datasets that it can be scored on."""

import json
from dataclasses import replace

import pytest

from gblend.data.run_dataset_info import RunDatasetInfo, require_compatible
from gblend.schemas import DatasetInfo, FeatureSpec, FlowSpec, LogmelSpec, RgbSpec, Task, TensorSpec

ACTION = Task(name="action", kind="single", classes=("a", "b"))
EVENT = Task(name="event", kind="multi", classes=("x", "y", "z"))
POSE = TensorSpec(shape=(4, 2), mean=(0.0, 1.0), sd=(1.0, 2.0), sha256="one")
INFO = DatasetInfo(
    tasks=(ACTION, EVENT), features=FeatureSpec(), shards=(), counts={}, present={}, versions={}, columns={"pose": POSE}
)
RUN = RunDatasetInfo.of(INFO, ("rgb", "logmel", "pose"))


def test_what_is_written_is_read_back():
    assert RunDatasetInfo.from_json(json.loads(json.dumps(RUN.to_json())), what="inputs.json") == RUN


def test_an_incomplete_file_is_named_in_the_error():
    values = {name: value for name, value in RUN.to_json().items() if name != "features"}
    with pytest.raises(ValueError, match=r"RUN/inputs\.json is not as this version writes it \(KeyError\('features'\)"):
        RunDatasetInfo.from_json(values, what="RUN/inputs.json")


def test_the_same_dataset_and_one_with_more_columns_fit():
    require_compatible(INFO, RUN, data="DATA")
    more = replace(INFO, columns={"pose": replace(POSE, mean=(3.0, 3.0), sha256="two"), "text": POSE})
    require_compatible(more, RUN, data="DATA")


def test_classes_may_be_others_and_in_another_order_as_they_are_matched_by_name():
    for classes in (("b", "a"), ("a",), ("x", "b", "c")):
        require_compatible(replace(INFO, tasks=(EVENT, replace(ACTION, classes=classes))), RUN, data="DATA")


def test_vectors_must_have_as_many_numbers_but_series_from_files_may_have_other_steps():
    def with_shape(*shape: int) -> DatasetInfo:
        values = (0.0,) * shape[-1]
        return replace(INFO, columns={"pose": TensorSpec(shape=shape, mean=values, sd=values, sha256="")})

    series, vector = (RunDatasetInfo.of(with_shape(*shape), ("pose",)) for shape in ((4, 2), (4,)))
    require_compatible(with_shape(9, 2), series, data="DATA")
    with pytest.raises(ValueError, match=r"pose is \[6\], the run was trained on \[4\]"):
        require_compatible(with_shape(6), vector, data="DATA")


def test_a_run_with_the_flow_of_an_earlier_release_names_the_flag_for_a_new_dataset():
    earlier = FeatureSpec(flow=FlowSpec(preset="fast"), format_version=9)
    run = RunDatasetInfo.of(replace(INFO, features=earlier), ("rgb", "flow"))
    with pytest.raises(ValueError, match=r"^preprocess with --flow\.preset fast into .* holds other flow"):
        require_compatible(INFO, run, data="DATA")
    require_compatible(replace(INFO, features=FeatureSpec(flow=FlowSpec(preset="fast"))), run, data="DATA")


@pytest.mark.parametrize(
    ("stored", "trained", "flags", "differences"),
    [
        ({}, {"algorithm": "tvl1"}, "--flow.algorithm tvl1", "flow.algorithm: dis there, tvl1 in the run"),
        (
            {"preset": "medium"},
            {"algorithm": "farneback", "stride": 2},
            "--flow.algorithm farneback --flow.stride 2",
            "flow.algorithm: dis there, farneback in the run; flow.stride: 1 there, 2 in the run",
        ),
        (
            {"algorithm": "raft", "raft_weights_sha256": "0" * 64},
            {"preset": "fast"},
            "--flow.algorithm dis --flow.preset fast",
            "flow.algorithm: raft there, dis in the run",
        ),
        ({"preset": "fast"}, {}, "--flow.preset auto", "flow.preset: fast there, auto in the run"),
        ({"downscale": 2}, {}, "--flow.downscale 1", "flow.downscale: 2 there, 1 in the run"),
    ],
)
def test_the_error_for_other_flow_begins_with_the_flags_and_names_no_value_that_follows_from_them(
    stored, trained, flags, differences
):
    run = RunDatasetInfo.of(replace(INFO, features=FeatureSpec(flow=FlowSpec(**trained))), ("rgb", "flow"))
    with pytest.raises(ValueError, match=f"^preprocess with {flags} into another directory") as caught:
        require_compatible(replace(INFO, features=FeatureSpec(flow=FlowSpec(**stored))), run, data="DATA")
    assert str(caught.value).endswith(f"DATA holds other flow than the run was trained on ({differences})")


def test_one_error_has_the_flags_of_all_modalities():
    run = RunDatasetInfo.of(INFO, ("rgb", "flow"))
    other = FeatureSpec(rgb=RgbSpec(fps=8.0), flow=FlowSpec(algorithm="tvl1"))
    with pytest.raises(ValueError, match=r"^preprocess with --rgb\.fps 15\.0 --flow\.algorithm dis .* rgb and flow"):
        require_compatible(replace(INFO, features=other), run, data="DATA")


def test_a_modality_that_the_run_does_not_read_may_differ():
    require_compatible(replace(INFO, features=FeatureSpec(flow=FlowSpec(bound_px=7.0))), RUN, data="DATA")


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        (
            {"tasks": (ACTION,)},
            r"has the tasks action \(single\), the run was trained on action \(single\), event",
        ),
        (
            {"tasks": (replace(ACTION, classes=("c", "d")), EVENT)},
            r"no class of task 'action' \(c, d\) is one that .* \(a, b\)",
        ),
        (
            {"tasks": (ACTION, replace(EVENT, name="noise"))},
            r"has the tasks action \(single\), noise \(multi\), the run",
        ),
        ({"features": FeatureSpec(rgb=RgbSpec(fps=8.0))}, r"other rgb .*\(rgb.fps: 8.0 there, 15.0 in the run\)"),
        ({"features": FeatureSpec(logmel=LogmelSpec(recipe="ast-128"))}, "other logmel .*logmel.mels: 128 there, 40"),
        ({"features": FeatureSpec(modalities=("rgb",))}, "has no modality 'logmel'; it holds rgb, pose"),
        ({"columns": {"pose": replace(POSE, shape=(5, 2))}}, r"pose is \[5, 2\], the run was trained on \[4, 2\]"),
        ({"columns": {}}, "has no modality 'pose'"),
    ],
)
def test_an_incompatible_dataset_is_refused_with_the_difference(changes, message):
    with pytest.raises(ValueError, match=message) as caught:
        require_compatible(replace(INFO, **changes), RUN, data="DATA")
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize(
    ("modality", "version", "is_noted"), [("rgb", 8, True), ("rgb", 9, False), ("logmel", 8, False)]
)
def test_another_tone_mapping_is_named_if_the_run_reads_frames(modality, version, is_noted, lines):
    run = replace(RUN, modalities=(modality,), features=replace(RUN.features, format_version=version))
    require_compatible(INFO, run, data="DATA")
    assert any("tone mapping of HDR: clip in the run, bt2390 now" in line for line in lines) == is_noted
