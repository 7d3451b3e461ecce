"""A trained model as an ONNX file, for programs without PyTorch.

The graph is a `gblend.ClipClassifier`, preprocessing included. Its inputs are the modalities and one mask for each,
and its outputs are the probabilities by head and by predictor. The metadata of the file are JSON texts that describe
them. A run on embeddings has the embeddings as its inputs.
"""

import json
import logging
import warnings
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.overrides import TorchFunctionMode

from gblend.data.torch_dataset import single_or_dict
from gblend.errors import InputError
from gblend.inference.export.clip_classifier import ClipClassifier
from gblend.inference.export.encoder_description import describe_encoders
from gblend.inference.export.window_description import describe_windows
from gblend.inference.muted_audio import AUDIO, SILENT_DBFS

logger = logging.getLogger(__name__)

OUTPUT_PREFIX = "probabilities/"
"""Prefix of the outputs' names, because a head has the name of the modality that it reads."""

MASK_PREFIX = "has_"
"""Prefix of the masks' names."""

AXES = {
    "rgb": "(batch, time, 3, height, width), uint8, red, green and blue from 0 to 255",
    "flow": "(batch, time, 2, height, width), float32, horizontal and vertical displacement in pixels of this frame",
    "logmel": "(batch, time, mel), float32, natural logarithm by the recipe in 'features'",
    "waveform": "(batch, sample), float32, mono audio from -1 to 1 at the rate in 'features'",
}
"""Description of each built-in modality."""


def export_onnx(network: ClipClassifier, description: Mapping[str, Any]) -> bytes:
    """Return the contents of an ONNX file that takes batches of any size. `describe` gives its description."""
    try:
        import onnxscript  # noqa: F401  # PyTorch's exporter needs it.
    except ImportError as error:
        raise InputError(f'export onnx needs the package {error.name}: pip install "gblend[onnx]"') from error
    shapes = network.input_shapes
    inputs = {
        name: torch.zeros(2, *shape, dtype=torch.uint8 if name == "rgb" else torch.float32)
        for name, shape in shapes.items()
    }
    present = {name: torch.ones(2, dtype=torch.bool) for name in shapes}
    batch = torch.export.Dim("batch", min=1)
    any_batch = {name: {0: batch} for name in shapes}
    with warnings.catch_warnings(), torch.no_grad():
        warnings.simplefilter("ignore")  # They are about names of axes and about PyTorch's own code.
        try:
            with _ExportableFunctions():
                graph = torch.export.export(
                    network,
                    (),
                    {"inputs": inputs, "present": present},
                    dynamic_shapes={"inputs": any_batch, "present": any_batch},
                    strict=False,
                )
            program = torch.onnx.export(
                graph,
                input_names=[*shapes, *(f"{MASK_PREFIX}{name}" for name in shapes)],
                output_names=[f"{OUTPUT_PREFIX}{name}" for name in network.output_names],
                dynamo=True,
                verbose=False,
            )
        except (RuntimeError, torch.onnx.OnnxExporterError) as error:
            cause = " ".join(str(error.__cause__ or error).split())[:200]
            raise InputError(
                f"the model cannot be written as ONNX ({cause}); use gblend.load_network in Python instead"
            ) from error
    assert program is not None
    model = program.model_proto
    for node in (*model.graph.node, *(node for function in model.functions for node in function.node)):
        node.ClearField("metadata_props")  # PyTorch notes lines and paths of the source code there.
    for key, value in description.items():
        model.metadata_props.add(key=key, value=json.dumps(value))
    return model.SerializeToString()


def describe(network: ClipClassifier) -> dict[str, Any]:
    """Return the metadata of the file: what the outputs mean, and how to make the inputs.

    With several tasks, ``classes`` and ``predict_by``, the name of the main output, are dicts by task.
    """
    features = network.features
    texts = {
        name: AXES.get(name, f"(batch, {', '.join(map(str, shape))}), float32, your own values")
        for name, shape in network.input_shapes.items()
    }
    encoders = describe_encoders(network.trained)
    for name, encoder in encoders.items():
        axes = ", ".join(map(str, network.input_shapes[name]))
        texts[name] = f"(batch, {axes}), float32, embeddings by {encoder['encoder']}, as 'encoders' describes them"
        logger.warning(f"the ONNX file lacks {encoder['encoder']}; its metadata 'encoders' has how to compute {name}")
    steps = describe_windows(network.trained)
    if "flow" in texts and "flow_steps" not in steps:
        texts["flow"] += "; the steps from a video to it are missing"
    masks = {f"{MASK_PREFIX}{name}": f"(batch), bool, whether the clip has {name}" for name in texts}
    for name, encoder in encoders.items():
        if network.trained.inputs.masks_silence and encoder["reads"] in AUDIO:
            masks[f"{MASK_PREFIX}{name}"] += f"; false for a video whose audio peaks at {SILENT_DBFS:g} dBFS or less"
    read = {*texts, *(encoder["reads"] for encoder in encoders.values())}
    main = network.predict_by
    by_task = {"": main} if isinstance(main, str) else main
    return {
        "classes": network.classes,
        "predict_by": single_or_dict({key: f"{OUTPUT_PREFIX}{name}" for key, name in by_task.items()}),
        "inputs": texts | masks,
        "window": asdict(network.window),
        "features": {name: features.describe(name) for name in features.modalities if name in read},
        **steps,
        **({"encoders": encoders} if encoders else {}),
    }


class _ExportableFunctions(TorchFunctionMode):
    """Replaces the functions that ONNX lacks: adaptive pooling in three dimensions, and the log-sigmoid."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        replacements = {F.adaptive_avg_pool3d: self._pool, F.logsigmoid: self._log_sigmoid}
        return replacements.get(func, func)(*args, **(kwargs or {}))

    def _log_sigmoid(self, input: Tensor) -> Tensor:
        # PyTorch exports log(sigmoid(x)), which ONNX Runtime makes -inf below about -18. The head would look diverged.
        return -F.softplus(-input)

    def _pool(self, input: Tensor, output_size: Any) -> Tensor:
        cells = [output_size] * 3 if isinstance(output_size, int) else output_size
        steps = input.shape[-3:]
        return average_pool(input, [step if cell is None else cell for cell, step in zip(cells, steps, strict=True)])


def average_pool(x: Tensor, cells: Sequence[int]) -> Tensor:
    """Average the last axes over a grid with this number of cells per axis, as PyTorch's adaptive pooling does."""
    for axis, count in zip(range(-len(cells), 0), cells, strict=True):
        matrix = pooling_matrix(x.shape[axis], count).to(x)
        x = (x.movedim(axis, -1) @ matrix).movedim(-1, axis)
    return x


def pooling_matrix(steps: int, cells: int) -> Tensor:
    """Return the matrix (steps, cells) that averages the positions of every cell along one axis.

    >>> pooling_matrix(3, 2).tolist()
    [[0.5, 0.0], [0.5, 0.5], [0.0, 0.5]]
    """
    matrix = torch.zeros(steps, cells)
    for cell in range(cells):
        first, end = cell * steps // cells, -(-(cell + 1) * steps // cells)
        matrix[first:end, cell] = 1.0 / (end - first)
    return matrix
