"""The checks that jobs run on their nodes (`gblend.process.node_check`): packages, the output, and input files.

Files are compared by samples of their bytes, and never by their times. So equal copies on local disks pass.
"""

import os
from collections.abc import Iterable
from functools import partial
from importlib.metadata import distributions
from importlib.util import find_spec

from gblend.pipelines.media.root import MediaEntry, MediaRoot
from gblend.process.node_check import INSTALL, Expectation, expect, expect_gblend
from gblend.storage.files import Store
from gblend.storage.outputs import find_claim, held_claims
from gblend.storage.store_errors import ObjectError

PACKAGES = ("av", "cv2", "numpy", "pyarrow", "torch", "torchaudio")
"""Modules whose versions affect shards, weights or predictions."""

OPENCV = tuple(f"opencv{contrib}-python{headless}" for contrib in ("-contrib", "") for headless in ("-headless", ""))

COPY = "give that node the same files at the same path, or use storage that all nodes share"
ACCESS = "give all nodes the same packages, credentials and settings for this store"


def expect_job() -> list[Expectation]:
    """Return the expectations of every job: the nodes have its installation, and see its output directory."""
    expectations = [expect_gblend(), *expect_packages(PACKAGES)]
    for claim in held_claims():
        directory = claim.rpartition("/")[0]
        remedy = "use a file system that all nodes mount at the same path, or a URL such as s3://bucket/directory"
        remedy = f"the nodes do not share {directory}: {remedy if Store(directory).is_local else ACCESS}"
        expectations += expect("the output of the job", partial(find_claim, claim), remedy=remedy)
    return expectations


def expect_packages(modules: Iterable[str], *, in_any_version: bool = False) -> list[Expectation]:
    """Expect the packages of these modules. Builds of one version, such as for CPUs and for CUDA, count as equal."""
    observe = _find_package if in_any_version else _package_version
    return [each for name in modules for each in expect(f"the package {name}", partial(observe, name), remedy=INSTALL)]


def _find_package(module: str) -> str | None:
    return None if find_spec(module) is None else "an unknown version"


def _package_version(module: str) -> str | None:
    installed = (each for name in (OPENCV if module == "cv2" else (module,)) for each in distributions(name=name))
    unknown = _find_package(module)
    return unknown and next((f"version {each.version.partition('+')[0]}" for each in installed), unknown)


def expect_file(path: str | None, *, role: str) -> list[Expectation]:
    """Expect a file, such as a weight file.

    An HTTP URL may be in a node's cache, and is not checked.
    """
    if not path or (store := Store(path)).is_web:
        return []
    remedy = COPY if store.is_local else ACCESS
    if store.is_local and "://" not in path and not os.path.isabs(path):
        remedy = f"the path is relative to the driver's working directory; {COPY}"
    return expect(f"{role} {path}", partial(_describe_file, path), remedy=remedy)


def _describe_file(path: str) -> str | None:
    store = Store(path)
    if store.is_local:
        folder, name = os.path.split(store.root)
        digest = MediaRoot(url=folder, follow_links=True).digests([name], only_samples=True).get(name)
        return None if digest is None else f"checksum {digest}"
    try:
        size = store.size("")
    except ObjectError:  # If this object is denied to the driver too, no node is the cause.
        return None
    return None if size is None else f"{size} bytes"


def expect_media_store(entry: MediaEntry | None) -> list[Expectation]:
    """Expect access to a remote root, by one of its entries. Otherwise a node's missing rights would fail clips."""
    if entry is None or not entry.uri or entry.root.is_local or "::" in entry.root.url or ".." in entry.uri.split("/"):
        return []
    files = entry.files()
    return expect_file(f"{entry.root.url}/{files[0]}", role="the media file") if files else []
