"""What training and inference expect of a node (`gblend.process.node_check`): dataset, weights and custom code.

The driver looks again for every attempt. So labels that are corrected on shared storage during a job are no mismatch.
"""

import os
from collections.abc import Iterable, Sequence
from functools import partial
from importlib import import_module

from gblend.config import TrainConfig
from gblend.config.code_checksum import CodeFiles
from gblend.embedding.extractor import LIBRARIES, run_of
from gblend.methods import is_custom
from gblend.networks.backbones.hub import cached_revision
from gblend.networks.pretrained import readable_path
from gblend.pipelines.media.root import MediaEntry
from gblend.pipelines.node_expectations import ACCESS, COPY, PACKAGES, expect_file, expect_media_store, expect_packages
from gblend.process.node_check import Expectation, expect
from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas.features import fingerprint_of
from gblend.schemas.layout import CLIPS_FILE, DATASET_FILE, feature_file
from gblend.schemas.run import CHECKPOINT_FILE, CONFIG_FILE
from gblend.storage.dataset_files import read_dataset_info, read_done
from gblend.storage.documents import read_object
from gblend.storage.files import Store
from gblend.storage.urls import WEB
from gblend.workers.task_inputs import TaskInputs

SAMPLED_SHARDS = 128
"""Most shards of a dataset on a path that are looked at. The checksums of all others are in its index, but the index
shows neither an interrupted copy nor added modalities."""

MODEL_FILES = (".json", ".safetensors", ".bin", ".pt", ".pth")

KnownDatasets = dict[tuple[object, ...], list[Expectation]]
"""What a job has found of its datasets. It looks at the shards again only if ``dataset.json`` has been written."""


def expect_inputs(inputs: TaskInputs | None, known: KnownDatasets) -> list[Expectation]:
    """Return what a task with these inputs expects."""
    if inputs is None:
        return []
    config = inputs.config
    expectations = expect_dataset(inputs.data, inputs.modalities if config is None else config.modalities, known)
    expectations += expect_file(inputs.run and f"{inputs.run}/{CHECKPOINT_FILE}", role="the model")
    expectations += expect_models([*inputs.code, *filter(is_custom, [inputs.method])])
    return expectations if config is None else expectations + _expect_start(config)


def _expect_start(config: TrainConfig) -> list[Expectation]:
    """Expect all that a new model is made of."""
    encoders = config.model.encoders
    pretrained = [encoders.paths()[modality] for modality in encoders.pretrained()]
    expectations = expect_packages(name.partition(":")[0] for name in pretrained)
    if config.init:  # Its checkpoint has the pre-trained models that it names.
        of_source = read_object(f"{config.init}/{CONFIG_FILE}")["model"].get("encoders", {}).values()
        pretrained = [name for name in pretrained if name not in of_source]
    expectations += expect_models(
        [*config.custom_code().values(), *pretrained, *config.input.transforms.names().values()]
    )
    for path in filter(None, (*config.model.weight_files().values(), config.init)):
        expectations += expect_file(path if path.startswith(WEB) else readable_path(path), role="the weights")
    for name in pretrained:
        if revision := cached_revision(name):
            remedy = "copy the driver's cache (HF_HOME) to that node, or let it download NAME@REVISION"
            expectations += expect(f"the weights of {name}", partial(_find_revision, name, revision), remedy=remedy)
    return expectations


def _find_revision(name: str, of_driver: str) -> str | None:
    can_download = not import_module("huggingface_hub.constants").HF_HUB_OFFLINE
    revision = cached_revision(name) or (of_driver if can_download else "")
    return f"revision {revision[:12]}" if revision else None


def expect_prediction(trained: TrainedNetwork, entry: MediaEntry | None) -> list[Expectation]:
    """Return what predictions expect, given one of their files. The model itself comes from the driver."""
    names = [name for source in trained.inputs.encoders.values() for name in (source.encoder, source.recogniser)]
    names += filter(is_custom, [trained.result.method])
    return expect_models([*trained.config.custom_code().values(), *names]) + expect_media_store(entry)


def expect_models(names: Iterable[str]) -> list[Expectation]:
    """Expect the package and the local files of each ``library:MODEL``, and the code of each ``module:name``."""
    expectations: list[Expectation] = []
    for name in names:
        module, _, model = name.partition(":")
        if run := run_of(name):
            expectations += expect_file(f"{run['run']}/{CHECKPOINT_FILE}", role="the model")
        elif module in LIBRARIES:
            expectations += expect_packages([module])
            for file in sorted(os.listdir(model)) if os.path.isdir(model) else ():
                if file.endswith(MODEL_FILES):
                    expectations += expect_file(f"{model}/{file}", role="the model file")
        elif module.partition(".")[0] in (*LIBRARIES, *PACKAGES):  # Reading their imports would take many seconds.
            expectations += expect_packages([module.partition(".")[0]])
        elif model and module.partition(".")[0] not in ("__main__", "gblend"):
            remedy = "install the same code on all nodes, or upload it with `ray job submit --working-dir .`"
            expectations += expect(f"the code of {name}", partial(_describe_code, CodeFiles.of(name)), remedy=remedy)
    return expectations


def _describe_code(code: CodeFiles) -> str | None:
    return f"checksum {checksum[:12]}" if (checksum := code.checksum()) else None


def expect_dataset(
    data: str, modalities: Sequence[str], known: KnownDatasets, *, reads_labels: bool = True
) -> list[Expectation]:
    """Expect the same clips, labels and stored checksums. Without ``modalities``, all of them count."""
    store, observe = Store(data), partial(_describe_dataset, data, tuple(modalities), reads_labels=reads_labels)
    if not store.is_local:
        return expect(f"the dataset {data}", observe, remedy=ACCESS)
    key = data, *modalities, store.read(DATASET_FILE), (store.info(DATASET_FILE) or {}).get("mtime")
    if key not in known:
        known[key] = expect(f"the dataset {data}", observe, remedy=COPY)
    return [*known[key]]


def _describe_dataset(data: str, modalities: tuple[str, ...], *, reads_labels: bool) -> str | None:
    store = Store(data)
    if store.info(DATASET_FILE) is None:
        return None
    info = read_dataset_info(data)
    names = [shard.name for shard in info.shards if shard.clips]
    columns = {name: spec.describe() for name, spec in info.columns.items() if name in modalities or not modalities}
    annotations = info.annotations if reads_labels else ""
    contents: list[object] = [info.index, annotations, names, columns]
    if store.is_local:  # Nodes have no copies of their own at one URL.
        contents.append(annotations and store.size(annotations))
        files = [CLIPS_FILE, *map(feature_file, modalities or info.stored_modalities)]
        for shard in names[:: -(1 + len(names) // SAMPLED_SHARDS)]:  # From the end, which a copy reaches last.
            contents += [store.size(f"{shard}/{file}") for file in files]
            done = read_done(store, shard)
            contents += [done and done.checksums.get(file) for file in files]
    return f"checksum {fingerprint_of(contents)[:12]}"
