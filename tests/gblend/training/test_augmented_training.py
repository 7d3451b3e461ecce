"""Transforms and mixup: what they get, what they change, and what they leave alone."""

from dataclasses import replace
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from torchvision.transforms import v2

import gblend as gb
from benchmarks.shared.media import write_two_classes
from gblend.data.batches import read_batch
from gblend.data.run_data import load_run_data
from gblend.methods import Online
from gblend.runs.step_log import read_steps
from gblend.schemas import RgbSpec
from gblend.training.mixup import draw_mixup
from tests.support.feature_tables import CLASSES, noisy_vectors, write_features
from tests.support.interrupted_runs import stop_before
from tests.support.trained_runs import assert_same_parameters, estimates_of, history_of

pytestmark = [pytest.mark.in_process, pytest.mark.slow]

COMPOSED = v2.Compose([v2.RandAugment(), v2.ColorJitter(0.2, 0.2)])
PLAIN = gb.recipes.demo().with_settings(
    {"epochs": 2, "batch_size": 8, "input.frames": 2, "input.mel_frames": 20, "blend.refit_epochs": 0}
)
AUGMENTED = {
    "modalities": ("rgb", "logmel"),
    "input.transforms.rgb": v2.RandAugment(),
    "input.transforms.logmel": "torchaudio.transforms:FrequencyMasking(freq_mask_param=8)",
    "input.mixup_alpha": 0.5,
}
FEATURES = gb.recipes.features().with_settings({"epochs": 2, "min_epoch_steps": 20})


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    write_two_classes((root := tmp_path_factory.mktemp("augmented")) / "videos")
    return gb.preprocess(
        gb.Manifest.from_folder(root / "videos"), out=root / "data", rgb=RgbSpec(fps=8, short_side_px=32)
    ).path


@pytest.fixture(scope="module")
def vectors(tmp_path_factory):
    return write_features(
        tmp_path_factory.mktemp("vectors"), {name: noisy_vectors(8, seed=ord(name)) for name in "ab"}
    ).path


def windows(data, transforms, entropy=(1,)):
    clips = load_run_data(data, PLAIN.with_settings({"input.transforms": transforms})).train
    return read_batch(clips, (range(16), entropy)).arrays


def reverse(values):
    return values.flip(-1)


def add_noise(values):
    return values + 3 * torch.randn_like(values)


def test_transforms_get_the_layouts_of_their_libraries_and_one_draw_for_frames_and_flow(data):
    transforms = {"rgb": v2.RandomVerticalFlip(), "flow": v2.RandomVerticalFlip, "logmel": reverse}
    state, plain, changed = torch.get_rng_state(), windows(data, {}), windows(data, transforms)
    is_flipped = (plain["rgb"] != changed["rgb"]).flatten(1).any(dim=1).view(-1, 1, 1, 1, 1)
    assert 0 < is_flipped.sum() < 16
    for name, height in (("rgb", 2), ("flow", 3)):
        assert torch.equal(changed[name], torch.where(is_flipped, plain[name].flip(height), plain[name]))
    assert torch.equal(changed["logmel"], plain["logmel"].flip(1))
    assert torch.equal(torch.get_rng_state(), state)
    torch.testing.assert_close(windows(data, transforms, None), windows(data, {}, None), rtol=0, atol=0)


def test_color_jitter_gets_frames_before_their_standardization(data):
    assert torch.equal(windows(data, {"rgb": v2.ColorJitter((0.5, 0.5))})["rgb"], windows(data, {})["rgb"] // 2)


def test_an_object_is_named_only_if_a_worker_gets_the_same_one():
    def name_of(transform):
        return PLAIN.with_settings({"input.transforms.rgb": transform}).input.transforms.rgb

    assert name_of(v2.RandAugment(3)) == "torchvision.transforms.v2:RandAugment(num_ops=3)"
    assert name_of(COMPOSED) == f"{__name__}:COMPOSED"
    (edited := v2.RandAugment()).extra = 1
    for transform in (edited, v2.Compose([v2.RandAugment()]), lambda values: values):
        with pytest.raises(gb.InputError, match="at the top level of a module"):
            name_of(transform)


class SoftLabels(gb.StepHook):
    def before_step(self, step):
        step.batch.labels[""] = F.one_hot(step.batch.labels[""], 3).float()


class WithSoftLabels(Online):
    def step_hooks(self, model, config, runs):
        return [SoftLabels()]


@pytest.mark.parametrize(
    ("settings", "method", "error"),
    [
        ({"input.transforms.rgb": v2.CenterCrop(8)}, "equal", r"must return torch.uint8 \(2, 3, 32, 32\)"),
        ({"input.transforms.rgb": add_noise}, "equal", "failed on torch.uint8"),
        ({"input.transforms.waveform": add_noise}, "equal", "has a transform for waveform"),
        ({"input.mixup_alpha": 1}, "ogm-ge", "ogm-ge needs hard labels"),
        ({"input.mixup_alpha": 1}, WithSoftLabels, "takes_soft_labels"),
    ],
)
def test_what_cannot_work_is_refused_before_a_run_begins(settings, method, error, data, tmp_path):
    with pytest.raises(gb.InputError, match=error):
        gb.fit(data, PLAIN.with_settings(settings), method=method, out=tmp_path)
    assert not [*tmp_path.iterdir()]


@pytest.fixture(scope="module")
def unaugmented(vectors):
    return Path(gb.fit(vectors, FEATURES, method="online", out=f"{vectors}-run"))


@pytest.mark.parametrize("settings", [{"input.transforms.other": {"a": add_noise}}, {"input.mixup_alpha": 1}])
def test_probes_are_augmented_and_measurements_are_not(settings, vectors, unaugmented, tmp_path):
    assert gb.fit(vectors, FEATURES.with_settings(settings), method="online", out=tmp_path).scores["test"] > 0.6
    assert history_of(tmp_path)[0] == history_of(unaugmented)[0]
    assert estimates_of(tmp_path)[0].overfitting != estimates_of(unaugmented)[0].overfitting


def test_soft_labels_of_a_hook_keep_the_loss_and_a_note_says_that_probes_lack_it(vectors, unaugmented, tmp_path, lines):
    gb.fit(vectors, FEATURES, method=WithSoftLabels, out=tmp_path)
    assert read_steps(str(tmp_path))[-1].loss == pytest.approx(read_steps(str(unaugmented))[-1].loss, rel=1e-3)
    assert any("train without its hooks" in line for line in lines)


LOSSES = []


class RecordLosses(gb.StepHook):
    def after_forward(self, forward):
        expected = F.cross_entropy(forward.logits["fused"], forward.label, label_smoothing=0.1)
        LOSSES.append((forward.losses["fused"].item(), expected.item(), forward.label.amax(dim=1).min().item()))
        return 0.0


class Recorded(gb.Method):
    heads, takes_soft_labels = "fused", True

    def step_hooks(self, model, config, runs):
        return [RecordLosses()]


def test_the_loss_is_that_of_pytorch_for_soft_targets(vectors, tmp_path):
    config = FEATURES.with_settings({"input.mixup_alpha": 1, "loss.label_smoothing": 0.1, "micro_batches": 2})
    gb.fit(vectors, config, method=Recorded, out=tmp_path)
    ours, expected, softest = zip(*LOSSES, strict=True)
    assert ours == pytest.approx(expected, rel=1e-5)
    assert min(softest) < 0.6


def test_a_clip_has_one_partner_with_its_modalities_and_labels(tmp_path):
    features = {
        "a": noisy_vectors(8, seed=1),
        "b": [x if at % 4 else None for at, x in enumerate(noisy_vectors(8, seed=2))],
    }
    labels = {
        "label.kind": [f"class{each}" if at % 5 else None for at, each in enumerate(CLASSES)],
        "label.tags": [["x", "y", "z"][each:] for each in CLASSES],
    }
    path = write_features(tmp_path, features, labels).path
    config = FEATURES.with_settings({"missing": "zero", "input.mixup_alpha": 0.5, "loss.class_weights": "balanced"})
    clips = load_run_data(path, config).train
    batch = read_batch(clips, (range(40), None))
    rows = replace(batch, arrays=dict.fromkeys("ab", torch.eye(40)))
    mixed = draw_mixup(batch, clips, alpha=4.0, rng=np.random.default_rng(0)).apply(rows, clips.tasks)
    weights, has_b, has_kind = mixed.arrays["a"], batch.present["b"], batch.labels["kind"] >= 0
    assert ((weights > 0).sum(dim=1) == 2).all()
    assert torch.equal(mixed.arrays["b"][has_b], weights[has_b])
    assert not any(weights[has][:, ~has].any() for has in (has_b, has_kind))
    torch.testing.assert_close(mixed.labels["tags"], weights @ batch.labels["tags"])
    expected = weights @ F.one_hot(batch.labels["kind"].clamp(min=0)).float()
    torch.testing.assert_close(mixed.labels["kind"], torch.where(has_kind[:, None], expected, -1))
    gb.fit(path, config, out=tmp_path / "run")
    assert history_of(tmp_path / "run")[-1].heldout["kind/fused"].value > 0.55


@pytest.fixture(scope="module")
def whole(data):
    return Path(gb.fit(data, PLAIN.with_settings(AUGMENTED), method="online", out=f"{data}-run"))


@pytest.mark.guarantee("probes")
def test_the_estimated_weights_give_the_same_run_without_probes(data, whole, tmp_path):
    weights = {"blend.fixed_weights": [*history_of(whole)[1].weights.values()]}
    gb.fit(data, PLAIN.with_settings(AUGMENTED | weights), method="fixed", out=tmp_path)
    assert_same_parameters(tmp_path, whole)


@pytest.mark.guarantee("resume")
def test_stops_within_epochs_change_nothing(data, whole, tmp_path):
    compute = gb.ComputeConfig(checkpoint_every=1)
    fit = partial(gb.fit, data, PLAIN.with_settings(AUGMENTED), method="online", out=tmp_path, compute=compute)
    for stage in ("weights", "epochs"):
        stop_before(fit, f"{stage}: step", times=5)
    assert_same_parameters(Path(fit()), whole)


@pytest.mark.release
@pytest.mark.parametrize("compute", [{"loader_processes": 2}, {"ingest": "ray"}])
def test_other_processes_make_the_same_batches(compute, data, whole, tmp_path, ray_session):
    gb.fit(data, PLAIN.with_settings(AUGMENTED), method="online", out=tmp_path, compute=gb.ComputeConfig(**compute))
    assert_same_parameters(tmp_path, whole)
