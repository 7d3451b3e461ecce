"""Every fusion is compared with its formula, for two and three modalities of different lengths."""

import itertools

import pytest
import torch
import torch.nn.functional as F
from torch import nn

from gblend.config import ModelConfig
from gblend.networks.fusion import LATE_FUSIONS, Concat, LowRank, MidConcat, NonLocalGate, SqueezeGate, Tokens
from gblend.networks.resnet3d import last_stages

SIZES = [(5, 3), (4, 6, 3)]


def features(dims: tuple[int, ...], batch: int = 4) -> list[torch.Tensor]:
    generator = torch.Generator().manual_seed(0)
    return [torch.randn(batch, dim, generator=generator, dtype=torch.float64) for dim in dims]


@pytest.mark.parametrize("dims", SIZES)
@pytest.mark.parametrize("name", LATE_FUSIONS)
def test_output_dim_is_the_length_of_the_output(name, dims):
    fusion = LATE_FUSIONS[name](dims, ModelConfig(fused_hidden=8)).double()
    assert fusion(features(dims)).shape == (4, fusion.output_dim)
    assert fusion.output_dim == (8 if name in ("lmf", "tokens") else sum(dims))


@pytest.mark.parametrize("dims", SIZES)
def test_concat_joins_vectors_in_order(dims):
    x = features(dims)
    assert Concat(dims)(x)[2].tolist() == [float(value) for vector in x for value in vector[2]]


@pytest.mark.parametrize("dims", SIZES)
@pytest.mark.parametrize("rank", [1, 3])
def test_low_rank_fusion_is_a_full_weight_tensor_applied_to_the_outer_product(dims, rank):
    """Compute the tensor element by element, for every combination of one entry of each [x; 1]."""
    fusion = LowRank(dims, output_dim=2, rank=rank).double()
    nn.init.normal_(fusion.bias)
    x = features(dims)
    extended = [torch.cat([values, torch.ones(len(values), 1, dtype=torch.float64)], dim=1) for values in x]
    expected = fusion.bias.detach().expand(4, 2).clone()
    for positions in itertools.product(*(range(dim + 1) for dim in dims)):
        outer = torch.ones(4, dtype=torch.float64)
        for values, position in zip(extended, positions, strict=True):
            outer = outer * values[:, position]
        weight = torch.zeros(2, dtype=torch.float64)
        for r in range(rank):
            term = torch.ones(2, dtype=torch.float64)
            for factor, position in zip(fusion.factors, positions, strict=True):
                term = term * factor[r, position].detach()
            weight = weight + term
        expected = expected + outer[:, None] * weight
    torch.testing.assert_close(fusion(x).detach(), expected)


@pytest.mark.parametrize("dims", [(50, 30), (40, 60, 30)])
def test_untrained_low_rank_fusion_keeps_the_variance_of_its_features(dims):
    torch.manual_seed(0)
    outputs = LowRank(dims, output_dim=400, rank=5)([torch.randn(300, dim) for dim in dims])
    assert float(outputs.detach().var()) == pytest.approx(1.0, rel=0.1)


@pytest.mark.parametrize("dims", SIZES)
def test_the_squeeze_gate_scales_each_channel_by_a_sigmoid_of_all(dims):
    fusion = SqueezeGate(dims, reduction=2).double()
    x = torch.cat(features(dims), dim=1)
    first, second = fusion.excite[0], fusion.excite[2]
    assert first.out_features == sum(dims) // 2
    hidden = (x @ first.weight.T + first.bias).clamp(min=0)
    gate = 1 / (1 + torch.exp(-(hidden @ second.weight.T + second.bias)))
    torch.testing.assert_close(fusion(features(dims)), x * gate)


@pytest.mark.parametrize("reduction", [1, 1000])
def test_a_gate_has_at_least_one_hidden_unit(reduction):
    assert SqueezeGate((2, 3), reduction=reduction)(features_float((2, 3))).shape == (4, 5)
    assert NonLocalGate((2, 3), reduction=reduction)(features_float((2, 3))).shape == (4, 5)


def features_float(dims: tuple[int, ...]) -> list[torch.Tensor]:
    return [x.float() for x in features(dims)]


@pytest.mark.parametrize("dims", SIZES)
def test_the_untrained_non_local_gate_is_a_concatenation(dims):
    x = features(dims)
    assert torch.equal(NonLocalGate(dims, reduction=2).double()(x), torch.cat(x, dim=1))


@pytest.mark.parametrize("dims", SIZES)
def test_the_non_local_gate_adds_what_each_modality_attends_to(dims):
    fusion = NonLocalGate(dims, reduction=2).double()
    for layer in fusion.out:
        nn.init.normal_(layer.weight)
    x = features(dims)
    q, k, v = (
        [layer(values) for layer, values in zip(part, x, strict=True)]
        for part in (fusion.query, fusion.key, fusion.value)
    )
    width = q[0].shape[1]
    assert width == max(dims) // 2
    expected = []
    for i in range(len(dims)):
        scores = torch.stack([(q[i] * k[j]).sum(dim=1) / width**0.5 for j in range(len(dims))])
        shares = scores.exp() / scores.exp().sum(dim=0)
        attended = sum(shares[j][:, None] * v[j] for j in range(len(dims)))
        expected.append(x[i] + attended @ fusion.out[i].weight.T)
    torch.testing.assert_close(fusion(x), torch.cat(expected, dim=1))


def test_permuting_the_modalities_permutes_the_output_of_the_gate():
    """The layers are permuted in the same way, so no modality may be special."""
    fusion = NonLocalGate((4, 4, 4), reduction=2).double()
    for layer in fusion.out:
        nn.init.normal_(layer.weight)
    x, order = features((4, 4, 4)), [2, 0, 1]
    permuted_fusion = NonLocalGate((4, 4, 4), reduction=2).double()
    for name in ("query", "key", "value", "out"):
        for i, source in enumerate(order):
            getattr(permuted_fusion, name)[i].load_state_dict(getattr(fusion, name)[source].state_dict())
    outputs = permuted_fusion([x[i] for i in order]).split(4, dim=1)
    for i, source in enumerate(order):
        torch.testing.assert_close(outputs[i], fusion(x).split(4, dim=1)[source])


def test_tokens_are_those_of_pytorchs_transformer():
    fusion = Tokens((5, 3), output_dim=8, layers=2, heads=2).double()
    embedded = [layer(x) for layer, x in zip(fusion.embed, features((5, 3)), strict=True)]
    tokens = torch.stack([fusion.reader.expand(4, 8), *embedded], dim=1)
    for block in fusion.blocks:
        expected = nn.TransformerEncoderLayer(
            8, 2, 16, dropout=0.0, activation="gelu", batch_first=True, norm_first=True, dtype=torch.float64
        )
        pairs = {
            "self_attn.in_proj": block.query_key_value,
            "self_attn.out_proj.": block.out,
            "linear1.": block.hidden[0],
            "linear2.": block.hidden[2],
            "norm1.": block.attention_norm,
            "norm2.": block.hidden_norm,
        }
        state = {
            f"{name}{'' if name.endswith('.') else '_'}{part}": getattr(layer, part)
            for name, layer in pairs.items()
            for part in ("weight", "bias")
        }
        expected.load_state_dict(state)
        tokens = expected(tokens)
    torch.testing.assert_close(fusion(features((5, 3))), fusion.norm(tokens[:, 0]))


@pytest.mark.parametrize("norm_width", [0, 4])
def test_the_token_of_an_absent_modality_is_not_read(norm_width):
    """The output is that of a model without this modality."""
    fusion = Tokens((5, 3, 4), output_dim=8, layers=2, heads=2, norm_width=norm_width).double()
    x = features((5, 3, 4))
    fewer = Tokens((5, 4), output_dim=8, layers=2, heads=2, norm_width=norm_width).double()
    state = {name.replace("embed.2", "embed.1"): v for name, v in fusion.state_dict().items() if "embed.1" not in name}
    fewer.load_state_dict(state)
    torch.testing.assert_close(fusion([x[0], torch.zeros_like(x[1]), x[2]]), fewer([x[0], x[2]]))
    assert fusion([torch.zeros_like(values) for values in x]).isfinite().all()


def mid(inputs: int) -> MidConcat:
    return MidConcat(last_stages(ModelConfig(visual_width=4), inputs=inputs, first=1)).eval()


def test_audio_is_aligned_in_time_and_repeated_over_the_frame():
    fusion = mid(3)
    seen = []
    fusion.stages.register_forward_pre_hook(lambda module, args: seen.append(args[0]))
    frame, audio = torch.randn(2, 2, 3, 4, 5), torch.randn(2, 1, 6, 7)
    with torch.no_grad():
        fusion([frame, audio])
    steps = audio.mean(dim=3).reshape(2, 1, 3, 2).mean(dim=3)  # two steps of audio for each of the frame
    assert torch.equal(seen[0][:, :2], frame)
    for row, column in itertools.product(range(4), range(5)):
        torch.testing.assert_close(seen[0][:, 2:, :, row, column], steps)


def test_feature_maps_are_resized_to_the_first():
    fusion = mid(4)
    seen = []
    fusion.stages.register_forward_pre_hook(lambda module, args: seen.append(args[0]))
    first, second = torch.randn(2, 2, 2, 4, 4), torch.randn(2, 2, 4, 8, 8)
    with torch.no_grad():
        fusion([first, second])
    torch.testing.assert_close(seen[0][:, 2:], F.avg_pool3d(second, 2))
