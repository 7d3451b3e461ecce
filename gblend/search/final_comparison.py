"""The final comparison of a search: the winner against the paper's schedule and equal weights, trained with new seeds.

The objective of the winner is too optimistic, because it is the best of many trials. So all rows are trained with seeds
that the search has not used, and only they are scored on the last split. The two controls share all settings of the
winner but its blending, so that a difference comes from the blending. The recipe's row shows what the others gain.
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from gblend.config import BlendConfig, ComputeConfig, TrainConfig
from gblend.config.settings import parse_change, settings_to_hash, settings_to_repeat, with_defaults
from gblend.config.versions import upgrade_settings
from gblend.methods import Equal, Online, RunSpec
from gblend.methods.planning import METHOD_SETTINGS
from gblend.results.comparison_table import ComparisonTable, comparison_tables
from gblend.runs.finished_runs import read_run
from gblend.runs.plan import Plan, make_plan
from gblend.runs.run_files import identifying_settings
from gblend.schedule import super_epochs
from gblend.schemas.run import CONFIG_FILE, RESULT_FILE
from gblend.search.trial_config import TrialConfig
from gblend.storage.documents import read_object
from gblend.storage.files import exists, list_directory

FINAL_DIRECTORY, FINAL_FILE = "final", "final.json"

WINNER, PAPER_SCHEDULE, EQUAL, RECIPE = "found", f"{Online().name} (10, 5)", Equal().name, "recipe"
"""Names of the rows in the final table, as files have them. Readers see `row_label`."""

PAPER_SUPER_EPOCHS: dict[str, Any] = {"blend.first_epochs": 10, "blend.next_epochs": 5}
"""Lengths of the super-epochs in the paper's experiments."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Row:
    """The runs of one row of the final table, and those that they build on."""

    name: str
    method: str
    plan: Plan

    @property
    def directories(self) -> list[str]:
        """Directories of its own runs, by seed."""
        return [run.directory for run in self.plan.runs if run.spec.method == self.method]


def row_label(row: str, epochs: int) -> str:
    """Return the name of a row for readers. That of the paper's schedule has the super-epochs that fit into the run.

    >>> [row_label(PAPER_SCHEDULE, epochs) for epochs in (6, 12, 45)]
    ['online (6)', 'online (10, 2)', 'online (10, 5)']
    """
    if row != PAPER_SCHEDULE:
        return row
    lengths = super_epochs(epochs, *PAPER_SUPER_EPOCHS.values())
    return f"{Online().name} ({', '.join(map(str, lengths[:2]))})"


def with_labels(table: ComparisonTable, epochs: int) -> ComparisonTable:
    """Return a final table with the `row_label` of each row, to show it."""
    return replace(table, rows=tuple(replace(row, method=row_label(row.method, epochs)) for row in table.rows))


def rows_legend(epochs: int) -> str:
    """Explain the baselines of a winner with so many epochs."""
    label = row_label(PAPER_SCHEDULE, epochs)
    cut = "" if label == PAPER_SCHEDULE else f", cut off after epoch {epochs}"
    return (
        f"'{label}' is the paper's schedule{cut}. It and '{EQUAL}' have all settings of the best trial but its "
        f"blending. '{RECIPE}' has equal weights and the settings without a search."
    )


def winner_and_baselines(winner: TrialConfig, recipe: TrainConfig) -> dict[str, TrialConfig]:
    """Return the configurations to compare, by the names of their rows.

    >>> winner = TrialConfig(method="tracked", settings={"blend.first_epochs": 2, "optim.learning_rate": 0.1})
    >>> rows = winner_and_baselines(winner, TrainConfig(name="doc"))
    >>> [(name, row.method, row.settings.get("optim.learning_rate")) for name, row in rows.items()]
    [('found', 'tracked', 0.1), ('online (10, 5)', 'online', 0.1), ('equal', 'equal', 0.1), ('recipe', 'equal', None)]
    """
    paper, config = _paper_settings(), winner.config(recipe)
    # The sum of the weights scales the step size. Equal weights get the winner's sum; the paper's weights have sum 1.
    unblended = {name: value for name, value in paper.items() if name != "blend.scale"}
    blending = {*unblended, *PAPER_SUPER_EPOCHS, "blend.probes"}
    shared = {name: value for name, value in settings_to_repeat(recipe, config).items() if name not in blending}
    shared["later"] = tuple(change for change in config.later if not parse_change(change).name.startswith("blend."))
    return {
        WINNER: winner,
        PAPER_SCHEDULE: TrialConfig(method=Online().name, settings={**shared, **paper, **PAPER_SUPER_EPOCHS}),
        EQUAL: TrialConfig(method=EQUAL, settings={**shared, **unblended}),
        RECIPE: TrialConfig(method=EQUAL, settings=unblended),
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
    rows, configs = list[Row](), winner_and_baselines(winner, recipe)
    for name, row in configs.items():
        config = row.config(recipe)
        if name == RECIPE and config == configs[EQUAL].config(recipe):
            rows.append(replace(rows[-1], name=name))  # Only the blending was searched, so the runs are the same.
            continue
        directory = _row_directory(f"{out}/{FINAL_DIRECTORY}", name, row.method, config)

        def run_directory(run: RunSpec, directory: str = directory) -> str:
            return f"{directory}/{run.name}"

        plan = make_plan(data, config, [row.method], seeds, compute=compute, directory_of=run_directory, recipe=recipe)
        label = "" if name == row.method else row_label(name, config.epochs)
        rows.append(Row(name=name, method=row.method, plan=replace(plan, label=label)))
    return rows


def _prefix(row: str) -> str:
    return row.translate(str.maketrans(" ", "-", "(),"))


def former_final_runs(out: str, winner_method: str) -> dict[str, list[str]]:
    """Find the runs of each row, which earlier releases did not list; none if unfinished, or of several winners."""
    final, rows = f"{out}/{FINAL_DIRECTORY}", dict[str, list[str]]()
    for row, method in {WINNER: winner_method, PAPER_SCHEDULE: Online().name, EQUAL: EQUAL}.items():
        folders = [f"{final}/{each}" for each in list_directory(final) if each.rpartition("-")[0] == _prefix(row)]
        runs = [f"{folder}/{run}" for folder in folders for run in list_directory(folder)]
        if len(folders) != 1 or not all(exists(f"{run}/{RESULT_FILE}") for run in runs):
            return {}
        rows[row] = [run for run in runs if read_object(f"{run}/{CONFIG_FILE}")["method"] == method]
    return rows if all(rows.values()) else {}


def _row_directory(final: str, name: str, method: str, config: TrainConfig) -> str:
    """Return the directory of a row. A hash keeps apart the runs of another winner, which a longer search may find."""
    prefix, config = _prefix(name), replace(config, annotations_file="")
    wanted = identifying_settings(json.loads(json.dumps({**config.to_json(), "method": method})))
    # Earlier releases had fewer settings, and so other hashes.
    for row in (each for each in list_directory(final) if each.rpartition("-")[0] == prefix):
        for file in filter(exists, (f"{final}/{row}/{run}/{CONFIG_FILE}" for run in list_directory(f"{final}/{row}"))):
            upgraded = upgrade_settings(read_object(file), has_multi_label=config.loss.multi_label == "mean")
            stored = identifying_settings(with_defaults(upgraded))
            stored["micro_batches"] = max(stored["micro_batches"], config.micro_batches)  # Runs continue with more.
            if all(stored.get(key) == value for key, value in wanted.items()):
                return f"{final}/{row}"
    settings = json.dumps(settings_to_hash(config), sort_keys=True)
    return f"{final}/{prefix}-{hashlib.sha256(f'{method} {settings}'.encode()).hexdigest()[:8]}"


def compare_rows(directories: Mapping[str, Sequence[str]]) -> tuple[ComparisonTable, ...]:
    """Compare the finished runs of each row, by the predictor of the winner. Without any, there is no table."""
    if not directories:
        return ()
    predictor = read_run(directories[WINNER][0]).config["predict_by"]
    results = [
        replace(read_run(run, predictor).result, method=row) for row, runs in directories.items() for run in runs
    ]
    return comparison_tables(results, also_against=PAPER_SCHEDULE)
