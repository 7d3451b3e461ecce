"""The forms of layers that a GPU gets have the values and gradients of PyTorch's layers, here in double precision."""

import pytest
import torch
import torch.nn.functional as F
from hypothesis import given, strategies as st

from gblend.networks import cuda_layers
from tests.support.cases import SEEDS, examples

SHAPES = st.tuples(st.integers(0, 2), st.integers(1, 3), st.integers(1, 4), st.integers(2, 11), st.integers(1, 11))


def feature_map(shape, seed):
    values = torch.randn(shape, dtype=torch.float64, generator=torch.Generator().manual_seed(seed))
    return values.to(memory_format=torch.channels_last_3d).requires_grad_()


def with_gradients(y, inputs):
    return y, torch.autograd.grad(y.sin().sum(), inputs)


@examples(40)
@given(shape=SHAPES, frames=st.sampled_from([1, 3]), seed=SEEDS)
def test_the_convolution_on_blocks_is_the_first_convolution(shape, frames, seed):
    x, weight = feature_map(shape, seed), feature_map((4, shape[1], frames, 7, 7), seed + 1)
    plain = F.conv3d(x, weight, stride=(1, 2, 2), padding=(frames // 2, 3, 3))
    fast = cuda_layers.conv_on_blocks(x, weight)
    assert fast.is_contiguous(memory_format=torch.channels_last_3d) or not len(x)
    torch.testing.assert_close(with_gradients(fast, (x, weight)), with_gradients(plain, (x, weight)))


@examples(20)
@given(shape=SHAPES, is_training=st.booleans(), seed=SEEDS)
def test_batch_norm_on_four_axes_is_that_on_five(shape, is_training, seed):
    x, found = feature_map(shape, seed), []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cuda_layers, "has_faster_form", lambda _: True)
        for kind in (torch.nn.BatchNorm3d, cuda_layers.BatchNorm3d):
            norm = kind(shape[1], dtype=torch.float64).train(is_training)
            y = norm(x)
            assert y._base is None, "autograd would copy the gradient for the ReLU"
            found.append((with_gradients(y.relu_(), (x, *norm.parameters())), norm.state_dict()))
    torch.testing.assert_close(*found)
