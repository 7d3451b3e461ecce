"""How the heads of a file's windows become its prediction, in enough detail for a program without gblend.

The graph combines the heads of each window, but `gblend predict` averages each head over the windows first. The steps
follow `gblend.scoring.combine_heads`.
"""

import json

from gblend.runs.trained_network import TrainedNetwork
from gblend.schemas.heads import head_name
from gblend.schemas.run import BEST_HEAD, MEAN, STACK


def predictor_steps(trained: TrainedNetwork) -> list[str]:
    """Return the steps from the averaged heads to the predictors that combine them; none for a single head."""
    if not trained.choices:
        return []
    return [
        f"For {STACK}, the mean of the windows' probabilities is not what gblend predicts. Nor is it for {MEAN} and "
        f"{BEST_HEAD}, if a head is NaN in only some windows. Average each head over the windows first, and then "
        "combine the averages p of the following heads, without those that are NaN.",
        *(_task_step(trained, key) for key in trained.choices),
    ]


def _task_step(trained: TrainedNetwork, key: str) -> str:
    choice = trained.choices[key]
    weights = {head_name(key, trained.model.branches[at]): float(choice.stack_weights[at]) for at in choice.ranking}
    is_multilabel = trained.inputs.by_key[key].kind == "multi"
    function = "sigmoid" if is_multilabel else "softmax"
    term = "ln(p / (1 - p))" if is_multilabel else "ln(p)"
    limits = "between 1e-07 and 0.9999999" if is_multilabel else "between 1e-38 and 1"
    return (
        f"From best to worst, the heads and their weights are {json.dumps(weights, ensure_ascii=False)}. "
        f"{head_name(key, BEST_HEAD)} is the first p, and {head_name(key, MEAN)} the mean of all. Scale their weights "
        f"w to a sum of 1, or make them equal if all are 0. {head_name(key, STACK)} is the {function} of "
        f"{choice.stack_factor:.10g} times the sum of w {term}. There, keep p {limits}: float32 outputs resolve no "
        "more, so the result is approximate for more confident heads."
    )
