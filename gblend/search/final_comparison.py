"""The final comparison of a search: the winner against no search, the paper's schedule and equal weights.

The objective of the winner is too optimistic, because it is the best of many trials. So all rows are trained with seeds
that the search has not used, and only they are scored on the last split. Two controls share all settings of the
winner but its blending, so that a difference comes from the blending. The other two have the recipe's settings.
"""

import hashlib
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from gblend.config import BlendConfig, ComputeConfig, TrainConfig
from gblend.config.data_basis import DataBasis
from gblend.config.settings import parse_change, settings_to_repeat
from gblend.config.versions import VERSION_KEY, settings_to_hash, upgrade_settings
from gblend.methods import Equal, Online, RunSpec, find_method
from gblend.methods.names import is_custom
from gblend.methods.planning import METHOD_SETTINGS
from gblend.runs.identity.run_files import identifying_settings
from gblend.runs.identity.same_work import work_changes
from gblend.runs.plan import Plan, make_plan
from gblend.schedule import super_epochs
from gblend.schemas.run import CONFIG_FILE
from gblend.search.point_text import method_names
from gblend.search.trial_config import TrialConfig
from gblend.storage.documents import read_object
from gblend.storage.files import exists, list_directory

FINAL_DIRECTORY, FINAL_FILE = "final", "final.json"

WINNER, UNSEARCHED, PAPER_SCHEDULE, EQUAL, RECIPE = "found", "unsearched", "online (10, 5)", Equal().name, "recipe"
"""Names of the rows in the final table, as files have them. Readers see `paper_label` for the paper's schedule."""

PAPER_EPOCHS = 45

PAPER_SUPER_EPOCHS: dict[str, Any] = {"blend.first_epochs": 10, "blend.next_epochs": 5}
"""Lengths of the super-epochs in the paper's experiments."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Row:
    """The runs of one row of the final table, and the runs that they build on."""

    name: str
    method: str
    plan: Plan

    @property
    def directories(self) -> list[str]:
        """Directories of its own runs, by seed."""
        return [run.directory for run in self.plan.runs if run.spec.method == self.method]


def paper_super_epochs(epochs: int) -> dict[str, Any]:
    """Return the paper's lengths of super-epochs, scaled to a run of this length.

    >>> [[*paper_super_epochs(epochs).values()] for epochs in (3, 10, 45, 90)]
    [[1, 1], [2, 1], [10, 5], [20, 10]]
    """
    return {name: max(1, round(length * epochs / PAPER_EPOCHS)) for name, length in PAPER_SUPER_EPOCHS.items()}


def paper_label(settings: Mapping[str, Any]) -> str:
    """Return the name of the paper's row for readers, with the first super-epochs that a run with these settings has.

    >>> [paper_label(TrainConfig(name="doc", epochs=epochs).to_json()) for epochs in (6, 12)]
    ['online (6)', 'online (10, 2)']
    """
    lengths = super_epochs(settings["epochs"], settings["blend"]["first_epochs"], settings["blend"]["next_epochs"])
    return f"{Online().name} ({', '.join(map(str, lengths[:2]))})"


def winner_and_baselines(
    winner: TrialConfig, recipe: TrainConfig, *, scales_paper: bool = True
) -> dict[str, TrialConfig]:
    """Return the configurations to compare, by the names of their rows.

    >>> winner = TrialConfig(method="tracked", settings={"blend.first_epochs": 2, "optim.learning_rate": 0.1})
    >>> rows = winner_and_baselines(winner, TrainConfig(name="doc"))
    >>> {name: row.settings.get("optim.learning_rate") for name, row in rows.items()}
    {'found': 0.1, 'unsearched': None, 'online (10, 5)': 0.1, 'equal': 0.1, 'recipe': None}
    """
    paper, config = _paper_settings(), winner.config(recipe)
    lengths = paper_super_epochs(config.epochs) if scales_paper else PAPER_SUPER_EPOCHS
    # The sum of the weights scales the step size. Equal weights get the winner's sum; the paper's weights have sum 1.
    unblended = {name: value for name, value in paper.items() if name != "blend.scale"}
    blending = {*unblended, *lengths, "blend.probes"}
    shared = {name: value for name, value in settings_to_repeat(recipe, config).items() if name not in blending}
    shared["later"] = tuple(change for change in config.later if not parse_change(change).name.startswith("blend."))
    return {
        WINNER: winner,
        UNSEARCHED: TrialConfig(method=Online().name),
        PAPER_SCHEDULE: TrialConfig(method=Online().name, settings={**shared, **paper, **lengths}),
        EQUAL: TrialConfig(method=EQUAL, settings={**shared, **unblended}),
        RECIPE: TrialConfig(method=EQUAL, settings=unblended),
    }


def first_equal_rows(rows: Mapping[str, TrialConfig], recipe: TrainConfig) -> dict[str, str]:
    """Return for each row the first row that trains the same models, which may be the row itself."""

    def identity(row: TrialConfig) -> tuple[Any, ...]:
        method, config = find_method(row.method), row.config(recipe)
        if is_custom(row.method):  # It may read settings that it does not declare.
            return row.method, config.to_json()
        unread = {name: v for name, v in _paper_settings().items() if not method.reads(name.removeprefix("blend."))}
        return row.method, method.super_epochs(config), config.with_settings(unread | PAPER_SUPER_EPOCHS).to_json()

    names, identities = list(rows), [*map(identity, rows.values())]
    return {name: names[identities.index(each)] for name, each in zip(names, identities, strict=True)}


def _paper_settings() -> dict[str, Any]:
    """Return the paper's values of all settings that affect estimates, to replace the recipe's values.

    `probes` and `start` are not among them. The former says where probes train, which does not change the estimates.
    All rows start from the same models, so that the schedule is not credited with pre-training.
    """
    names = [name for name in METHOD_SETTINGS if name not in ("probes", "start")]
    return {f"blend.{name}": BlendConfig().value_of(name) for name in names}


def plan_rows(
    winner: TrialConfig,
    recipe: TrainConfig,
    seeds: Sequence[int],
    *,
    data: str,
    out: str,
    compute: ComputeConfig,
    basis: DataBasis | None = None,
    scales_paper: bool = True,
) -> list[Row]:
    """Plan the runs of the final comparison, with seeds that the search has not used. Equal rows share their runs."""
    rows, configs = dict[str, Row](), winner_and_baselines(winner, recipe, scales_paper=scales_paper)
    for name, first in first_equal_rows(configs, recipe).items():
        if first != name:
            rows[name] = replace(rows[first], name=name)
            continue
        row, config = configs[name], configs[name].config(recipe)
        directory = _row_directory(f"{out}/{FINAL_DIRECTORY}", name, row.method, config)

        def run_directory(run: RunSpec, directory: str = directory) -> str:
            return f"{directory}/{run.name}"

        plan = make_plan(
            data,
            config,
            [row.method],
            seeds,
            compute=compute,
            directory_of=run_directory,
            recipe=recipe,
            basis=basis,
            group=out,
        )
        label = {row.method: "", PAPER_SCHEDULE: paper_label(config.to_json())}.get(name, name)
        rows[name] = Row(name=name, method=row.method, plan=replace(plan, label=label, method_names=method_names(row)))
    return list(rows.values())


def _row_directory(final: str, name: str, method: str, config: TrainConfig) -> str:
    """Return the directory of a row. A hash keeps apart the runs of another winner, which a longer search may find."""
    prefix, config = name.translate(str.maketrans(" ", "-", "(),")), replace(config, annotations_file="")
    wanted = identifying_settings(json.loads(json.dumps({**config.to_json(), "method": method})))
    # By its settings, because a new setting changes the hash, and a previous winner may have been this row.
    folders = (each for each, kind in list_directory(final).items() if kind == "directory")
    for row in sorted(folders, key=lambda each: each.rpartition("-")[0] != prefix):
        for file in filter(exists, (f"{final}/{row}/{run}/{CONFIG_FILE}" for run in list_directory(f"{final}/{row}"))):
            upgraded = upgrade_settings(read_object(file), has_multi_label=config.loss.multi_label == "mean")
            # Without the checksums: planning refuses the row if its code or its weights have changed.
            stored = {name: value for name, value in identifying_settings(upgraded).items() if name in wanted}
            changes, _ = work_changes({**stored, VERSION_KEY: upgraded[VERSION_KEY]}, wanted)
            if not changes:
                return f"{final}/{row}"
    settings = json.dumps(settings_to_hash(config), sort_keys=True)
    return f"{final}/{prefix}-{hashlib.sha256(f'{method} {settings}'.encode()).hexdigest()[:8]}"
