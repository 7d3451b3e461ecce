"""A tensor of Ray Data keeps its shape, whether or not Arrow knows its type."""

from contextlib import contextmanager, nullcontext

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import example, given, strategies as st
from ray.data.block import BlockAccessor

import gblend as gb
from gblend.pipelines.annotations.table_files import open_table
from tests.support.cases import examples
from tests.support.small_classifiers import HERE


@contextmanager
def unregistered(types):
    """Let Arrow forget some types, as in a process without Ray Data."""
    by_name = {each.extension_name: each for each in types if isinstance(each, pa.ExtensionType)}
    for name in by_name:
        pa.unregister_extension_type(name)
    try:
        yield
    finally:
        for each in by_name.values():
            pa.register_extension_type(each)


@examples(15)
@given(
    lengths=st.lists(st.lists(st.integers(1, 3), min_size=1, max_size=3), min_size=1, max_size=3),
    step=st.lists(st.integers(1, 4), min_size=1, max_size=2),
)
@example(lengths=[[7, 7], [5], [2, 3]], step=[11])
def test_the_parts_of_a_table_keep_their_tensors(tmp_path_factory, lengths, step):
    folder = tmp_path_factory.mktemp("tensors")
    random = np.random.default_rng(0)
    expected = []
    types = []
    for at, of_block in enumerate(lengths):
        tensors = [random.random((length, *step), np.float32) for length in of_block]
        block = BlockAccessor.batch_to_block({"pose": tensors})
        pq.write_table(block.take([None, *range(len(block))]), folder / f"{at}.parquet")
        expected += [None, *(tensor.tolist() for tensor in tensors)]
        types += block.schema.types
    for registry in (nullcontext(), unregistered(types)):
        with registry, open_table(str(folder)) as table:
            assert table.read_all(["pose"])["pose"].to_pylist() == expected


@pytest.mark.in_process
@pytest.mark.parametrize("shape", [(7, 11), (77,)], ids=["today", "flattened as in 0.9.0"])
def test_a_model_learns_from_tensors_and_predicts_them(tmp_path, shape):
    labels = np.arange(24) % 2
    pose = np.random.default_rng(0).normal(3 * labels[:, None, None], size=(24, 7, 11))
    block = BlockAccessor.batch_to_block({"id": np.arange(24), "label": labels, "pose": pose})
    table = tmp_path / "train.parquet"
    stored = BlockAccessor.batch_to_block({"id": np.arange(24), "label": labels, "pose": pose.reshape(24, *shape)})
    pq.write_table(stored, table)
    data = gb.preprocess(gb.Manifest.from_table(table, videos=table, val=0.2), out=tmp_path / "data")
    assert gb.ClipDataset(data, modalities=["pose"])[0]["inputs"]["pose"].shape == shape
    with gb.fit(data, "features", method="linear", out=tmp_path / "run", compute=HERE) as run:
        pq.write_table(block, table)
        for form in (table, block, block.to_pandas(), [{"pose": each} for each in pose]):
            predictions = run.predict(form)
            assert [int(each.label) for each in predictions] == labels.tolist()
            assert {"pose of shape (7, 11) was flattened" in each.note for each in predictions} == {shape == (77,)}
