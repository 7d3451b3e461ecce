"""With the settings of ``small-cpu``, the fused head learns."""

import numpy as np
import pytest

import gblend as gb
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec, Task
from tests.support.frame_folders import write_wav
from tests.support.interrupted_runs import SAVED, stop_before
from tests.support.shards import Clip, write_dataset
from tests.support.trained_runs import history_of

pytestmark = [pytest.mark.slow, pytest.mark.in_process]

CLASSES = 25


def write_fixed_camera(root):
    """The log-mel has a pattern for each class. Frames and flow show one scene, with a little noise."""
    rng = np.random.default_rng(0)
    scene = rng.integers(20, 230, (6, 6, 3)).repeat(6, axis=0).repeat(6, axis=1)
    patterns = np.tile(rng.normal(0, 4, (CLASSES, 4, 10)).repeat(4, axis=1).repeat(4, axis=2), (1, 7, 1))

    def clip(name, label):
        return Clip(
            name=name,
            label=label,
            frames=(scene + rng.integers(0, 3, (16, 36, 36, 3))).astype(np.uint8),
            flow=(126 + (rng.random((15, 72, 36)) < 0.01)).astype(np.uint8),
            logmel=(patterns[label] + rng.normal(16, 4, patterns[label].shape)).astype(np.float16),
        )

    counts = {"train": 8 * CLASSES, "val": 2 * CLASSES}
    clips = {split: [clip(f"{split}{at}", at % CLASSES) for at in range(count)] for split, count in counts.items()}
    spec = FeatureSpec(rgb=RgbSpec(short_side_px=36, codec="raw"), flow=FlowSpec(codec="raw"))
    task = Task(name="letter", kind="single", classes=tuple(map(str, range(CLASSES))))
    return write_dataset(root, clips, spec=spec, tasks=(task,))


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param({}, marks=pytest.mark.guarantee("trained-baseline")),
        *(pytest.param({"model.fusion": name}, marks=pytest.mark.release) for name in ("lmf", "tokens")),
    ],
    ids=str,
)
def test_naive_training_learns_from_audio_beside_two_modalities_that_hardly_differ_between_clips(settings, tmp_path):
    config = gb.recipes.small_cpu().with_settings(settings)
    run = gb.fit(write_fixed_camera(tmp_path / "data"), config, method="naive", out=tmp_path / "run")
    assert history_of(tmp_path / "run")[-1].train["fused"].value >= 0.9
    assert run.scores["val"] >= 0.8


@pytest.mark.parametrize(
    "settings", [{}, {"micro_batches": 8}, {"missing": "zero", "modalities": ("a", "b", "rare")}], ids=str
)
def test_the_fused_head_learns_a_class_that_needs_two_modalities(settings, tmp_path):
    """One of the 193 training clips is left over by batches of 16, and a batch has about one clip with ``rare``."""
    rng = np.random.default_rng(0)
    bits = rng.integers(0, 2, (2, 293))
    features = dict(zip("ab", bits[..., None] + rng.normal(0, 0.1, (2, 293, 4)), strict=True))
    features["rare"] = [None if at % 16 else rng.normal(size=4) for at in range(293)]
    splits = ["train"] * 193 + ["val"] * 100
    data = gb.Dataset.from_arrays(features, bits[0] ^ bits[1], splits=splits, out=tmp_path / "data")
    config = gb.recipes.small_cpu().with_settings({"modalities": ("a", "b"), "blend.holdout_share": 0.0, **settings})
    assert gb.fit(data, config, method="naive", out=tmp_path / "run").scores["val"] >= 0.95


@pytest.mark.parametrize(("frame_step", "count"), [(2, 0), (4, 1)])
def test_a_note_names_the_flag_for_clips_that_are_much_shorter_than_the_window(frame_step, count, tmp_path, lines):
    settings = {"input.frame_step": frame_step, "modalities": ("logmel",), "epochs": 1}
    gb.fit(write_fixed_camera(tmp_path / "data"), gb.recipes.small_cpu().with_settings(settings), out=tmp_path / "run")
    assert sum("--input.frame-step" in line for line in lines) == count


@pytest.fixture(scope="module")
def tones(tmp_path_factory):
    """60 clips, on which the recipe makes 20 steps."""
    root = tmp_path_factory.mktemp("tones")
    rng = np.random.default_rng(0)
    rows = []
    for at, split in enumerate(["train"] * 36 + ["val"] * 12 + ["test"] * 12):
        tone = 0.3 * np.sin(np.arange(19_200) * (0.15 + 0.3 * (at % 3) + 0.0003 * at))
        write_wav(root / f"{at}.wav", rng.normal(tone, 0.03))
        rows.append({"path": f"{at}.wav", "label": f"tone {at % 3}", "split": split})
    return gb.preprocess(gb.Manifest.from_table(rows, videos=root), out=root / "data", modalities=["logmel"])


@pytest.mark.guarantee("trained-baseline")
def test_a_run_of_20_steps_has_the_score_of_its_parameters(tones, tmp_path):
    assert gb.fit(tones, "small-cpu", out=tmp_path).scores["test"] >= 0.9


def test_so_has_a_run_that_is_used_within_an_epoch(tones, tmp_path):
    config = gb.recipes.small_cpu().with_settings({"epochs": 1, "min_epoch_steps": 20})
    stop_before(
        lambda: gb.fit(tones, config, out=tmp_path, compute=gb.ComputeConfig(checkpoint_every=18)),
        f"epochs: {SAVED}",
        times=2,
    )
    scores = gb.load_run(tmp_path, unfinished=True).evaluate(views=1).to_json()
    assert scores["heads"]["logmel"]["metrics"]["accuracy"] >= 0.9
