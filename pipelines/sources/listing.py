"""List a video root for a manifest, and check for unreachable clips: behind unfollowed links, or in archives."""

import logging
from collections.abc import Callable
from itertools import chain, islice

import pyarrow as pa

from gblend.errors import InputError, shorten
from gblend.pipelines.annotations.match_files import base_names, parent_folders, stems
from gblend.pipelines.annotations.media_extensions import (
    ARCHIVE_EXTENSIONS,
    are_clips,
    are_media,
    clip_paths,
    explain_files,
    is_utf8,
)
from gblend.pipelines.manifest_report import ManifestReport
from gblend.pipelines.media.listing import Listing, list_root
from gblend.pipelines.media.local_tree import PassedOver, walk
from gblend.pipelines.media.names import IMAGE_EXTENSIONS
from gblend.pipelines.media.root import MediaRoot
from gblend.pipelines.settings import TENSOR_EXTENSIONS
from gblend.process.progress import progress
from gblend.schemas.tables import AUDIO_URI, pc
from gblend.storage.files import Store

logger = logging.getLogger(__name__)

FOLLOW = "add --follow-links, here and wherever you name this root, such as in gblend preprocess"

PEEKED_FILES = 10_000
"""Most file names that are read behind a link to tell whether clips lie there.
A link may lead to a whole disk."""


def require_no_linked_clips(listing: Listing, wanted: tuple[str, ...] | None = None) -> None:
    """Raise `InputError` if a link to a folder hides files with the ``wanted`` names; by default, any clips."""
    for link in sorted(listing.passed.folder_links):
        names = chain.from_iterable(walk(Store(listing.root.url).path(link), PassedOver()))
        try:
            behind = pa.array(filter(is_utf8, islice(names, PEEKED_FILES)), pa.string())
        except PermissionError:
            continue  # Following it would find nothing.
        behind = behind.filter(pa.array(are_clips(behind) | are_media(behind, TENSOR_EXTENSIONS)))
        if wanted is not None:
            missing = pa.array(wanted, pa.string())
            names = pa.concat_arrays([stems(missing), base_names(missing)])
            is_wanted = pc.is_in(stems(behind), names)
            if listing.frames is not None:
                folders = parent_folders(pc.binary_join_element_wise(link, behind, "/"))
                is_wanted = pc.or_(is_wanted, pc.is_in(stems(folders), names))
            behind = behind.filter(is_wanted)
        if len(behind):
            raise InputError(
                f"{link} in the video root is a link to a folder with clips, such as {behind[0]}; {FOLLOW}"
            )


def require_reachable(listing: Listing, manifest: pa.Table, report: ManifestReport) -> None:
    """Raise `InputError` if missing clips lie behind a link, or if most files are links out of the root.

    A few such links are only failed clips, as other bad files are.
    """
    if report.missing:
        require_no_linked_clips(listing, report.missing)
    links = pa.array(filter(is_utf8, listing.passed.outside_links), pa.string())
    if listing.frames is not None:  # Such a link fails the whole folder.
        links = pa.concat_arrays([links, parent_folders(links.filter(pa.array(are_media(links, IMAGE_EXTENSIONS))))])
    for column in (name for name in manifest.column_names if name in ("uri", AUDIO_URI) and len(links)):
        outside = manifest[column].filter(pc.is_in(manifest[column], links))
        if 2 * len(outside) >= manifest.num_rows:
            raise InputError(
                f"{len(outside)} of {manifest.num_rows} clips are links that lead out of the video root, such as "
                f"{outside[0]}; {FOLLOW}"
            )


def archive_notes(listing: Listing, report: ManifestReport) -> list[str]:
    """Return a note about archives if clips are missing, which may lie in them."""
    if not report.missing:
        return []
    archives = listing.files.filter(pa.array(are_media(listing.files, ARCHIVE_EXTENSIONS)))
    if not len(archives):
        return []
    return [f"missing clips may be in archives, which are not read; unpack them: {shorten(archives.to_pylist())}"]


def list_videos(media: MediaRoot, *, takes_folder: Callable[[str], bool] | None = None) -> Listing:
    """Return `list_root`, with a progress bar, and log its notes."""
    with progress(f"list {media.url}", "files") as bar:
        listing = list_root(media, takes_folder=takes_folder)
        bar.step(len(listing.files), None, "")
    files = listing.files
    is_packed = not media.is_table and are_media(files, ARCHIVE_EXTENSIONS).any()
    if listing.passed.folder_links or is_packed:
        has_clips = len(clip_paths(files)) > 0 or are_media(files, TENSOR_EXTENSIONS).any()
        if not has_clips:
            require_no_linked_clips(listing)
            if is_packed:
                raise InputError(f"the video root holds no media file but {explain_files(files)}")
    for note in listing.notes:
        logger.warning(f"note: {note}")
    return listing
