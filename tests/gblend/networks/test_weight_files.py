"""Checkpoints of other libraries give their tensors without running code, and other files get one line."""

import argparse
import collections
import io
import pickle
from pathlib import Path

import numpy as np
import pytest
import torch
from hypothesis import given, strategies as st

import gblend as gb
from gblend.networks.mmaction_config import parse_config
from gblend.networks.weight_files import WeightFile, parse_weight_file
from gblend.networks.weight_layouts import convert_layout

STATE = {"conv.weight": torch.arange(6.0).view(2, 3)}


class History:
    """Like mmengine's history buffer, it stores arrays and its own methods."""

    def __init__(self):
        self.values, self.methods = np.arange(3.0), {"mean": History.mean}

    def mean(self):
        return self.values.mean()


class ConfigDict(dict):
    pass


class Options(dict):
    pass


class Steps(list):
    pass


def touch(path: Path) -> None:
    path.touch()


class WritesFile:
    """Unpickling it in the usual way creates a file."""

    def __init__(self, path):
        self.path = path

    def __reduce__(self):
        return touch, (self.path,)


def saved(content, **options) -> bytes:
    torch.save(content, stream := io.BytesIO(), **options)
    return stream.getvalue()


def refusal(data: bytes) -> str:
    with pytest.raises(gb.InputError) as caught:
        parse_weight_file(data, path="FILE")
    assert str(caught.value).isprintable()
    return str(caught.value)


@pytest.mark.guarantee("no-code")
@pytest.mark.parametrize("is_zip", [True, False])
@pytest.mark.parametrize("key", ["state_dict", "model_state", "model"])
def test_objects_beside_the_state_dict_are_skipped_and_not_run(key, is_zip, tmp_path):
    content = {
        "meta": {"config": "a = 1", "best": np.float64(0.5), "version": torch.__version__},
        "message_hub": {"loss": History(), "counts": collections.defaultdict(list, a=[1])},
        "args": argparse.Namespace(rate=0.1),
        "cfg": ConfigDict(a=ConfigDict(b=1)),
        "meters": {History(): collections.deque([1.0, 2.0], maxlen=5), History(): Steps([1])},
        "hook": WritesFile(tmp_path / "ran"),
        key: STATE,
    }
    data, allowed = saved(content, _use_new_zipfile_serialization=is_zip), {*torch.serialization.get_safe_globals()}
    file = parse_weight_file(data, path="FILE")
    torch.testing.assert_close(file.state, STATE)
    assert file.mmaction_config == "a = 1"
    assert not (tmp_path / "ran").exists()
    assert {*torch.serialization.get_safe_globals()} == allowed


@pytest.mark.parametrize("is_zip", [True, False])
def test_a_whole_file_that_needs_its_code_is_not_called_damaged(is_zip):
    data = saved({"state_dict": STATE, "options": Options(a=1)}, _use_new_zipfile_serialization=is_zip)
    assert refusal(data).startswith("FILE cannot be read as weights without running code")


@pytest.mark.parametrize("protocol", [0, 2, 5])
def test_a_caffe2_pickle_is_named(protocol):
    data = pickle.dumps({"blobs": {"conv1_w": np.zeros((2, 3), np.float32)}}, protocol)
    assert refusal(data).startswith("FILE is a Caffe2 pickle")


@pytest.mark.parametrize("data", [b"", b"<html>blobs</html>", pickle.dumps({"a": np.zeros(2)}), saved(STATE)[:-40]])
def test_other_files_are_not_called_caffe2(data):
    assert refusal(data).startswith("FILE cannot be read as weights")


@pytest.mark.parametrize("content", [{}, {"epoch": 3}, {"state_dict": {"a": np.zeros(2)}}, torch.nn.Linear(1, 1)])
def test_a_file_without_a_state_dict_is_told_the_keys(content):
    assert "state_dict, model_state, model" in refusal(saved(content))


@given(st.booleans(), st.floats(0, 1, exclude_max=True))
def test_a_truncated_file_is_refused(is_zip, fraction):
    data = saved({"state_dict": STATE}, _use_new_zipfile_serialization=is_zip)
    assert "no whole file" in refusal(data[: int(len(data) * fraction)])


@pytest.mark.parametrize(
    ("name", "library"),
    [
        ("backbone.conv1.conv.conv_s.weight", "MMAction2"),
        ("blocks.1.res_blocks.0.branch2.conv_b.conv_xy.weight", "PyTorchVideo"),
    ],
)
def test_another_network_called_r2plus1d_is_refused(name, library):
    with pytest.raises(gb.InputError, match=f"of {library}, which is not gblend's"):
        convert_layout(WeightFile(state={name: torch.zeros(1)}), path="FILE")


@pytest.mark.parametrize(
    ("backbone", "difference"),
    [
        ("type='mmaction.ResNet', depth=50", None),
        ("type='ResNet3d', with_pool2=False", None),
        ("type='C2D'", "type='C2D'"),
        ("type='ResNet', style='caffe'", "style='caffe'"),
        ("type='ResNet3d', temporal_strides=[1, 2, 2, 2]", "with_pool2=True, temporal_strides=(1, 2, 2, 2)"),
    ],
)
def test_a_backbone_with_the_same_tensors_and_other_strides_gets_a_caveat(backbone, difference):
    config = f"model = dict(backbone=dict({backbone}), data_preprocessor=dict(mean=[1, 2, 3], std=[4, 5, 6]))"
    file = WeightFile(state={"conv1.conv.weight": torch.zeros(4, 3, 7, 7)}, mmaction_config=config)
    _, trained = convert_layout(file, path="FILE")
    assert [f"with {difference}, which" in caveat for caveat in trained.caveats] == ([True] if difference else [])


LITERALS = st.recursive(
    st.none() | st.booleans() | st.integers(0) | st.floats(1e-9, 1e9) | st.text(),
    lambda values: st.lists(values).map(tuple),
    max_leaves=6,
)


@given(LITERALS)
def test_a_configuration_has_the_values_that_python_gives_it(value):
    assert parse_config(f"model = dict(a=dict(b={value!r}))") == {"model": {"a": {"b": value}}}


@pytest.mark.parametrize("text", ["model = dict(", "\0", "import os", "a.b = 1"])
def test_text_without_variables_is_an_empty_configuration(text):
    assert parse_config(text) == {}
