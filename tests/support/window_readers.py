"""Every way to read windows of a dataset. Each yields the id of a clip, its `Window`, and inputs in plain units."""

import threading
import uuid
from contextlib import contextmanager
from unittest import mock

import fsspec
import numpy as np
import torch

import gblend as gb
from gblend.data import stored_clip_dataset
from gblend.data.choose_window import CENTRAL, Views
from gblend.data.clip_memory import ClipMemory
from gblend.data.inputs import to_inputs, window_spec
from gblend.data.shard_reader import ClipReader
from gblend.data.split import open_split
from gblend.schemas.heads import tasks_by_key
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.shard_files import ShardFiles

RGB_MEAN, RGB_STD = np.array([110.201, 100.64, 95.997]), np.array([58.149, 56.470, 55.332])
LOGMEL_MEAN_AND_SD = {"gblend-40": (16.0, 8.0), "vggish-64": (-1.5, 2.0), "ast-128": (-4.2677, 9.138)}


@contextmanager
def chosen_windows():
    """Yield a list that gets every window that a dataset chooses."""
    windows, choose = [], stored_clip_dataset.choose_window

    def record(*arguments, **options):
        window = choose(*arguments, **options)
        if threading.current_thread() is threading.main_thread():  # Other threads choose the byte ranges to request.
            windows.append(window)
        return window

    with mock.patch.object(stored_clip_dataset, "choose_window", record):
        yield windows


def by_clip_dataset(data, config, seed):
    torch.manual_seed(seed)
    for kind in ("central", "random"):
        clips = gb.ClipDataset(data, window=config, windows=kind)
        for number, clip_id in enumerate(clips.clip_ids):
            with chosen_windows() as windows:
                inputs = {name: values.numpy() for name, values in clips[number]["inputs"].items()}
            yield clip_id, windows[-1], inputs


def by_training_from_memory(data, config, seed):
    """The second batch finds the images that the first one has decoded."""
    clips = _open(data, config, ShardFiles(data), with_memory=True)
    for entropy in (None, (seed,)):
        yield from _batch(clips, data, config, entropy)


def by_training_from_byte_ranges(data, config, seed):
    store, url = fsspec.filesystem("memory"), f"memory://{uuid.uuid4().hex}"
    store.put(data, url, recursive=True)
    yield from _batch(_open(url, config, ShardFiles.by_checked_ranges(url)), url, config, (seed,))
    store.rm(url, recursive=True)


def by_evaluation_with_views(data, config, seed):
    clips = _open(data, config, ShardFiles(data), views=Views(windows_in_time=2, crops="three"))
    yield from _batch(clips, data, config, None)


READERS = (by_clip_dataset, by_training_from_memory, by_training_from_byte_ranges, by_evaluation_with_views)


def _open(data, config, files, *, with_memory=False, views=CENTRAL):
    info = read_dataset_info(data)
    index = open_split(files, info, "train", info.stored_modalities, missing="zero", unlabelled="keep").clips
    return stored_clip_dataset.StoredClipDataset(
        index,
        ClipReader(files, info, info.stored_modalities),
        config=config,
        spec=info.features,
        tasks=tasks_by_key(info.tasks),
        columns={},
        memory=ClipMemory(files, info, 2**26) if with_memory else None,
        views=views,
    )


def _batch(clips, data, config, entropy):
    """Yield the inputs of a model for one batch of all windows, with the standardization undone."""
    features = read_dataset_info(data).features
    with chosen_windows() as windows:
        batch = clips.stacked((range(len(clips)), entropy))
    arrays = {name: torch.from_numpy(values) for name, values in batch["arrays"].items()}
    enlarged = torch.from_numpy(batch["enlarged"]) if "enlarged" in batch else None
    inputs = to_inputs(arrays, window_spec(features, config), enlarged=enlarged)
    for position, window in enumerate(windows):
        plain = {name: in_plain_units(name, values[position].numpy(), features) for name, values in inputs.items()}
        yield clips.index.clip_ids[position // clips.views.count], window, plain


def in_plain_units(name, values, features):
    if name == "rgb":
        return values.swapaxes(0, 1) * RGB_STD[:, None, None] + RGB_MEAN[:, None, None]
    if name == "logmel":
        mean, sd = LOGMEL_MEAN_AND_SD[features.logmel.recipe]
        return values[0] * sd + mean
    return values.swapaxes(0, 1) if name == "flow" else values[0]
