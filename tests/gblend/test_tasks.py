"""Models, losses and metrics for several tasks or multi-label tasks, compared with single tasks and scikit-learn."""

import dataclasses
from dataclasses import replace

import numpy as np
import pytest
import sklearn.metrics
import torch
import torch.nn.functional as F

from gblend.config import BlendConfig, LossConfig
from gblend.data.batches import measuring_loader, training_loader
from gblend.data.inputs import to_inputs
from gblend.methods import check_methods
from gblend.methods.former_ogm_ge import label_scores
from gblend.networks import distributed
from gblend.networks.make_model import make_model
from gblend.scoring.head_metrics import multi_label_metrics
from gblend.scoring.metrics import ClassRanking, rank_clips, summarise
from gblend.training.loop import EpochRange, make_optimizer, train_networks
from gblend.training.loss import blended_loss, class_weights_by_task, class_weights_of, clip_losses
from gblend.training.measure import _rank_together, measure
from gblend.training.outputs import measure_outputs
from gblend.training.train_state import Learner, TrainState
from tests.support.several_tasks import BRANCHES, HEADS, SOME, SOME_EVENTS, TWO
from tests.support.tiny import EVENT, MODALITIES, TASK, VERB, tiny_config, tiny_data

pytestmark = pytest.mark.slow

ONE_EPOCH = EpochRange(start_epoch=0, epochs=1)


def network(tasks=TWO, seed: int = 0):
    classes = {task.name: len(task.classes) for task in tasks} if len(tasks) > 1 else len(tasks[0].classes)
    config = replace(tiny_config().model, fused_dropout=0.0)
    return make_model(MODALITIES, classes, config, seed=seed)


def first_batch(data, positions=range(8)):
    (batch,) = measuring_loader(data.train, list(positions), batch_size=99, rank=0, world=1)
    return to_inputs(batch.arrays, data.spec), batch


def trained(data, tasks, weights, config=None):
    model = network(tasks)
    config = config or tiny_config(batch_size=100)
    learner = Learner(model=model, weights=weights, optimizer=make_optimizer(model, config))
    train_networks(TrainState(learners=[learner]), data, config, epoch_range=ONE_EPOCH, seed=0)
    return model.state_dict()


def test_heads_are_named_task_by_task_and_share_all_but_the_last_layer():
    model, alone = network(), network((TASK,))
    assert model.head_names == HEADS
    inputs, batch = first_batch(tiny_data())
    logits = model.eval()(inputs, batch.present)
    assert {head: values.shape[1] for head, values in logits.items()} == {
        head: 3 if head.startswith("verb") else 2 for head in HEADS
    }
    shapes, others = ({name: p.shape for name, p in m.named_parameters()} for m in (model, alone))
    assert shapes.keys() == others.keys()
    assert {name for name in shapes if shapes[name] != others[name]} == {
        f"heads.{branch}.{part}" for branch in (*MODALITIES, "fused.5") for part in ("weight", "bias")
    }


def test_the_gradient_of_the_blend_is_the_weighted_sum_of_those_of_all_heads():
    """Check Eq. 7 for two tasks, one of them multi-label."""
    tasks = (VERB, EVENT)
    data, model = tiny_data(tasks=tasks), network(tasks).eval()
    inputs, batch = first_batch(data)
    weights = {head: 0.1 + 0.05 * at for at, head in enumerate(model.head_names)}

    def gradients(loss):
        model.zero_grad()
        loss.backward()
        return {name: p.grad.clone() for name, p in model.named_parameters() if p.grad is not None}

    def of_head(head):
        logits, labels = model(inputs, batch.present)[head], batch.labels[head.split("/")[0]]
        if head.startswith("verb"):
            return F.cross_entropy(logits, labels)
        return F.binary_cross_entropy_with_logits(logits, labels, reduction="sum") / len(labels)

    everywhere = {head: torch.ones(8, dtype=torch.bool) for head in weights}
    counts = dict.fromkeys(weights, 8.0)
    blend = gradients(blended_loss(model(inputs, batch.present), batch.labels, everywhere, weights, counts))
    single = {head: gradients(of_head(head)) for head in weights}
    for name, values in blend.items():
        expected = sum(weights[head] * gradient[name] for head, gradient in single.items() if name in gradient)
        torch.testing.assert_close(values, expected, rtol=1e-4, atol=1e-6)


def test_smoothed_and_weighted_binary_cross_entropy_is_that_of_pytorch():
    logits = torch.randn(5, 3, generator=torch.Generator().manual_seed(0))
    labels, weights = torch.tensor([[1.0, 0.0, 1.0]] * 5), torch.tensor([0.5, 2.0, 0.5])
    got = clip_losses(logits, labels, label_smoothing=0.2, class_weights=weights)
    smooth = torch.tensor([[0.9, 0.1, 0.9]] * 5)
    expected = F.binary_cross_entropy_with_logits(logits, smooth, weight=weights, reduction="none").mean(dim=1)
    torch.testing.assert_close(got, expected)


def test_balanced_multilabel_class_weights_have_mean_1():
    weights = class_weights_of(LossConfig(class_weights="balanced"), [40, 10, 20], EVENT, torch.device("cpu"))
    assert float(weights.mean()) == pytest.approx(1.0)
    torch.testing.assert_close(weights * torch.tensor([40.0, 10.0, 20.0]), torch.full((3,), float(weights[0] * 40)))


@pytest.mark.parametrize("scale", [0.01, 1.0, 30.0])
def test_only_the_proportions_of_multilabel_class_weights_matter(scale):
    config = LossConfig(class_weights=(scale, 2 * scale, 3 * scale))
    weights = class_weights_of(config, None, EVENT, torch.device("cpu"))
    torch.testing.assert_close(weights, torch.tensor([0.5, 1.0, 1.5]))


def test_a_list_of_class_weights_is_refused_for_several_tasks():
    tasks, cpu = {task.name: task for task in TWO}, torch.device("cpu")
    with pytest.raises(ValueError, match=r"one task, and there are 2 \(verb, noun\); allowed for several: equal, bal"):
        class_weights_by_task(LossConfig(class_weights=(1.0, 2.0)), {}, tasks, cpu)
    weights = class_weights_by_task(
        LossConfig(class_weights="balanced"), {"verb": [1, 1, 2], "noun": [3, 1]}, tasks, cpu
    )
    torch.testing.assert_close(weights["verb"], torch.tensor([4 / 3, 4 / 3, 2 / 3]))
    torch.testing.assert_close(weights["noun"], torch.tensor([2 / 3, 2.0]))


def test_a_custom_loss_gets_only_labelled_clips(tmp_path, monkeypatch):
    (tmp_path / "own_hinge.py").write_text(
        "def hinge(logits, labels):\n"
        "    assert labels.min() >= 0 and labels.shape == logits.shape\n"
        "    return (1 - (2 * labels - 1) * logits).clamp(min=0).mean(dim=1)\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    label = torch.tensor([[1.0, 0.0], [-1.0, -1.0], [0.0, 0.0]])
    assert clip_losses(torch.zeros(3, 2), label, custom_loss="own_hinge:hinge").tolist() == [1.0, 0.0, 1.0]


def test_an_unlabelled_clip_changes_nothing_for_the_task_that_lacks_its_label():
    """In eval mode, where BatchNorm does not use the batch, a step on all clips equals a step on the labelled ones."""
    weights = dict.fromkeys(BRANCHES, 0.25)
    parameters = {}
    for name, chosen in (("all", None), ("labelled", [i for i in range(24) if i % 4 != 1])):
        data, model = tiny_data(tasks=(SOME,)), network((SOME,))
        model.train = lambda mode=True, model=model: type(model).train(model, False)
        config = tiny_config(batch_size=100)
        learner = Learner(model=model, weights=weights, optimizer=make_optimizer(model, config))
        train_networks(TrainState(learners=[learner]), data, config, epoch_range=ONE_EPOCH, seed=0, part=chosen)
        parameters[name] = model.state_dict()
    # The windows of a clip depend on the clip alone, so both have seen the same ones.
    for name, values in parameters["all"].items():
        torch.testing.assert_close(values, parameters["labelled"][name], rtol=1e-4, atol=1e-6)


def test_a_task_of_weight_zero_leaves_the_other_as_if_it_were_alone():
    """One layer contains the classifiers of both tasks. The rows of the other task get no gradient."""
    weights = {head: 0.25 if head.startswith("verb") else 0.0 for head in HEADS}
    both = trained(tiny_data(tasks=TWO), TWO, weights)
    data, model = tiny_data(tasks=(VERB,)), network(TWO)
    alone = network((VERB,))
    start = model.state_dict()
    alone.load_state_dict(
        {
            name: values[:3]
            if name.startswith(("heads.rgb", "heads.flow", "heads.logmel", "heads.fused.5"))
            else values
            for name, values in start.items()
        }
    )
    config = tiny_config(batch_size=100)
    learner = Learner(model=alone, weights=dict.fromkeys(BRANCHES, 0.25), optimizer=make_optimizer(alone, config))
    train_networks(TrainState(learners=[learner]), data, config, epoch_range=ONE_EPOCH, seed=0)
    for name, values in alone.state_dict().items():
        torch.testing.assert_close(both[name][: len(values)] if values.dim() else both[name], values)


def test_multilabel_metrics_agree_with_scikit_learn():
    data, model = tiny_data(tasks=(EVENT,)), network((EVENT,))
    measured = measure(model, data.train, spec=data.spec)
    outputs = measure_outputs(model, data.train, spec=data.spec)[""]
    assert outputs.labels.dtype == bool
    for at, head in enumerate(BRANCHES):
        score, log_probs = measured[head].score(), outputs.log_probs[at].astype(np.float64)
        loss = [
            sklearn.metrics.log_loss(t, np.exp(p), labels=[0, 1])
            for t, p in zip(outputs.labels, log_probs, strict=True)
        ]
        np.testing.assert_allclose(measured[head].loss_nats, loss, rtol=1e-5)
        assert score.metric == "mAP"
        assert score.value == pytest.approx(sklearn.metrics.average_precision_score(outputs.labels, log_probs))
        assert score.metrics["mAUC"] == pytest.approx(sklearn.metrics.roc_auc_score(outputs.labels, log_probs))
        ranking = sklearn.metrics.label_ranking_average_precision_score(outputs.labels, log_probs)
        assert score.metrics["LRAP"] == pytest.approx(ranking)
        assert measured[head].mean("accuracy") == pytest.approx(1 - ranking)


@pytest.mark.parametrize("workers", [2, 3, 7])
def test_workers_share_the_ranking_and_get_the_same_metrics(monkeypatch, workers):
    data, model = tiny_data(tasks=(SOME_EVENTS,)), network((SOME_EVENTS,))
    alone = measure(model, data.heldout, spec=data.spec)["fused"]
    outputs = measure_outputs(model, data.heldout, spec=data.spec)[""]
    counted = outputs.counted[-1]
    parts, ranked = [], []

    def seen(scores, labels):
        ranked.append(scores.shape)
        return rank_clips(scores, labels)

    monkeypatch.setattr("gblend.training.measure.rank_clips", seen)
    monkeypatch.setattr(distributed, "world_size", lambda: workers)
    monkeypatch.setattr(distributed, "all_reduce_sum", lambda values: parts.append(values.clone()) or values)
    for rank in range(workers):
        monkeypatch.setattr(distributed, "rank", lambda rank=rank: rank)
        _rank_together(outputs.log_probs[-1][counted], outputs.labels[counted], torch.device("cpu"))
    assert sum(classes for _, classes in ranked) == outputs.labels.shape[1]
    together = torch.stack(parts).sum(dim=0).numpy()
    classes = ClassRanking(average_precision=together[:3], roc_auc=together[3:6])
    assert multi_label_metrics(summarise(classes, together[6:])) == alone.metrics
    np.testing.assert_array_equal(together[6:], alone.correct[counted])


def test_unlabelled_clips_are_not_measured():
    data = tiny_data(tasks=(SOME, SOME_EVENTS))
    measured = measure(network((SOME, SOME_EVENTS)), data.heldout, spec=data.spec)
    expected = [i % 4 != 1 for i in range(9)]
    for losses in measured.values():
        assert losses.counted.tolist() == expected
        assert losses.score().count == sum(expected)
    outputs = measure_outputs(network((SOME, SOME_EVENTS)), data.heldout, spec=data.spec)
    assert outputs["unlabelled"].labels[1] == -1
    assert not outputs["event-unlabelled"].counted[:, 1].any()


def test_ogm_ge_adds_up_the_scores_of_the_tasks():
    data, model = tiny_data(tasks=TWO), network()
    inputs, loaded = first_batch(data)
    batch = replace(loaded, arrays=inputs)
    both = label_scores(model, batch)
    alone = [label_scores(model, replace(batch, labels={key: batch.labels[key]})) for key in ("verb", "noun")]
    for name in MODALITIES:
        assert both[name] == pytest.approx(alone[0][name] + alone[1][name])


def test_ogm_ge_is_refused_for_several_labels_a_clip():
    with pytest.raises(ValueError, match="ogm-ge needs one label per clip"):
        check_methods(["ogm-ge"], MODALITIES, tiny_config(), {"": EVENT})


def test_fixed_weights_need_one_value_per_head_of_every_task():
    tasks = {task.name: task for task in TWO}
    config = tiny_config(blend=BlendConfig(fixed_weights=(1.0,) * 8))
    check_methods(["fixed"], MODALITIES, config, tasks)
    with pytest.raises(ValueError, match="the fused head, for verb, then noun, not all 0"):
        check_methods(["fixed"], MODALITIES, tiny_config(blend=BlendConfig(fixed_weights=(1.0,) * 4)), tasks)


@pytest.mark.parametrize("given", [(1.0, 0.0, 0.0, 0.0, *[0.0] * 4), (*[0.0] * 4, 0.0, 0.0, 0.0, 1.0)])
def test_fixed_weights_of_0_for_a_whole_task_are_refused(given):
    tasks = {task.name: task for task in TWO}
    with pytest.raises(ValueError, match="for verb, then noun, not all 0 of a task; got"):
        check_methods(["fixed"], MODALITIES, tiny_config(blend=BlendConfig(fixed_weights=given)), tasks)


def test_training_batches_contain_the_labels_of_every_task():
    data = tiny_data(tasks=(VERB, SOME_EVENTS))
    (batch,) = training_loader(data.train, [[0, 1, 2]], (0,))
    assert batch.labels["verb"].tolist() == [0, 1, 2]
    assert batch.labels["event-unlabelled"].tolist() == [[1, 1, 1], [-1, -1, -1], [0, 0, 0]]
    assert dataclasses.asdict(batch)["position"].tolist() == [0, 1, 2]
