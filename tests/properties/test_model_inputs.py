"""In a real run, each encoder gets the window of its source, and the loss gets the label of the same clip.

`test_windows_show_their_source` opens its readers itself. Here, `fit` and `evaluate` do, and the tests only watch.
"""

from collections import defaultdict
from dataclasses import dataclass, field, replace
from unittest import mock

import pyarrow.parquet as pq
import pytest
import torch
from hypothesis import given, strategies as st

import gblend as gb
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.networks.encoders import CustomEncoder
from gblend.schemas import FlowSpec, LogmelSpec, RgbSpec
from gblend.training import step
from tests.support.cases import SEEDS, examples
from tests.support.known_media import Source, moving_texture
from tests.support.source_windows import (
    SPEEDS,
    assert_same_flow,
    assert_same_frames,
    assert_same_logmel,
    assert_same_waveform,
    input_configs,
    preprocessed,
)
from tests.support.window_readers import chosen_windows, in_plain_units

pytestmark = pytest.mark.slow

SOURCE = Source(container="mov", audio_codec="pcm_s16le", sample_rate_hz=16_000, height=72, width=96, duration_s=2.0)
SPANS = [(0.8, 1.6), (0.0, 0.8), (1.0, 1.8), (0.4, 1.2), (0.2, 1.0), (0.6, 1.4)]
MODALITY_OF_SHAPE = {(3, 5): "rgb", (2, 5): "flow", (1, 4): "logmel", (1, 3): "waveform"}
"""By channels and number of axes."""


@dataclass(kw_only=True)
class SeenBatch:
    clip_ids: list
    windows: list
    is_random: bool
    inputs: dict = field(default_factory=lambda: defaultdict(list))
    labels: list = field(default_factory=list)


def watch_run(data, config, seed):
    """Return all batches of a run with probes and a refit, and of its evaluation with several views."""
    batches = []
    ledger = pq.read_table(f"{data}/ledger.parquet").to_pylist()
    stored_ids = {(row["shard"], row["row"]): row["clip_id"] for row in ledger}
    stacked = StoredClipDataset.stacked
    forward = CustomEncoder.forward
    weighted_losses = step.weighted_losses

    def read(clips, index, *arguments):
        positions, entropy = index
        with chosen_windows() as windows:
            batch = stacked(clips, index, *arguments)
        numbers = [position // clips.views.count for position in positions]
        clip_ids = [stored_ids[clips.index.shards[at], clips.index.rows[at]] for at in numbers]
        batches.append(SeenBatch(clip_ids=clip_ids, windows=windows, is_random=entropy is not None))
        return batch

    def encode(encoder, x):
        if batches and x.any():  # Models are also tried on zeros.
            assert batches[-1].is_random or not encoder.training
            assert batches[-1].is_random == torch.is_grad_enabled()
            batches[-1].inputs[MODALITY_OF_SHAPE[x.shape[1], x.ndim]] += list(x.numpy().copy())
        return forward(encoder, x)

    def losses(logits, labels, *arguments, **options):
        batches[-1].labels += labels[""].tolist()
        return weighted_losses(logits, labels, *arguments, **options)

    compute = gb.ComputeConfig(in_process=True, loader_processes=0)
    with (
        mock.patch.object(StoredClipDataset, "stacked", read),
        mock.patch.object(CustomEncoder, "forward", encode),
        mock.patch.object(step, "weighted_losses", losses),
    ):
        run = gb.fit(data, config, method="online", seed=seed, out=f"{data}-run", compute=compute)
        trained = len(batches)
        run.evaluate(split="train", views=2, crops="three", compute=compute)
    assert len(batches) > trained
    return batches


def inputs_of_run(data, clips, window, modalities, seed):
    """Yield modality, input, clip and window for all that the encoders get."""
    encoders = gb.EncodersConfig(**dict.fromkeys(modalities, "tests.support.custom_code:MeanEncoder"))
    config = gb.TrainConfig(
        name="watched",
        modalities=modalities,
        epochs=1,
        micro_batches=1 + seed % 2,
        input=window,
        model=gb.ModelConfig(encoders=encoders),
        blend=gb.BlendConfig(holdout_share=0.3, refit_epochs=1),
    )
    batches = watch_run(data, config, seed)
    assert {(name, each.is_random) for each in batches for name in each.inputs} == {
        (name, is_random) for name in modalities for is_random in (True, False)
    }
    for batch in batches:
        of_batch = [clips[clip_id] for clip_id in batch.clip_ids]
        labels = [SPANS.index((clip.start_s, clip.end_s)) % 2 for clip in of_batch]
        assert bool(batch.labels) == batch.is_random
        assert batch.labels == labels * (len(batch.labels) // len(labels))  # Probes share their batches.
        for name, inputs in batch.inputs.items():
            for at, values in enumerate(inputs):
                clip = of_batch[at % len(labels)]
                yield name, in_plain_units(name, values, clip.features), clip, batch.windows[at % len(labels)]


@examples(4)
@given(config=input_configs(), recipe=st.sampled_from(["vggish-64", "gblend-40", "ast-128"]), seed=SEEDS)
def test_encoders_get_the_frames_and_the_audio_of_their_clips(config, recipe, seed):
    modalities = ("rgb", "logmel", "waveform")
    features = {"rgb": RgbSpec(fps=10.0, short_side_px=30, codec="raw"), "logmel": LogmelSpec(recipe=recipe)}
    assertions = {
        "rgb": assert_same_frames,
        "logmel": assert_same_logmel,
        "waveform": lambda *arguments: assert_same_waveform(*arguments, 0.0),
    }
    with preprocessed(SOURCE, SPANS, modalities=modalities, **features) as stored:
        for name, values, clip, window in inputs_of_run(*stored, config, modalities, seed):
            assertions[name](values, clip, window, config)


@pytest.mark.parametrize("jitter_px", [(), (48, 80)], ids=str)
@examples(2)
@given(config=input_configs(crop_px=st.integers(28, 36), crops=("square",)), speed=SPEEDS, seed=SEEDS)
def test_encoders_get_flow_in_pixels_of_their_resized_window(jitter_px, config, speed, seed):
    config = replace(config, scale_px=config.crop_px + 2, jitter_px=jitter_px)
    features = {"rgb": RgbSpec(fps=10.0, short_side_px=64), "flow": FlowSpec(bound_px=10.0)}
    with preprocessed(SOURCE, SPANS, moving_texture(*speed), modalities=("rgb", "flow"), **features) as stored:
        for name, values, clip, window in inputs_of_run(*stored, config, ("rgb", "flow"), seed):
            if name == "flow":
                assert_same_flow(values, clip, window, config, speed)
