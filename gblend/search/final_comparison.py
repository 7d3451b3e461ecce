"""The final comparison of a search: the winner against the paper's schedule and equal weights, trained with new seeds.

The objective of the winner is too optimistic, because it is the best of many trials. So all three are trained with
seeds that the search has not used, and only these runs are scored on the test split. They share the winner's learning
rate and weight decay. Otherwise a difference could come from the optimizer and not from the schedule.
"""

import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from gblend.config import BlendConfig, ComputeConfig, TrainConfig
from gblend.config.settings import parse_change, settings_to_hash, with_defaults
from gblend.config.versions import upgrade_settings
from gblend.methods import Equal, Online, RunSpec
from gblend.methods.planning import METHOD_SETTINGS
from gblend.results.comparison_table import ComparisonTable, comparison_tables
from gblend.runs.finished_runs import FinishedRun, read_run
from gblend.runs.plan import Plan, make_plan
from gblend.runs.run_files import identifying_settings
from gblend.schemas.run import CONFIG_FILE
from gblend.search.trial_config import TrialConfig
from gblend.storage.documents import read_object, write_json
from gblend.storage.files import exists, list_directory

FINAL_DIRECTORY = "final"

WINNER, PAPER_SCHEDULE, EQUAL = "found", f"{Online().name} (10, 5)", Equal().name
"""Names of the rows in the final table."""

PAPER_SUPER_EPOCHS: dict[str, Any] = {"blend.first_epochs": 10, "blend.next_epochs": 5}
"""Lengths of the super-epochs in the paper's experiments."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Row:
    """The runs of one row of the final table, and those that they build on."""

    name: str
    method: str
    plan: Plan


def winner_and_baselines(winner: TrialConfig) -> dict[str, TrialConfig]:
    """Return the configurations to compare, by the names of their rows.

    >>> winner = TrialConfig(method="tracked", settings={"blend.first_epochs": 2, "optim.learning_rate": 0.1})
    >>> rows = winner_and_baselines(winner)
    >>> [(name, row.method, row.settings["optim.learning_rate"]) for name, row in rows.items()]
    [('found', 'tracked', 0.1), ('online (10, 5)', 'online', 0.1), ('equal', 'equal', 0.1)]
    """
    optimizer = {name: value for name, value in winner.settings.items() if name.startswith("optim.")}
    later = tuple(
        change for change in winner.settings.get("later", ()) if parse_change(change).name.startswith("optim.")
    )
    if later:
        optimizer["later"] = later
    paper = _paper_settings()
    # The sum of the weights scales the step size. Equal weights get the winner's sum; the paper's weights have sum 1.
    same_scale = {name: value for name, value in paper.items() if name != "blend.scale"}
    same_scale |= {name: value for name, value in winner.settings.items() if name == "blend.scale"}
    return {
        WINNER: winner,
        PAPER_SCHEDULE: TrialConfig(method=Online().name, settings={**paper, **PAPER_SUPER_EPOCHS, **optimizer}),
        EQUAL: TrialConfig(method=EQUAL, settings={**same_scale, **optimizer}),
    }


def _paper_settings() -> dict[str, Any]:
    """Return the paper's values of all settings that affect estimates, to replace those of the recipe.

    `probes` and `start` are not among them. The former says where probes train, which does not change the estimates.
    All rows start from the same models, so that the schedule is not credited with pre-training.
    """
    names = [name for name in METHOD_SETTINGS if name not in ("probes", "start")]
    return {f"blend.{name}": getattr(BlendConfig(), name) for name in names}


def plan_rows(
    winner: TrialConfig, recipe: TrainConfig, seeds: Sequence[int], *, data: str, out: str, compute: ComputeConfig
) -> list[Row]:
    """Plan the runs of the final comparison, with seeds that the search has not used."""
    rows = []
    for name, row in winner_and_baselines(winner).items():
        config = row.config(recipe)
        directory = _row_directory(f"{out}/{FINAL_DIRECTORY}", name, row.method, config)

        def run_directory(run: RunSpec, directory: str = directory) -> str:
            return f"{directory}/{run.name}"

        plan = make_plan(data, config, [row.method], seeds, compute=compute, directory_of=run_directory)
        rows.append(Row(name=name, method=row.method, plan=plan))
    return rows


def _row_directory(final: str, name: str, method: str, config: TrainConfig) -> str:
    """Return the directory of a row. A hash keeps apart the runs of another winner, which a longer search may find."""
    prefix, config = name.translate(str.maketrans(" ", "-", "(),")), replace(config, annotations_file="")
    wanted = identifying_settings(json.loads(json.dumps({**config.to_json(), "method": method})))
    # Earlier releases had fewer settings, and so other hashes.
    for row in (each for each in list_directory(final) if each.rpartition("-")[0] == prefix):
        for file in filter(exists, (f"{final}/{row}/{run}/{CONFIG_FILE}" for run in list_directory(f"{final}/{row}"))):
            upgraded = upgrade_settings(read_object(file), has_multi_label=config.loss.multi_label == "mean")
            stored = identifying_settings(with_defaults(upgraded))
            if all(stored.get(key) == value for key, value in wanted.items()):
                return f"{final}/{row}"
    settings = json.dumps(settings_to_hash(config), sort_keys=True)
    return f"{final}/{prefix}-{hashlib.sha256(f'{method} {settings}'.encode()).hexdigest()[:8]}"


def compare_rows(
    rows: Sequence[Row], recipe: TrainConfig, *, out: str
) -> tuple[tuple[ComparisonTable, ...], list[FinishedRun]]:
    """Compare the finished runs, and write the tables to ``final.json``. The runs get the names of their rows as
    methods.
    """
    runs = []
    for row in rows:
        for run in row.plan.runs:
            if run.spec.method == row.method:
                loaded = read_run(run.directory, recipe.predict_by, recipe.measure_by)
                runs.append(replace(loaded, result=replace(loaded.result, method=row.name)))
    tables = comparison_tables([run.result for run in runs], also_against=PAPER_SCHEDULE)
    write_json(f"{out}/final.json", [table.to_json() for table in tables])
    return tables, runs
