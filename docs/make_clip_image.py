"""Make the manual's image of a stored clip: ``python -m docs.make_clip_image``.

It preprocesses a rendered video of a bouncing ball with the default flags, and draws what the loader reads of it.
"""

import tempfile
from pathlib import Path

import matplotlib.figure
import numpy as np
import pyarrow as pa

import gblend
from benchmarks.shared.media import write_video
from docs.make_report_image import DURATION_S, FPS, RATE_HZ, audio, frames
from gblend.data.image_reader import ImageReader
from gblend.data.inputs import flow_to_pixels
from gblend.data.stored_clip import StoredClip, decode_clip_rows
from gblend.report.flow_colour import flow_image
from gblend.schemas.features import FeatureSpec

IMAGE = Path(__file__).resolve().with_name("stored-clip.png")
SPEC = FeatureSpec()
PERIOD_S = 0.8
SHOWN_FRAMES = (3, 8, 15, 20)
FLOW_SCALE_PX = 12.0


def store_clip(folder: Path) -> StoredClip:
    """Render the video, preprocess it, and read its rows."""
    rng = np.random.default_rng(3)
    images = frames("bouncing", PERIOD_S, rng)
    write_video(folder / "ball.mp4", images, audio("bouncing", PERIOD_S, rng), fps=FPS, rate_hz=RATE_HZ)
    manifest = gblend.Manifest.from_table([{"path": "ball.mp4", "split": "train", "label": "bouncing"}], videos=folder)
    gblend.preprocess(manifest, out=folder / "data")
    files = {name: next(folder.glob(f"data/*/*/{name}.arrow")) for name in SPEC.modalities}
    return decode_clip_rows(
        {name: pa.ipc.open_file(path.read_bytes()).get_batch(0) for name, path in files.items()}, {}
    )


def draw(clip: StoredClip) -> matplotlib.figure.Figure:
    """Draw some frames, the flow that begins at each, and the whole spectrogram."""
    figure = matplotlib.figure.Figure(figsize=(8, 4.1), layout="constrained")
    grid = figure.add_gridspec(3, len(SHOWN_FRAMES))
    for column, at in enumerate(SHOWN_FRAMES):
        flow_px = flow_to_pixels(ImageReader(clip, "flow", SPEC)[at].astype(np.float32), SPEC.flow.bound_px)
        images = {
            "rgb": ImageReader(clip, "rgb", SPEC)[at],
            "flow": flow_image(flow_px.transpose(1, 2, 0), scale_px=FLOW_SCALE_PX),
        }
        for row, (modality, image) in enumerate(images.items()):
            axes = figure.add_subplot(grid[row, column], xticks=[], yticks=[])
            axes.imshow(image)
            axes.set_ylabel("" if column else modality)
            axes.set_title("" if row else f"{at / SPEC.rgb.fps:.2f} s", fontsize="medium")
    assert clip.logmel is not None
    axes = figure.add_subplot(grid[2, :], xlabel="seconds", ylabel="logmel band")
    axes.imshow(
        clip.logmel.T, origin="lower", aspect="auto", cmap="magma", extent=(0, DURATION_S, 0, clip.logmel.shape[1])
    )
    return figure


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        draw(store_clip(Path(directory))).savefig(IMAGE, dpi=100, pil_kwargs={"optimize": True})
