"""Where media lie changes nothing.

A tree on a disk, in a bucket, and in a bucket with an empty object for each folder, as the S3 console writes it, has
the same manifest and the same predictions. The same entries have digests, and these are equal for the same entries.
No source lies in two splits: a source is a recording with its copies, its parts and its other views.
"""

import random
import shutil
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

import gblend as gb
from gblend.pipelines.media.root import MediaRoot
from gblend.recipes import small_cpu
from gblend.schemas import RgbSpec
from tests.support.cases import case_seed, share
from tests.support.media import write_media

RATE_HZ = 4.0

ENDINGS = {
    "photo": [".png"],
    "video": [".mkv"],
    "frames": ["/"],
    "frames with faces": ["/", "/faces/"],
    "rgb and depth": ["/rgb/", "/depth/"],
    "tracks alone": ["/faces/1/", "/faces/2/"],
    "parts with views": ["_part1/rgb/", "_part1/depth/", "_part2/rgb/"],
    "video with faces": [".mkv", "/faces/"],
}
"""What makes the entries of each kind of source from its name."""

KINDS = {
    "photos": ["photo"] * 4,
    "videos": ["video"] * 4,
    "frames": ["frames", "frames with faces", "tracks alone", "parts with views"],
    "mixed": ["video", "frames", "video with faces", "rgb and depth"],
}
"""The sources of a class in each kind of tree."""

STRAY_FILES = ("README", "notes.txt", "cat/.DS_Store", "cat/._a.mp4", "dog/labels.json", "__MACOSX/cat/a.jpg")

NAMES = ("ant", "bee 2", "caf\u00e9", "d.e", "elk+fox", "gnu%20", "hen", "ibis", "jay", "kea")


@dataclass
class Tree:
    """A folder for each class, with generated sources."""

    root: Path
    rng: random.Random
    source_of: dict[str, str] = field(default_factory=dict)
    """The source of each entry that is a clip."""

    def image(self, _number: int = 0) -> np.ndarray:
        return np.frombuffer(self.rng.randbytes(16 * 16 * 3), np.uint8).reshape(16, 16, 3).copy()

    def write(self, uri: str) -> None:
        """Write a photo, a video or a folder of frames."""
        if uri.endswith("/"):
            for number in (1, 2):
                self.write(f"{uri}{number}.png")
            return
        (self.root / uri).parent.mkdir(parents=True, exist_ok=True)
        if uri.endswith(".png"):
            Image.fromarray(self.image()).save(self.root / uri)
        else:
            write_media(self.root / uri, pts_s=[0.0, 0.25], image=self.image)

    def add_source(self, name: str, kind: str, *, copy: str | None) -> None:
        endings = ENDINGS[kind]
        for ending in endings:
            self.write(name + ending)
            self.source_of[name + ending] = name
        if copy is not None:
            duplicate = shutil.copytree if endings[0].endswith("/") else shutil.copy
            duplicate(self.root / (name + endings[0]), self.root / (copy + endings[0]))
            self.source_of |= {copy + ending: name for ending in endings if (self.root / (copy + ending)).exists()}


def generate(root: Path, kind: str, seed: int) -> Tree:
    rng = random.Random(f"{case_seed()} {kind} {seed}")
    tree, own_names = Tree(root, rng), rng.sample(NAMES, 10)
    for folder, of_class in (("cat/", own_names[:5]), ("dog/2024/", own_names[5:])):
        *names, copy = (folder + name for name in of_class)
        for name, source_kind in zip(names, rng.sample(KINDS[kind], 4), strict=True):
            tree.add_source(name, source_kind, copy=copy if name == names[0] else None)
    if kind != "photos":
        for name in ("dog/2024/preview_1.png", "plot1.png", "plot2.png", "plot3.png"):
            tree.write(name)
    for name in rng.sample(STRAY_FILES, 3):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(name)
    (root / "cat/empty").mkdir()
    return tree


def upload(root: Path, client, bucket: str, prefix: str, *, with_folder_objects: bool) -> str:
    for path in (root, *root.rglob("*")):
        key = Path(prefix, path.relative_to(root)).as_posix()
        if path.is_file():
            client.put_object(Bucket=bucket, Key=key, Body=path.read_bytes())
        elif with_folder_objects:
            client.put_object(Bucket=bucket, Key=f"{key}/", Body=b"")
    return f"s3://{bucket}/{prefix}"


def equal_entries(digests) -> list[list[str]]:
    by_digest = defaultdict(list)
    for uri in sorted(digests):
        by_digest[digests[uri]].append(uri)
    return sorted(by_digest.values())


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """A model whose probabilities differ between clips. It need not be right."""
    work = tmp_path_factory.mktemp("model")
    manifest = gb.Manifest.from_folder(generate(work / "media", "videos", -1).root, val=0.0, test=0.0)
    data = gb.preprocess(manifest, out=work / "data", modalities=["rgb"], rgb=RgbSpec(fps=RATE_HZ, short_side_px=16))
    settings = {"epochs": 1, "min_epoch_steps": 1, "input.frames": 2, "input.crop_px": 16, "input.scale_px": 16}
    config = small_cpu().with_settings({**settings, "blend.holdout_share": 0.25})
    with gb.fit(data, config, out=work / "run", method="uni:rgb", compute=gb.ComputeConfig(in_process=True)) as trained:
        yield trained


@pytest.mark.parametrize("seed", share(range(1000), 1))
@pytest.mark.parametrize("kind", KINDS)
def test_a_disk_and_a_bucket_give_the_same_manifest_digests_and_predictions(
    kind, seed, run, tmp_path, s3_client, s3_bucket
):
    tree = generate(tmp_path / "media", kind, seed)
    rate_hz = RATE_HZ if "frames" in KINDS[kind] else None
    roots = [
        str(tree.root),
        upload(tree.root, s3_client, s3_bucket, "plain", with_folder_objects=False),
        upload(tree.root, s3_client, s3_bucket, "console", with_folder_objects=True),
    ]

    on_disk, *in_buckets = (gb.Manifest.from_folder(root, frame_rate=rate_hz, val=0.25, test=0.25) for root in roots)
    rows = on_disk.table.to_pylist()
    assert [row["uri"] for row in rows] == sorted(tree.source_of)
    for manifest in in_buckets:
        assert (manifest.table.to_pylist(), manifest.report) == (rows, on_disk.report)

    sources = set(tree.source_of.values())
    assert len({(tree.source_of[row["uri"]], row["split"]) for row in rows}) == len(sources)
    assert len({(tree.source_of[row["uri"]], row["group"]) for row in rows}) == len(sources)
    assert len({row["group"] for row in rows}) == len(sources)

    # A store lists other checksums than gblend computes on a disk.
    of_disk, of_plain, of_console = (MediaRoot(url=root).digests(tree.source_of) for root in roots)
    assert of_disk.keys() == tree.source_of.keys()
    assert of_plain == of_console
    assert equal_entries(of_plain) == equal_entries(of_disk)

    def predict(root: str) -> dict[str, float | None]:
        predictions = run.predict(root, frame_rate=rate_hz, views=1)
        return {each.file.removeprefix(f"{root}/"): each.probability for each in predictions}

    expected, *others = map(predict, roots)
    assert expected.keys() == tree.source_of.keys()
    assert None not in expected.values()
    assert len(set(expected.values())) > 1
    assert others == [expected, expected]
