"""Within the manual's limits, an edit of custom code returns no old work. Unchanged code is never refused.

Every example of custom code calls ``value()``. `FORMS` are the ways in which a number can reach that function, and an
edit changes the number. Python itself shows that each edit changes the value, and that no other change does.
"""

import ast
import importlib
import json
import re
import shutil
import sys
from dataclasses import fields
from functools import partial
from itertools import product
from types import ModuleType

import numpy as np
import pytest

import gblend as gb
from gblend.config.code_checksum import CodeFiles, checksum_of_code
from gblend.config.model_config import EncodersConfig
from gblend.config.transforms_config import TransformsConfig
from gblend.config.upgrades import former_checksum_in_datasets, former_checksum_in_runs
from gblend.data.transforms import transform_window
from gblend.runs.identity.same_work import code_checksums
from gblend.schemas.features import STORED_MODALITIES
from tests.support import edited_labs as jobs
from tests.support.cases import share
from tests.support.edited_labs import ExtensionPoint, lab_files, project_in, stored_work
from tests.support.local_search import train_trials_here
from tests.support.paths import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

OF_W = "\ndef value(): return float(W[0])"
SCALE = "K = 1\nTABLE = {'k': 1}\ndef scale(): return K * TABLE['k']\ndef set_k(k):\n    global K\n    K = k"
REGISTRY = "ALL = {}\ndef register(f):\n    ALL[f.__name__] = f\n    return f"

FORMS = {
    "function": "def value(): return NUMBER",
    "helper": "def helper(): return NUMBER\ndef value(): return helper()",
    "default": "def value(k=NUMBER): return k",
    "f-string": "def value(): return float(f'{1:0<NUMBER}')",
    "closure": "def make(k): return lambda: k\nvalue = make(NUMBER)",
    "partial": "import functools\nvalue = functools.partial(abs, NUMBER)",
    "cached function": "import functools\n@functools.cache\ndef value(): return NUMBER",
    "base class": "class A: k = NUMBER\nclass B(A): pass\ndef value(): return B.k",
    "instance": "@dataclasses.dataclass\nclass A: k: int\na = A(NUMBER)\ndef value(): return a.k",
    "constant": "K = NUMBER\ndef value(): return K",
    "constant of a constant": "J, _ = NUMBER, 0\nK = 2 * J\ndef value(): return K",
    "constant in a comprehension": "k = [NUMBER]\ndef value(): return [k for k in k][0]",
    "branch": "if torch.nn:\n    K = NUMBER\ndef value(): return K",
    "item": "W = torch.ones(2)\nW[0] = NUMBER" + OF_W,
    "item in a loop": "W = np.ones(2)\nfor at in range(2):\n    W[at] *= NUMBER" + OF_W,
    "deleted item": "W = [5, 6, 7, 8]\ndel W[:NUMBER]" + OF_W,
    "attribute": "D = torch.nn.Dropout()\nD.p = NUMBER\ndef value(): return D.p",
    "attribute of a class": "class A: k = 1\nA.k = NUMBER\ndef value(): return A.k",
    "setattr": "class A: k = 1\nsetattr(A, 'k', NUMBER)\ndef value(): return A.k",
    "method": "W = {0: 1}\nW.update({0: NUMBER})" + OF_W,
    "method with a result": "W = torch.ones(2)\n_ = W.mul_(NUMBER)" + OF_W,
    "argument": "W = torch.ones(2)\ntorch.nn.init.constant_(W, NUMBER)" + OF_W,
    "alias": "W = np.ones(2)\nview = W[:1]\nview *= NUMBER" + OF_W,
    "loop variable": "T = [[1]]\nfor _, row in enumerate(T):\n    row[0] = NUMBER\ndef value(): return T[0][0]",
    "set-up function": "W = [1]\ndef fill(): W[0] = NUMBER\ndef set_up(): fill()\nset_up()" + OF_W,
    "global": f"{SCALE}\nset_k(NUMBER)\nvalue = scale",
    "decorator": f"{REGISTRY}\n@register\ndef two(): return NUMBER\ndef value(): return ALL['two']()",
    "seed": "torch.manual_seed(NUMBER)\nW = 1 + torch.rand(1)" + OF_W,
    "imported function": "from helpers import value | helpers.py: def value(): return NUMBER",
    "imported item": f"from helpers import value | helpers.py: W = [1]\nW[0] = NUMBER{OF_W}",
    "imported module": "import helpers as h\ndef value(): return h.K | helpers.py: K = NUMBER",
    "module as an object": "import helpers\ndef value(): return getattr(helpers, 'K') | helpers.py: K = NUMBER",
    "import of all names": "from helpers import *\ndef value(): return K | helpers.py: K = NUMBER",
    "import in a function": "def value():\n    from helpers import K\n    return K | helpers.py: K = NUMBER",
    "import of an import": "from helpers import value | helpers.py: from more import K\ndef value(): return K"
    " | more.py: K = NUMBER",
    "other imported name": "from helpers import kNUMBER as value | helpers.py: def k2(): return 2\ndef k3(): return 3",
    "package": "from tools import value | tools/__init__.py: from .a import value"
    " | tools/a.py: from . import b\ndef value(): return b.K | tools/b.py: K = NUMBER",
    "package without __init__": "import tools.a\ndef value(): return tools.a.K | tools/a.py: K = NUMBER",
    "attribute of a module": f"import helpers\nhelpers.K = NUMBER\nvalue = helpers.scale | helpers.py: {SCALE}",
    "item of a module": f"from helpers import TABLE, scale as value\nTABLE['k'] = NUMBER | helpers.py: {SCALE}",
    "set-up of a module": f"from helpers import scale as value, set_k\nset_k(NUMBER) | helpers.py: {SCALE}",
    "plug-in": f"import plugin\nfrom helpers import ALL\ndef value(): return ALL['two']() | helpers.py: {REGISTRY}"
    " | plugin.py: from helpers import register\n@register\ndef two(): return NUMBER",
}

NOT_NOTICED = {
    "module": (),
    # A script calls imported code to do its work.
    "script": ("seed", "set-up of a module"),
    # Only the files of the modules that a notebook uses are read.
    "notebook": ("attribute of a module", "item of a module", "set-up of a module", "module as an object"),
}
"""The exceptions by the place of the code, as docs/extending.md has them."""

UNRELATED = """
import logging
OTHER = [1]
OTHER[0] = 2
OTHER.append(len(OTHER))
logits = labels = clip = self = window = [0]
logits.append(1)
print(OTHER)
@dataclasses.dataclass
class Unused:
    pass
def unused(): return OTHER.pop()
unused()
if __name__ == "__main__":
    logging.getLogger("lab").debug("done")
"""

NON_EDITS = {
    "restart": lambda project: project.restart(),
    "reload": lambda project: project.reload(),
    "moved folder": lambda project: (project.move(), project.restart()),
    "comments": lambda project: project.change_files(lambda text: "# Mine.\n\n" + text.replace("\n", "  # Why.\n\n")),
    "layout": lambda project: project.change_files(lambda text: ast.unparse(ast.parse(text)) + "\n"),
    "docstrings": lambda project: project.change_files(partial(re.sub, r"(?m)^(def .*\):) ", r'\1\n    "Why."\n    ')),
    "order of imports": lambda project: project.change_files(
        lambda text: text.replace("import numpy as np\nimport torch\n", "import torch, json, numpy as np\n")
    ),
    "unrelated code": lambda project: project.write({"lab.py": (project.folder / "lab.py").read_text() + UNRELATED}),
}

LOSS = "def loss(logits, labels): return value() * torch.nn.functional.cross_entropy(logits, labels, reduction='none')"

TRAINING = {
    "method": ExtensionPoint(
        "methods/names.py",
        "class Mine(gb.Method):\n    def loss_weights(self, epoch): return dict.fromkeys(epoch.heads, value())",
        lambda: jobs.fit(method="lab:Mine"),
    ),
    "hook": ExtensionPoint(
        "methods/names.py",
        "class Hook(gb.StepHook):\n    def after_forward(self, forward): return value() * forward.losses['a']\n"
        "@dataclasses.dataclass(frozen=True)\nclass Mine(gb.Method):\n    k: int = 0\n"
        "    def step_hooks(self, model, config, runs): return [Hook()]",
        lambda: jobs.fit(method="lab:Mine(k=1)"),
    ),
    "fusion": ExtensionPoint(
        "networks/fusion.py",
        "class Fusion(torch.nn.Module):\n    def __init__(self, dims, config):\n        super().__init__()\n"
        "        self.output_dim = sum(dims)\n    def forward(self, x): return value() * torch.cat(list(x), dim=1)",
        lambda: jobs.fit({"model.fusion": "lab:Fusion"}),
    ),
    "encoder": ExtensionPoint(
        "networks/encoders.py",
        "class Encoder(torch.nn.Linear):\n    output_dim = 4\n    def __init__(self, n): super().__init__(n, 4)\n"
        "    def forward(self, x): return value() * super().forward(x)",
        lambda: jobs.fit({"model.encoders.other": {"a": "lab:Encoder"}}),
    ),
    "loss": ExtensionPoint("training/loss.py", LOSS, lambda: jobs.fit({"loss.callable": "lab:loss"})),
    "loss that a method names": ExtensionPoint(
        "methods/names.py",
        f"{LOSS}\nclass Mine(gb.Method):\n"
        "    def configure(self, config): return config.with_settings({'loss.callable': 'lab:loss'})",
        lambda: jobs.fit(method="lab:Mine"),
    ),
    "transform": ExtensionPoint(
        "config/transforms_config.py",
        "def transform(window): return value() * window",
        lambda: jobs.fit({"input.transforms.other": {"a": "lab:transform"}}),
    ),
    "transform in a variable": ExtensionPoint(
        "config/transforms_config.py",
        "AUGMENT = torch.nn.Sequential(torch.nn.Threshold(0, value()))",
        lambda: jobs.fit({"input.transforms.other": {"a": importlib.import_module("lab").AUGMENT}}),
    ),
    "recipe": ExtensionPoint(
        "recipes/loading.py",
        "def recipe():\n    settings = {'epochs': 1, 'min_epoch_steps': 0, 'optim.clip_norm': float(value())}\n"
        "    return gb.recipes.features().with_settings(settings)",
        lambda: jobs.compare("lab:recipe"),
    ),
    "search space": ExtensionPoint(
        "search/search_spaces.py",
        "def space(draw, config, heads):\n"
        "    return gb.TrialConfig(method='equal', settings={'optim.clip_norm': draw.choice('a', [float(value())])})",
        lambda: jobs.tune("lab:space"),
    ),
    "loss of a trial": ExtensionPoint(
        "search/search_spaces.py",
        f"{LOSS}\ndef space(*_): return gb.TrialConfig(method='equal', settings={{'loss.callable': 'lab:loss'}})",
        lambda: jobs.tune("lab:space"),
    ),
}

POOL = "x.float().flatten(1).mean(1, keepdim=True)"
FEATURES = {
    "extractor": ExtensionPoint(
        "embedding/extractor.py",
        "class Mine(gb.Extractor):\n    reads = 'rgb'\n"
        "    def __call__(self, clip): return value() * clip.rgb.mean(axis=(0, 1, 2))",
        lambda **options: gb.Dataset("clips").extract("lab:Mine", name="mine", **options),
    ),
    "function of images": ExtensionPoint(
        "embedding/image_encoder.py",
        f"def encode(x): return value() * {POOL}",
        lambda **options: gb.Dataset("clips").embed("lab:encode", name="mine", **options),
    ),
    "model with weights": ExtensionPoint(
        "embedding/image_encoder.py",
        f"class Net(torch.nn.PReLU):\n    def forward(self, x): return value() * super().forward({POOL})",
        lambda **options: gb.Dataset("clips").embed("lab:Net", name="mine", **options),
    ),
    "encoder of text": ExtensionPoint(
        "embedding/text_encoder.py",
        "def encode(texts): return [[value() * len(text)] for text in texts]",
        lambda **options: gb.Dataset("clips").embed("lab:encode", text="caption", name="mine", **options),
    ),
    "speech recognizer": ExtensionPoint(
        "embedding/speech.py",
        "def hear(samples, rate_hz): return [(0.0, 0.1, 'a' * int(20 * value()))]",
        partial(jobs.embed_transcripts, "lab:hear"),
    ),
    "encoder of a run": ExtensionPoint(
        "embedding/clip_encoder.py",
        "class Encoder(torch.nn.Linear):\n    output_dim = 4\n    def __init__(self, n): super().__init__(1, 4)\n"
        f"    def forward(self, x): return value() * super().forward({POOL})",
        partial(jobs.embed_with_run, "lab:Encoder"),
    ),
}

POINTS = TRAINING | FEATURES
WITHOUT_SEARCHES = [name for name, point in POINTS.items() if not point.imported_by.startswith("search/")]
"""A search trains five runs."""

FORMER = ROOT / "tests/releases/code_checksums.json"
"""What release 0.7.0 computed for the loss in each form, and stored for points in the form "imported item"."""


@pytest.fixture(scope="module")
def inputs(tmp_path_factory):
    jobs.write_inputs(folder := tmp_path_factory.mktemp("inputs"))
    return folder


@pytest.fixture
def project(tmp_path):
    with project_in(tmp_path) as project:
        yield project


@pytest.fixture
def with_data(inputs, tmp_path, monkeypatch):
    shutil.copytree(inputs, tmp_path, dirs_exist_ok=True)
    train_trials_here(monkeypatch)


def edit(project, form, code, number):
    project.write(lab_files(FORMS[form], code, number))
    project.restart()


def test_every_place_that_imports_custom_code_has_an_example():
    imports = re.compile(r"\bimport_(callable|instance|object)\(")
    folders = [folder for folder in (ROOT / "gblend").iterdir() if folder.is_dir()]
    files = [*(ROOT / "gblend").glob("*.py"), *(file for folder in folders for file in folder.rglob("*.py"))]
    importing = {str(file.relative_to(ROOT / "gblend")) for file in files if imports.search(file.read_text())}
    of_checksums = {"config/custom_code.py", "runs/identity/same_work.py"}
    assert importing - of_checksums == {point.imported_by for point in POINTS.values()}


def test_the_encoder_and_the_transform_of_every_modality_have_a_checksum(project):
    edit(project, "function", "", 2)
    for section, kind in (("model.encoders", EncodersConfig), ("input.transforms", TransformsConfig)):
        assert {*STORED_MODALITIES} <= {item.name for item in fields(kind)}
        for modality in STORED_MODALITIES:
            config = gb.recipes.small_cpu().with_settings({f"{section}.{modality}": "lab:value"})
            assert [*code_checksums(config, "equal")] == ["lab:value"]


@pytest.mark.parametrize(
    ("form", "place"), [*product(FORMS, ["module"]), *share([*product(FORMS, ["script", "notebook"])], 16)]
)
def test_the_checksum_changes_with_every_edit_and_with_nothing_else(project, form, place):
    def value_and_checksum():
        module = project.run_as(place)
        checksum = checksum_of_code(f"{module.__name__}:loss")
        return module.value(), checksum

    edit(project, form, LOSS, 2)
    value, checksum = value_and_checksum()
    for name, change in NON_EDITS.items():
        if (name, place) != ("docstrings", "notebook"):  # They are a part of the bytecode.
            change(project)
            assert value_and_checksum() == (value, checksum), name
    edit(project, form, LOSS, 3)
    new_value, new_checksum = value_and_checksum()
    assert new_value != value
    assert (new_checksum == checksum) == (form in NOT_NOTICED[place])


@pytest.mark.parametrize("form", FORMS)
def test_a_node_with_an_edited_file_differs_from_the_driver(project, form):
    edit(project, form, LOSS, 2)
    code = CodeFiles.of("lab:loss")
    of_driver = code.checksum()
    edit(project, form, LOSS, 3)
    assert code.checksum() not in (of_driver, "")


@pytest.mark.parametrize(
    ("before", "after", "is_edit"),
    [
        ("W = [1]\nW[0] += 1\nW[0] *= 2" + OF_W, "W = [1]\nW[0] *= 2\nW[0] += 1" + OF_W, True),
        ("def value(): return 1\ndef value(): return 2", "def value(): return 2\ndef value(): return 1", True),
        ("def a(): return 1\ndef value(): return a()", "def value(): return a()\ndef a(): return 1", False),
        ("def value(): return 1", "from helpers import value | helpers.py: def value(): return 1", False),
        ("W = [1]" + OF_W, "W = [1]\nprint(W)\nif __name__ == '__main__':\n    W[0] = 2" + OF_W, False),
        (
            "import helpers\ndef value(): return helpers.K | helpers.py: K = 1",
            "import helpers\ndef value(): return helpers.K | helpers.py: K = 1\nOTHER = 2",
            False,
        ),
    ],
)
def test_moved_statements_are_an_edit_if_they_change_the_value(project, before, after, is_edit):
    seen = []
    for form in (before, after):
        project.write(lab_files(form, "", 0))
        seen.append((project.run_as("module").value(), checksum_of_code("lab:value")))
    assert [one != other for one, other in zip(*seen, strict=True)] == [is_edit, is_edit]


def test_the_jobs_that_a_script_starts_are_no_part_of_its_code(project):
    script = "SEED = 1\nclass Mine(gb.Method):\n    label = str(SEED)\n"
    checksums = set()
    for job in ("", "gb.Method.__repr__(Mine())", "def main(): np.full(SEED, Mine)\nmain()", "gb.recipes.features()"):
        project.write(lab_files(script, job, 0))
        project.run_as("script")
        checksums.add(checksum_of_code("__main__:Mine"))
    assert len(checksums) == 1


@pytest.mark.guarantee("present-inputs")
@pytest.mark.parametrize("point", POINTS)
def test_work_is_kept_until_its_code_is_edited(project, with_data, point):
    assert_kept_until_edited(project, point, "imported item")


@pytest.mark.parametrize(("point", "form"), share([*product(WITHOUT_SEARCHES, FORMS)], 3))
def test_the_same_holds_for_every_form(project, with_data, point, form):
    assert_kept_until_edited(project, point, form)


def assert_kept_until_edited(project, point, form):
    code, job = POINTS[point].code, POINTS[point].job
    edit(project, form, code, 2)
    job()
    work = stored_work()
    assert work
    for change in NON_EDITS.values():
        change(project)
    project.reload()
    project.restart()
    job()
    edit(project, form, code, 3)
    with pytest.raises(gb.InputError, match=r"was edited|other settings|has changed|other weights, code"):
        job()
    assert stored_work() == work
    if point in FEATURES:
        job(on_change="redo")
        redone = stored_work()
        assert all(redone[file][1] != work[file][1] for file in work if file.suffix == ".arrow")


@pytest.mark.parametrize("point", [point for point in FEATURES if point != "encoder of text"])  # A video has no text.
def test_a_model_gets_no_features_of_edited_code(project, with_data, point):
    code, job = POINTS[point].code, POINTS[point].job
    edit(project, "imported item", code, 2)
    job()
    jobs.fit_on_clips({"modalities": ["mine"]}, "out")
    edit(project, "imported item", code, 3)
    with pytest.raises(gb.InputError, match="was edited"), gb.load_run("out") as run:
        run.predict("videos/0.mkv")
    job(on_change="redo")
    with pytest.raises(gb.InputError, match="holds a finished run"):
        jobs.fit_on_clips({"modalities": ["mine"]}, "out")
    if point != "speech recognizer":  # A model of text may be scored on any transcripts.
        with pytest.raises(gb.InputError, match="the run was trained on"):
            gb.load_run("out").evaluate(data="clips", split="val")


def test_a_model_whose_code_was_edited_warns_and_continues_no_predictions(project, with_data, lines):
    edit(project, "item", FEATURES["encoder of a run"].code, 2)
    jobs.embed_with_run("lab:Encoder")
    jobs.open_predictions("source")
    project.change_files(lambda text: f"# A comment.\n{text}")
    jobs.open_predictions("source")
    assert not any("was edited" in line for line in lines)
    edit(project, "item", FEATURES["encoder of a run"].code, 3)
    with pytest.raises(gb.InputError, match="before its code was edited"):
        jobs.open_predictions("source")
    assert any("lab:Encoder was edited" in line for line in lines)


@pytest.mark.parametrize("point", ["extractor", "loss"])
def test_code_that_was_edited_but_not_reloaded_stores_nothing(project, with_data, point):
    job = partial(POINTS[point].job, on_change="redo")
    if point == "loss":
        job = fit_in_process
    edit(project, "constant", POINTS[point].code, 2)
    job()
    shutil.rmtree("out", ignore_errors=True)
    project.write(lab_files(FORMS["constant"], POINTS[point].code, 30))
    with pytest.raises(gb.InputError, match="was edited after this process imported it"):
        job()
    project.reload()
    assert job()


def fit_in_process(loss="lab:loss"):
    return jobs.fit({"loss.callable": loss}, compute=gb.ComputeConfig(in_process=True))


def test_an_edit_that_autoreload_has_patched_into_a_function_trains(project, with_data, monkeypatch):
    monkeypatch.setitem(sys.modules, "IPython.extensions.autoreload", ModuleType("autoreload"))
    edit(project, "function", LOSS, 2)
    fit_in_process()
    shutil.rmtree("out")
    project.write(lab_files(FORMS["function"], LOSS, 30))
    sys.modules["lab"].value.__code__ = (lambda: 30).__code__
    fit_in_process()
    work = stored_work()
    assert work
    project.restart()
    fit_in_process()
    assert stored_work() == work


@pytest.mark.parametrize("point", ["loss", "extractor", "speech recognizer"])
def test_work_of_code_that_was_edited_before_its_first_use_is_kept_with_a_note(project, with_data, lines, point):
    job = fit_in_process if point == "loss" else POINTS[point].job
    edit(project, "constant", POINTS[point].code, 2)
    project.run_as("module")
    project.write(lab_files(FORMS["constant"], POINTS[point].code, 30))
    job()
    assert not any("may not be noticed" in line for line in lines)
    project.restart()
    job()
    assert sum("stored work of lab:" in line and "may not be noticed" in line for line in lines) == 1


def test_a_run_of_a_notebook_is_kept_with_a_note(project, with_data, lines):
    project.write(lab_files("import argparse\nargs = argparse.Namespace(k=2)\ndef value(): return args.k", LOSS, 0))
    notebook = project.run_as("notebook")
    fit_in_process(notebook.loss)
    notebook.args.k = 3
    fit_in_process(notebook.loss)
    (note,) = [line for line in lines if "may not be noticed" in line]
    assert "stored work of __main__:loss is kept" in note


@pytest.mark.parametrize("non_edit", ["reload", "restart"])
def test_a_configuration_with_a_transform_outlives_a_reload(project, non_edit):
    edit(project, "constant", TRAINING["transform in a variable"].code, 2)
    config = gb.recipes.small_cpu().with_settings({"input.transforms.logmel": project.run_as("module").AUGMENT})
    NON_EDITS[non_edit](project)
    window = np.array([[[-1.0, 5.0]]], np.float32)
    assert transform_window(window, "logmel", config.input.transforms.logmel, seed=0).tolist() == [[[2.0, 5.0]]]


@pytest.mark.parametrize("form", FORMS)
def test_the_former_checksums_are_those_of_the_release(project, form):
    edit(project, form, LOSS, 2)
    project.run_as("module")
    computed = [former_checksum_in_runs("lab:loss"), former_checksum_in_datasets("lab:loss")]
    assert computed == json.loads(FORMER.read_text())["forms"][form]


@pytest.mark.parametrize("point", sorted({"extractor", *share([*json.loads(FORMER.read_text())["points"]], 3)}))
def test_work_with_former_checksums_is_kept_until_its_code_is_edited(project, with_data, point):
    code, job = POINTS[point].code, POINTS[point].job
    edit(project, "imported item", code, 2)
    job()
    jobs.write_checksums(json.loads(FORMER.read_text())["points"][point])
    work = stored_work()
    project.restart()
    job()
    assert stored_work() == work
    if point in FEATURES:
        if point != "encoder of text":
            with jobs.fit_on_clips({"modalities": ["mine"]}, "out") as run:
                assert run.predict("videos/0.mkv")[0].label
        edit(project, "imported item", code, 3)  # Those checksums miss this edit, so `redo` must not trust them.
        job(on_change="redo")
        assert all(stored_work()[file][1] != work[file][1] for file in work)
    else:
        edit(project, "function", code, 3)
        with pytest.raises(gb.InputError, match="was edited"):
            job()
