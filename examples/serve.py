"""A web service for a trained model, with Ray Serve (``pip install "ray[serve]"``).

serve run examples.serve:build run=/shared/auto-out/model
curl --data-binary @new.mp4 http://127.0.0.1:8000/
"""

import asyncio

from ray import serve
from starlette.requests import Request
from starlette.responses import JSONResponse

import gblend

MAX_BYTES = 200 * 2**20


@serve.deployment(max_ongoing_requests=4)
class Classifier:
    """Each replica loads the model once. Its threads decode several uploads at a time."""

    def __init__(self, run: str) -> None:
        self.run = gblend.load_run(run)

    async def __call__(self, request: Request) -> JSONResponse:
        """Classify the media file in the body of a request."""
        upload = bytearray()
        async for chunk in request.stream():
            upload += chunk
            if len(upload) > MAX_BYTES:
                return JSONResponse({"error": f"a file may have {MAX_BYTES} bytes"}, status_code=413)
        (prediction,) = await asyncio.to_thread(lambda: list(self.run.iter_predictions(upload)))
        return JSONResponse(prediction.to_json(top=3), status_code=422 if prediction.error else 200)


def build(arguments: dict[str, str]) -> serve.Application:
    """Return the application for the run directory ``run``."""
    return Classifier.bind(arguments["run"])  # pyright: ignore[reportAttributeAccessIssue]
