"""Keeps files from the web, such as pre-trained weights, so that a machine downloads each once."""

import hashlib
import os
import re
import shutil

from gblend.errors import StoreError
from gblend.storage.files import Store, sha256_of
from gblend.storage.open_file import open_file
from gblend.storage.urls import whole_link


def cached_download(url: str, directory: str, *, has_checksum: bool = False) -> str:
    """Return the path of a copy of a file in a local directory, and download it first if there is none.

    Copies are named by a hash of the whole link. PyTorch names its own by the last part of the URL, which many files
    share. So one of those is used only if its name has its checksum, as ``r3d_18-b3b3357e.pth`` has. If the
    caller knows that the name ``has_checksum``, a download is checked against it too.
    """
    cache, own_name = Store(directory), url.partition("?")[0].rpartition("/")[2]
    checksum, of_torch = re.search(r"-([0-9a-f]{8,})\.", own_name), cache.path(own_name)
    if checksum and os.path.isfile(of_torch) and sha256_of(of_torch).startswith(checksum[1]):
        return of_torch
    name = f"gblend-{hashlib.sha256(whole_link(url).encode()).hexdigest()[:32]}"
    if cache.size(name) is None:
        with open_file(url, block_size=0) as source, cache.publish([name]) as paths, open(paths[name], "wb") as copy:
            shutil.copyfileobj(source, copy)
            copy.flush()
            if has_checksum and not (checksum and sha256_of(copy.name).startswith(checksum[1])):
                raise StoreError(f"{own_name} does not have the checksum in its name")
    return cache.path(name)
