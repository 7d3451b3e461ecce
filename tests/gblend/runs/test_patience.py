"""With patience, a run ends when val stops improving, keeps its best epoch, and costs only what it trained."""

from dataclasses import replace

import pytest

from gblend.config import ComputeConfig, OptimConfig
from gblend.data.run_data import RunData
from gblend.runs.identity.run_files import OtherRunsError, finished_run
from gblend.runs.plan import make_plan
from gblend.storage.documents import write_json
from tests.gblend.data.test_tensor_column import SPEC, run_config
from tests.support.shards import gradient_clip, write_dataset
from tests.support.tiny import CLASSES, MODALITIES, tiny_config, tiny_data
from tests.support.trained_runs import estimates_of, history_of, train_run

CONFIG = tiny_config(epochs=8, patience=2, predict_by="stack", optim=OptimConfig(learning_rate=0.05))


def data_with_wrong_labels_on_val() -> RunData:
    """Training on T makes every model worse on these clips."""
    data = tiny_data()
    data.splits["val"].labelled_as("", [(label + 1) % len(CLASSES) for label in data.splits["val"].labels.tolist()])
    return data


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "networks"),
    [
        ("uni:rgb", 1),
        pytest.param("naive", 1, marks=pytest.mark.guarantee("honest-scores")),
        ("equal", 1),
        ("online", 5),
    ],
)
def test_training_ends_when_val_stops_improving_and_the_best_epoch_is_kept(tmp_path, method, networks):
    data = data_with_wrong_labels_on_val()
    result = train_run(tmp_path / "run", method, config=CONFIG, data=data)
    history = history_of(tmp_path / "run")
    scores = {record.epoch: (record.val.value, -record.val.loss_nats) for record in history[1:]}
    best = max(scores, key=lambda epoch: (scores[epoch], -epoch))
    assert (result.kept_epoch, result.epochs, history[-1].epoch) == (best, best + 2, best + 2)
    assert result.epochs < 8
    assert result.primary_score("val") == history[best].val
    assert result.branch_epochs == networks * result.epochs  # Probes are as long as the run.
    train_run(tmp_path / "whole", method, config=replace(CONFIG, patience=0), data=data)
    assert [replace(record, val=None) for record in history] == history_of(tmp_path / "whole")[: best + 3]


@pytest.mark.slow
def test_the_cost_of_offline_and_its_probes_are_the_epochs_that_were_trained(tmp_path):
    data = data_with_wrong_labels_on_val()
    needed = {head: str(tmp_path / head) for head in (*MODALITIES, "fused")}
    epochs = [
        train_run(tmp_path / head, "naive" if head == "fused" else f"uni:{head}", config=CONFIG, data=data).epochs
        for head in needed
    ]
    result = train_run(tmp_path / "offline", "offline", config=CONFIG, data=data, needed=needed)
    assert (result.borrowed_epochs, result.branch_epochs) == (sum(epochs), sum(epochs) + result.epochs)
    (estimate,) = estimates_of(tmp_path / "offline")
    assert (list(estimate.end_epochs), estimate.probe_epochs) == (epochs, max(epochs))


def test_patience_without_val_is_refused(tmp_path):
    clips = {
        split: [gradient_clip(f"{split}{i}", length=4, height=16, width=16, seed=i, label=i % 3) for i in range(30)]
        for split in ("train", "test")
    }
    write_dataset(tmp_path, clips, spec=SPEC, per_shard=30)
    config = run_config(modalities=("rgb",), patience=2)
    with pytest.raises(ValueError, match=r"patience needs clips of the split val .* has none with a label; hold some"):
        make_plan(str(tmp_path), config, ["uni:rgb"], [0], compute=ComputeConfig(workers=1), directory_of=str)


def test_a_run_with_patience_differs_from_one_without_in_this_setting_alone(tmp_path):
    write_json(f"{tmp_path}/config.json", tiny_config(patience=3).to_json())
    with pytest.raises(OtherRunsError, match=r"with other settings \(patience: 3 there, 0 now\); choose"):
        finished_run(str(tmp_path), tiny_config().to_json())
