"""Encoders of stored clips: of their frames, their audio or their text."""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from typing import Any, Literal, TypeVar

import numpy as np
import torch
from torch import Tensor

from gblend.config.custom_code import import_instance
from gblend.data.decoded_clip import Clip, decode_clip
from gblend.data.image_reader import ImageReader
from gblend.data.stored_clip import StoredClip
from gblend.defaults import EMBEDDING_BATCH_SIZE
from gblend.embedding.audio_encoder import AudioEncoder, load_audio_encoder
from gblend.embedding.extractor import extract, identify_extractor, import_extractor, is_extractor, run_of
from gblend.embedding.image_encoder import ImageEncoder, load_encoder
from gblend.embedding.text_encoder import load_text_encoder
from gblend.embedding.video_models import video_frames
from gblend.errors import InputError
from gblend.networks.backbones.from_transformers import reads_images
from gblend.networks.backbones.identity import Identity
from gblend.schemas.bursts import FRAME_INTERVAL_S, spread
from gblend.schemas.embedding_options import DEFAULT_OPTIONS, EmbeddingOptions
from gblend.schemas.features import STORED_MODALITIES, FeatureSpec, RgbSpec, StoredModality
from gblend.schemas.flow import kept_pairs
from gblend.schemas.shard_specs import modality_read_by
from gblend.storage.flac import from_flac

AHEAD = 3
"""Number of prepared clips that wait for the encoder, besides those that threads are preparing."""

Item = TypeVar("Item")

END = torch.empty(0)
"""Marks the end of the clips."""

BLACK = torch.zeros(1, 3, 64, 64, dtype=torch.uint8)
"""A frame that shows how long the features are."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipEncoder:
    """A frozen encoder, applied to stored clips."""

    reads: StoredModality | Literal["text"]
    """The stored modality that it reads. One of text reads the texts of the clips, or None, instead of stored clips."""
    encode: Callable[[Iterable[Any]], Iterator[np.ndarray | None]]
    """Returns the features of every clip, in order: (step, channel), or (channel) for text. None for a clip that lacks
    the modality."""
    channels: Callable[[], int] | None
    """Returns the length of a feature vector, for a shard whose clips all lack the modality. None: only a clip
    tells."""
    identity: Identity
    recipe: Mapping[str, Any] = field(default_factory=dict)
    """How the input of a pre-trained model is prepared, as JSON values."""
    at_crop: "Callable[[float], ClipEncoder] | None" = None
    """Of an encoder that crops frames: returns it with the crop at a position along the longer side, from 0 to 1."""
    extract: Callable[[Clip], np.ndarray | None] | None = None
    """Of a custom `Extractor`: returns the features of a decoded clip."""
    encode_spans: Callable[[StoredClip, Sequence[Sequence[int]]], list[np.ndarray | None]] | None = None
    """Of an encoder of images: returns the features of some spans of a clip's frames, as if each were a clip."""
    of_no_speech: np.ndarray | None = None
    """Of an encoder of transcripts: the features of a clip in which nobody speaks."""
    frames: int | None = None
    """Of an encoder of videos: the number of frames that give the one vector of a clip."""
    timed_by: StoredModality | None = None
    """Of a run's encoder of audio: the modality whose number of images places its window."""


class WindowExtractor(ABC):
    """An encoder that cuts a window of a clip itself. It is found by its name, because runs import this package."""

    reads: StoredModality

    @abstractmethod
    def load(self, features: FeatureSpec, *, device: str, threads: int) -> ClipEncoder:
        """Load it for clips with these features."""


def load_clip_encoder(
    name: str,
    features: FeatureSpec,
    *,
    device: str,
    fps: float,
    options: EmbeddingOptions = DEFAULT_OPTIONS,
    batch_size: int = EMBEDDING_BATCH_SIZE,
    threads: int = 1,
) -> ClipEncoder:
    """Load an encoder (`audio_encoder.py`, `image_encoder.py`), and check that the clips have what it reads.

    It returns ``fps`` feature vectors per second. Threads decode frames while it works on batches of them.
    """
    if run := run_of(name):
        options.require_only((), encoder=f"the run {run['run']}")
        of_run = import_instance("encoder", name, WindowExtractor)
        _require(features, of_run.reads, run["run"], "")
        return of_run.load(features, device=device, threads=threads)
    if is_extractor(name):
        options.require_only((), encoder=f"{name}, an extractor")
        return _load_extractor(name, features, device)
    if reads_frames(name):
        _require(features, "rgb", name, "")
        images = load_encoder(name, device=torch.device(device), options=options)

        together = images.frames or 1
        of_videos = {"frames": images.frames, "antialias": images.antialias} if images.frames else {}

        def choose(stored: int) -> list[int]:
            if images.frames:
                return video_frames(stored, images.frames)
            limit = options.frame_limit(
                stored * FRAME_INTERVAL_S if features.rgb.max_frames else stored / features.rgb.fps
            )
            return chosen_frames(stored, stored_fps=features.rgb.fps, fps=fps, at_most=limit)

        def at_crop(position: float) -> ClipEncoder:
            cropping = replace(images, position=position)
            embed = partial(
                _embed_frames,
                cropping,
                features.rgb,
                device=device,
                batch_size=max(1, batch_size // together),
                threads=threads,
            )
            return ClipEncoder(
                reads="rgb",
                encode=partial(embed, choose),
                channels=lambda: images.encode(images.prepare(BLACK.repeat(together, 1, 1, 1)).to(device)).shape[1],
                identity=images.identity,
                recipe={} if images.format is None else asdict(images.format) | of_videos,
                at_crop=None if images.format is None or images.format.short_side_px is None else at_crop,
                encode_spans=partial(_encode_video_spans if images.frames else _encode_spans, embed, choose),
                frames=images.frames,
            )

        return at_crop(0.5)
    audio = load_audio_encoder(name, device=torch.device(device), options=options)
    _require(features, "waveform", name, f" --waveform.sample-rate-hz {audio.sample_rate_hz}")
    features.waveform.require_rate(audio.sample_rate_hz, encoder=name)
    return ClipEncoder(
        reads="waveform",
        encode=partial(_encode_audio, audio, fps=fps),
        channels=lambda: audio.encode(np.zeros(audio.sample_rate_hz, np.float32), fps=1.0).shape[1],
        identity=audio.identity,
        recipe={"piece_s": audio.chunk_s},
    )


def reads_frames(name: str) -> bool:
    """Tell whether an encoder or an extractor reads ``rgb``, without loading its weights."""
    if is_extractor(name):
        return import_extractor(name).reads == "rgb"
    library, _, model = name.partition(":")
    return modality_read_by(name) == "rgb" or (library == "transformers" and reads_images(model))


def _load_extractor(name: str, features: FeatureSpec, device: str) -> ClipEncoder:
    extractor = import_extractor(name)
    _require(features, extractor.reads, name, "")
    extractor.setup(torch.device(device))
    of_clip = partial(extract, extractor, name=name)
    # A file to predict has the modalities of other encoders, too, which the extractor did not get in the dataset.
    others = dict.fromkeys(set(STORED_MODALITIES) - {extractor.reads})

    def encode(clip: StoredClip) -> np.ndarray | None:
        if clip.flow and features.flow.pairs:  # It may also have more pairs, in case it is cut into windows.
            clip = replace(clip, flow=[clip.flow[at] for at in kept_pairs(len(clip.flow), features.flow.pairs)])
        return of_clip(decode_clip(replace(clip, **others, columns={}), features))

    return ClipEncoder(
        reads=extractor.reads,
        encode=lambda clips: (encode(clip) for clip in clips),
        channels=None,
        identity=identify_extractor(name),
        extract=of_clip,
    )


def load_clip_text_encoder(
    name: str, *, device: str, batch_size: int = EMBEDDING_BATCH_SIZE, stored: Collection[str] = ()
) -> ClipEncoder:
    """Load an encoder of text. For its name and ``stored``, see `gblend.embedding.text_encoder`."""
    encoder = load_text_encoder(name, device=torch.device(device), stored=stored)
    return ClipEncoder(
        reads="text",
        encode=partial(encoder.encode_clips, batch_size=batch_size),
        channels=lambda: encoder.encode([""]).shape[1],
        identity=encoder.identity,
    )


def _require(features: FeatureSpec, modality: StoredModality, name: str, flags: str) -> None:
    if modality not in features.modalities:
        raise InputError(
            f"{name} reads {modality}, which the dataset lacks; add it with `gblend preprocess --modalities "
            f"{modality}{flags}` and the other flags of the first run"
        )


def _embed_frames(
    encoder: ImageEncoder,
    rgb: RgbSpec,
    choose: Callable[[int], Sequence[int]],
    clips: Iterable[StoredClip],
    *,
    device: str,
    batch_size: int,
    threads: int,
) -> Iterator[np.ndarray | None]:
    """Yield the features of every clip. ``choose`` maps the number of its frames to those that are encoded."""
    # PyTorch in a second thread would start a second team of OpenMP, and then both sleep between their operations.
    scales_here = device == "cpu" and torch.get_num_threads() > 1

    def prepare(clip: StoredClip) -> Tensor | None:
        if clip.rgb is None:
            return None
        frames = ImageReader(clip, "rgb", FeatureSpec(modalities=("rgb",), rgb=rgb))
        chosen = torch.from_numpy(np.stack([frames[at] for at in choose(len(frames))])).permute(0, 3, 1, 2)
        return chosen if scales_here else encoder.prepare(chosen)

    return embed_clips(
        clips,
        prepare=prepare,
        scale=encoder.prepare if scales_here else None,
        encode=lambda prepared: encoder.encode(prepared.to(device)),
        batch_size=batch_size,
        threads=threads,
    )


def _encode_spans(
    embed: Callable[..., Iterator[np.ndarray | None]],
    choose: Callable[[int], Sequence[int]],
    clip: StoredClip,
    spans: Sequence[Sequence[int]],
) -> list[np.ndarray | None]:
    """Return the features of every span; None for an empty one. A frame of several spans is encoded once."""
    chosen = [[span[at] for at in choose(len(span))] for span in spans]
    needed = sorted({at for positions in chosen for at in positions})
    if not needed:
        return [None] * len(spans)
    (features,) = embed(lambda _: needed, [clip])
    assert features is not None, "the clip has frames"
    return [features[np.searchsorted(needed, positions)] if positions else None for positions in chosen]


def _encode_video_spans(
    embed: Callable[..., Iterator[np.ndarray | None]],
    choose: Callable[[int], Sequence[int]],
    clip: StoredClip,
    spans: Sequence[Sequence[int]],
) -> list[np.ndarray | None]:
    """Return the same for an encoder of videos, which has one vector for each span."""

    def encode(span: Sequence[int]) -> np.ndarray | None:
        (vector,) = embed(lambda _: [span[at] for at in choose(len(span))], [clip])
        return vector

    return [encode(span) if span else None for span in spans]  # The frames of all spans together take gigabytes.


def _encode_audio(encoder: AudioEncoder, clips: Iterable[StoredClip], *, fps: float) -> Iterator[np.ndarray | None]:
    for clip in clips:
        yield None if clip.waveform is None else encoder.encode(from_flac(memoryview(clip.waveform)), fps=fps)


def chosen_frames(stored: int, *, stored_fps: float, fps: float, at_most: int | None = None) -> list[int]:
    """Return the stored frames that are on screen at 0, 1 / fps, 2 / fps ... seconds.

    If these are too many, they are divided into ``at_most`` equal parts, of which the middle frames are returned.

    >>> chosen_frames(30, stored_fps=15.0, fps=2.0), chosen_frames(4, stored_fps=4.0, fps=15.0)
    ([0, 7, 15, 22], [0, 1, 2, 3])
    >>> chosen_frames(9, stored_fps=2.0, fps=2.0, at_most=3)
    [1, 4, 7]
    """
    step = max(1.0, stored_fps / fps)
    # The small number is more than the rounding of the product.
    chosen = [int(i * step + 1e-6) for i in range(stored) if i * step + 1e-6 < stored]
    return [chosen[at] for at in spread(at_most or len(chosen), among=len(chosen))]


def embed_clips(
    clips: Iterable[Item],
    *,
    prepare: Callable[[Item], Tensor | None],
    encode: Callable[[Tensor], Tensor],
    batch_size: int,
    threads: int = 1,
    scale: Callable[[Tensor], Tensor] | None = None,
) -> Iterator[np.ndarray | None]:
    """Yield the features of every clip, (frame, channel), in order; None for a clip without frames.

    ``prepare`` returns the input of the encoder for the frames of a clip, or None if it has none. Some threads do
    this for the next clips, which one more thread reads, while ``encode`` computes the features of equal batches.
    ``scale`` completes their work in this thread.

    >>> sizes = []
    >>> encode = lambda frames: (sizes.append(len(frames)), frames + 1)[1]
    >>> prepare = lambda clip: torch.full((len(clip), 1), len(clip)) if clip else None
    >>> for features in embed_clips(["abc", "", "de"], prepare=prepare, encode=encode, batch_size=4, threads=2):
    ...     print(None if features is None else features.ravel().tolist())
    [4, 4, 4]
    None
    [3, 3]
    >>> sizes
    [4, 1]
    """
    lengths = deque[int | None]()
    prepared, features = list[Tensor](), list[Tensor]()
    for read in _prepare_ahead(clips, prepare, threads):
        frames = read if read is None or scale is None else scale(read)
        lengths.append(None if frames is None else len(frames))
        if frames is not None:
            if prepared and prepared[0].shape[1:] != frames.shape[1:]:  # Frames of one batch have one size.
                if sum(map(len, prepared)):
                    features.append(encode(torch.cat(prepared)).cpu())
                prepared = []
            prepared.append(frames)
        while sum(map(len, prepared)) >= batch_size:
            joined = torch.cat(prepared)
            features.append(encode(joined[:batch_size]).cpu())
            prepared = [joined[batch_size:]]
        yield from _complete(lengths, features)
    if sum(map(len, prepared)):
        features.append(encode(torch.cat(prepared)).cpu())
    yield from _complete(lengths, features)


def _complete(lengths: deque[int | None], features: list[Tensor]) -> Iterator[np.ndarray | None]:
    """Yield the clips whose features are all there, and remove them."""
    while lengths:
        length = lengths[0]
        if length is None:
            lengths.popleft()
            yield None
            continue
        if sum(map(len, features)) < length:
            return
        joined = torch.cat(features)
        lengths.popleft()
        yield joined[:length].numpy()
        features[:] = [joined[length:]]


def _prepare_ahead(
    clips: Iterable[Item], prepare: Callable[[Item], Tensor | None], threads: int
) -> Iterator[Tensor | None]:
    """Yield the prepared clips in order, while threads prepare those after them."""
    waiting = deque[Future[Tensor | None]]()
    source = iter(clips)

    def prepare_read(clip: Future[Any]) -> Tensor | None:
        return END if clip.result() is END else prepare(clip.result())

    # One thread reads, because clips come from an iterator, and their files are not safe for several.
    with ThreadPoolExecutor(max_workers=1) as reader, ThreadPoolExecutor(max_workers=threads) as pool:

        def submit_next() -> None:
            waiting.append(pool.submit(prepare_read, reader.submit(next, source, END)))

        for _ in range(threads + AHEAD):
            submit_next()
        while (frames := waiting.popleft().result()) is not END:
            submit_next()
            yield frames
