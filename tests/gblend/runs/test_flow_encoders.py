"""An encoder of flow tells all directions apart, wherever its weights come from, or a note says that it cannot."""

import json

import pytest
import torch

import gblend as gb
from gblend.config.settings import to_flags
from gblend.data.empty_inputs import empty_inputs
from gblend.jobs.cli import main
from gblend.runs.checked_network import PROCESS_BYTES, estimate_memory_bytes
from gblend.runs.memory_count import count_memory
from gblend.runs.source_run import start_model
from tests.support.direction_videos import DIRECTIONS, SETTINGS, direction_dataset, write_image_model
from tests.support.fitted_runs import begin_as_earlier_release
from tests.support.interrupted_runs import assert_same_run, stop_before
from tests.support.local_search import train_trials_here
from tests.support.trained_runs import parameters

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

BLIND = "The encoder of flow cannot tell all directions apart"
OF_FLOW = gb.recipes.small_cpu().with_settings(SETTINGS | {"modalities": ["flow"]})
OF_IMAGE_MODEL = {"model.encoders.flow": "timm:./image-model"}
OF_FRAMES = {"model.visual_weights": "on-frames", "model.encoders.applies_to": "loaded"}
FIRST_LAYER = "encoders.flow.network.conv1.0.weight"


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    """A folder with the dataset, an image model, a run on frames and a run on flow."""
    root = tmp_path_factory.mktemp("directions")
    data = direction_dataset(root)
    write_image_model(root / "image-model")
    for name, modality in (("on-frames", "rgb"), ("on-flow", "flow")):
        gb.fit(data, OF_FLOW.with_settings({"modalities": [modality]}), out=root / name)
    return root


@pytest.fixture(autouse=True)
def among_sources(sources, monkeypatch):
    monkeypatch.chdir(sources)


def trained_parameters(changes, modality="flow"):
    """Return the names of an encoder's parameters that a run would train."""
    config = OF_FLOW.with_settings(changes)
    encoder = start_model(gb.load_run_data("data", config), config, seed=0).model.whole_encoder(modality)
    return {name for name, each in encoder.named_parameters() if each.requires_grad}


@pytest.mark.parametrize(
    "flags",
    [
        "",
        pytest.param("--model.encoders.flow timm:./image-model", marks=pytest.mark.release),
        pytest.param("--model.visual-weights on-frames --model.encoders.last-blocks 1", marks=pytest.mark.release),
    ],
    ids=["scratch", "image-model", "run-on-frames"],
)
def test_every_direction_is_learned(flags, tmp_path, capsys):
    settings = to_flags(SETTINGS | {"modalities": ["flow"], "min_epoch_steps": 48})
    assert main(["train", "small-cpu", "--data", "data", "--out", str(tmp_path), *settings, *flags.split()]) == 0
    assert BLIND not in "".join(capsys.readouterr())
    network = gb.load_network(tmp_path)
    clips = [*network.open_clips("data")]
    with torch.no_grad():
        probabilities = network({"flow": torch.stack([clip["inputs"]["flow"] for clip in clips])})["flow"]
    predicted = [network.classes[at] for at in probabilities.argmax(dim=1)]
    assert predicted == [name for name in DIRECTIONS for _ in range(2)]
    # A model that confuses two directions gives each a half.
    assert probabilities.max(dim=1).values.min() > 2 / 3


@pytest.mark.parametrize("trained", ["last-blocks", "norms"])
@pytest.mark.parametrize(
    ("changes", "first_layer"),
    [
        (OF_IMAGE_MODEL, "network.conv1.0.weight"),
        (OF_FRAMES, "stem.0.weight"),
        (OF_FRAMES | {"modalities": ["rgb", "flow"], "model.fusion": "mid", "model.mid_stages": 1}, "stem.0.weight"),
    ],
    ids=["image-model", "run-on-frames", "mid-fusion"],
)
def test_the_rule_adds_the_first_layer_and_nothing_else(changes, first_layer, trained):
    changes = changes | {"model.encoders.trained": trained}
    former = trained_parameters(changes | {"model.flow_first_layer": "frozen"})
    assert first_layer not in former
    assert trained_parameters(changes) == former | {first_layer}


def test_a_model_for_a_custom_loop_trains_that_layer_too():
    model = gb.make_model(("flow",), 4, OF_FLOW.with_settings(OF_IMAGE_MODEL).model, seed=0)
    assert model.get_parameter(FIRST_LAYER).requires_grad


def test_the_first_layer_stays_frozen_for_frames_and_if_its_kernels_differ():
    both = {"modalities": ["rgb", "flow"]}
    assert "stem.0.weight" not in trained_parameters(OF_FRAMES | both, "rgb")
    of_rgb = both | {"model.encoders.rgb": "timm:./image-model"}
    assert "network.conv1.0.weight" not in trained_parameters(of_rgb, "rgb")
    assert "stem.0.weight" not in trained_parameters(OF_FRAMES | {"model.visual_weights": "on-flow"})


@pytest.mark.parametrize(("trained", "trains_again"), [("last-blocks", False), ("none", True)])
def test_with_init_the_kernels_of_the_source_run_decide(trained, trains_again, tmp_path):
    source = OF_FLOW.with_settings(OF_IMAGE_MODEL | {"model.encoders.trained": trained})
    gb.fit("data", source, out=tmp_path / "source")
    # With another size, the image model is loaded first, and then replaced.
    for size_px in (None, 64):
        changes = {"init": str(tmp_path / "source"), "model.encoders.size_px": size_px}
        assert ("network.conv1.0.weight" in trained_parameters(OF_IMAGE_MODEL | changes)) == trains_again


@pytest.mark.parametrize("changes", [OF_IMAGE_MODEL, OF_FRAMES], ids=["image-model", "run-on-frames"])
def test_a_resumed_run_trains_the_same_layers_and_frozen_batch_norm_keeps_its_statistics(changes, tmp_path):
    config = OF_FLOW.with_settings(changes | {"epochs": 2})
    gb.fit("data", config, out=tmp_path / "whole")
    stop_before(lambda: gb.fit("data", config, out=tmp_path / "resumed"), "epochs: step", times=3)
    gb.fit("data", config, out=tmp_path / "resumed")
    assert_same_run(tmp_path / "resumed", tmp_path / "whole")

    start = start_model(gb.load_run_data("data", config), config, seed=0).model.encoders["flow"].state_dict()
    end = parameters(tmp_path / "whole")
    changed = {name for name, values in start.items() if not torch.equal(values, end[f"encoders.flow.{name}"])}
    early = {name for name in changed if not name.startswith(("network.layer4.", "stages.1."))}
    assert early in ({"network.conv1.0.weight"}, {"stem.0.weight"})


def test_the_log_names_the_first_layer_beside_the_norms(tmp_path, lines):
    gb.fit("data", OF_FLOW.with_settings(OF_IMAGE_MODEL | {"model.encoders.trained": "norms"}), out=tmp_path)
    assert any(line.endswith("parameters: all norms and the first layer") for line in lines)


@pytest.mark.parametrize(
    ("changes", "method", "is_blind"),
    [
        (OF_IMAGE_MODEL, None, True),
        (OF_FRAMES, None, True),
        (OF_FRAMES | {"model.visual_weights": "on-flow"}, None, False),
        (OF_FRAMES | {"modalities": ["rgb", "flow"]}, "uni:rgb", False),
    ],
    ids=["image-model", "run-on-frames", "run-on-flow", "flow-is-unread"],
)
def test_a_frozen_encoder_stays_frozen_and_gets_a_note_if_it_is_blind(changes, method, is_blind, tmp_path, lines):
    config = OF_FLOW.with_settings(changes | {"model.encoders.trained": "none"})
    run = gb.fit("data", config, method=method, out=tmp_path)
    assert any(line.endswith(" is frozen") for line in lines)
    (score,) = (at for at, line in enumerate(lines) if "accuracy val" in line)
    for part in (lines[:score], lines[score:]):
        assert sum(BLIND in line and "--model.encoders.trained none" in line for line in part) == is_blind
    run.evaluate("data", views=1)
    assert sum(BLIND in line for line in lines) == 3 * is_blind


@pytest.mark.report
def test_a_search_that_keeps_its_models_shows_the_note_once(tmp_path, monkeypatch):
    train_trials_here(monkeypatch)
    config = OF_FLOW.with_settings(OF_FRAMES | {"modalities": ["rgb", "flow"], "model.encoders.trained": "none"})
    search = gb.tune("data", config, out=tmp_path, space="schedules", num_samples=1, retrain=False)
    assert search.to_text().count(BLIND) == 1
    assert (tmp_path / "report.html").read_text().count(BLIND) == 1
    assert [sum(BLIND in text for text in search.to_json()[key]) for key in ("verdict", "notes")] == [1, 1]


def test_a_run_that_keeps_its_fitted_heads_gets_a_note(tmp_path, lines):
    changes = {"model.head_init": "regression", "keep_epoch_0": "always"}
    gb.fit("data", OF_FLOW.with_settings(OF_IMAGE_MODEL | changes), out=tmp_path)
    assert any(BLIND in line and "--keep-epoch-0 never" in line for line in lines)


@pytest.mark.parametrize(("weights", "is_blind"), [("on-frames", True), ("on-flow", False)])
def test_a_former_comparison_keeps_its_rule_for_added_runs_and_warns_if_it_is_blind(weights, is_blind, tmp_path):
    config = OF_FLOW.with_settings(OF_FRAMES | {"model.visual_weights": weights})

    def compare(seeds):
        return gb.compare("data", config, methods=["uni:flow"], seeds=seeds, out=tmp_path)

    begin_as_earlier_release(lambda: compare([0]), tmp_path / "runs/uni-flow-s0", version=9)
    compare([0, 1])
    first, added = (parameters(tmp_path / f"runs/uni-flow-s{seed}")["encoders.flow.stem.0.weight"] for seed in (0, 1))
    assert torch.equal(first, added)
    notes = json.loads((tmp_path / "table.json").read_text())["notes"]
    assert sum(BLIND in note and "another --out" in note for note in notes) == is_blind


def test_the_estimates_of_memory_include_the_activations_of_the_frozen_blocks():
    def activation_bytes(changes):
        config = OF_FLOW.with_settings(OF_IMAGE_MODEL | changes)
        data = gb.load_run_data("data", config)
        model = start_model(data, config, seed=0).model
        on_cpu = estimate_memory_bytes(model, data, config, workers=1) - PROCESS_BYTES
        return on_cpu, count_memory(model, empty_inputs(data, config), config).training_bytes

    former, today, whole = map(
        activation_bytes, ({"model.flow_first_layer": "frozen"}, {}, {"model.encoders.trained": "all"})
    )
    for at in range(2):
        assert today[at] - former[at] > 0.5 * (whole[at] - former[at]) > 0
