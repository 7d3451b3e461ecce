"""Stored outputs are read back exactly, combined only if they belong to the same clips, and averaged over windows."""

import dataclasses

import numpy as np
import pytest
import torch

from gblend.scoring.head_outputs import HeadOutputs, join_outputs, load_outputs, mean_over_views, save_outputs


def outputs(heads=("rgb", "fused"), *, clips: int = 5, seed: int = 0, classes: int = 3) -> HeadOutputs:
    rng = np.random.default_rng(seed)
    logits = rng.normal(size=(len(heads), clips, classes))
    counted = rng.random((len(heads), clips)) < 0.8
    log_probs = logits - np.log(np.exp(logits).sum(axis=2, keepdims=True))
    return HeadOutputs(
        heads=heads,
        log_probs=np.where(counted[:, :, None], log_probs, 0.0).astype(np.float32),
        counted=counted,
        labels=np.arange(clips) % classes,
        positions=np.arange(clips),
    )


def test_saved_outputs_are_read_back_exactly(tmp_path):
    written = {"heldout": outputs(clips=4), "val": outputs(clips=6, seed=1), "test.x": outputs(seed=2)}
    save_outputs(str(tmp_path / "predictions.npz"), {"": written})
    loaded = load_outputs(str(tmp_path / "predictions.npz"))
    assert list(loaded) == list(written)
    for split, outputs_of_split in written.items():
        assert loaded[split].heads == outputs_of_split.heads
        for part in ("log_probs", "counted", "labels", "positions"):
            left, right = getattr(loaded[split], part), getattr(outputs_of_split, part)
            assert left.dtype == right.dtype
            np.testing.assert_array_equal(left, right)


def test_files_and_joined_heads_name_what_was_never_trained(tmp_path):
    path = tmp_path / "predictions.npz"
    written = dataclasses.replace(outputs(), untrained=("rgb",))
    save_outputs(str(path), {"verb": {"val": written}, "noun": {"val": outputs()}})
    verb, noun = (load_outputs(path, task)["val"] for task in ("verb", "noun"))
    assert (verb.untrained, noun.untrained) == (("rgb",), ())
    assert join_outputs({"a": noun, "b": verb}).untrained == ("b/rgb",)


@pytest.mark.guarantee("no-code")
def test_nothing_is_unpickled_from_an_outputs_file(tmp_path):
    np.savez(tmp_path / "predictions.npz", **{"heads": np.array(["a"], dtype=object), "val.labels": np.zeros(1)})
    with pytest.raises(ValueError, match="allow_pickle=False"):
        load_outputs(str(tmp_path / "predictions.npz"))


def test_a_missing_file_is_a_readable_error(tmp_path):
    with pytest.raises(ValueError, match=r"predictions.npz does not exist; is the directory above it a finished run"):
        load_outputs(str(tmp_path / "predictions.npz"))


def test_joined_heads_keep_their_outputs_and_are_named_after_their_network():
    one, other = outputs(), outputs(("logmel",), seed=1)
    joined = join_outputs({"naive-s0": one, "uni-logmel-s0": other})
    assert joined.heads == ("naive-s0/rgb", "naive-s0/fused", "uni-logmel-s0/logmel")
    np.testing.assert_array_equal(joined.log_probs[:2], one.log_probs)
    np.testing.assert_array_equal(joined.log_probs[2:], other.log_probs)
    np.testing.assert_array_equal(joined.counted, np.concatenate([one.counted, other.counted]))


@pytest.mark.parametrize(
    "change",
    [
        {"labels": np.zeros(5, dtype=np.int64)},
        {"positions": np.arange(5)[::-1]},
        {"log_probs": np.zeros((2, 5, 4), dtype=np.float32)},
    ],
    ids=["labels", "positions", "classes"],
)
def test_outputs_for_different_clips_are_not_joined(change):
    with pytest.raises(
        ValueError, match="a and b predicted for different clips or classes; join runs of one comparison"
    ):
        join_outputs({"a": outputs(), "b": dataclasses.replace(outputs(), **change)})


def test_nothing_to_join_is_an_error():
    with pytest.raises(ValueError, match="no model to join"):
        join_outputs({})


def test_an_output_is_usable_if_counted_and_finite():
    one = outputs(clips=3)
    broken = one.log_probs.copy()
    broken[0, 1] = np.nan
    everywhere = dataclasses.replace(one, log_probs=broken, counted=np.array([[True, True, False], [True] * 3]))
    assert everywhere.usable().tolist() == [[True, False, False], [True, True, True]]


@pytest.mark.parametrize("several", [False, True])
@pytest.mark.parametrize("scale", [1.0, 30.0, 80.0])
def test_the_mean_of_one_view_is_that_view_to_the_bit(several, scale):
    logits = torch.randn(1, 50, 20, generator=torch.Generator().manual_seed(0)) * scale
    log_probs = (torch.nn.functional.logsigmoid(logits) if several else logits.log_softmax(dim=2)).numpy()
    np.testing.assert_array_equal(mean_over_views(log_probs, multilabel=several), log_probs[0])


def test_probabilities_are_averaged_for_softmax_and_sigmoid():
    logits = torch.randn(5, 7, 4, generator=torch.Generator().manual_seed(0), dtype=torch.float64)
    for several, log_probs in ((False, logits.log_softmax(dim=2)), (True, torch.nn.functional.logsigmoid(logits))):
        expected = log_probs.exp().mean(dim=0).numpy()
        np.testing.assert_allclose(np.exp(mean_over_views(log_probs.numpy(), multilabel=several)), expected, rtol=1e-12)


def test_the_mean_of_nearly_certain_labels_keeps_its_precision():
    unlikely = np.array([1e-20, 3e-20])  # of not having the label
    mean = mean_over_views(np.log1p(-unlikely)[:, None, None], multilabel=True)
    np.testing.assert_allclose(-np.expm1(mean), [[2e-20]], rtol=1e-12)


def test_the_mean_is_nan_if_a_view_is_nan():
    log_probs = np.log(np.array([[[0.5, 0.5]], [[np.nan, 0.5]]]))
    for several in (False, True):
        assert np.isnan(mean_over_views(log_probs, multilabel=several)).tolist() == [[True, False]]
