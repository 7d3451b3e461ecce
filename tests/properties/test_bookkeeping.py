"""What is computed for millions of clips in Arrow, in chunks or in threads equals the plain Python for a few."""

import hashlib
import json
import os
import re
from collections import Counter
from dataclasses import replace

import numpy as np
import pyarrow as pa
import pytest
from hypothesis import example, given, strategies as st

from gblend.data import text_column
from gblend.data.clip_index import ClipIndex
from gblend.data.fingerprints import annotations_fingerprint, fingerprints, sources_fingerprint
from gblend.data.json_texts import json_texts
from gblend.data.run_data import load_run_data
from gblend.data.split import clips_and_classes
from gblend.data.text_column import TextColumn
from gblend.pipelines.media.digests import Digest, has_uncompressed_track
from gblend.pipelines.media.local_tree import PassedOver, walk
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.shards import media_digests
from gblend.runs.identity import seen_clips, seen_keys
from gblend.runs.identity.youtube_origins import named_origin
from gblend.schemas import FeatureSpec, RgbSpec, Task
from gblend.storage.files import Store
from tests.support.cases import SEEDS, examples, seeds
from tests.support.shards import gradient_clip, write_dataset
from tests.support.tiny_search import CONFIG

TEXTS = st.text(st.sampled_from('ab, "\\\n\x7f\0é鳥😀[]'), max_size=4)
CLASSES = ("zebra", 'a "b"', "é", "A\\")
SINGLE = Task(name="verb", kind="single", classes=CLASSES)
MULTI = Task(name="event", kind="multi", classes=CLASSES)
LABEL = st.none() | st.integers(0, len(CLASSES) - 1)
LABELS = st.none() | st.lists(st.integers(0, len(CLASSES) - 1), max_size=4)
CLIPS = st.lists(st.tuples(TEXTS, TEXTS, LABEL, LABELS), max_size=9, unique_by=lambda clip: clip[0])
TASKS = st.sampled_from([{"": SINGLE}, {"": MULTI}, {"verb": SINGLE, "event": MULTI}])


@pytest.fixture(scope="module", autouse=True)
def small_chunks():
    with pytest.MonkeyPatch.context() as patch:
        for module in (text_column, seen_clips):
            patch.setattr(module, "CHUNK_ROWS", 4)
        patch.setattr(seen_keys, "HASHED_AT_ONCE", 3)
        yield


def label_of(clip, task):
    return clip[2] if task.kind == "single" else clip[3]


def names_of(label):
    return label if label is None else [CLASSES[each] for each in label] if isinstance(label, list) else CLASSES[label]


def index_of(clips, tasks):
    ids = TextColumn(clip[0] for clip in clips)
    return ClipIndex(
        clip_ids=ids,
        groups=TextColumn(clip[1] for clip in clips),
        labels={
            key: pa.array([label_of(clip, task) for clip in clips], task.arrow_type) for key, task in tasks.items()
        },
        present={},
        shards=ids,
        rows=np.arange(len(clips)),
        uris=ids,
    )


def sha256(text):
    return hashlib.sha256(text.encode()).hexdigest()


@given(values=st.lists(st.none() | st.lists(st.none() | TEXTS, max_size=3), max_size=6), start=st.integers(0, 2))
def test_json_of_a_slice_is_that_of_the_standard_library(values, start):
    array = pa.array(values, pa.list_(pa.string()))[start:]
    assert json_texts(array).to_pylist() == [json.dumps(value) for value in values[start:]]


@given(clips=CLIPS, tasks=TASKS, cut=st.integers(0, 9), splits=st.sampled_from(["given", "folds"]))
def test_fingerprints_are_hashes_of_the_json_of_whole_lists(clips, tasks, cut, splits):
    parts = {"train": clips[:cut], "val": clips[cut:]}
    indexes = {split: index_of(part, tasks) for split, part in parts.items()}
    rows = [
        [*clip[:2], split if splits == "given" else "", *(names_of(label_of(clip, task)) for task in tasks.values())]
        for split, part in parts.items()
        for clip in part
    ]
    rows.sort(key=lambda row: row[0].encode())
    assert annotations_fingerprint(indexes, tasks, splits=splits) == sha256(json.dumps(rows))[:16]

    text = json.dumps([FeatureSpec().format_version, FeatureSpec().to_json()], sort_keys=True)
    for part in parts.values():
        labels = {key: [label_of(clip, task) for clip in part] for key, task in tasks.items()}
        text += json.dumps([[clip[0] for clip in part], labels.get("", labels), [clip[1] for clip in part]])
    assert fingerprints([FeatureSpec()], list(indexes.values())) == [sha256(text)]


@given(uris=st.lists(TEXTS, min_size=1, max_size=9))
def test_the_fingerprint_of_sources_joins_the_paths_of_each_chunk(uris):
    ids = pa.array(map(str, range(len(uris))))
    text = "uri" + "".join("\0".join(uris[start : start + 4]) for start in range(0, len(uris), 4))
    assert sources_fingerprint(pa.table({"clip_id": ids, "uri": uris}), ids) == sha256(text)[:16]


@given(clips=CLIPS, tasks=TASKS, start=st.integers(0, 2))
def test_labels_as_pairs_and_as_texts(clips, tasks, start):
    labels = {key: column[start:] for key, column in index_of(clips, tasks).labels.items()}
    names = [[names_of(label_of(clip, task)) for task in tasks.values()] for clip in clips[start:]]
    expected = [json.dumps([sorted(each) if isinstance(each, list) else each for each in row]) for row in names]
    assert seen_clips.label_texts(labels, tasks) == expected
    pairs = sorted({(at, label) for at, clip in enumerate(clips[start:]) for label in clip[3] or ()})
    found = clips_and_classes(index_of(clips, {"": MULTI}).labels[""][start:])
    assert list(zip(*found, strict=True)) == pairs


def key_of(kind, text):
    return int.from_bytes(hashlib.sha256(f"{kind}\0{text}".encode()).digest()[:7])


@pytest.mark.parametrize("seed", seeds(6))
def test_a_run_has_one_key_for_each_name_and_origin_and_one_for_each_file_with_a_digest(tmp_path, seed):
    rng = np.random.default_rng(seed)
    names = ["a.mp4", "é.mp4", "-_3456789ab_000030_000040.mp4", "Y-_3456789ab_30000.wav", "frames/"]
    clips = {
        split: [
            gradient_clip(f"{split}{at}", label=at % 3, uri=f"{split}{rng.integers(3)}/{rng.choice(names)}")
            for at in range(count)
        ]
        for split, count in {"train": 16, "val": 5}.items()
    }
    data = write_dataset(tmp_path / "data", clips, spec=FeatureSpec(rgb=RgbSpec(fixed_size_px=(20, 24))))
    texts = ["", "0f", "0f+77", "1f+77", "5 ETag a", "5 crc32c a+b", "5 mtime 1", "5  "]
    stored = {clip.uri: str(rng.choice(texts)) for of_split in clips.values() for clip in of_split}
    media_digests.write_digests(Store(data), {uri: Digest.parse(text) for uri, text in stored.items() if text})
    blend = {"holdout_share": rng.choice([0.0, 0.25]).item()}
    loaded = load_run_data(data, replace(CONFIG, blend=replace(CONFIG.blend, **blend)))
    refitted = ["val"] * int(rng.integers(2))

    trained = [clip for split in ("train", *refitted) for clip in clips[split]]
    files = {clip.uri: stored[clip.uri] for clip in trained}
    expected = Counter(key_of("file", text) for text in files.values() if text)
    expected.update(key_of("samples", text.partition("+")[0]) for text in files.values() if text.endswith("+77"))
    name_of = {uri: uri.split("/")[1] for uri in files}
    expected.update({key_of(f"name {Digest.parse(text).store}", name_of[uri]) for uri, text in files.items()})
    expected.update({key_of("origin", named_origin(uri)) for uri in files if named_origin(uri)})
    expected.update({key_of("labelled", f'{name_of[clip.uri]}\0["{"abc"[clip.label]}"]') for clip in trained})
    if not refitted:
        expected.update(key_of("held out", clip) for clip in loaded.heldout_ids if clip.startswith("train"))

    seen = seen_clips.seen_in_training(loaded, refitted)
    assert seen.keys.tolist() == sorted(expected.elements())
    assert seen.stores == sorted({Digest.parse(text).store for text in files.values()})
    scored = seen_clips.identify_stored_clips(loaded.splits["val"], [seen])
    assert {uri: str(digest) for uri, digest in scored.digests.items()} == {c.uri: stored[c.uri] for c in clips["val"]}


UNCOMPRESSED = rb"A_PCM/|V_UNCOMPRESSED|(?:sowt|twos|[lif]pcm|in24|in32|fl32|raw |2vuy|v210)\0{6}"
PIECES = b"A_PCM / V_UNCOMPRESSED sowt twos l i f x pcm in24 in32 fl32 2vuy v210 avc1".split()


@examples(300)
@given(pieces=st.lists(st.sampled_from([*PIECES, b"raw "]) | st.integers(1, 13).map(bytes), max_size=6))
@example(pieces=[bytes(7), b"sowt", bytes(6)])
@example(pieces=[bytes(6), b"sowt"])
def test_an_uncompressed_track_is_what_one_pattern_finds(pieces):
    samples = b"".join(pieces)
    assert has_uncompressed_track(samples) == bool(re.search(UNCOMPRESSED, samples))


@examples(12)
@given(size=st.integers(0, 40_000) | st.integers(2**20 - 2, 2**20 + 2), seed=SEEDS)
def test_a_digest_covers_the_size_three_samples_and_all_of_a_small_file(tmp_path_factory, size, seed):
    folder, contents = tmp_path_factory.mktemp("digest"), np.random.default_rng(seed).bytes(size)
    (folder / "a.mp4").write_bytes(contents)
    samples = b"".join(contents[start : start + 2**14] for start in sorted({0, size // 2, max(0, size - 2**14)}))
    expected = hashlib.blake2b(size.to_bytes(8) + samples, digest_size=8).hexdigest()
    if 2**15 < size <= 2**20:
        expected += f"+{hashlib.sha256(contents).hexdigest()[:16]}"
    assert str(MediaRoot(url=str(folder)).digests(["a.mp4"])["a.mp4"]) == expected


@examples(15)
@given(seed=SEEDS)
def test_links_lead_where_realpath_says(tmp_path_factory, seed):
    rng, base = np.random.default_rng(seed), tmp_path_factory.mktemp("tree").resolve()
    root, folders = base / "root", [base / "root", base / "outside"]
    for number in range(25):
        folders.append(folders[rng.integers(len(folders))] / f"d{number}")
    for number, folder in enumerate(folders):
        folder.mkdir()
        (folder / "v.mp4").write_text(str(number))
    targets = [*folders, *(folder / "v.mp4" for folder in folders), base / "gone"]
    for folder in folders:
        for name in ("l0", "l1"):
            (folder / name).symlink_to(targets[rng.integers(len(targets))])

    def is_inside(path):
        return (root / path).resolve().is_relative_to(root)

    tree = [(os.path.relpath(folder, root), below, files) for folder, below, files in os.walk(root)]
    files = [os.path.normpath(f"{folder}/{name}") for folder, _, names in tree for name in names]
    below = [os.path.normpath(f"{folder}/{name}") for folder, names, _ in tree for name in names]
    passed = PassedOver()
    assert sorted(file for listed in walk(str(root), passed) for file in listed) == sorted(files)
    assert sorted(passed.outside_links) == sorted(file for file in files if not is_inside(file))
    assert sorted(passed.folder_links) == sorted(folder for folder in below if (root / folder).is_symlink())

    uris = [*files, *(f"{folder}/{end}" for folder in below for end in ("v.mp4", "../v.mp4", "l0"))]
    for follows in (False, True):
        digests = MediaRoot(url=str(root), follow_links=follows).digests(uris)
        assert set(digests) == {uri for uri in uris if (root / uri).is_file() and (follows or is_inside(uri))}
        pairs = {(digest, (root / uri).read_text()) for uri, digest in digests.items()}
        assert len(pairs) == len(set(digests.values())) == len({text for _, text in pairs})
