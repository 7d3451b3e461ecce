"""Write a large file to S3 over several connections, while it is being made.

One connection carries about 90 MB/s. A file of s3fs sends one part at a time, and its writer waits for each. The
concurrent uploads of s3fs need the whole file beforehand, in memory or on a disk, and a checkpoint has gigabytes.
"""

import logging
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

from gblend.storage.store_errors import S3, error_text, is_lost_upload

logger = logging.getLogger(__name__)

PART_BYTES = 32 << 20
"""The size of all parts but the last, as Cloudflare R2 demands. S3's 10,000 parts then hold 335 GB."""

PARTS_IN_FLIGHT = 8


@contextmanager
def open_for_writing(fs: Any, path: str) -> Iterator[Any]:
    """Yield a binary file with ``write``, within `gblend.storage.files.Store.change`. Other stores open their own."""
    if S3.isdisjoint(fs.protocol):
        with fs.open(path, "wb") as file:
            yield file
        return
    with ThreadPoolExecutor(PARTS_IN_FLIGHT) as threads:
        upload = _MultipartUpload(fs, path, threads)
        try:
            yield upload
            upload.complete()
        except BaseException:
            upload.abort()
            raise


class _MultipartUpload:
    """Its requests go through s3fs, so the user's settings apply, such as those for encryption."""

    def __init__(self, fs: Any, path: str, threads: ThreadPoolExecutor) -> None:
        bucket, key, _ = fs.split_path(path)
        self._request = partial(fs.call_s3, Bucket=bucket, Key=key)
        self._threads = threads
        self._buffer = bytearray()
        self._upload_id = ""
        self._parts: list[Future[dict[str, Any]]] = []

    def write(self, data: Any) -> None:
        rest = memoryview(data).cast("B")
        while rest:
            if len(self._buffer) == PART_BYTES:
                self._submit_part()
            free_bytes = PART_BYTES - len(self._buffer)
            self._buffer += rest[:free_bytes]
            rest = rest[free_bytes:]

    def complete(self) -> None:
        if not self._upload_id:
            self._request("put_object", Body=bytes(self._buffer))
            return
        self._submit_part()
        parts = [part.result() for part in self._parts]
        self._request("complete_multipart_upload", UploadId=self._upload_id, MultipartUpload={"Parts": parts})

    def abort(self) -> None:
        """Delete the parts, which would be billed although no listing shows them."""
        self._threads.shutdown(cancel_futures=True)
        if self._upload_id:
            try:
                self._request("abort_multipart_upload", UploadId=self._upload_id)
            except Exception as error:  # The caller raises the cause, which decides whether the upload is repeated.
                if not is_lost_upload(error):
                    logger.warning(f"warning: the parts of a failed upload stay in the bucket: {error_text(error)}")

    def _submit_part(self) -> None:
        self._upload_id = self._upload_id or self._request("create_multipart_upload")["UploadId"]
        if len(self._parts) >= PARTS_IN_FLIGHT:
            self._parts[-PARTS_IN_FLIGHT].result()  # This bounds the memory.
        self._parts.append(self._threads.submit(self._send_part, len(self._parts) + 1, self._buffer))
        self._buffer = bytearray()

    def _send_part(self, number: int, body: bytearray) -> dict[str, Any]:
        response = self._request("upload_part", UploadId=self._upload_id, PartNumber=number, Body=body)
        return {
            "PartNumber": number,
            **{name: response[name] for name in ("ETag", "ChecksumSHA256") if name in response},
        }
