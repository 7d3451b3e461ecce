"""Which modalities the fused head of a run with ``missing="zero"`` has not learned to do without.

A head that has only seen complete clips is confident and wrong on others: its weights for one modality only correct
what the others get wrong. So the heads of the remaining modalities predict for such clips, if the model has them
(`gblend.networks.model.BlendModel.let_heads_stand_in`). Training does not change.
"""

from gblend.config import TrainConfig
from gblend.data.run_data import RunData
from gblend.data.stored_clip_dataset import StoredClipDataset
from gblend.methods import Method
from gblend.methods.average import Average
from gblend.networks.model import BlendModel

MIN_LACKING_FRACTION = 0.1
"""The fused head counts as trained without a modality if at least this fraction of the training clips lack it."""


def needed_modalities(model: BlendModel, data: RunData, config: TrainConfig, method: Method) -> tuple[str, ...]:
    """Return the modalities that the fused head gets clips without, although its training had hardly any such clip."""
    if config.missing != "zero" or config.modality_dropout > 0 or len(model.modalities) == 1:
        return ()
    has_own_rule = method.has_solver or isinstance(method, Average)  # The mean, or a regression without audio.
    if has_own_rule or not isinstance(data.train, StoredClipDataset):
        return ()
    present = data.train.index.present
    return tuple(name for name in model.modalities if (~present[name]).mean() < MIN_LACKING_FRACTION)
