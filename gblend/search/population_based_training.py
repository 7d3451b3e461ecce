"""Population based training (Jaderberg et al., 2017): bad trials copy good ones while all of them train.

All trials train for a generation and pause. Then each of the worst trials copies the models, the optimizer and the
settings of one of the best (exploit), and its settings change a little (explore). These decisions depend only on the
objectives and the seed, so an interrupted search continues as if it had not stopped. Ray Tune's own scheduler cannot do
this: its decisions depend on the order in which results arrive, and it keeps them in one process.

The result is a run whose settings change during training (`gblend.config.settings`). It can be trained again
from the start.
"""

import json
import logging
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from gblend.config import TrainConfig
from gblend.config.settings import CHANGEABLE, Change, config_at, setting_of
from gblend.search.race import RECIPE_TRIAL
from gblend.search.sampling import Point, Sample, Space, perturb_point
from gblend.search.search_config import Search
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_files import load_trials, take_over, trial_directory
from gblend.search.trial_results import Trial, require_storage
from gblend.storage.documents import read_json, write_json
from gblend.storage.files import exists

logger = logging.getLogger(__name__)


GENERATIONS_FILE = "generations.json"

MAX_GENERATIONS = 5

EXPLOIT_SHARE = 0.25
"""Share of the trials, rounded up, that copy others after a generation. It is at most half of them."""

EXPLOIT_STREAM = 0x9B7
"""Keeps the random numbers of `exploit` independent of others."""

WEIGHT_PREFIX = "weight."
"""Prefix of the names under which a search space draws loss weights (`gblend.search.search_spaces.weights`)."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Member:
    """A trial of the population: its position in the search space, and the settings of its whole run."""

    point: Point
    trial_config: TrialConfig


def generation_ends(epochs: int) -> list[int]:
    """Return the epochs after which generations end, including the last epoch.

    >>> generation_ends(12), generation_ends(45)
    ([3, 6, 9, 12], [9, 18, 27, 36, 45])
    """
    length = math.ceil(epochs / MAX_GENERATIONS)
    return [*range(length, epochs, length), epochs]


def train_population(
    search: Search,
    points: Sequence[Sample],
    *,
    train: Callable[[Mapping[int, Sample], int | None], object],
) -> None:
    """Train all generations.

    ``train`` trains the given trials until they pause after an epoch, or to the end if that is None.
    """
    for generation, end in enumerate(generation_ends(search.recipe.epochs)):
        pause_epoch = end if end < search.recipe.epochs else None
        trials = {trial.number: trial for trial in load_trials(search.out)}
        unfinished = {
            number: sample
            for number, sample in enumerate(points)
            if _is_behind(trials.get(number), end)
            or (pause_epoch is None and trials[number].state == "running")  # It has all epochs, but has not ended.
        }
        if unfinished:
            train(unfinished, pause_epoch)
        trials = {trial.number: trial for trial in load_trials(search.out)}
        require_storage(trials.values())
        behind = sum(_is_behind(trials.get(number), end) for number in range(len(points)))
        if behind:
            raise RuntimeError(
                f"{behind} trials have not reached epoch {end}; run the same command again to continue them"
            )
        if pause_epoch is not None:
            evolve(search, generation=generation, epoch=end)


def _is_behind(trial: Trial | None, epoch: int) -> bool:
    """Return whether a trial has not begun, or trains and has not finished the epoch."""
    return trial is None or (trial.state == "running" and (trial.last is None or trial.last.epoch < epoch))


def evolve(search: Search, *, generation: int, epoch: int) -> None:
    """Let the worst trials copy the best after a generation. Meanwhile, none of them is training.

    The decisions are written to ``generations.json`` first. After an interruption, the same decisions are carried out.
    """
    path = f"{search.out}/{GENERATIONS_FILE}"
    generations: list[dict[str, Any]] = read_json(path) if exists(path) else []
    if len(generations) <= generation:
        generations = [*generations, _decide(search, generation, epoch)]
        write_json(path, generations)
    for copy in generations[generation]["taken_over"]:
        is_new = take_over(
            trial_directory(search.out, copy["trial"]),
            trial_directory(search.out, copy["from"]),
            epoch=epoch,
            point=copy["point"],
            trial_config=TrialConfig.from_json(copy),
        )
        if is_new:
            logger.info(f"trial {copy['trial']} goes on from trial {copy['from']} after epoch {epoch}")


def _decide(search: Search, generation: int, epoch: int) -> dict[str, Any]:
    """Return the entry of a generation in ``generations.json``: the objectives, and which trials copy which."""
    trials = {trial.number: trial for trial in load_trials(search.out) if trial.state == "running" and trial.reached}
    objectives = {number: trial.reached[-1].value for number, trial in trials.items()}
    copies = []
    for number, source in exploit(objectives, seed=search.seed, generation=generation).items():
        if search.starts_from_recipe and number == RECIPE_TRIAL:  # The others must beat it as it is.
            continue
        copied = Member(point=trials[source].point, trial_config=trials[source].trial_config)
        seed = (search.seed, generation, number)
        member = explore(search.draw_trial, copied, search.recipe, epoch=epoch, seed=seed)
        copies.append({"trial": number, "from": source, "point": member.point, **member.trial_config.to_json()})
    entry = {"epoch": epoch, "objectives": {str(number): value for number, value in objectives.items()}}
    return json.loads(json.dumps({**entry, "taken_over": copies}))


def exploit(objectives: Mapping[int, float], *, seed: int, generation: int) -> dict[int, int]:
    """Decide which of the worst trials copies which of the best, given their objectives. Higher is better.

    >>> exploit({0: 0.5, 1: 0.9, 2: 0.7, 3: 0.6}, seed=0, generation=0)
    {0: 1}
    """
    ranking = sorted(objectives, key=lambda number: (-objectives[number], number))
    count = min(math.ceil(len(ranking) * EXPLOIT_SHARE), len(ranking) // 2)
    best, worst = ranking[:count], ranking[len(ranking) - count :]
    rng = np.random.default_rng((EXPLOIT_STREAM, seed, generation))
    return {number: best[int(rng.integers(count))] for number in sorted(worst)}


def is_movable(draw: str) -> bool:
    """Return whether `explore` perturbs a draw of this name."""
    return draw in CHANGEABLE or draw.startswith(WEIGHT_PREFIX)


def explore(
    space: Space[TrialConfig], member: Member, recipe: TrainConfig, *, epoch: int, seed: tuple[int, int, int]
) -> Member:
    """Change the copied settings a little, from an epoch on. Only settings that can change during a run do.

    ``epoch`` is the number of finished epochs of the copied trial. ``seed`` holds the seed of the search and the
    numbers of the generation and of the trial that copies.
    """
    movable = [name for name in member.point if is_movable(name)]
    sample = perturb_point(space, member.point, movable=movable, seed=seed)
    current = config_at(member.trial_config.config(recipe), epoch)
    later = tuple(member.trial_config.settings.get("later", ()))
    for name in CHANGEABLE:
        value: Any = sample.output.settings.get(name)
        if value is not None and value != setting_of(current, name):
            later = (*later, str(Change(epoch=epoch, name=name, value=value)))
    settings = {**member.trial_config.settings, **({"later": later} if later else {})}
    trial_config = TrialConfig(method=member.trial_config.method, settings=settings)
    return Member(point=sample.point, trial_config=trial_config)
