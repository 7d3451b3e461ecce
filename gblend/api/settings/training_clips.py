"""Whether runs on a dataset without val train on all clips, or keep a holdout set."""

import logging
from collections.abc import Sequence

from gblend.api.settings.begun_work import stored_settings
from gblend.config import TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.data.run_source import modalities_of
from gblend.methods import method_name
from gblend.methods.own_settings import TRAIN_ON, join_settings
from gblend.methods.planning import needing_holdout
from gblend.storage.dataset_files import read_dataset_info

logger = logging.getLogger(__name__)


def has_choice_of_clips(config: TrainConfig, data: str) -> bool:
    """Return whether neither the settings nor the dataset provide a holdout set."""
    return not (config.blend.holdout_share or config.fold or "val" in read_dataset_info(data).splits)


def choose_training_clips(config: TrainConfig, methods: Sequence[str], data: str) -> str:
    """Return ``blend.train_on`` for new work. All methods of a comparison get the same clips."""
    if needing := needing_holdout(methods, modalities_of(read_dataset_info(data), config, None), config):
        logger.info(f"holdout clips are needed by {', '.join(needing)}")
    return "rest" if needing else "all"


def group_by_training_clips(
    config: TrainConfig, methods: Sequence[str], *, data: str, out: str, basis: DataBasis | None
) -> list[tuple[TrainConfig, list[str]]]:
    """Return the settings and the methods of each plan.

    Methods that need holdout clips may join a comparison that has begun on all clips. Their names then show that.
    """
    if config.blend.train_on != "all" or not has_choice_of_clips(config, data):
        return [(config, list(methods))]
    modalities = modalities_of(read_dataset_info(data), config, basis)
    begun = {stored.get("method") for stored in stored_settings(out)}
    needing = [name for name in methods if needing_holdout([name], modalities, config, has_begun=name in begun)]
    renamed = [method_name(join_settings(name, {TRAIN_ON: "rest"})) for name in needing]
    groups = [
        (config, [name for name in methods if name not in needing]),
        (config.with_settings({TRAIN_ON: "rest"}), renamed),
    ]
    return [group for group in groups if group[1]]
