"""Give each folder of frames its frame rate: from a column of the annotations, or else that of the root."""

import re
from collections.abc import Callable
from contextlib import suppress
from fractions import Fraction
from typing import Any
from unicodedata import normalize

import numpy as np
import pyarrow as pa

from gblend.errors import InputError
from gblend.pipelines.annotations.column_names import RATE_NAMES
from gblend.pipelines.annotations.columns import pc, to_array, to_mask
from gblend.pipelines.annotations.match_files import base_names, to_plain_paths
from gblend.pipelines.annotations.media_extensions import are_media
from gblend.pipelines.annotations.table import OWN_PREFIX, Annotations
from gblend.pipelines.annotations.text_files import BadRow, plain_name
from gblend.pipelines.annotations.times import has_decimal_comma, to_seconds
from gblend.pipelines.media.names import IMAGE_EXTENSIONS, are_frame_folders, split_source
from gblend.pipelines.media.root import MediaRoot
from gblend.schemas.tables import FRAME_RATES_HZ

NTSC_RATES = frozenset(f"{rate_hz / 1.001:.3f}".replace(".", ",") for rate_hz in (12, 15, 24, 30, 48, 60, 120, 240))
"""Rates such as ``23,976``, whose comma is a decimal sign although three digits follow it."""


def rate_column(annotations: Annotations) -> str:
    """Return the column of a user's table that has frame rates; empty if there is none."""
    own = (name for name in annotations.table.column_names if name.startswith(OWN_PREFIX))
    plain = {plain_name(name.removeprefix(OWN_PREFIX)): name for name in own}
    return next((plain[name] for name in RATE_NAMES if name in plain), "")


def folders_of_table(annotations: Annotations, media: MediaRoot) -> Callable[[str], bool] | None:
    """Return ``takes_folder`` of `list_root` for the root of a table.

    If the table has the rates or names images, only the folders that it names are videos.
    """
    has_flag = media.frame_rate_hz is not None
    if not has_flag and not rate_column(annotations):
        return None
    paths = pc.utf8_normalize(to_plain_paths(to_array(annotations.table["name"])), "NFC")
    if has_flag and not are_media(paths, IMAGE_EXTENSIONS).any():
        return None
    named = {*pc.utf8_rtrim(base_names(paths), "/").to_pylist()}
    return lambda folder: normalize("NFC", split_source(folder)[1][:-1]) in named


def frame_rates(
    annotations: Annotations, uri: Any, is_used: np.ndarray, media: MediaRoot
) -> tuple[np.ndarray, dict[int, BadRow]]:
    """Return the frame rate of every row, and by position the rows whose cell is no rate.

    ``uri`` has the path of every row. Rows that are not used or no folders get NaN, whatever their cell holds. The rate
    of ``media`` fills empty cells.
    """
    table, rates, bad = annotations.table, np.full(len(uri), np.nan), dict[int, BadRow]()
    folders = np.flatnonzero(is_used & to_mask(are_frame_folders(uri)))
    column = "frame_rate_hz" if "frame_rate_hz" in table.column_names else rate_column(annotations)
    name, default_hz = column.removeprefix(OWN_PREFIX), media.frame_rate_hz
    cells = to_array(table[column]).take(folders).to_pylist() if column else [None] * len(folders)
    texts = [cell for cell in cells if isinstance(cell, str)]
    decimal_comma = (
        annotations.has_decimal_comma
        or has_decimal_comma([pa.array(texts, pa.string())])
        or not NTSC_RATES.isdisjoint(texts)
    )
    for at, cell in zip(folders.tolist(), cells, strict=True):
        if cell is None and default_hz is None:
            problem = f"{uri[at]} is a folder of frames whose rate the annotations lack; add --frame-rate"
            if not texts:
                raise InputError(problem)
            bad[at] = annotations.bad_row(at, problem)
            continue
        rate_hz = default_hz if cell is None else to_rate(cell, decimal_comma=decimal_comma)
        if rate_hz is not None:
            rates[at] = rate_hz
            continue
        bad[at] = annotations.bad_row(at, f"{name} of {uri[at]} {_rate_problem(cell)}")
    are_all_given = len(folders) > 0 and None not in cells and not bad
    if default_hz is not None and are_all_given and (rates[folders] != default_hz).any():
        raise InputError(
            f"--frame-rate {default_hz:g} changes nothing, because the column {name!r} has other rates for all "
            "folders; leave it out, or rename that column"
        )
    return rates, bad


def _rate_problem(cell: object) -> str:
    """Return why a cell is no frame rate, as the end of a sentence that begins with its name."""
    if isinstance(cell, str) and re.fullmatch(r"[1-9][0-9]{0,2},[0-9]{3}", cell):
        small, large = float(cell.replace(",", ".")), int(cell.replace(",", ""))
        return f"is {cell!r}, which can mean {small:g} or {large} frames per second; write it without a comma"
    lowest, highest = FRAME_RATES_HZ
    return (
        f"must be between {lowest:g} and {highest:g} frames per second, such as 25, 23.976 or 30000/1001, got {cell!r}"
    )


def to_rate(cell: str | float, *, decimal_comma: bool = False) -> float | None:
    """Return the frame rate that a cell means; None if it is no rate, or can mean two.

    A comma is read as in times: ``decimal_comma`` says whether other cells have a decimal comma.

    >>> [to_rate(cell) for cell in ("25", "29,97", "50/2", "1,000", "0")], to_rate("23,976", decimal_comma=True)
    ([25.0, 29.97, 25.0, None, None], 23.976)
    """
    rate_hz = None
    with suppress(ValueError, ZeroDivisionError, OverflowError):
        if isinstance(cell, str) and "/" in cell:  # Only then, because Fraction would compute any power of ten.
            rate_hz = float(Fraction(cell))
        elif isinstance(cell, str) and re.fullmatch(r"[0-9]+,[0-9]+", cell):
            rate_hz = to_seconds(cell, decimal_comma=decimal_comma)
        else:
            rate_hz = float(cell)
    lowest, highest = FRAME_RATES_HZ
    return rate_hz if rate_hz is not None and lowest <= rate_hz <= highest else None
