"""`load_network`: the model of a finished run as one PyTorch module, from plain tensors to probabilities."""

import logging
import os
from collections.abc import Mapping
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from gblend.config import InputConfig
from gblend.data.choose_window import count_samples
from gblend.data.inputs import to_inputs
from gblend.data.run_dataset_info import require_compatible
from gblend.data.torch_dataset import ChosenClips, ClipDataset, for_network, single_or_dict
from gblend.errors import InputError
from gblend.runs.finished_runs import read_run
from gblend.runs.fold_clips import FoldClips, clips_of_fold
from gblend.runs.trained_network import TrainedNetwork, load_trained
from gblend.schemas import FeatureSpec
from gblend.schemas.heads import head_name, task_key_of
from gblend.schemas.run import BEST_HEAD, MEAN, REFIT, STACK
from gblend.scoring.combine_heads import combine_heads, head_mask, log_probs_of
from gblend.storage.dataset_files import read_dataset_info
from gblend.storage.paths import absolute
from gblend.training.forward_pass import logits_with_refit

logger = logging.getLogger(__name__)


class ClipClassifier(nn.Module):
    """A trained model in eval mode, with its preprocessing and the predictors that combine its heads.

    It takes the batches of a `ClipDataset` and returns probabilities by head and by predictor, each float (batch,
    classes). With several tasks, the names are ``<task>/<head>``. A clip that lacks a head's modalities has NaN for
    that head. `gblend.load_network` makes this module.
    """

    def __init__(self, trained: TrainedNetwork) -> None:
        super().__init__()
        self.network = trained.model
        self.refitted_head = trained.refitted_head
        self.trained = trained
        self.register_load_state_dict_pre_hook(_keep_refitted_head)
        self.eval()

    @property
    def predict_by(self) -> Any:
        """Name of the head or predictor by which the run is scored.

        With several tasks, a dict with a name for each task.
        """
        return single_or_dict({key: head_name(key, self.trained.result.primary) for key in self.trained.inputs.by_key})

    @property
    def output_names(self) -> tuple[str, ...]:
        """Names of all heads and predictors, in the order of the probabilities."""
        tasks = self.trained.inputs.by_key
        combined = [head_name(key, name) for key in self.trained.choices for name in (BEST_HEAD, MEAN, STACK)]
        refitted = [] if self.refitted_head is None else [head_name(key, REFIT) for key in tasks]
        return (*self.network.head_names, *combined, *refitted)

    @property
    def classes(self) -> Any:
        """Class names in the order of the probabilities.

        With several tasks, a dict with the class names of each task.
        """
        return single_or_dict({key: task.classes for key, task in self.trained.inputs.by_key.items()})

    @property
    def modalities(self) -> tuple[str, ...]:
        """Modalities that the model reads."""
        return self.network.modalities

    @property
    def window(self) -> InputConfig:
        """Size of the windows that the model was trained on."""
        return self.trained.config.input

    @property
    def features(self) -> FeatureSpec:
        """How the modalities are computed from a video."""
        return self.trained.inputs.features

    @property
    def input_shapes(self) -> dict[str, tuple[int, ...]]:
        """Shape of one clip's tensor by modality, as `ClipDataset` gives it."""
        size, mels = self.window, self.features.logmel.mels
        known = {
            "rgb": (size.frames, 3, size.crop_px, size.crop_px),
            "flow": (size.frames, 2, size.crop_px, size.crop_px),
            "logmel": (size.mel_frames, mels),
            "waveform": (count_samples(size, self.features),),
        }
        columns = {name: spec.shape for name, spec in self.trained.inputs.columns.items()}
        return {name: {**known, **columns}[name] for name in self.modalities}

    def open_clips(self, data: str | os.PathLike[str], *, split: str = "test") -> ClipDataset:
        """Open a split with the central windows by which `gblend train` scores the run.

        If the run was trained on a fold of this dataset or of a copy, the fold decides the split, as for
        `Run.evaluate`. Classes are matched by name. Clips without a label are left out, unless the split has no label.

        Args:
            data: Dataset directory, a path or fsspec URL.
            split: ``train``, ``val`` or ``test``.

        Raises:
            InputError: The dataset has none of the classes, or other features than the run was trained on.
        """
        path, run = os.fspath(data), self.trained
        info = read_dataset_info(path)
        require_compatible(info, run.inputs, data=path)
        chosen = (
            clips_of_fold(read_run(run.directory), absolute(path), info, split=split)
            if run.result.fold
            else FoldClips()
        )
        clips = ChosenClips(
            path,
            split=split,
            modalities=run.inputs.modalities,
            window=self.window,
            missing=run.config.missing,
            unlabelled="keep",
            fold=chosen.fold,
            clip_ids=chosen.clip_ids,
        )
        matched = for_network(clips, run.inputs.by_key, run.inputs.columns, run.inputs.features)
        for note in filter(None, [*chosen.notes(scored=len(matched)), chosen.doubt]):
            logger.warning(note)
        return matched.select_modalities(self.modalities)

    def forward(
        self, inputs: Mapping[str, Tensor | np.ndarray], present: Mapping[str, Tensor] | None = None
    ) -> dict[str, Tensor]:
        """Return the probabilities by head and by predictor.

        Args:
            inputs: ``batch["inputs"]`` of a `ClipDataset`, or feature vectors by modality, (batch, channels).
            present: ``batch["present"]``. None: all clips have all modalities.
        """
        missing = [name for name in self.modalities if name not in inputs]
        if missing:
            raise InputError(f"the model reads {', '.join(self.modalities)}, and inputs have no {missing[0]}")
        device = next(self.parameters()).device
        inputs = {name: _as_tensor(inputs[name], device) for name in self.modalities}
        some = inputs[self.modalities[0]]
        if present is None:
            present = {name: torch.ones(len(some), dtype=torch.bool) for name in self.modalities}
        present = {name: present[name] for name in self.modalities}
        logits = logits_with_refit(self.network, self.refitted_head, self._standardise(inputs), present)
        policy, tasks = self.trained.config.missing_in_training, self.trained.inputs.by_key
        counted = {name: head_mask(name, present, missing=policy).to(some.device) for name in logits}
        is_multilabel = {key: task.kind == "multi" for key, task in tasks.items()}
        predictions = {}
        for key, choice in self.trained.choices.items():
            heads = [head_name(key, branch) for branch in self.network.branches]
            values = torch.stack([logits[name] for name in heads])
            combined = combine_heads(
                self.network.branches,
                log_probs_of(values, multilabel=is_multilabel[key]),
                torch.stack([counted[name] for name in heads]),
                ranking=choice.ranking,
                weights=torch.tensor(choice.stack_weights, dtype=values.dtype, device=values.device),
                factor=choice.stack_factor,
                logits=values if is_multilabel[key] else None,
            )
            for name, by in combined:
                predictions[head_name(key, name)] = torch.where(
                    by.has_prediction[:, None], by.log_probs.exp(), torch.nan
                )
        for name, values in logits.items():
            probabilities = values.sigmoid() if is_multilabel[task_key_of(name)] else values.softmax(dim=1)
            predictions[name] = torch.where(counted[name][:, None], probabilities, torch.nan)
        return {name: predictions[name] for name in self.output_names}

    def _standardise(self, inputs: Mapping[str, Tensor]) -> dict[str, Tensor]:
        """Return the inputs of the model, channels first, as `gblend.data.inputs.to_inputs` makes them."""
        standard: dict[str, Tensor] = {}
        for name, shape in self.input_shapes.items():
            values = inputs[name]
            if values.ndim != len(shape) + 1 or (name in ("rgb", "flow") and values.shape[2] != shape[1]):
                raise InputError(
                    f"{name} must be (batch, {', '.join(map(str, shape))}), got {tuple(values.shape)}; "
                    "open_clips gives such inputs"
                )
            if name == "flow":
                standard[name] = values.float().transpose(1, 2)
            elif name in self.trained.inputs.columns:
                spec = self.trained.inputs.columns[name]
                exact = values.cpu() if values.is_mps else values  # Apple's MPS has no float64.
                mean, sd = (torch.tensor(x, dtype=torch.float64, device=exact.device) for x in (spec.mean, spec.sd))
                standard[name] = ((exact - mean) / sd).float().to(values.device).movedim(-1, 1)
            elif name == "waveform":
                standard[name] = values.float().unsqueeze(1)
            else:
                channels_last = values.permute(0, 1, 3, 4, 2) if name == "rgb" else values
                standard |= to_inputs({name: channels_last}, self.features)
        return standard


def _keep_refitted_head(classifier: nn.Module, state: dict[str, Any], prefix: str, *_: object) -> None:
    """Add the refitted head to a state dict that was saved before classifiers held it.

    The run has the same head.
    """
    for name, values in classifier.state_dict().items():
        if name.startswith("refitted_head."):
            state.setdefault(prefix + name, values)


def _as_tensor(values: Tensor | np.ndarray, device: torch.device) -> Tensor:
    return values if isinstance(values, Tensor) else torch.tensor(values, dtype=torch.float32, device=device)


def load_network(run: str | os.PathLike[str]) -> ClipClassifier:
    """Load the model of a finished run as a PyTorch module in eval mode, on the CPU.

    Args:
        run: Run directory, a path or fsspec URL.

    Raises:
        InputError: The directory is not a finished run, or the run is an ensemble, which has no model of its own.
    """
    return ClipClassifier(load_trained(os.fspath(run)))
