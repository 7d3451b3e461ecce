"""Draws a contact sheet: an image with one row per clip, which shows its frames, optical flow and log-mel as stored.

The rows are one clip of each class, or clips that the user names. Images are not cropped as for the model. If a
clip lacks a modality, or its file is damaged, its cells are empty.
"""

import difflib
import io
from collections.abc import Mapping, Sequence
from pathlib import Path

import cv2
import matplotlib
import numpy as np
from jaxtyping import UInt8
from PIL import Image, ImageDraw, ImageFont

from gblend.data.clip_index import ClipIndex
from gblend.data.shard_reader import ClipReader
from gblend.data.split import count_classes, open_split
from gblend.data.stored_clip import StoredClip
from gblend.errors import InputError
from gblend.inspection.media_statistics import decode_flow, decode_frame, middle_positions
from gblend.report.flow_colour import flow_image, flow_scale_px, wheel_image
from gblend.report.sample_clips import label_texts
from gblend.schemas import FeatureSpec, Task
from gblend.schemas.heads import tasks_by_key
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.files import write_bytes

MAX_CLASSES = 24
"""Maximum number of classes on a sheet. If there are more, the shown classes are evenly spaced."""

IMAGES = 3
"""Number of frames and of flow fields per clip, each from the middle of an equal part of the clip."""

CELL_PX = (96, 128)
"""Height and width of the cell for a frame or flow field. The image keeps its aspect ratio."""

LOGMEL_WIDTH_PX = 240
"""Width of the cell for the log-mel, which is stretched to fill the cell."""

TEXT_WIDTH_PX, FONT_PX, GAP_PX, HEADER_PX = 230, 13, 6, 64

MAX_TEXT_LINES = 6
"""Maximum number of text lines beside a clip."""

BACKGROUND, EMPTY_CELL, TEXT, PALE_TEXT = (255, 255, 255), (236, 236, 236), (20, 20, 20), (110, 110, 110)


def write_contact_sheet(path: str, data: str, *, clips: Sequence[str] = (), seed: int = 0) -> None:
    """Draw the clips with these ids, or one random clip for each class of the first task, into a PNG file."""
    if not path.lower().endswith(".png"):
        raise InputError(f"the contact sheet is a PNG file, and {path} has another suffix; end it in .png")
    info = read_dataset_info(data)
    modalities = info.features.network_modalities
    indexes = {
        split: open_split(data, info, split, modalities, missing="keep", unlabelled="keep").clips
        for split in info.splits
    }
    tasks = tasks_by_key(info.tasks)
    chosen = choose_named_clips(clips, indexes) if clips else choose_clip_per_class(indexes, tasks, seed=seed)
    if not chosen:
        raise InputError(f"{data} has no labelled clip to draw; name clips with --clips")
    reader, rows = ClipReader(data, info, modalities), []
    labels = {split: label_texts(index, tasks) for split, index in indexes.items()}
    for split, at in chosen:
        index = indexes[split]
        texts = (labels[split][at], index.clip_ids[at], split)
        rows.append((texts, reader.read_intact(index.shards[at], int(index.rows[at]))))
    buffer = io.BytesIO()
    Image.fromarray(draw_sheet(rows, info.features)).save(buffer, format="PNG")
    write_bytes(path, buffer.getvalue())


Place = tuple[str, int]
"""A clip: its split, and its position there."""


def choose_clip_per_class(indexes: Mapping[str, ClipIndex], tasks: Mapping[str, Task], *, seed: int) -> list[Place]:
    """Choose a random clip for each class of the first task, from the first split that has the class.

    Clips with all modalities come first.
    """
    key, task = next(iter(tasks.items()))
    counts = [count_classes(index.labels[key], len(task.classes)) for index in indexes.values()]
    classes = np.flatnonzero(np.sum(counts, axis=0))
    if len(classes) > MAX_CLASSES:
        classes = classes[np.linspace(0, len(classes) - 1, MAX_CLASSES).round().astype(int)]
    rng, chosen = np.random.default_rng(seed), []
    labels = {split: index.labels[key].to_pylist() for split, index in indexes.items()}
    for wanted in classes.tolist():
        for split, index in indexes.items():
            clips = [
                position
                for position, label in enumerate(labels[split])
                if label is not None and (wanted in label if isinstance(label, list) else wanted == label)
            ]
            complete = [position for position in clips if all(mask[position] for mask in index.present.values())]
            if clips:
                chosen.append((split, int(rng.choice(complete or clips))))
                break
    return chosen


def choose_named_clips(clips: Sequence[str], indexes: Mapping[str, ClipIndex]) -> list[Place]:
    """Find clips by their ids and keep the order of the ids."""
    places = {clip_id: (split, at) for split, index in indexes.items() for at, clip_id in enumerate(index.clip_ids)}
    for clip in clips:
        if clip not in places:
            similar = difflib.get_close_matches(clip, [*places][:10_000], n=1)
            hint = f"; did you mean {similar[0]!r}?" if similar else "; ledger.parquet says what became of every clip"
            raise InputError(f"the dataset stores no clip {clip!r}{hint}")
    return [places[clip] for clip in clips]


def draw_sheet(
    clips: Sequence[tuple[tuple[str, ...], StoredClip]], spec: FeatureSpec
) -> UInt8[np.ndarray, "height width 3"]:
    """Draw a row for each clip, with lines of text beside it.

    The colors of the log-mel have one scale for all rows. Flow has one scale per row: with one scale for the whole
    sheet, all but the fastest clip would be white.
    """
    columns, width = _column_positions(spec)
    sheet = Image.new("RGB", (width, HEADER_PX + len(clips) * (CELL_PX[0] + GAP_PX)), BACKGROUND)
    draw, font = ImageDraw.Draw(sheet), _load_font()
    loudest = max((float(clip.logmel.max()) for _, clip in clips if clip.logmel is not None), default=0.0)
    logmel_range = (min(spec.logmel.silence, loudest), loudest)
    for modality, x in columns.items():
        draw.text((x, HEADER_PX - FONT_PX - 8), _heading(modality, spec, logmel_range), fill=TEXT, font=font)
    if "flow" in columns:
        wheel = Image.fromarray(wheel_image(HEADER_PX - FONT_PX - 12))
        sheet.paste(wheel, (columns["flow"] + IMAGES * (CELL_PX[1] + GAP_PX) - wheel.width - GAP_PX, 2))
    for number, (texts, clip) in enumerate(clips):
        y = HEADER_PX + number * (CELL_PX[0] + GAP_PX)
        lines = [*texts]
        for modality, x in columns.items():
            images, text = _draw_cells(clip, modality, spec, logmel_range)
            lines += [text] if text else []
            cells, cell_width = (1, LOGMEL_WIDTH_PX) if modality == "logmel" else (IMAGES, CELL_PX[1])
            for cell in range(cells):
                corner = (x + cell * (cell_width + GAP_PX), y)
                if cell < len(images):
                    sheet.paste(Image.fromarray(images[cell]), corner)
                else:
                    draw.rectangle((*corner, corner[0] + cell_width - 1, y + CELL_PX[0] - 1), fill=EMPTY_CELL)
        for line, text in enumerate(lines[:MAX_TEXT_LINES]):
            position, colour = (GAP_PX, y + line * (FONT_PX + 3)), PALE_TEXT if line else TEXT
            draw.text(position, _shorten(text, font), fill=colour, font=font)
    return np.asarray(sheet)


def _column_positions(spec: FeatureSpec) -> tuple[dict[str, int], int]:
    """Return the left edge of each modality's column, and the width of the sheet, in pixels."""
    x = TEXT_WIDTH_PX + 2 * GAP_PX
    columns: dict[str, int] = {}
    for modality in spec.network_modalities:
        columns[modality] = x
        x += LOGMEL_WIDTH_PX + GAP_PX if modality == "logmel" else IMAGES * (CELL_PX[1] + GAP_PX)
    return columns, x


def _heading(modality: str, spec: FeatureSpec, logmel_range: tuple[float, float]) -> str:
    if modality == "logmel":
        return f"log-mel, {logmel_range[0]:.1f} to {logmel_range[1]:.1f}"
    if modality == "rgb" and spec.rgb.max_frames:
        return "rgb, spread over the clip"
    return f"rgb at {spec.rgb.fps:g} fps" if modality == "rgb" else "flow: the direction on the wheel"


def _draw_cells(
    clip: StoredClip, modality: str, spec: FeatureSpec, logmel_range: tuple[float, float]
) -> tuple[list[np.ndarray], str]:
    """Return the images of one modality and a line of text. Both are empty if the clip lacks the modality."""
    if modality == "rgb" and clip.rgb is not None:
        frames = [fit_to_cell(decode_frame(clip, i, spec)) for i in middle_positions(len(clip.rgb), IMAGES)]
        return frames, f"{len(clip.rgb)} frames, {clip.height} x {clip.width} px"
    if modality == "flow" and clip.flow is not None:
        fields = np.stack([decode_flow(clip, i, spec) for i in middle_positions(len(clip.flow), IMAGES)])
        scale_px = flow_scale_px(fields)
        return [*map(fit_to_cell, flow_image(fields, scale_px=scale_px))], f"flow up to {scale_px:.1f} px"
    if modality == "logmel" and clip.logmel is not None:
        return [_draw_logmel(clip.logmel, logmel_range)], f"audio of {len(clip.logmel) * spec.logmel.hop_s:.2f} s"
    return [], ""


def _draw_logmel(logmel: np.ndarray, logmel_range: tuple[float, float]) -> np.ndarray:
    """Draw the log-mel with low bands at the bottom and loud sounds bright."""
    low, high = logmel_range
    brightness = (logmel.astype(np.float32).T[::-1] - low) / max(high - low, 1e-6)
    resized = cv2.resize(brightness, (LOGMEL_WIDTH_PX, CELL_PX[0]), interpolation=cv2.INTER_AREA)
    colours = matplotlib.colormaps["magma"](np.clip(resized, 0, 1))[..., :3]
    return np.round(255 * colours).astype(np.uint8)


def fit_to_cell(image: UInt8[np.ndarray, "height width 3"]) -> UInt8[np.ndarray, "cell_height cell_width 3"]:
    """Resize an image to a cell, centred and with its aspect ratio."""
    height, width = image.shape[:2]
    ratio = min(CELL_PX[0] / height, CELL_PX[1] / width)
    size = (max(1, round(width * ratio)), max(1, round(height * ratio)))
    resized = cv2.resize(image, size, interpolation=cv2.INTER_AREA if ratio < 1 else cv2.INTER_LINEAR)
    cell = np.full((*CELL_PX, 3), EMPTY_CELL, dtype=np.uint8)
    top, left = (CELL_PX[0] - size[1]) // 2, (CELL_PX[1] - size[0]) // 2
    cell[top : top + size[1], left : left + size[0]] = resized
    return cell


def _load_font() -> ImageFont.FreeTypeFont:
    """Load DejaVu Sans, which comes with Matplotlib and has more than Latin letters."""
    return ImageFont.truetype(str(Path(matplotlib.get_data_path()) / "fonts" / "ttf" / "DejaVuSans.ttf"), FONT_PX)


def _shorten(text: str, font: ImageFont.FreeTypeFont) -> str:
    """Cut a text that is too wide for its column, and end it with an ellipsis."""
    if font.getlength(text) <= TEXT_WIDTH_PX:
        return text
    while text and font.getlength(f"{text}…") > TEXT_WIDTH_PX:
        text = text[:-1]
    return f"{text}…"
