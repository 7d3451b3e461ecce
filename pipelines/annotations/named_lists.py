"""Find the annotation files of a public dataset by their names, in the folders that the user gives."""

from collections.abc import Iterable, Sequence
from fnmatch import fnmatchcase
from typing import Any

import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.media_extensions import are_hidden
from gblend.pipelines.media.root import MediaRoot
from gblend.storage.files import list_directory


def pick_files(given: Sequence[str], names: Sequence[str]) -> list[str]:
    """Return the annotation files with these names, among given files and those in given folders.

    A ``*`` in a name stands for any text. Files that are not directly in a folder are looked for further below. In a
    folder, every name needs a file, because without one of its lists, a dataset would lack a split and nobody would
    notice. Whoever names files may leave some out.
    """
    # Imported here, because the listing imports this package.
    from gblend.pipelines.media.listing import list_root

    folders = {path.rstrip("/"): list_directory(path) for path in given}
    files = [file for path, entries in folders.items() for file in ([f"{path}/{name}" for name in entries] or [path])]
    picked = {name: _named(name, files) for name in names}
    if not all(picked.values()):
        below = []
        for path in (path for path, entries in folders.items() if entries):
            paths: Any = list_root(MediaRoot(url=path)).files
            below += [f"{path}/{file}" for file in paths.filter(pa.array(~are_hidden(paths))).to_pylist()]
        picked = {name: of_name or _named(name, below) for name, of_name in picked.items()}
    missing = [name for name, of_name in picked.items() if not of_name]
    if missing and (any(folders.values()) or len(missing) == len(names)):
        raise InputError(
            f"--annotations: {' and '.join(missing)} cannot be found in {', '.join(given) or 'nothing'}; name the "
            f"folder that holds {', '.join(names)}, or each of these files"
        )
    by_name: dict[str, str] = {}
    for file in dict.fromkeys(file for of_name in picked.values() for file in of_name):
        other = by_name.setdefault(file.rpartition("/")[2].lower(), file)
        if other != file:
            raise InputError(f"--annotations: {other} and {file} have the same name; name the files that you mean")
    return list(by_name.values())


def _named(name: str, files: Iterable[str]) -> list[str]:
    return [file for file in files if fnmatchcase(file.rpartition("/")[2].lower(), name.lower())]
