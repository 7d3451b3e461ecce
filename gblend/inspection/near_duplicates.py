"""Finds altered copies among the clips of a dataset.

Embeddings alone cannot tell them: a copy with a little noise is as far from its original as another take of the same
scene. So they only name the neighbors of a clip, whose pixels and samples are then compared. A copy is much closer than
the other neighbors. That leaves out classes whose clips are all alike, such as one tone under different noise.
Photos of a fixed camera are all alike, too, so what differs from their shared background is compared.
"""

from collections.abc import Callable
from itertools import count

import numpy as np
from jaxtyping import Float, Int

from gblend.data.clip_index import ClipIndex
from gblend.data.folds import similar_blocks, squared_distances
from gblend.data.image_reader import ImageReader
from gblend.data.shard_reader import ClipReader
from gblend.inspection.signatures import THUMBNAIL_PX, Signature
from gblend.process.progress import progress
from gblend.schemas import DatasetInfo, FeatureSpec, feature_file
from gblend.storage.flac import from_flac

NEIGHBORS, COMPARED = 16, 5
"""The nearest few neighbors may be copies, and the farthest few show how much other clips differ."""

MAX_DIFFERENCE, MAX_RATIO = 0.08, 0.2
"""Limits on `Signature.difference` for a copy: by itself, and relative to those other clips."""

PARTS, MAX_FRAMES = 4, 16

NO_SCENE = np.zeros(3 * THUMBNAIL_PX**2, np.float32)


def find_near_duplicates(
    index: ClipIndex, features: Float[np.ndarray, "clips dim"], *, data: str, info: DatasetInfo
) -> Int[np.ndarray, " clips"]:
    """Return a number for each clip, which near-duplicates share."""
    reader = ClipReader(data, info, tuple(name for name in ("rgb", "waveform") if name in info.features.modalities))
    with progress("check", "clips", total=len(index)) as bar:
        done = count(1)

        def signature_of(at: int) -> Signature:
            bar.step(next(done), len(index), "near-duplicates")
            return _read_signature(reader, index, info.features, at)

        return duplicate_sets(features, signature_of)


def duplicate_sets(
    features: Float[np.ndarray, "clips dim"], signature_of: Callable[[int], Signature]
) -> Int[np.ndarray, " clips"]:
    """Return the same for clips with these embeddings and signatures."""
    sets = np.arange(len(features))
    for block in similar_blocks(features):
        signatures = [signature_of(int(at)) for at in block]
        scenes = np.stack([NO_SCENE if each.scene is None else each.scene.ravel() for each in signatures])
        distances = squared_distances(features[block])
        np.fill_diagonal(distances, np.inf)
        for one, of_one in enumerate(distances):
            neighbors = np.argsort(of_one, kind="stable")[: min(NEIGHBORS, len(block) - 1)]
            near, far = neighbors[:COMPARED], neighbors[-COMPARED:]
            differences = np.array([signatures[one].difference(signatures[at], enough=MAX_DIFFERENCE) for at in near])
            if (differences < MAX_DIFFERENCE).any():
                usual = max(signatures[one].difference(signatures[at]) for at in far)
                alike = near[differences < min(MAX_DIFFERENCE, MAX_RATIO * usual)]
                around = [signatures[at] for at in np.argsort(-(scenes @ scenes[one]))[:NEIGHBORS] if at != one]
                copies = block[[at for at in alike if not signatures[one].has_other_foreground(signatures[at], around)]]
                sets[block[np.isin(sets[block], sets[copies])]] = sets[block[one]]
    return sets


def _read_signature(reader: ClipReader, index: ClipIndex, features: FeatureSpec, at: int) -> Signature:
    clip = reader.read(index.shards[at], int(index.rows[at]))
    images = ImageReader(clip, "rgb", features)
    # Means over parts of the clip, because an event in front of a fixed camera may fall between single frames.
    read = np.linspace(0, len(images) - 1, min(max(len(images), PARTS), MAX_FRAMES)).astype(int)
    parts = np.array_split(read, PARTS) if len(images) else []
    frames = [np.asarray(np.mean([images[int(each)] for each in part], axis=0, dtype=np.float32)) for part in parts]
    times_s = []
    if frames and features.rgb.max_frames:
        row = reader.files.open(index.shards[at], feature_file("rgb")).get_batch(int(index.rows[at]))
        times_s = [*row["pts_s"][0].as_py(), clip.audio_end_s]
    return Signature(frames, lambda: None if clip.waveform is None else from_flac(memoryview(clip.waveform)), times_s)
