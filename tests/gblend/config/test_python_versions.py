"""Custom code works alike on all supported Pythons, also with the deferred annotations and t-strings of 3.14."""

import inspect
import sys
from types import ModuleType

import pytest

from gblend.config import ModelConfig
from gblend.config.code_checksum import checksum_of_code
from gblend.config.code_statements import statements_of
from gblend.config.custom_code import accepted_keywords
from gblend.config.overrides import check_overrides
from gblend.networks.make_model import make_model
from gblend.training.step_hooks import StepHook, overriding

needs_3_14 = pytest.mark.skipif(sys.version_info < (3, 14), reason="the code needs Python 3.14")

UNDEFINED_ANNOTATIONS = """
from dataclasses import dataclass
import gblend as gb
from gblend.networks.fusion import Concat

class Hook(gb.StepHook):
    def loss_weights(self, weights: Mapping[str, Tensor]) -> Mapping:
        return weights

@dataclass
class Settings:
    scale: Number = 1.0

def fusion(dims: Sequence[int], config: ModelConfig) -> nn.Module:
    return Concat(dims)
"""


def run_cell(monkeypatch, source):
    module = ModuleType("cell")
    monkeypatch.setitem(sys.modules, "cell", module)
    exec(source, vars(module))
    return module


@needs_3_14
def test_annotations_of_custom_code_may_have_undefined_names(monkeypatch):
    hook = run_cell(monkeypatch, UNDEFINED_ANNOTATIONS).Hook()
    check_overrides(hook, StepHook)
    assert overriding([hook], "loss_weights") == [hook]
    assert accepted_keywords("method", "cell:Settings", ["scale", "epochs"]) == ["scale"]
    assert make_model(("rgb", "logmel"), 3, ModelConfig(fusion="cell:fusion"), seed=0).fusion.output_dim == 64


def test_an_annotated_class_of_a_notebook_keeps_its_checksum_until_it_is_edited(monkeypatch):
    source = "class Noise:\n    scale: float = 0.5"
    module = run_cell(monkeypatch, source)
    checksum = checksum_of_code("cell:Noise")
    inspect.get_annotations(module.Noise)
    assert checksum_of_code("cell:Noise") == checksum
    run_cell(monkeypatch, f"# A comment.\n{source}")
    assert checksum_of_code("cell:Noise") == checksum
    run_cell(monkeypatch, source.replace("0.5", "0.6"))
    assert checksum_of_code("cell:Noise") != checksum


@needs_3_14
def test_the_checksum_follows_the_names_in_a_t_string():
    (statement,) = statements_of("text = t'{RATE:.{DIGITS}f}'", package="", is_script=False)
    assert statement.reads == {("RATE",), ("DIGITS",)}
