"""A web service for a trained model, with Ray Serve (``pip install "ray[serve]" python-multipart``).

    serve run examples.serve:build run=/shared/auto-out/model
    curl --data-binary @new.mp4 http://127.0.0.1:8000/
    curl -F file=@new.mp4 http://127.0.0.1:8000/

The service responds with 400 or 415 to an unusable form, 408 or 413 to an upload beyond 60 s or 200 MiB, 422 to a file
that cannot be predicted, and 503 beyond about 96 concurrent requests. Slow uploads hold none of the four threads that
predict. docs/serving.md has what a reverse proxy must add.
"""

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from tempfile import SpooledTemporaryFile
from typing import Annotated, Any

from fastapi import Depends, FastAPI, Request
from fastapi.responses import JSONResponse
from ray import serve
from starlette.exceptions import HTTPException  # The parser of forms raises this base class of FastAPI's.
from starlette.types import Message

import gblend

MAX_BYTES, UPLOAD_TIMEOUT_S = 200 * 2**20, 60.0

MAX_UPLOADS, MAX_QUEUED, THREADS = 64, 32, 4
"""Requests in a replica, those that wait for one before Ray answers 503, and those that decode or compute. A slow
client holds one of the many places for uploads, but no thread."""

app = FastAPI()


@app.exception_handler(HTTPException)
def refuse(_: Request, error: HTTPException) -> JSONResponse:
    """Answer with the key that a failed prediction has, too."""
    return JSONResponse({"error": error.detail}, status_code=error.status_code)


def with_limits(request: Request) -> Request:
    """Return the request with a body that is refused once it is too large or too slow, whatever its headers claim."""
    size, deadline_s = 0, asyncio.get_running_loop().time() + UPLOAD_TIMEOUT_S

    async def receive() -> Message:
        nonlocal size
        try:
            async with asyncio.timeout_at(deadline_s):
                message = await request.receive()
        except TimeoutError:
            raise HTTPException(408, f"an upload may take {UPLOAD_TIMEOUT_S:g} s") from None
        if (size := size + len(message.get("body", b""))) > MAX_BYTES:
            raise HTTPException(413, f"a file may have {MAX_BYTES} bytes")
        return message

    return Request(request.scope, receive)


async def uploaded_file(request: Request) -> AsyncIterator[Any]:
    """Yield the file of a form, or else the body. Beyond 1 MiB, it is on the disk."""
    request = with_limits(request)
    if not request.headers.get("content-type", "").lower().startswith("multipart/"):
        with SpooledTemporaryFile(2**20) as file:
            async for chunk in request.stream():
                file.write(chunk)
            file.seek(0)
            yield file
        return
    if find_spec("python_multipart") is None:
        raise HTTPException(415, "a form needs python-multipart on the server; send the file with curl --data-binary")
    async with request.form() as form:
        files = [value.file for _, value in form.multi_items() if not isinstance(value, str)]
        if len(files) != 1:
            raise HTTPException(400, f"a multipart form must have one file, got {len(files)}")
        yield files[0]


@serve.deployment(max_ongoing_requests=MAX_UPLOADS, max_queued_requests=MAX_QUEUED)
@serve.ingress(app)
class Classifier:
    """A replica is ready when its model has predicted a clip, and is replaced when it no longer can."""

    def __init__(self, run: str) -> None:
        self.run, self.threads = gblend.load_run(run).warm_up(), ThreadPoolExecutor(THREADS)
        self.has_failed = False

    @app.post("/")
    async def classify(self, file: Annotated[Any, Depends(uploaded_file)]) -> JSONResponse:
        """Classify one media file."""
        try:
            (prediction,) = await asyncio.wrap_future(self.threads.submit(lambda: [*self.run.iter_predictions(file)]))
        except Exception:
            self.has_failed = True
            raise
        return JSONResponse(prediction.to_json(top=3), status_code=422 if prediction.error else 200)

    async def check_health(self) -> None:
        """After an exception, let Ray Serve know whether the model or its device is broken."""
        if self.has_failed:
            await asyncio.to_thread(self.run.warm_up)
            self.has_failed = False


def build(arguments: dict[str, str]) -> serve.Application:
    """Return the application for the run directory ``run``."""
    return Classifier.bind(arguments["run"])  # pyright: ignore[reportAttributeAccessIssue, reportFunctionMemberAccess]
