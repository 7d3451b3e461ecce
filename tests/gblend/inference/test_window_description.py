"""Which steps the metadata of an ONNX file have. tests/properties/test_onnx_steps.py checks that they are true."""

from dataclasses import replace

import numpy as np
import pytest

from gblend.inference.export.encoder_description import describe_encoders
from gblend.inference.export.window_description import describe_windows
from gblend.schemas import TensorSpec
from gblend.schemas.embedding_source import EmbeddingSource
from tests.support.exported_runs import Moments, untrained_run
from tests.support.onnx_windows import file_probabilities
from tests.support.tiny import EVENT


def with_embedding(source):
    """Return a model of log-mel and an embedding, from clips of 2 s."""
    trained = untrained_run(("logmel",))
    trained.model.encoders["embedded"] = Moments(1)
    columns = {"embedded": TensorSpec(shape=(1,), mean=(0.0,), sd=(1.0,), sha256="")}
    inputs = replace(trained.inputs, columns=columns, encoders={"embedded": source}, clip_s=2.0, longest_clip_s=2.0)
    return replace(trained, inputs=inputs)


@pytest.mark.parametrize(
    ("method", "keys"),
    [("equal", ["frame_steps", "audio_steps"]), ("uni:rgb", ["frame_steps"]), ("uni:logmel", ["audio_steps"])],
)
def test_a_model_has_steps_for_what_it_reads(method, keys, lines):
    described = describe_windows(untrained_run(("rgb", "logmel"), method=method))
    assert [*described] == keys
    for steps in described.values():
        assert ("log-mel" in " ".join(steps).lower()) == ("audio_steps" in keys)
        assert ("stack" in " ".join(steps)) == (method == "equal")
    assert lines == []


def test_a_head_that_is_certain_leaves_the_stack_a_number():
    trained = untrained_run(("rgb", "logmel"), tasks=(EVENT,))
    of_windows = dict.fromkeys(trained.model.head_names, np.float32([[0, 0.5, 1]]))
    stack = file_probabilities(describe_windows(trained)["audio_steps"], of_windows)["stack"]
    assert stack == pytest.approx([0, 0.5, 1], abs=1e-7**0.35)  # The smallest factor of such a run.


def test_beside_embeddings_the_export_says_that_long_files_lack_steps(lines):
    trained = with_embedding(EmbeddingSource(encoder="mine:encode", weights_sha256="", fps=2.0))
    steps = describe_windows(trained)["audio_steps"]
    assert "These steps hold for files of up to 3 s. Those for longer files are missing." in steps
    (line,) = lines
    assert "the metadata lack the steps for files of more than 3 s" in line


def test_the_steps_of_an_extractor_have_its_log_mel_and_the_stack():
    trained = with_embedding(
        EmbeddingSource(encoder="mine:extract", weights_sha256="", fps=0.0, extracts_from="logmel")
    )
    steps = describe_encoders(trained)["embedded"]["steps"]
    of_model = describe_windows(trained)["audio_steps"]
    assert steps[:7] == of_model[:7]
    assert steps[6].endswith("Round the log-mel to float16.")
    assert any(step.startswith("For stack, the mean of the windows' probabilities is not") for step in steps)
