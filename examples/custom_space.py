"""A custom search space: the temperature of a custom method, and the learning rate.

From the root of the repository:

    gblend tune small-cpu --data DATA --out OUT --space examples.custom_space:space
"""

from collections.abc import Sequence

import gblend as gb
from examples.custom_method import DynamicWeightAverage


def space(draw: gb.Draw, config: gb.TrainConfig, heads: Sequence[str]) -> gb.TrialConfig:
    """Draw the method and the settings of one trial. Random, grid and Optuna searches all call this function."""
    temperature = draw.choice("temperature", (0.1, 0.5, 2.0))
    rate = config.optim.learning_rate
    return gb.TrialConfig(
        method=DynamicWeightAverage(temperature=temperature),
        settings={"optim.learning_rate": draw.real("optim.learning_rate", rate / 3, rate * 3, scale="log")},
    )
