"""Runs with the checksums of releases up to 0.6.0, and models without their training code."""

import importlib
import json
import sys
from pathlib import Path

import pytest

import gblend as gb
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors

pytestmark = pytest.mark.in_process

LAB = """
import torch
import gblend as gb

def loss(logits, labels):
    return 1.01 * torch.nn.functional.cross_entropy(logits, labels, reduction="none")

class Fusion(torch.nn.Module):
    def __init__(self, dims, config):
        super().__init__()
        self.output_dim = sum(dims)
    def forward(self, features):
        return 1.02 * torch.cat(list(features), dim=1)

class Encoder(torch.nn.Linear):
    def __init__(self, channels):
        super().__init__(channels, 4)
        self.output_dim = 4
    def forward(self, x):
        return 1.03 * super().forward(x)

def transform(window):
    return 1.04 * window

class Mine(gb.Method):
    def loss_weights(self, super_epoch):
        return dict.fromkeys(super_epoch.heads, 1.05)

def recipe():
    code = {"loss.callable": loss, "model.fusion": Fusion, "model.encoders.other": {"a": "edits_lab:Encoder"}}
    code |= {"input.transforms.other": {"b": transform}}
    return gb.recipes.features().with_settings({**code, "epochs": 1, "min_epoch_steps": 0, "optim.clip_norm": 1.06})
"""

EDITS = {
    "1.04": "edits_lab:transform was edited",
    "1.05": "edits_lab:Mine was edited",
}


@pytest.fixture
def edit(tmp_path, monkeypatch):
    """Writes the module with one replacement."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    gb.Dataset.from_arrays({n: noisy_vectors(8, seed=ord(n)) for n in "ab"}, CLASSES, splits=SPLITS, out="data")

    def write(old="", new=""):
        Path("edits_lab.py").write_text(LAB.replace(old, new))
        sys.modules.pop("edits_lab", None)
        importlib.invalidate_caches()

    write()
    yield write
    sys.modules.pop("edits_lab", None)


def fit():
    return gb.fit("data", "edits_lab:recipe", method="edits_lab:Mine", out="out")


def test_a_run_of_a_release_without_all_checksums_opens_and_keeps_those_that_it_has(edit):
    fit()
    stored = json.loads((file := Path("out/config.json")).read_text())
    code = dict(stored.pop("code"))
    file.write_text(
        json.dumps({**stored, "method_code": code["edits_lab:Mine"], "transform_code": code["edits_lab:transform"]})
    )
    edit("1.01", "2.0")
    assert fit().scores
    for number in ("1.04", "1.05"):
        edit(number, "2.0")
        with pytest.raises(gb.InputError, match=EDITS[number]):
            fit()


def test_a_model_loads_without_the_loss_that_its_method_names(edit):
    Path("edits_losses.py").write_text(LAB)
    configure = "def configure(self, config): return config.with_settings({'loss.callable': 'edits_losses:loss'})"
    edit("class Mine(gb.Method):", f"class Mine(gb.Method):\n    {configure}")
    run = fit()
    Path("edits_losses.py").unlink()
    del sys.modules["edits_losses"]
    assert gb.load_network(run.path).modalities == ("a", "b")
