"""Find the audio file of a video that the user names by its path or URL, or in a few rows of a table.

The names of a pair may differ, as ``a.f137.mp4`` and ``a.f251-drc.m4a`` do, so only a listing of the folder finds it.
In a service's folder of uploads, that takes longer than the prediction, and most videos have audio of their own.
So the folder is listed only if a video's own audio is missing or silent, or if the previous video of the same call and
folder had an audio file.

That also holds for rows that name up to 32 media files exactly as they are stored, unless they have a column of audio
files or a bad row. A job that writes Parquet always searches, because it must notice a changed audio file when it is
repeated. So does the detection of events on a cluster.
"""

import logging
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, lru_cache

import pyarrow as pa

from gblend.errors import StoreError
from gblend.pipelines.annotations.audio_files import audio_beside
from gblend.pipelines.annotations.media_extensions import is_utf8
from gblend.pipelines.decoding.clip_types import AudioFile, EncodedClip
from gblend.storage.files import list_directory
from gblend.storage.store_errors import is_refused

logger = logging.getLogger(__name__)


class AudioFinder:
    """Finds the audio files for the videos of one call. It lists a remote folder only once."""

    def __init__(self, *, at_once: bool) -> None:
        """``at_once``: all videos are looked up now, so that a local folder need not be asked again for each."""
        self._audio_in_store = cache(_audio_in_store)
        self._changed_ns = cache(_changed_ns) if at_once else _changed_ns
        self._folder_of_pair: tuple[str, int] | None = None

    def expects_pair(self, video: str) -> bool:
        """Return whether the last video that was looked up has an audio file, and its listing serves this one too."""
        return self._folder_of_pair is not None and self._folder_of(video) == self._folder_of_pair

    def find(self, video: str) -> AudioFile | None:
        """Return the audio file of the video with this absolute path or URL, if it has one."""
        folder, changed_ns = self._folder_of(video)
        pairs = self._audio_in_store(folder) if "://" in video else _audio_in(folder, changed_ns)
        audio = pairs.get(os.path.basename(video))
        self._folder_of_pair = None if audio is None else (folder, changed_ns)
        return audio

    def _folder_of(self, video: str) -> tuple[str, int]:
        """Return a video's folder and the time of its last change, which is 0 if it is remote or cannot be listed."""
        if "://" in video:
            return video.rpartition("/")[0], 0
        folder = os.path.dirname(video)
        return folder, self._changed_ns(folder)


class TableAudioFinder:
    """Finds the audio files for the rows of one table. ``pair_all`` returns them by video, and is called only once."""

    def __init__(self, pair_all: Callable[[], Mapping[str, AudioFile | None]]) -> None:
        self._pair_all = cache(pair_all)

    def expects_pair(self, video: str) -> bool:
        """Return whether the files have been listed already."""
        return self._pair_all.cache_info().currsize > 0

    def find(self, video: str) -> AudioFile | None:
        """Return the audio file of the video with this path below the root, if it has one."""
        return self._pair_all().get(video)


@dataclass(frozen=True, kw_only=True, slots=True)
class AudioLookup:
    """A search for the audio file of one video, which is put off until the video proves to need one."""

    finder: AudioFinder | TableAudioFinder
    video: str

    @property
    def is_free(self) -> bool:
        """Whether looking takes no listing. In a folder of pairs, looking at once saves a second pass over a video."""
        return self.finder.expects_pair(self.video)

    def find(self) -> AudioFile | None:
        """Return the audio file of the video, if it has one. This may list its folder."""
        return self.finder.find(self.video)


def has_own_audio(clip: EncodedClip) -> bool:
    """Whether a clip would not take its audio from a file beside its video."""
    return clip.presence["has_audio"] and not clip.presence["silent"]


def _changed_ns(folder: str) -> int:
    return os.stat(folder).st_mtime_ns if os.access(folder, os.R_OK) and os.path.isdir(folder) else 0


def names_in_store(folder: str) -> list[str]:
    """Return the names in a remote folder; none if it may not be listed."""
    try:
        return [*list_directory(folder)]
    except StoreError as error:
        if not is_refused(error):  # Otherwise, reading a file may be allowed all the same.
            raise
        logger.warning(f"note: audio files beside the videos are not looked for: {error}")
        return []


def _audio_in_store(folder: str) -> dict[str, AudioFile]:
    """Return the audio file of each video in a remote folder."""
    names = pa.array(names_in_store(folder), pa.string())
    return {video: AudioFile(uri=audio) for video, audio in audio_beside(names, names).items()}


@lru_cache(maxsize=16)
def _audio_in(folder: str, changed_ns: int) -> dict[str, AudioFile]:
    """Return the audio file of each video in a local folder. ``changed_ns`` is 0 if it cannot be listed."""
    names = pa.array(sorted(filter(is_utf8, os.listdir(folder) if changed_ns else ())), pa.string())
    return {video: AudioFile(uri=audio, root=folder) for video, audio in audio_beside(names, names).items()}
