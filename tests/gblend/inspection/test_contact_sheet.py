import io
from pathlib import Path

import fsspec
import numpy as np
import pytest
import torch
from PIL import Image
from torchvision.utils import flow_to_image

from gblend.inspection.contact_sheet import (
    CELL_PX,
    EMPTY_CELL,
    GAP_PX,
    HEADER_PX,
    IMAGES,
    MAX_CLASSES,
    TEXT_WIDTH_PX,
    fit_to_cell,
    write_contact_sheet,
)
from gblend.schemas import FeatureSpec, FlowSpec, RgbSpec, Task
from tests.support.shards import gradient_clip, write_dataset as write_shards
from tests.support.synthetic_data import write_dataset

LEFT = TEXT_WIDTH_PX + 2 * GAP_PX
IMAGES_PX = IMAGES * (CELL_PX[1] + GAP_PX)


def draw_sheet(tmp_path: Path, **given) -> np.ndarray:
    write_contact_sheet(str(tmp_path / "sheet.png"), str(tmp_path / "data"), **given)
    with Image.open(tmp_path / "sheet.png") as image:
        assert image.format == "PNG"
        return np.asarray(image).astype(int)


def cell(sheet: np.ndarray, row: int, modality: int, position: int = 0) -> np.ndarray:
    """The pixels of a cell; modalities are 0 rgb, 1 flow, 2 logmel."""
    top, left = (
        HEADER_PX + row * (CELL_PX[0] + GAP_PX),
        LEFT + modality * IMAGES_PX + position * (CELL_PX[1] + GAP_PX),
    )
    return sheet[top : top + CELL_PX[0], left : left + CELL_PX[1]]


def middle(pixels: np.ndarray) -> list[int]:
    return pixels[CELL_PX[0] // 2, CELL_PX[1] // 2].tolist()


def count_rows(sheet: np.ndarray) -> float:
    return (len(sheet) - HEADER_PX) / (CELL_PX[0] + GAP_PX)


def test_a_row_shows_stored_frames_in_order_and_flow_in_the_usual_colours(tmp_path):
    write_dataset(tmp_path / "data")
    sheet = draw_sheet(tmp_path)
    assert count_rows(sheet) == 3  # classes
    # Frame i has red 10 i; of six, those in the middle of each third.
    assert [middle(cell(sheet, 0, 0, position)) for position in range(3)] == [[10, 0, 200], [30, 0, 200], [50, 0, 200]]
    flow = torch.tensor([20.0, -20.0]).view(2, 1, 1).expand(2, 4, 4)
    expected = flow_to_image(flow)[:, 0, 0].int()
    assert np.abs(np.array(middle(cell(sheet, 0, 1))) - expected.numpy()).max() <= 1


def test_the_log_mel_is_bright_where_it_is_loud_and_has_low_bands_at_the_bottom(tmp_path):
    logmel = np.zeros((40, 40), np.float16)
    logmel[20:, :20] = 10.0  # the second half in time, the lower half of the bands
    write_shards(tmp_path / "data", {"train": [gradient_clip("a", logmel=logmel)]})
    pixels = draw_sheet(tmp_path)[HEADER_PX : HEADER_PX + CELL_PX[0], LEFT + 2 * IMAGES_PX :].sum(axis=-1)
    height, width = CELL_PX[0], 240
    loud = pixels[height // 2 + 4 : height - 2, width // 2 + 8 : width - 2]
    assert loud.min() > 600
    assert pixels[: height // 2 - 4, : width - 2].max() < 60
    assert pixels[:, : width // 2 - 8].max() < 60


def test_a_missing_modality_is_an_empty_cell(tmp_path):
    write_dataset(tmp_path / "data", per_split=1, silent_row=0)
    sheet = draw_sheet(tmp_path)
    assert (cell(sheet, 0, 2) == EMPTY_CELL).all()
    assert middle(cell(sheet, 0, 0)) == [10, 0, 200]
    write_dataset(tmp_path / "blind" / "data", per_split=1, blind_row=0)
    sheet = draw_sheet(tmp_path / "blind")
    assert (cell(sheet, 0, 0) == EMPTY_CELL).all()
    assert (cell(sheet, 0, 1) == EMPTY_CELL).all()
    assert not (cell(sheet, 0, 2) == EMPTY_CELL).all()


def test_clips_with_all_modalities_are_preferred(tmp_path):
    lacking = [gradient_clip(f"l{i}", logmel=None) for i in range(3)]
    write_shards(tmp_path / "data", {"train": [*lacking, gradient_clip("whole"), gradient_clip("b", flow=None)]})
    for seed in range(3):
        assert not (cell(draw_sheet(tmp_path, seed=seed), 0, 2) == EMPTY_CELL).all()


def test_named_clips_are_drawn_in_the_given_order(tmp_path):
    spec = FeatureSpec(rgb=RgbSpec(codec="raw"), flow=FlowSpec(codec="raw"))
    clips = [gradient_clip(name, frames=np.full((3, 20, 24, 3), 60 * i, np.uint8)) for i, name in enumerate("abc")]
    write_shards(tmp_path / "data", {"train": clips[:2], "test": clips[2:]}, spec=spec)
    sheet = draw_sheet(tmp_path, clips=("c", "b"))
    assert count_rows(sheet) == 2
    assert [middle(cell(sheet, row, 0))[0] for row in range(2)] == [120, 60]


def test_many_classes_are_sampled_evenly(tmp_path):
    task = Task(name="action", kind="single", classes=tuple(f"class{i}" for i in range(2 * MAX_CLASSES)))
    spec = FeatureSpec(modalities=("rgb",), rgb=RgbSpec(codec="raw"))
    clips = [
        gradient_clip(f"c{i}", label=i, frames=np.full((1, 20, 24, 3), 5 * i, np.uint8)) for i in range(2 * MAX_CLASSES)
    ]
    write_shards(tmp_path / "data", {"train": clips}, spec=spec, tasks=(task,))
    sheet = draw_sheet(tmp_path)
    assert count_rows(sheet) == MAX_CLASSES
    levels = [
        middle(sheet[HEADER_PX + r * (CELL_PX[0] + GAP_PX) :, LEFT : LEFT + CELL_PX[1]])[0] for r in range(MAX_CLASSES)
    ]
    assert (levels[0], levels[-1]) == (0, 5 * (2 * MAX_CLASSES - 1))
    assert set(np.diff(levels).tolist()) <= {10, 15}


def test_an_image_keeps_its_aspect_ratio_in_its_cell():
    tall = fit_to_cell(np.zeros((200, 100, 3), np.uint8))
    wide = fit_to_cell(np.zeros((100, 400, 3), np.uint8))
    assert (tall == 0).all(axis=-1).sum() == 96 * 48
    assert (wide == 0).all(axis=-1).sum() == 32 * 128


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"clips": ("train-x",)}, "stores no clip 'train-x'; did you mean 'train-"),
        ({"clips": ("zzzzzz",)}, "stores no clip 'zzzzzz'; ledger.parquet says what became of every clip"),
    ],
)
def test_an_unknown_clip_is_reported_in_one_line(tmp_path, given, message):
    write_dataset(tmp_path / "data")
    with pytest.raises(ValueError, match=message) as caught:
        draw_sheet(tmp_path, **given)
    assert "\n" not in str(caught.value)


def test_only_png_files_can_be_written(tmp_path):
    with pytest.raises(ValueError, match=r"is a PNG file, and .*jpg has another suffix"):
        write_contact_sheet(str(tmp_path / "sheet.jpg"), str(tmp_path / "nowhere"))


def test_a_sheet_can_be_written_to_a_url(tmp_path):
    write_dataset(tmp_path / "data")
    write_contact_sheet("memory://sheets/a.png", str(tmp_path / "data"))
    with Image.open(io.BytesIO(fsspec.filesystem("memory").cat_file("/sheets/a.png"))) as image:
        assert image.format == "PNG"
