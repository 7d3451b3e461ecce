"""Where settings come from, also if two features meet. Jobs end at their plan, and the GPUs are simulated."""

import http.server
import json
import re
import shutil
import threading
from functools import partial
from itertools import combinations
from pathlib import Path

import pytest
import torch

import gblend as gb
from benchmarks.shared.media import write_two_classes
from gblend.config.versions import VERSION
from gblend.data.run_data import load_run_data
from gblend.jobs.cli import main
from gblend.methods.own_settings import with_own_settings
from gblend.networks.make_model import make_model
from gblend.runs.identity.run_files import run_settings
from gblend.runs.memory_count import MemoryCount
from gblend.schemas import RgbSpec
from gblend.search.trial_config import write_schedule
from gblend.storage.documents import write_json
from gblend.storage.urls import whole_link
from tests.support.gpu_memory import A10G, T4

SECRET = "made-up-signature"
SMALL = {"input.frames": 2, "epochs": 1, "batch_size": 8}


def save_weights(path, seed):
    torch.save(make_model(("rgb", "logmel"), 2, gb.recipes.demo().model, seed=seed).state_dict(), path)


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    root = tmp_path_factory.mktemp("resolved")
    write_two_classes(root)
    rows = (
        f"{file.relative_to(root)},{file.parent.name},{file.parts[-3]},{at % 4}"
        for at, file in enumerate(sorted(root.rglob("*.mp4")))
    )
    (root / "clips.csv").write_text("\n".join(["path,label,split,fold", *rows]))
    clips = gb.Manifest.from_table(root / "clips.csv", videos=root)
    return gb.preprocess(
        clips, out=root / "data", modalities=["rgb", "logmel"], rgb=RgbSpec(fps=8, short_side_px=32)
    ).path


@pytest.fixture
def web(tmp_path, monkeypatch):
    """The address of a server for the current directory, which has ``weights.pt``."""

    class Handler(http.server.SimpleHTTPRequestHandler):
        def translate_path(self, path):
            return super().translate_path(path.replace("get?key=", ""))

        def log_message(self, *_):
            pass

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TORCH_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    save_weights("weights.pt", 1)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def gpus(monkeypatch):
    """Two GPUs, each with room for a few clips."""
    found = [A10G, A10G]
    memory = MemoryCount(
        model_bytes=0, input_bytes=10**5, training_bytes=7.0 * 2**30, measuring_bytes=0.0, bf16_factor=0.5
    )
    monkeypatch.setattr("gblend.workers.gpu_nodes.local_gpus", lambda: found)
    monkeypatch.setattr("gblend.workers.gpu_nodes.this_machine", lambda: {"GPU": 2.0, "CPU": 4.0})
    monkeypatch.setattr("gblend.api.settings.gpus.count_memory", lambda *_, **__: memory)
    return found


@pytest.fixture
def plan(data, web, gpus, monkeypatch):
    """Returns the settings of every run of a comparison, which begin and do not train; none after an error."""
    configs = []

    def begin(plans, *_, **__):
        for each in plans:
            for run in each.runs:
                configs.append(config := with_own_settings(run.spec.method, each.config))
                settings = run_settings(run.spec, config, load_run_data(data, config), data)
                write_json(f"{run.directory}/config.json", settings)
        raise KeyboardInterrupt

    def compare(flags, recipe="demo"):
        configs.clear()
        defaults = {"--methods": "equal", "--out": "out", "--data": data, "--input.frames": "2", "--batch-size": "8"}
        words = [word for pair in defaults.items() if pair[0] not in flags for word in pair]
        assert main(["compare", recipe, *words, *flags.split()]) == (130 if configs else 1)
        return [*configs]

    monkeypatch.setattr("gblend.api.training.train_plans", begin)
    return compare


@pytest.fixture(scope="module")
def source(data):
    config = gb.recipes.demo().with_settings({**SMALL, "model.fused_hidden": 24})
    return gb.fit(data, config, out=f"{data}-source", compute=gb.ComputeConfig(in_process=True))


def schedule(settings, version=VERSION, **about):
    write_schedule("best.json", gb.TrialConfig(method="online", settings=settings), about=about, version=version)


FEATURES = {
    "schedule": ("--schedule best.json", lambda config: config.epochs == 7),
    "gpus": ("--gpus 1", lambda config: config.precision == "bf16" and config.micro_batches > 1),
    "own settings": ("--methods equal(learning_rate=0.5)", lambda config: config.optim.learning_rate == 0.5),
    "folds": ("--folds fold", lambda config: config.fold.startswith("fold=")),
    "weights": ("--model.visual-weights weights.pt", lambda config: config.model.visual_weights == "weights.pt"),
    "signed link": (
        f"--model.audio-weights WEB/weights.pt?sig={SECRET}",
        lambda config: SECRET in whole_link(config.model.audio_weights),
    ),
    "init": ("--init DATA-source", lambda config: config.model.fused_hidden == 24),
    "resuming": ("", lambda config: True),
}


@pytest.mark.parametrize(("first", "second"), list(combinations(FEATURES, 2)))
@pytest.mark.slow
def test_both_features_of_a_pair_take_effect(first, second, data, source, plan, web, gpus, capsys):
    unsigned = {"model.audio_weights": f"{web}/weights.pt"}  # As a search with the signed link has stored it.
    schedule({"epochs": 7, "optim.learning_rate": 0.02, "blend.probe_epochs": 1, **unsigned})
    flags = f"{FEATURES[first][0]} {FEATURES[second][0]}".replace("WEB", web).replace("DATA", data)
    configs = plan(flags)
    if second == "resuming":  # On other GPUs, and with a renewed link.
        gpus[:] = [T4]
        assert plan(flags.replace(SECRET, f"{SECRET}-2")) == configs
    assert len(configs) == (4 if "folds" in (first, second) else 3)
    assert all(FEATURES[name][1](config) for name in (first, second) for config in configs)
    assert SECRET not in "".join([*capsys.readouterr(), *(file.read_text() for file in Path().rglob("*.json"))])


@pytest.mark.guarantee("own-files")
def test_a_signed_link_in_the_name_of_a_method_is_refused_without_its_signature(data, tmp_path):
    for setting in ("audio_weights", "misspelt"):
        with pytest.raises(gb.InputError, match="cannot have a signed link") as refusal:
            gb.compare(data, "demo", out=tmp_path, methods=[f"equal({setting}='http://127.0.0.1/a.pt?sig={SECRET}')"])
        assert SECRET not in str(refusal.value)


def test_gpus_choose_for_the_batch_of_one_method(plan):
    (shared,), (own,) = (
        plan(f"--gpus 1 --seeds 0 {flags}") for flags in ("--batch-size 24", "--methods equal(batch_size=24) --out own")
    )
    assert own.micro_batches == shared.micro_batches > 3


@pytest.mark.parametrize(
    ("about", "flags", "expected"),
    [({}, "--gpus 1", "local"), ({}, "", "sync"), ({"gpu_choices": {}}, "--gpus 1", "sync")],
)
def test_gpus_choose_again_unless_a_schedule_tells_the_users_choices_apart(about, flags, expected, plan):
    schedule({"batch_norm": "sync"}, version=4, trial=0, **about)
    assert plan(f"--schedule best.json {flags}")[0].batch_norm == expected


def test_gpus_choose_again_for_a_run_that_is_the_recipe(plan, gpus, capsys):
    def choices(flags, recipe="out/runs/equal-s0"):
        config = plan(f"--seeds 0 {flags}", recipe)[0]
        return config.precision, config.batch_norm

    assert choices("--gpus 2", "demo") == ("bf16", "sync")
    gpus[:] = [T4]
    assert choices("--gpus 1 --out other") == ("fp32", "local")
    assert re.search("recipe had --precision bf16 .*--batch-norm sync", "".join(capsys.readouterr()))
    assert choices("--gpus 1 --out flag --batch-norm sync") == ("fp32", "sync")
    assert choices("--out repeated") == ("bf16", "sync")
    assert choices("--gpus 1 --out repeated") == ("bf16", "sync")  # Work that has begun keeps its values.
    write_json("own.json", {"base_recipe": "demo", "batch_norm": "sync"})
    assert choices("--gpus 1 --out own", "own.json") == ("fp32", "sync")


def test_gpus_choose_again_for_a_search_from_a_run(data, plan, gpus, monkeypatch):
    def stop(_data, _out, config, *_, **__):
        raise KeyboardInterrupt(config.precision, config.batch_norm)

    plan("--seeds 0 --gpus 2")
    monkeypatch.setattr("gblend.api.settings.gpus.find_gpus", lambda _: [T4])
    monkeypatch.setattr("gblend.api.search_request.open_search", stop)
    with pytest.raises(KeyboardInterrupt) as stopped:
        gb.tune(data, "out/runs/equal-s0", out="search", compute=gb.ComputeConfig(gpus=1))
    assert stopped.value.args == ("fp32", "local")


@pytest.mark.release
def test_a_schedule_has_the_users_choices_and_not_those_of_the_gpus(data, gpus, tmp_path, ray_session, monkeypatch):
    monkeypatch.setattr("gblend.api.settings.gpus.find_gpus", lambda _: gpus)
    monkeypatch.setattr("gblend.api.search_request.with_gpu_resources", lambda *_: gb.ComputeConfig())
    flags = "--input.frames 2 --epochs 1 --num-samples 1 --final-seeds 1 --gpus 1 --precision fp32"
    for _ in range(2):
        assert main(f"tune demo --data {data} --out {tmp_path} {flags}".split()) == 0
        best = json.loads((tmp_path / "best.json").read_text())
        assert (best["settings"]["precision"], "micro_batches" in best["settings"]) == ("fp32", False)
        assert best["about"]["gpu_choices"]["micro_batches"] > 1


def test_an_error_names_the_origin_of_a_value_that_the_user_has_not_given(plan, capsys):
    schedule({"micro_batches": 4})
    assert not plan("--schedule best.json --workers 2")
    assert "a larger batch_size (micro_batches comes from --schedule)\n" in capsys.readouterr().err
    assert plan("--schedule best.json --workers 2 --micro-batches 1")


@pytest.mark.in_process
@pytest.mark.guarantee("present-inputs")
def test_a_run_knows_its_starting_weights_by_their_contents(data, web):
    def fit(weights):
        return gb.fit(data, gb.recipes.demo().with_settings({**SMALL, "model.visual_weights": weights}), out="run")

    fit("weights.pt")
    written = Path("run/checkpoint.pt").stat().st_mtime_ns
    shutil.move("weights.pt", "moved.pt")
    for same in ("weights.pt", "moved.pt", f"{web}/get?key=moved.pt"):
        fit(same)
    assert Path("run/checkpoint.pt").stat().st_mtime_ns == written
    save_weights("weights.pt", 2)
    with pytest.raises(gb.InputError, match=r"the weights in weights\.pt have changed"):
        fit("weights.pt")
    with pytest.raises(gb.InputError, match=r"key=weights\.pt now"):
        fit(f"{web}/get?key=weights.pt")


def test_a_run_that_stored_neither_the_key_of_its_link_nor_a_checksum_continues(plan, web):
    again = partial(plan, f"--seeds 0 --model.audio-weights {web}/get?key=weights.pt")
    again()
    stored = json.loads((file := Path("out/runs/equal-s0/config.json")).read_text().replace("?key=weights.pt", ""))
    del stored["weight_checksums"]
    file.write_text(json.dumps(stored))
    assert again()
