"""The encoder of one modality of a finished run, for `gblend embed`. Datasets store the name of this class."""

import logging
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any, cast

import numpy as np
import torch
from torch import Tensor, nn

from gblend.config.custom_code import name_of
from gblend.data.choose_window import choose_window
from gblend.data.decoded_clip import Clip
from gblend.data.inputs import cut_window, flow_to_levels, require_size, to_inputs, window_spec
from gblend.data.run_dataset_info import RunDatasetInfo
from gblend.data.stored_clip import StoredClip
from gblend.embedding.clip_encoder import ClipEncoder, WindowExtractor, embed_clips
from gblend.errors import InputError
from gblend.networks.backbones.identity import Identity
from gblend.networks.prepare import require_working_cudnn
from gblend.runs.identity.same_work import checksum_of_model_code
from gblend.runs.identity.starting_weights import checksum_of_weights
from gblend.runs.source_run import feature_differences
from gblend.runs.trained_network import load_source
from gblend.schemas import DatasetInfo, FeatureSpec
from gblend.schemas.features import STORED_MODALITIES, StoredModality

logger = logging.getLogger(__name__)

BATCH_CLIPS = 8


@dataclass(frozen=True, kw_only=True)
class RunEncoder(WindowExtractor):
    """Gives a clip the vector that the head of a modality reads for its central window."""

    run: str
    reads: StoredModality

    def load(self, features: FeatureSpec, *, device: str, threads: int) -> ClipEncoder:
        """Load the run for clips with these features."""
        trained, name = load_source(self.run), self.reads
        config, parts = trained.config.input, (trained.model.encoders, trained.model.ends)
        require_size(features, config, [name])
        network = nn.Sequential(*(each[name] for each in parts if name in each)).to(device)
        if device != "cpu":
            require_working_cudnn(network)
        # The run's windows lie where all of its modalities have images.
        visual = [each for each in ("rgb", "flow") if each in trained.inputs.modalities]
        stored = (
            each for each in ("rgb", "flow") if visual and each in features.modalities and not features.rgb.max_frames
        )
        timed_by = cast(StoredModality | None, name if name in visual else next(stored, None))

        def prepare(clip: StoredClip, spec: FeatureSpec = features) -> Tensor | None:
            if not clip.has(name):
                return None
            images = getattr(clip, timed_by) if timed_by else None
            count = len(images) + (timed_by == "flow") - ("flow" in visual) if images else 0
            window = choose_window(replace(clip, rgb=[b""] * count or None, flow=None), config, None, spec=spec)
            return torch.from_numpy(cut_window(clip, window, config, spec, (name,))[name])[None]

        @torch.no_grad()
        def embed(windows: Tensor) -> Tensor:
            return network(to_inputs({name: windows.to(device)}, window_spec(features, config))[name]).cpu()

        def encode(clips: Iterable[StoredClip]) -> Iterator[np.ndarray | None]:
            vectors = embed_clips(clips, prepare=prepare, encode=embed, batch_size=BATCH_CLIPS, threads=threads)
            return (None if each is None else each[0] for each in vectors)

        def extract(clip: Clip) -> np.ndarray | None:
            window = prepare(_as_stored(clip, features), features.as_raw())
            return None if window is None else embed(window)[0].numpy()

        code = checksum_of_model_code(trained.config, trained.result.method)
        return ClipEncoder(
            reads=name,
            encode=encode,
            channels=None,
            identity=Identity(sha256=checksum_of_weights(self.run), code_sha256=code).followed_by(name),
            extract=extract,
            timed_by=None if timed_by == name else timed_by,
        )


def _as_stored(clip: Clip, features: FeatureSpec) -> StoredClip:
    """Return the frames or the flow of a decoded clip as raw images."""
    if clip.flow is not None:
        fields: Any = [each.tobytes() for each in flow_to_levels(clip.flow, features.flow.bound_px)]
        return StoredClip(height=clip.flow.shape[2], width=clip.flow.shape[3], flow=fields)
    assert clip.rgb is not None
    return StoredClip(height=clip.rgb.shape[1], width=clip.rgb.shape[2], rgb=[each.tobytes() for each in clip.rgb])


def name_run_encoder(run: str, modality: str, info: DatasetInfo) -> str:
    """Check that a run can embed a modality of a dataset, and return the name of that encoder."""
    trained = load_source(run)
    known: list[StoredModality] = [name for name in STORED_MODALITIES if name in trained.model.modalities]
    if not known:
        raise InputError(f"{run} reads only added modalities, and `embed` needs an encoder of stored media; use --init")
    chosen: list[StoredModality] = [name for name in known if modality in ("", name)]
    if len(chosen) != 1:
        raise InputError(f"--modality must name an encoder of {run}: {' or '.join(known)}; got {modality!r}")
    (name,) = chosen
    differences = "; ".join(feature_differences(name, trained.inputs, RunDatasetInfo.of(info, (name,))))
    if differences and name in info.features.modalities:
        problem = f"{run} was trained on other {name} ({differences})"
        if name in ("logmel", "waveform"):
            raise InputError(f"{problem}; preprocess with the settings in its inputs.json")
        logger.warning(f"note: {problem}")
    return name_of(RunEncoder(run=run, reads=name), setting="encoder")
