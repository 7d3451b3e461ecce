"""A run ends with the parameters of a plain PyTorch loop with its settings, and blends by the documented formulas."""

import itertools
import math
import random
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from hypothesis import given, strategies as st

import gblend as gb
from gblend.networks.make_model import make_model
from gblend.schedule import encoder_rate_factors
from tests.support.cases import case_seed, choices
from tests.support.setting_setups import TINY, Setup, Trials, classes_of, features_of, write_features
from tests.support.trained_runs import estimates_of, history_of

pytestmark = [pytest.mark.in_process, pytest.mark.slow]

CLIPS, EPOCHS, STEPS = 48, 3, 2
HEADS = ("a", "b", "fused")


@pytest.fixture(scope="module")
def trials(tmp_path_factory):
    return Trials(tmp_path_factory.mktemp("training"))


OPTIMIZERS = {
    "sgd": lambda groups, optim: torch.optim.SGD(
        groups, momentum=0.9 if optim.momentum is None else optim.momentum, weight_decay=optim.weight_decay
    ),
    "adam": lambda groups, optim: torch.optim.Adam(groups, weight_decay=optim.weight_decay),
    "adamw": lambda groups, optim: torch.optim.AdamW(groups, weight_decay=optim.weight_decay),
    "adagrad": lambda groups, optim: torch.optim.Adagrad(groups, weight_decay=optim.weight_decay),
}

OPTIONS = [
    [{}, {"optim.warmup_epochs": 0.75}, {"later": ["2 optim.learning_rate 0.07"]}],
    [{}, {"optim.clip_norm": 0.05}],
    [{}, {"loss.label_smoothing": 0.2}],
    [{}, {"loss.class_weights": "balanced"}, {"loss.class_weights": (1.0, 4.0, 2.0)}],
    [{}, {"micro_batches": 3}],
    [
        {},
        {"blend.scale": "heads"},
        {"blend.fixed_weights": (0.2, 0.8, 0.5)},
        {"blend.fixed_weights": (0.6, 0.15, 1.0), "blend.encoder_rates": "weighted"},
    ],
    [{"data": "features"}, {"data": "multi-label"}, {"data": "multi-label", "loss.multi_label": "mean"}],
]
"""A case has one entry of each list."""


def optimizer_cases() -> list[dict]:
    """Return every optimizer with every schedule. Each list of `OPTIONS` is dealt out evenly among them."""
    pairs = [*itertools.product(choices(gb.OptimConfig, "name"), choices(gb.OptimConfig, "schedule"))]
    rng = random.Random(case_seed())
    cases = [
        {"optim.name": name, "optim.schedule": schedule, "optim.milestones": (1, 2.5) if schedule == "step" else ()}
        | ({"optim.momentum": {"step": 0.5, "cosine": 0.0}.get(schedule)} if name == "sgd" else {})
        for name, schedule in pairs
    ]
    for options in OPTIONS:
        for case, at in zip(cases, rng.sample(range(len(cases)), len(cases)), strict=True):
            case |= options[at % len(options)]
    return [*cases, {"data": "features", "loss.callable": "tests.support.setting_setups:squared_error"}]


def rate_at(epoch: float, config: gb.TrainConfig) -> float:
    optim = config.optim
    peak = 0.07 if config.later and epoch >= 2 else optim.learning_rate
    if epoch < optim.warmup_epochs:
        return peak * epoch / optim.warmup_epochs
    progress = (epoch - optim.warmup_epochs) / (EPOCHS - optim.warmup_epochs)
    factors = {
        "constant": 1.0,
        "cosine": (1 + math.cos(math.pi * progress)) / 2,
        "step": 0.1 ** sum(epoch >= milestone for milestone in optim.milestones),
    }
    return peak * factors[optim.schedule]


def loss_of(logits: torch.Tensor, labels: torch.Tensor, loss: gb.LossConfig) -> torch.Tensor:
    targets = labels if labels.ndim == 2 else F.one_hot(labels).float()
    if loss.callable:
        return (logits.sigmoid() - targets).square().sum(dim=1).mean()
    by_name = {"equal": torch.ones(3), "balanced": 1 / targets.sum(dim=0)}
    weights = by_name[loss.class_weights] if isinstance(loss.class_weights, str) else torch.tensor(loss.class_weights)
    if labels.ndim == 1:
        return F.cross_entropy(logits, labels, weight=weights, label_smoothing=loss.label_smoothing)
    smoothed = targets * (1 - loss.label_smoothing) + loss.label_smoothing / 2
    mean = F.binary_cross_entropy_with_logits(logits, smoothed, weight=weights / weights.mean())
    return 3 * mean if loss.multi_label == "sum" else mean


def plain_training(config: gb.TrainConfig, *, is_multi_label: bool) -> dict[str, torch.Tensor]:
    """Train on all clips at once, so that their order does not matter. Only the initial parameters are gblend's."""
    stored = {name: torch.from_numpy(values[:CLIPS]) for name, values in features_of(72).items()}
    inputs = {name: (x - x.mean(dim=0)) / x.std(dim=0, correction=0) for name, x in stored.items()}
    labels = torch.from_numpy(classes_of(CLIPS))
    model = make_model(("a", "b"), 3, config.model, seed=0, shapes={"a": (4,), "b": (12,)})
    parameters, limit = dict(model.named_parameters()), config.optim.clip_norm
    if is_multi_label:
        labels = F.one_hot(labels).float()
        labels[::4, 2] = 1.0
    if is_multi_label and config.loss.multi_label == "sum":
        limit = limit or (5.0 if config.optim.name == "sgd" else None)
        for head in model.heads.values():
            [*head.parameters()][-1].data = ((labels.sum(dim=0) + 1) / (CLIPS + 2)).logit()
    weights = config.blend.fixed_weights or [1.0 if config.blend.scale == "heads" else 1 / 3] * 3
    is_weighted = config.blend.encoder_rates == "weighted"
    factors = [*(weight / max(weights[:2]) if is_weighted else 1.0 for weight in weights[:2]), 1.0]
    groups = [{"params": part.parameters()} for part in (model.encoders["a"], model.encoders["b"], model.heads)]
    optimizer = OPTIMIZERS[config.optim.name](groups, config.optim)

    def linear(x: torch.Tensor, layer: str) -> torch.Tensor:
        return F.linear(x, parameters[f"{layer}.weight"], parameters[f"{layer}.bias"])

    for step in range(EPOCHS * STEPS):
        a, b = (F.gelu(linear(inputs[name], f"encoders.{name}.layers.1")) for name in "ab")
        hidden = F.relu(linear(torch.cat([a, b], dim=1), "heads.fused.1"))
        logits = linear(a, "heads.a"), linear(b, "heads.b"), linear(hidden, "heads.fused.3")
        optimizer.zero_grad()
        sum(w * loss_of(each, labels, config.loss) for w, each in zip(weights, logits, strict=True)).backward()
        if limit:
            torch.nn.utils.clip_grad_norm_(parameters.values(), limit)
        for group, factor in zip(optimizer.param_groups, factors, strict=True):
            group["lr"] = factor * rate_at(step / STEPS, config)
        optimizer.step()
    return {name: values.detach() for name, values in parameters.items()}


@pytest.mark.parametrize("case", optimizer_cases(), ids=lambda case: " ".join(map(str, case.values())))
def test_a_run_has_the_parameters_of_a_plain_loop(case, trials):
    settings = {"modalities": ("a", "b"), "epochs": EPOCHS, "min_epoch_steps": STEPS, "batch_size": CLIPS}
    settings |= {"model": {"tensor_encoder": "mlp", "fused_layers": 1}, "optim.weight_decay": 0.05}
    settings |= {"optim.learning_rate": 0.03} | case
    data, method = settings.pop("data"), "fixed" if "blend.fixed_weights" in case else "equal"
    setup = Setup(data=data, method=method, settings=settings)
    trained = torch.load(f"{trials.fit(setup, {}).path}/checkpoint.pt")
    expected = plain_training(trials.config(setup, {}), is_multi_label=data == "multi-label")
    # A thousandth of one step of Adam, which magnifies the rounding of a small gradient.
    torch.testing.assert_close({name: trained[name] for name in expected}, expected, atol=3e-5, rtol=0)


def blended(record, blend: gb.BlendConfig, previous: np.ndarray | None) -> np.ndarray:
    """Return the weights of docs/method.md for the losses of an estimate."""
    gain = np.subtract(record.start_valid, record.end_valid)
    gap = np.subtract(record.end_valid, record.end_train) - np.subtract(record.start_valid, record.start_train)
    gain -= np.array(record.generalization_se) * (blend.generalization_discount == "standard-error")
    square = np.maximum(gap**2, np.square(record.overfitting_se) * (blend.overfitting_floor == "standard-error"))
    scores = gain.clip(min=0) / square.clip(min=1e-24) if (gain > 0).any() else np.ones(3)
    shrinkage = record.shrinkage if blend.shrinkage == "noise" else blend.shrinkage
    weights = (1 - shrinkage) * scores / scores.sum() + shrinkage / 3
    if previous is not None:
        weights = (1 - blend.smoothing) * weights + blend.smoothing * previous
    while (excess := (weights - blend.weight_cap).clip(min=0).sum()) > 1e-12:
        is_below = weights < blend.weight_cap
        weights = np.where(is_below, weights + excess / is_below.sum(), blend.weight_cap)
    if weights[2] < blend.floor:
        weights = np.append(weights[:2] * (1 - blend.floor) / weights[:2].sum(), blend.floor)
    return weights


@pytest.mark.parametrize(
    ("method", "rules"),
    [
        ("tracked", {"shrinkage": 0.2, "smoothing": 0.3, "scale": "heads", "track_since": "start"}),
        ("tracked", {"fused_floor": 0.7, "overfitting_floor": "standard-error", "measure": "accuracy"}),
        ("online", {"weight_cap": 0.4, "probe_epochs": 1}),
        ("online", {"generalization_discount": "standard-error", "staleness": 1}),
    ],
    ids=lambda value: value if isinstance(value, str) else " ".join(value),
)
def test_loss_weights_follow_from_the_losses_by_the_rules(method, rules, trials):
    settings = {"modalities": ("a", "b"), "epochs": 6, "blend": {"first_epochs": 3, "next_epochs": 2, **rules}}
    setup = Setup(method=method, settings=settings)
    run, blend = Path(trials.fit(setup, {}).path), trials.config(setup, {}).blend
    history, records, previous = history_of(run), estimates_of(run), None
    assert [record.epoch for record in records] == ([0, 3, 5] if method == "online" else [3, 5])

    def measured(epoch: int, part: str) -> list[float]:
        scores = [getattr(history[epoch], part)[head] for head in HEADS]
        return [score.loss_nats if blend.measure == "loss" else 1 - score.metrics["accuracy"] for score in scores]

    for record in records:
        before = {0: 0, 3: 0, 5: 3}[record.epoch]
        if method == "tracked":
            start = 0 if blend.track_since == "start" else before
            assert record.end_valid == pytest.approx(measured(record.epoch, "heldout"), abs=1e-5)
            assert record.end_train == pytest.approx(measured(record.epoch, "train"), abs=1e-5)
        else:
            start = before if blend.staleness else record.epoch
            assert record.probe_epochs == (blend.probe_epochs or {0: 3, 3: 2, 5: 1}[start])
        assert record.start_valid == pytest.approx(measured(start, "heldout"), abs=1e-5)
        assert record.start_train == pytest.approx(measured(start, "train"), abs=1e-5)
        previous = blended(record, blend, previous)
        trained_with = [history[record.epoch + 1].weights[head] for head in HEADS]
        assert trained_with == pytest.approx(previous * (3 if blend.scale == "heads" else 1), abs=1e-5)


BATCHES = []


class Watch(gb.StepHook):
    def before_forward(self, model, batch):
        BATCHES.append(batch)


class Watched(gb.Method):
    """Equal weights. `BATCHES` gets what the model trains on."""

    takes_soft_labels = True

    def step_hooks(self, model, config, runs):
        BATCHES.clear()
        return [Watch()]


def batches_of(data: str, out, settings: dict) -> list:
    config = TINY.with_settings({"modalities": ("a", "b"), **settings})
    gb.fit(data, config, method=Watched, out=out, compute=gb.ComputeConfig(in_process=True))
    return BATCHES


@pytest.mark.parametrize("alpha", [0.2, 2.0])
def test_mixup_gives_inputs_and_labels_one_partner_and_one_weight_from_its_distribution(alpha, tmp_path):
    features = {"a": np.eye(CLIPS + 6, CLIPS, dtype=np.float32), "b": features_of(CLIPS + 6)["b"]}
    data = write_features(tmp_path / "data", splits={"train": CLIPS, "val": 6}, features=features)
    a, b = (features[name][:CLIPS] for name in "ab")
    own = []
    for batch in batches_of(data, tmp_path / "run", {"input.mixup_alpha": alpha, "min_epoch_steps": 16}):
        parts = batch.arrays["a"].numpy() * a.std(axis=0) + a.mean(axis=0)  # The weight of every clip in each row.
        assert ((parts > 1e-5).sum(axis=1) <= 2).all()
        np.testing.assert_allclose(batch.arrays["b"], parts @ ((b - b.mean(axis=0)) / b.std(axis=0)), atol=1e-4)
        np.testing.assert_allclose(*batch.labels.values(), parts @ np.eye(3)[classes_of(CLIPS)], atol=1e-4)
        own += parts[np.arange(len(parts)), batch.position].tolist()
    assert np.var(own) == pytest.approx(1 / (4 * (2 * alpha + 1)), rel=0.25)


@pytest.mark.parametrize(
    ("settings", "sizes", "classes"),
    [
        ({"batch_size": 12, "epochs": 2}, [12] * 8, [48, 32, 16]),
        ({"batch_size": 16, "min_epoch_steps": 5}, [16] * 6, [48, 32, 16]),
        ({"batch_size": 16, "epoch_passes": 2, "min_epoch_steps": 1}, [16] * 6, [48, 32, 16]),
        ({"batch_size": 16, "epoch_passes": 2, "min_epoch_steps": 7}, [16] * 9, [72, 48, 24]),
        ({"sampling": "balanced"}, [24] * 2, [16, 16, 16]),
        ({"blend.holdout_share": 0.25}, [18] * 2, [18, 12, 6]),
        ({"blend.holdout_share": 0.25, "blend.holdout_max_clips": 6}, [21] * 2, [21, 14, 7]),
    ],
    ids=str,
)
def test_an_epoch_has_the_batches_and_classes_of_its_settings(settings, sizes, classes, trials, tmp_path):
    batches = batches_of(trials.data["features"], tmp_path, settings)
    labels = torch.cat([label for batch in batches for label in batch.labels.values()])
    assert [len(batch.position) for batch in batches] == sizes
    assert labels.bincount().tolist() == pytest.approx(classes, abs=1)


@given(
    tasks=st.sampled_from([("",), ("verb/", "noun/")]),
    weights=st.lists(st.floats(0.1, 0.5), min_size=6, max_size=6),
)
def test_the_rate_of_an_encoder_follows_its_loss_weights_in_all_tasks(tasks, weights):
    by_task = np.reshape(weights, (2, 3))[: len(tasks)]
    named = {task + head: by_task[row, at] for row, task in enumerate(tasks) for at, head in enumerate(HEADS)}
    sums = by_task.sum(axis=0)[:2]
    assert encoder_rate_factors(named, ("a", "b")) == pytest.approx(dict(zip("ab", sums / sums.max(), strict=True)))
