"""Delete what gblend has written into a directory, and nothing that users keep there."""

import os
import re

from gblend.storage.files import TEMPORARY, Store


def delete_own(directory: str, names: str, *, at_any_depth: bool = False) -> None:
    """Delete the entries whose names match a pattern, and the directory if it has no others."""
    store = Store(directory)
    if not store.is_directory():
        return
    for name, kind in store.entries().items():
        if re.fullmatch(names, name) or name.startswith(TEMPORARY):
            store.remove(name)
        elif at_any_depth and kind == "directory" and not (store.is_local and os.path.islink(store.path(name))):
            delete_own(f"{directory}/{name}", names, at_any_depth=True)
    if not store.entries():
        store.remove()
