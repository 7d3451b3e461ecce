"""Finds altered copies among the clips of a dataset.

Embeddings alone cannot tell them: a copy with a little noise is as far from its original as another take of the same
scene. So they only name the neighbors of a clip, whose pixels and samples are then compared. A copy is much closer than
the other neighbors. That leaves out classes whose clips are all alike, such as one tone under different noise.
Photos of a fixed camera are all alike, too, so what differs from their shared background is compared. Its videos are
only called similar, unless `gblend.inspection.fixed_cameras` is sure.

Bursts move to key frames, so a re-encoded copy may store other moments. Such a pair is decoded again, at equal times.
"""

import logging
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import cache, partial
from itertools import count

import numpy as np
import pyarrow as pa
from jaxtyping import Float, Int

from gblend.data.clip_index import ClipIndex
from gblend.data.folds import similar_blocks, squared_distances
from gblend.data.image_reader import ImageReader
from gblend.data.shard_reader import ClipReader
from gblend.data.stored_clip import decode_clip_rows
from gblend.embedding.source_frames import SourceFrames
from gblend.inspection.clip_differences import MAX_DIFFERENCE, PARTS, THUMBNAIL_PX, Signature
from gblend.inspection.fixed_cameras import is_surely_copy
from gblend.pipelines.decoding.clip_types import ClipFailure
from gblend.pipelines.decoding.stored_shape import stored_count
from gblend.process.progress import progress
from gblend.schemas import DatasetInfo
from gblend.schemas.bursts import spread
from gblend.storage.flac import from_flac

logger = logging.getLogger(__name__)

NEIGHBORS, COMPARED = 16, 5
"""The nearest few neighbors may be copies, and the farthest few show how much other clips differ."""

MAX_RATIO = 0.2
"""Limit on `Signature.difference` for a copy, relative to those other clips."""

CLOSE = 0.5
"""A neighbor at this fraction of their squared distance is decoded again, even if a pan has changed its scene."""

MAX_FRAMES = 16

NO_SCENE = np.zeros(3 * THUMBNAIL_PX**2, np.float32)


@dataclass(frozen=True, kw_only=True, slots=True)
class AlikeClips:
    """Numbers for each clip, which those of a set share."""

    duplicates: Int[np.ndarray, " clips"]
    similar: Int[np.ndarray, " clips"]
    """Sets of videos that may be copies, or other takes in front of a fixed camera."""


def find_near_duplicates(
    index: ClipIndex,
    features: Float[np.ndarray, "clips dim"],
    contents: pa.Table,
    *,
    data: str,
    info: DatasetInfo,
    source: SourceFrames | None,
) -> AlikeClips:
    """Compare the clips of a dataset. ``source`` decodes their videos, if these are known."""
    reader = ClipReader(data, info, tuple(name for name in ("rgb", "waveform") if name in info.features.modalities))

    def audio_of(at: int) -> np.ndarray | None:
        stored = reader.read(index.shards[at], int(index.rows[at])).waveform
        return None if stored is None else from_flac(memoryview(stored))

    def at_fixed_times(at: int) -> Signature | None:
        if source is None:
            return None
        (row,) = contents.slice(at, 1).to_pylist()
        whole_s = max(1, int(row["duration_s"] + 0.25))  # Containers round lengths in different ways.
        wanted = spread(min(max(PARTS, whole_s // 2), MAX_FRAMES), among=stored_count(whole_s, info.features.rgb.fps))
        (clip,) = source.decode([row], only_frames=wanted)
        if isinstance(clip, ClipFailure):
            logger.warning(f"copies of {row['uri']} may be missed, because it cannot be decoded again: {clip.message}")
            return None
        images = ImageReader(clip, "rgb", source.features)
        return Signature([images[each] for each in wanted if each < len(images)], partial(audio_of, at))

    with progress("check", "clips", total=len(index)) as bar:
        done = count(1)

        def signature_of(at: int) -> Signature:
            bar.step(next(done), len(index), "near-duplicates")
            rows, times_s = reader.read_rows(index.shards[at], int(index.rows[at]), reader.modalities), []
            images = ImageReader(decode_clip_rows(rows, {}), "rgb", info.features)
            if len(images) and info.features.rgb.max_frames:
                times_s = [*rows["rgb"]["pts_s"][0].as_py(), contents["duration_s"][at].as_py()]
            read = np.linspace(0, len(images) - 1, min(len(images), MAX_FRAMES)).astype(int).tolist()
            return Signature([images[each] for each in read], partial(audio_of, at), times_s)

        return alike_sets(features, signature_of, at_fixed_times)


def alike_sets(
    features: Float[np.ndarray, "clips dim"],
    signature_of: Callable[[int], Signature],
    at_fixed_times: Callable[[int], Signature | None] = lambda _: None,
) -> AlikeClips:
    """Return the same for clips with these embeddings and signatures."""
    found = AlikeClips(duplicates=np.arange(len(features)), similar=np.arange(len(features)))
    for block in similar_blocks(features):
        signatures = [signature_of(int(at)) for at in block]
        again = cache(lambda at, block=block: at_fixed_times(int(block[at])))
        for one, other, is_copy in _alike_pairs(features[block], signatures, again):
            sets = found.duplicates if is_copy else found.similar
            sets[block[sets[block] == sets[block[other]]]] = sets[block[one]]
    return found


def _alike_pairs(
    features: Float[np.ndarray, "clips dim"], signatures: list[Signature], again: Callable[[int], Signature | None]
) -> Iterator[tuple[int, int, bool]]:
    """Yield the positions of two clips that are alike, and whether they are surely copies."""
    scenes = np.stack([NO_SCENE if each.scene is None else each.scene.ravel() for each in signatures])
    distances = squared_distances(features)
    np.fill_diagonal(distances, np.inf)
    for one, (stored, of_one) in enumerate(zip(signatures, distances, strict=True)):
        neighbors = np.argsort(of_one, kind="stable")[: min(NEIGHBORS, len(signatures) - 1)].tolist()
        for other in neighbors[:COMPARED]:
            first, second = stored, signatures[other]
            is_close = first.has_same_scene(second) or of_one[other] < CLOSE * of_one[neighbors[-1]]
            if is_close and first.has_other_times(second) and first.audio_difference(second) < MAX_DIFFERENCE:
                first, second = again(one) or first, again(other) or second
            if (difference := first.difference(second, enough=MAX_DIFFERENCE)) >= MAX_DIFFERENCE:
                continue
            if not any(difference < MAX_RATIO * stored.difference(signatures[at]) for at in neighbors[-COMPARED:]):
                continue
            around = [at for at in np.argsort(-(scenes @ scenes[one]))[:NEIGHBORS].tolist() if at != one]
            if not first.has_other_foreground(second, [signatures[at] for at in around]):
                same = [at for at in around if at != other and stored.has_same_scene(signatures[at])]
                takes = [signatures[at] if first is stored else again(at) or signatures[at] for at in same]
                yield one, other, is_surely_copy(first, second, takes)
