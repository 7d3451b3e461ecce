"""Every method trains the right models with the right loss weights, at the cost that is recorded."""

import json
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from gblend.config import BlendConfig, OptimConfig
from gblend.data.inputs import to_inputs
from gblend.methods import RunSpec, check_methods
from gblend.networks.checkpoint import read_checkpoint
from gblend.networks.make_model import make_model
from gblend.runs.model_selection import best_epoch
from gblend.runs.progress import branch_epochs as predicted
from gblend.runs.runner import Runner
from gblend.runs.trainer import Trainer
from gblend.schemas.run import EpochRecord, HeadScore, epoch_record, estimate_record
from gblend.scoring.head_outputs import load_outputs
from gblend.storage.documents import read_lines
from gblend.training.measure import measure
from gblend.training.outputs import measure_outputs
from tests.support.tiny import CLASSES, MODALITIES, tiny_config, tiny_data
from tests.support.trained_runs import (
    assert_same_parameters,
    estimates_of,
    history_of,
    parameters,
    start_on_v,
    train_offline,
    train_run,
    train_single_modalities,
)

pytestmark = pytest.mark.slow


def test_run_keeps_the_global_random_state(tmp_path):
    torch.manual_seed(5)
    before = torch.get_rng_state()
    train_run(tmp_path / "online", "online")
    assert torch.equal(torch.get_rng_state(), before)


def test_seed_decides_every_bit(tmp_path):
    for name, seed in (("a", 0), ("b", 0), ("c", 1)):
        train_run(tmp_path / name, "equal", seed=seed)
    assert_same_parameters(tmp_path / "a", tmp_path / "b")
    assert not torch.equal(
        parameters(tmp_path / "a")["heads.rgb.weight"], parameters(tmp_path / "c")["heads.rgb.weight"]
    )


@pytest.mark.parametrize("method", ["online", "tracked", "uncertainty", "early-stop", "ogm-ge", "dropout"])
def test_no_method_trains_on_held_out_clips(tmp_path, method):
    data = tiny_data()
    windows = []
    getitem = type(data.heldout).__getitem__

    class Watched(type(data.heldout)):
        def __getitem__(self, window):
            windows.append(window)
            return getitem(self, window)

        def select_modalities(self, modalities):
            fewer = super().select_modalities(modalities)
            fewer.__class__ = Watched
            return fewer

    data.heldout.__class__ = Watched
    train_run(tmp_path / method, method, data=data)
    assert windows
    assert all(entropy is None for _, entropy in windows)  # Central windows are only measured.


def test_training_lowers_the_training_loss_of_every_head(tmp_path):
    train_run(tmp_path / "equal", "equal", config=tiny_config(epochs=8))
    history = [epoch_record(line) for line in read_lines(str(tmp_path / "equal" / "history.jsonl"))]
    for head in (*MODALITIES, "fused"):
        assert history[-1].train[head].loss_nats < history[0].train[head].loss_nats


def test_scale_heads_makes_loss_weights_sum_to_the_number_of_heads(tmp_path):
    config = tiny_config(blend=BlendConfig(first_epochs=2, next_epochs=1, scale="heads"))
    for method in ("equal", "online"):
        train_run(tmp_path / method, method, config=config)
        history = [epoch_record(line) for line in read_lines(str(tmp_path / method / "history.jsonl"))]
        assert [sum(record.weights.values()) for record in history[1:]] == pytest.approx([4.0] * 3)
    for line in read_lines(str(tmp_path / "online" / "weights.jsonl")):
        estimate = estimate_record(line)
        assert (sum(estimate.weights), estimate.loss_total) == (pytest.approx(1.0), 4.0)
        loss_weights = history[estimate.epoch + 1].weights
        assert list(loss_weights.values()) == pytest.approx([4.0 * weight for weight in estimate.weights])


@pytest.mark.parametrize("measure", ["loss", "accuracy"])
def test_probe_end_best_v_ends_an_offline_probe_with_its_best_epoch_on_v(tmp_path, measure):
    blend = BlendConfig(probe_end="best-v", measure=measure)
    estimate = train_offline(tmp_path, tiny_config(epochs=4, blend=blend))
    for at, run in enumerate([*(f"uni-{name}" for name in MODALITIES), "naive"]):
        history = [epoch_record(line) for line in read_lines(str(tmp_path / f"{run}-s0" / "history.jsonl"))]
        (head,) = history[0].heldout
        scores = [record.heldout[head] for record in history]
        values = [score.loss_nats if measure == "loss" else 1 - score.value for score in scores]
        best = min(range(1, 5), key=lambda epoch, values=values: (round(values[epoch], 12), epoch))
        assert (estimate.end_epochs[at], estimate.end_valid[at]) == (best, pytest.approx(values[best]))


def test_weight_cap_too_low_for_the_number_of_heads_is_refused():
    config = tiny_config(blend=BlendConfig(weight_cap=0.2))
    with pytest.raises(ValueError, match=r"blend.weight_cap \(0.2\) must be at least 1 / 4 for 4 heads"):
        check_methods(["online"], MODALITIES, config)


@pytest.mark.parametrize(
    ("method", "branch_epochs", "borrowed"), [("uni:rgb", 3, 0), ("naive", 3, 0), ("equal", 3, 0), ("online", 15, 0)]
)
def test_cost_counts_the_epochs_of_every_trained_network(tmp_path, method, branch_epochs, borrowed):
    result = train_run(tmp_path / "run", method)
    assert (result.branch_epochs, result.borrowed_epochs) == (branch_epochs, borrowed)
    assert predicted(method, tiny_config(), modalities=3) == branch_epochs
    assert result.train_samples == branch_epochs * 24


@pytest.mark.parametrize("method", ["offline", "umt", "ensemble"])
def test_method_without_the_runs_that_it_builds_on_is_refused(tmp_path, method):
    with pytest.raises(ValueError, match=f"method {method} builds on finished runs; .* for rgb, flow, logmel"):
        train_run(tmp_path / "run", method)


def test_cost_of_offline_includes_the_runs_that_it_builds_on(tmp_path):
    train_offline(tmp_path)
    result = json.loads((tmp_path / "offline" / "result.json").read_text())
    assert (result["branch_epochs"], result["borrowed_epochs"], result["train_samples"]) == (15, 12, 3 * 24)


def test_run_with_the_weights_of_a_tracked_run_gives_the_same_bits(tmp_path, monkeypatch):
    config = tiny_config(epochs=5)
    train_run(tmp_path / "tracked", "tracked", config=config)
    weights = {
        record.epoch: dict(zip(record.heads, record.weights, strict=True))
        for record in estimates_of(tmp_path / "tracked")
    }
    assert list(weights) == [2, 3, 4]
    monkeypatch.setattr(
        Trainer,
        "decide_weights",
        lambda self, super_epoch: weights.get(super_epoch.start_epoch, dict.fromkeys(self.model.head_names, 0.25)),
    )
    train_run(tmp_path / "by-hand", "tracked", config=config)
    assert_same_parameters(tmp_path / "tracked", tmp_path / "by-hand")


def test_tracked_run_measures_g_and_o_over_its_last_super_epoch(tmp_path):
    result = train_run(tmp_path / "tracked", "tracked", config=tiny_config(epochs=4))
    history = history_of(tmp_path / "tracked")
    for record, start, end in zip(estimates_of(tmp_path / "tracked"), (0, 2), (2, 3), strict=True):
        assert (record.epoch, record.probe_epochs) == (end, end - start)
        for at, head in enumerate(record.heads):
            assert record.start_valid[at] == pytest.approx(start_on_v(history[start], head))
            assert record.end_valid[at] == pytest.approx(history[end].heldout[head].loss_nats)
            assert record.end_train[at] == pytest.approx(history[end].train[head].loss_nats)
    assert result.branch_epochs == 4  # It trains nothing but itself.
    assert history[1].weights == dict.fromkeys(result.heads, 0.25)


def test_early_stop_keeps_the_parameters_of_the_best_epoch_on_v(tmp_path):
    """V has wrong labels, so that training on T makes the model worse on V."""
    config, data = tiny_config(epochs=6), tiny_data()
    data.heldout.labelled_as("", [(label + 1) % len(CLASSES) for label in data.heldout.labels.tolist()])
    result = train_run(tmp_path / "stopped", "early-stop", config=config, data=data)
    history = history_of(tmp_path / "stopped")
    best = max(history[1:], key=lambda r: (r.heldout["fused"].value, -r.heldout["fused"].loss_nats))
    assert result.kept_epoch == best.epoch < 6  # If the last epoch were the best, the test would show nothing.
    model = make_model(MODALITIES, len(CLASSES), config.model, seed=99).branch("fused")
    model.load_state_dict(read_checkpoint(str(tmp_path / "stopped" / "checkpoint.pt")))
    assert measure(model, data.heldout, spec=data.spec)["fused"].score() == best.heldout["fused"]
    score, expected = (
        measure(model, data.splits["test"], spec=data.spec)["fused"].score(),
        result.scores["test"]["fused"],
    )
    assert (score.loss_nats, score.value) == (expected.loss_nats, expected.value)


def test_early_stop_chooses_the_epoch_by_the_metric_of_the_run(tmp_path):
    """After the first epoch, the model predicts 2 for all clips of V. Then it learns to respond 0 for every third."""
    config, data = tiny_config(epochs=6), tiny_data()
    data.heldout.labelled_as("", [2] + [0] * 8)
    kept = {}
    for measure_by in ("accuracy", "balanced-accuracy"):
        run = tmp_path / measure_by
        result = train_run(run, "early-stop", config=replace(config, measure_by=measure_by), data=data)
        scores = [record.heldout["fused"].value for record in history_of(run)[1:]]
        kept[measure_by] = (result.kept_epoch > 1, scores[:2])
    assert kept == {"accuracy": (True, [1 / 9, 2 / 9]), "balanced-accuracy": (False, [1 / 2, 1 / 8])}


def test_early_stop_has_the_same_history_as_naive(tmp_path):
    train_run(tmp_path / "naive", "naive")
    train_run(tmp_path / "stopped", "early-stop")
    assert history_of(tmp_path / "naive") == history_of(tmp_path / "stopped")


def test_val_keeps_its_metric_if_a_former_release_has_measured_v_by_accuracy_alone():
    def record(epoch, on_v, **on_val):
        heldout, val = (HeadScore(loss_nats=1.0, metrics=metrics, count=9) for metrics in (on_v, on_val))
        return EpochRecord(epoch=epoch, train={}, heldout={"fused": heldout}, val=val, weights={}, learning_rate=0.1)

    former = record(1, {"accuracy": 0.5}, f1=0.6, accuracy=0.7)
    assert best_epoch([former, record(2, {"f1": 0.5, "accuracy": 0.5}, f1=0.5, accuracy=0.8)]) == 1


def test_best_epoch_has_the_highest_accuracy_then_the_lowest_loss_then_comes_first():
    def record(epoch, accuracy, loss_nats):
        score = HeadScore(loss_nats=loss_nats, metrics={"accuracy": accuracy}, count=9)
        return EpochRecord(epoch=epoch, train={}, heldout={"fused": score}, weights={}, learning_rate=0.1)

    nan = float("nan")
    history = [record(0, 0.9, 0.1), record(1, 0.5, 0.2), record(2, 0.8, nan), record(3, 0.8, 0.7), record(4, 0.8, 0.7)]
    assert best_epoch(history) == 3
    assert best_epoch(history[:3]) == 2


def test_pretrain_starts_from_the_encoders_of_the_single_modality_runs(tmp_path):
    needed = train_single_modalities(tmp_path)
    frozen = tiny_config(epochs=1, optim=OptimConfig(learning_rate=1e-12, weight_decay=0.0, schedule="constant"))
    runner = Runner(data=tiny_data(), config=frozen, data_path="memory")
    runner.run(RunSpec(method="pretrain", seed=0), str(tmp_path / "pretrain"), needed)
    pretrained, untrained = parameters(tmp_path / "pretrain"), make_model(MODALITIES, 3, frozen.model, seed=0)
    for name, values in pretrained.items():
        kind, modality, *_ = name.split(".")
        if name.endswith(("running_mean", "running_var", "num_batches_tracked")):
            continue
        origin = parameters(Path(needed[modality])) if kind == "encoders" else untrained.state_dict()
        torch.testing.assert_close(values, origin[name], rtol=0, atol=1e-8)


def test_all_heads_can_start_from_the_single_modality_runs(tmp_path):
    needed = train_single_modalities(tmp_path)
    frozen = tiny_config(epochs=1, optim=OptimConfig(learning_rate=1e-12, weight_decay=0.0, schedule="constant"))
    result = train_run(tmp_path / "method", "pretrain+equal", config=frozen, needed=needed)
    assert result.borrowed_epochs == 3 * len(MODALITIES)  # They had three epochs.
    for name, values in parameters(tmp_path / "method").items():
        modality = name.split(".")[1]
        if modality in needed and not name.endswith(("running_mean", "running_var", "num_batches_tracked")):
            torch.testing.assert_close(values, parameters(Path(needed[modality]))[name], rtol=0, atol=1e-8)
    setting = replace(frozen, blend=replace(frozen.blend, start="uni"))
    train_run(tmp_path / "setting", "equal", config=setting, needed=needed)
    assert_same_parameters(tmp_path / "method", tmp_path / "setting")


def test_detached_encoders_are_those_of_the_single_modality_runs(tmp_path):
    """With a loss weight of 1 for every head, training the fused head beside them changes nothing."""
    config = tiny_config()
    needed = train_single_modalities(tmp_path, config)
    detached = replace(config, blend=replace(config.blend, scale="heads"))
    result = train_run(tmp_path / "detached", "detached", config=detached)
    assert (result.branch_epochs, result.borrowed_epochs) == (3, 0)
    joint = parameters(tmp_path / "detached")
    for directory in needed.values():
        for name, values in parameters(Path(directory)).items():
            assert torch.equal(joint[name], values), name


def test_cost_of_pretrain_includes_the_runs_that_it_starts_from(tmp_path):
    needed = train_single_modalities(tmp_path)
    result = train_run(tmp_path / "pretrain", "pretrain", needed=needed)
    assert (result.branch_epochs, result.borrowed_epochs, result.train_samples) == (12, 9, 3 * 24)
    assert result.heads == ("fused",)


def test_dropout_equals_naive_with_dropout_in_the_network(tmp_path):
    plain = tiny_config(model=replace(tiny_config().model, fused_dropout=0.0))
    half = tiny_config(model=replace(tiny_config().model, fused_dropout=0.5))
    train_run(tmp_path / "dropout", "dropout", config=plain)
    train_run(tmp_path / "naive", "naive", config=half)
    assert_same_parameters(tmp_path / "dropout", tmp_path / "naive")


def test_learned_weights_follow_the_losses_and_are_recorded(tmp_path):
    config = tiny_config(epochs=6, optim=OptimConfig(name="adam", learning_rate=0.05, schedule="constant"))
    train_run(tmp_path / "run", "uncertainty", config=config)
    history = history_of(tmp_path / "run")
    assert all(list(record.weights) == [*MODALITIES, "fused"] for record in history[1:])
    # They start at 1/4 and approach 1 / (2 L), which is larger as long as L < 2 nats.
    assert min(history[1].weights.values()) > 0.25
    assert history[-1].weights != history[1].weights


def test_ogm_ge_differs_from_naive_only_in_its_gradients(tmp_path):
    modulated, naive = (train_run(tmp_path / method, method) for method in ("ogm-ge", "naive"))
    assert (modulated.heads, modulated.branch_epochs) == (naive.heads, naive.branch_epochs)
    one, other = parameters(tmp_path / "ogm-ge"), parameters(tmp_path / "naive")
    assert not torch.equal(one["encoders.rgb.stem.0.weight"], other["encoders.rgb.stem.0.weight"])


@pytest.mark.parametrize("method", ["ogm-ge", "uncertainty", "early-stop", "dropout", "tracked"])
def test_result_does_not_depend_on_the_global_random_state(tmp_path, method):
    for name in ("a", "b"):
        torch.manual_seed(ord(name))
        train_run(tmp_path / name, method)
    assert_same_parameters(tmp_path / "a", tmp_path / "b")


def test_i2m2_starts_with_the_product_of_the_predictions_of_finished_runs(tmp_path):
    needed = train_single_modalities(tmp_path)
    train_run(tmp_path / "naive", "naive")
    needed["fused"] = str(tmp_path / "naive")
    frozen = tiny_config(epochs=1, optim=OptimConfig(learning_rate=1e-12, weight_decay=0.0, schedule="constant"))
    result = train_run(tmp_path / "i2m2", "i2m2", config=frozen, needed=needed)
    assert (result.heads, result.borrowed_epochs, result.branch_epochs) == (("fused",), 12, 12 + 4)
    trained = {
        name.replace("heads.fused.head.", "heads.fused."): v for name, v in parameters(tmp_path / "i2m2").items()
    }
    total, data = 0.0, tiny_data()
    for head, directory in needed.items():
        start = "" if head == "fused" else f"experts.{head}."
        state = {name: trained[start + name] for name in parameters(Path(directory))}
        for name, values in parameters(Path(directory)).items():
            if not name.endswith(("running_mean", "running_var", "num_batches_tracked")):
                torch.testing.assert_close(state[name], values, rtol=0, atol=1e-8)
        model = make_model(MODALITIES, len(CLASSES), frozen.model, seed=99).branch(head)
        model.load_state_dict(state)
        total = total + measure_outputs(model, data.splits["test"], spec=data.spec)[""].log_probs[0]
    product = torch.from_numpy(total).log_softmax(dim=1).numpy()
    predictions = load_outputs(str(tmp_path / "i2m2" / "predictions.npz"))["test"].log_probs[0]
    np.testing.assert_allclose(predictions, product, atol=1e-5)


def train_ensemble(root: Path, method: str):
    """Return the result of the ensemble, and the directories of its members by head."""
    needed = train_single_modalities(root)
    if method == "ensemble+naive":
        train_run(root / "naive", "naive")
        needed["fused"] = str(root / "naive")
    return train_run(root / method, method, needed=needed), needed


@pytest.mark.parametrize("method", ["ensemble", "ensemble+naive"])
def test_ensemble_predicts_the_mean_of_the_probabilities_of_its_members(tmp_path, method):
    result, needed = train_ensemble(tmp_path, method)
    clips = tiny_data().splits["test"]
    total = 0.0
    for head, directory in needed.items():
        model = make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=99).branch(head)
        model.load_state_dict(read_checkpoint(f"{directory}/checkpoint.pt"))
        model.eval()
        samples = [clips[i, None] for i in range(len(clips))]
        arrays = {m: torch.from_numpy(np.stack([s["arrays"][m] for s in samples])) for m in model.modalities}
        present = {m: torch.ones(len(clips), dtype=torch.bool) for m in model.modalities}
        with torch.no_grad():
            total = total + model(to_inputs(arrays, tiny_data().spec), present)[head].double().softmax(dim=1)
    right = total.argmax(dim=1).numpy() == clips.labels
    loss = -torch.log(total / len(needed)).numpy()[np.arange(len(clips)), clips.labels]
    score = result.scores["test"]["mean"]
    assert (score.value, score.count) == (pytest.approx(right.mean()), len(clips))
    assert score.loss_nats == pytest.approx(loss.mean(), rel=1e-5)
    assert result.predictions.scores["test"]["mean"] == score


def test_cost_of_an_ensemble_is_the_cost_of_its_members(tmp_path):
    result, _ = train_ensemble(tmp_path, "ensemble+naive")
    assert (result.branch_epochs, result.borrowed_epochs, result.train_samples) == (12, 12, 0)
    assert train_run(tmp_path / "ensemble+naive", "ensemble+naive") == result


def test_ensemble_names_the_missing_predictions_of_a_member(tmp_path):
    needed = train_single_modalities(tmp_path)
    (tmp_path / "uni-rgb" / "predictions.npz").unlink()
    with pytest.raises(
        ValueError, match=r"uni-rgb/predictions.npz does not exist; is the directory above it a finished"
    ):
        train_run(tmp_path / "ensemble", "ensemble", needed=needed)


@pytest.mark.parametrize("method", ["tracked", "uncertainty"])
def test_scale_heads_also_applies_to_tracked_and_learned_weights(tmp_path, method):
    blend = BlendConfig(first_epochs=2, next_epochs=1, scale="heads")
    slow = OptimConfig(learning_rate=1e-6, schedule="constant")  # Learned weights keep their start.
    train_run(tmp_path / "run", method, config=tiny_config(blend=blend, optim=slow))
    for record in history_of(tmp_path / "run")[1:]:
        assert sum(record.weights.values()) == pytest.approx(4.0, rel=1e-4)
