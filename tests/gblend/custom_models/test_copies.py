"""Probes train whole copies of any model that can be copied, and never reach the original."""

import copy
import pickle
import threading
from functools import partial
from types import SimpleNamespace

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, IterableDataset

from gblend import InputError, OnlineBlend
from gblend.custom_models.copies import parameter_values
from tests.support.custom_loop import HELDOUT, TRAINING
from tests.support.plain_probes import (
    HEADS,
    Plain,
    assert_estimate,
    by_hand,
    cross_entropy,
    first_estimate,
    make_blend,
    train,
)

EQUAL = dict.fromkeys(HEADS, 1 / 3)


class Keeping(Plain):
    def forward(self, audio, image):
        self.features = self.audio(audio)
        self.nested = {"losses": [SimpleNamespace(balance=self.features.sum())]}
        return self.classify(self.features, self.image(image))


class Calling(Plain):
    """Computes the features of the image by a function that refers to this instance."""

    def __init__(self, encode, norm=nn.Identity):
        super().__init__(norm=norm)
        self.encode = lambda image: encode(self, image)

    def forward(self, audio, image):
        return self.classify(self.audio(audio), self.encode(image))


class Recording(Plain):
    def __init__(self, *, reads):
        super().__init__()
        self.reads, self.record = reads, {}
        self.image.register_forward_hook(lambda layer, inputs, output: self.record.update(image=output))

    def forward(self, audio, image):
        features = self.image(image)
        return self.classify(self.audio(audio), self.record["image"] if self.reads else features)


def trained(model):
    train(model, EQUAL)
    return model


def with_norm(apply):
    model = Plain()
    apply(model.audio[0])
    return model


def assert_untouched(model, before):
    torch.testing.assert_close(model.state_dict(), before, rtol=0, atol=0)
    assert not any(layer._forward_pre_hooks for layer in model.modules())
    assert not any(values.grad is not None or values._backward_hooks for values in model.parameters())


@pytest.mark.parametrize("branch", [None, lambda model, head: copy.deepcopy(model)])
def test_a_model_may_keep_tensors_of_its_last_step(branch):
    model = trained(Keeping())
    kept = model.features
    assert_estimate(first_estimate(model, branch=branch), by_hand(lambda: trained(Plain())))
    assert model.features is kept
    assert kept.grad_fn is not None


@pytest.mark.filterwarnings("ignore::FutureWarning")
@pytest.mark.parametrize("apply", [nn.utils.weight_norm, nn.utils.parametrizations.weight_norm], ids=["old", "new"])
def test_both_kinds_of_weight_norm_work(apply):
    assert_estimate(first_estimate(with_norm(apply)), by_hand(lambda: with_norm(apply)))


def test_a_shared_backbone_stays_shared_in_the_copies():
    def shared():
        model = Plain()
        backbone = nn.Linear(8, 8)
        model.audio.append(backbone)
        model.image.append(backbone)
        return model

    assert_estimate(first_estimate(shared()), by_hand(shared))


class Tied(Plain):
    """The head of the audio also uses a view of the weight of the image's head, which ``tie`` makes."""

    def __init__(self, tie, *, keeps):
        super().__init__()
        self.make = tie
        self.kept = tie(self.heads["image"].weight) if keeps else None

    def classify(self, audio, image):
        logits = super().classify(audio, image)
        view = self.make(self.heads["image"].weight) if self.kept is None else self.kept
        return {head: values + (audio[:, : len(view)] @ view) for head, values in logits.items()}


TIES = {
    "transposed": lambda weight: weight.t(),
    "a part": lambda weight: weight[:, 2:6].t(),
    "expanded": lambda weight: weight[1, 3:6].expand(8, 3),
    "detached": lambda weight: weight.detach().t(),
    "a frozen parameter": lambda weight: nn.Parameter(weight[:, 1:].t(), requires_grad=False),
}


@pytest.mark.parametrize("tie", TIES)
def test_a_view_of_a_parameter_follows_it_in_the_probes(tie):
    estimate = first_estimate(trained(Tied(TIES[tie], keeps=True)))
    assert_estimate(estimate, by_hand(lambda: trained(Tied(TIES[tie], keeps=False))))


def test_a_view_follows_its_parameter_in_the_branch_of_a_user():
    estimate = first_estimate(Tied(torch.t, keeps=True), branch=lambda model, head: copy.deepcopy(model))
    assert_estimate(estimate, by_hand(lambda: Tied(torch.t, keeps=False)))


def test_a_view_of_another_type_is_refused():
    model = Plain()
    model.phases = torch.view_as_complex(model.heads["image"].weight.view(-1, 2))
    with pytest.raises(InputError, match=r"keeps a view torch\.complex64 \(12,\) .* make this view in forward"):
        first_estimate(model)


class Offloaded(nn.Module):
    """Its layers are on the meta device, and get their values for each call."""

    def __init__(self, layers):
        super().__init__()
        self.stored = dict(layers.state_dict())
        self.layers = layers.to("meta")

    def forward(self, inputs):
        return torch.func.functional_call(self.layers, self.stored, inputs)


@pytest.mark.parametrize("name", ["audio", "image"], ids=["first parameter", "with BatchNorm"])
def test_a_frozen_encoder_may_be_offloaded(name):
    def frozen():
        model = Plain(norm=nn.BatchNorm1d)
        model.image.eval()
        getattr(model, name).requires_grad_(False)
        return model

    model = frozen()
    setattr(model, name, Offloaded(getattr(model, name)))
    assert_estimate(first_estimate(model), by_hand(frozen))


def test_a_large_frozen_parameter_is_not_kept_once_more():
    model = Plain()
    model.table = nn.Parameter(torch.zeros(1000, 1000), requires_grad=False)
    assert sum(kept.values.untyped_storage().nbytes() for kept in parameter_values(model)) < model.table.nbytes / 100


def test_a_probe_that_unfreezes_its_copy_counts_as_training():
    def train_probe(branch, probe):
        train(branch.requires_grad_(), probe.weights, probe.epochs)
        branch.requires_grad_(False)

    assert first_estimate(Plain().requires_grad_(False), train=train_probe) == first_estimate(Plain())


class ReturnsNothing(Plain):
    def train(self, mode=True):
        super().train(mode)


@pytest.mark.parametrize("branch", [None, lambda model, head: copy.deepcopy(model)])
@pytest.mark.parametrize("training", [False, True])
def test_an_override_of_train_may_return_nothing(training, branch):
    model = ReturnsNothing(norm=nn.BatchNorm1d)
    model.train(training)
    assert first_estimate(model, branch=branch) == first_estimate(Plain(norm=nn.BatchNorm1d))


class Rewinding(IterableDataset):
    """Goes on where the last reader stopped, and begins anew only after its last batch."""

    def __init__(self, samples):
        self.batches, self.at = list(DataLoader(samples, 20)), 0

    def __iter__(self):
        while self.at < len(self.batches):
            self.at += 1
            yield self.batches[self.at - 1]
        self.at = 0


@pytest.mark.parametrize("wrap", [lambda batches: batches, partial(DataLoader, batch_size=None)], ids=["own", "loader"])
def test_batches_may_rewind_only_at_their_end(wrap):
    batches = {"train_batches": wrap(Rewinding(TRAINING)), "valid_batches": wrap(Rewinding(HELDOUT))}
    assert_estimate(first_estimate(Recording(reads=False), **batches), by_hand())


def test_a_model_that_cannot_be_copied_is_refused():
    model = Plain()
    model.lock = threading.Lock()
    with pytest.raises(InputError, match=r"copy\.deepcopy fails for Plain"):
        first_estimate(model)


@pytest.mark.parametrize(
    ("encode", "message"),
    [
        (lambda model, image: model.image(image), "calls image of the original"),
        (lambda model, image: model.image.forward(image), r"calls image\.0 of the original"),
        (lambda model, image: image @ model.image[0].weight.T, r"a gradient for image\.0\.weight"),
    ],
)
def test_a_copy_that_uses_trainable_layers_of_the_original_is_refused(encode, message):
    model = Calling(encode)
    with pytest.raises(InputError, match=message):
        first_estimate(model)
    assert_untouched(model, Plain().state_dict())


def test_a_forward_that_calls_the_original_is_refused():
    model = Plain()
    with pytest.raises(InputError, match="calls forward of the original"):
        first_estimate(model, forward=lambda copied, batch: (model(*batch[:2]), batch[2]))


def test_a_frozen_layer_of_the_original_may_be_called_unless_its_buffers_change():
    def frozen(training):
        model = Calling(lambda model, image: model.image(image), nn.BatchNorm1d)
        model.image.requires_grad_(False).train(training)
        return model

    assert_estimate(first_estimate(frozen(False)), by_hand(lambda: frozen(False)))
    model = frozen(True)
    with pytest.raises(InputError, match=r"calls image\.1 of the original"):
        first_estimate(model)
    assert_untouched(model, frozen(True).state_dict())


def test_a_copy_that_changes_any_buffer_of_the_original_is_refused():
    model = Calling(lambda model, image: model.calls.add_(1).expand(len(image), 8))
    model.register_buffer("calls", torch.zeros(()))
    with pytest.raises(InputError, match="changes buffers of the original"):
        first_estimate(model)


@pytest.mark.parametrize("rows", [0, 7, 20], ids=["no record", "of another size", "of the same size"])
def test_a_copy_that_reads_what_its_hook_stores_in_the_original_is_refused(rows):
    model = Recording(reads=True)
    if rows:
        model(*HELDOUT[:rows][:2])
    with pytest.raises(InputError, match="stores its tensors in record of the original"):
        first_estimate(model)


def test_a_hook_that_only_records_is_allowed():
    assert_estimate(first_estimate(Recording(reads=False)), by_hand())


def compiled_in_place(model):
    model.compile(backend="eager")
    return model


@pytest.mark.parametrize(
    "wrap",
    [
        nn.DataParallel,
        pytest.param(lambda model: torch.compile(nn.DataParallel(model), backend="eager"), marks=pytest.mark.slow),
        pytest.param(lambda model: torch.compile(model, backend="eager", fullgraph=True), marks=pytest.mark.slow),
        pytest.param(compiled_in_place, marks=pytest.mark.slow),
    ],
    ids=["DataParallel", "both", "torch.compile", "model.compile"],
)
def test_a_wrapped_model_gets_the_entries_of_a_dict_that_it_takes(wrap):
    train_batches, valid_batches = (
        [{"audio": audio, "image": image, "labels": labels, "name": "clip"} for audio, image, labels in loader]
        for loader in (DataLoader(TRAINING, 16), DataLoader(HELDOUT, 30))
    )
    assert_estimate(first_estimate(wrap(Plain()), train_batches=train_batches, valid_batches=valid_batches), by_hand())


def test_probes_may_use_autocast_and_a_gradient_scaler():
    def in_bf16(branch, probe, scaler):
        optimizer = torch.optim.SGD(branch.parameters(), lr=0.2)
        for audio, image, labels in DataLoader(TRAINING, 16):
            optimizer.zero_grad()
            with torch.autocast("cpu"):
                loss = cross_entropy(branch(audio, image)[probe.head], labels).mean()
            scaler.scale(loss).backward()
            scaler.step(optimizer)
            scaler.update()

    scaled, plain = (  # A factor that is a power of two changes no bit.
        first_estimate(Plain(), train=lambda *given, on=on: in_bf16(*given, torch.amp.GradScaler("cpu", enabled=on)))
        for on in (True, False)
    )
    assert scaled == plain
    assert min(scaled.generalization) > 0


def test_a_probe_that_trains_nothing_is_named(lines):
    model = Plain()
    optimizer = torch.optim.SGD(model.parameters(), lr=0.2)
    estimate = first_estimate(model, train=lambda branch, probe: train(branch, probe.weights, optimizer=optimizer))
    assert "the probe of audio, image, fused changed no parameter" in estimate.warnings[0]
    assert estimate.warnings[0] in lines[0]


def test_a_frozen_head_is_only_named_and_a_fused_optimizer_counts_as_training():
    def train_probe(branch, probe):
        if probe.head != "image":
            train(branch, probe.weights, optimizer=torch.optim.Adam(branch.parameters(), fused=True))

    estimate = first_estimate(Plain(), train=train_probe)
    assert "the probe of image changed no parameter" in estimate.warnings[0]
    assert estimate.loss_weights["image"] == 0


def used_blend():
    blend, model = make_blend(), Plain()
    for epoch in range(4):
        blend.weights_at(epoch, model)
    return blend, model


def test_a_second_training_with_one_blend_is_refused_also_if_the_first_model_is_gone():
    blend = used_blend()[0]
    for _ in range(2):
        with pytest.raises(InputError, match="use a new OnlineBlend for each training"):
            blend.weights_at(0, Plain())


@pytest.mark.parametrize("is_frozen", [False, True])
def test_a_second_model_is_refused_although_it_shares_an_encoder(is_frozen):
    blend, first, second = make_blend(), Plain(), Plain()
    second.audio = first.audio.requires_grad_(not is_frozen)
    for epoch in range(4):
        blend.weights_at(epoch, first)
    with pytest.raises(InputError, match="use a new OnlineBlend for each training"):
        blend.weights_at(0, second)


@pytest.mark.parametrize(
    "ask",
    [
        lambda blend, model: blend.weights_at(0, model),
        lambda blend, model: blend.weights_at(0, nn.DataParallel(model)),
        lambda blend, model: blend.weights_at(0, model.requires_grad_(False)),
        lambda blend, model: blend.weights_at(0, nn.Sequential(model, nn.Linear(3, 3))),
        lambda blend, model: blend.weights_at(1, Plain()),
        lambda blend, model: (blend.load_state_dict(blend.state_dict()), blend.weights_at(0, Plain()))[1],
        lambda blend, model: (blend.estimates.clear(), blend.weights_at(0, Plain()))[1],
    ],
    ids=["same model", "wrapped", "frozen", "extended", "later epoch", "state loaded", "estimates cleared"],
)
def test_all_other_calls_accept_any_model(ask):
    blend, model = used_blend()
    first = blend.estimates[0].loss_weights
    assert ask(blend, model) == first


def test_a_used_blend_can_be_pickled():
    blend, _model = used_blend()
    blend.train = print
    again: OnlineBlend = pickle.loads(pickle.dumps(blend))
    assert again.estimates == blend.estimates
