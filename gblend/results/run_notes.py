"""Notes that readers need before they trust the scores of runs, and names that set runs of one method apart.

The notes are about omitted clips, heads that underfit or were never trained, missing scores, and non-finite losses.
"""

import math
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from gblend.config.automatic_rules import STACK_SUM, UNTRAINED_START, idle_rules
from gblend.config.dotted_names import flag_text
from gblend.config.settings import flatten_settings, with_defaults
from gblend.config.versions import RIVALS
from gblend.errors import InputError
from gblend.methods import RunSpec, method_of_row, method_order
from gblend.methods.names import name_in_row
from gblend.methods.planning import METHOD_SETTINGS
from gblend.results.class_coverage import class_coverage_notes
from gblend.results.text_format import join_words
from gblend.results.underfitting import underfitting
from gblend.runs.divergence import TRY_AGAIN, can_try_again
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.run_files import ANNOTATIONS, identifying_settings
from gblend.runs.identity.same_work import CODE, CODE_KEYS, code_changes, stored_code
from gblend.runs.identity.starting_weights import WEIGHT_CHECKSUMS
from gblend.runs.model_notes import notes_on_model
from gblend.runs.noisy_weights import noisy_weight_notes
from gblend.schemas.features import fingerprint_of
from gblend.schemas.heads import FUSED, branches_of, head_name, heads_by_task
from gblend.schemas.run import STACK, RunResult, ScoresBySplit
from gblend.scoring.compared_by import change_scores

NO_SETTINGS = ("name", "method", "seed", "fold", "data", "data_fingerprint", WEIGHT_CHECKSUMS, *CODE_KEYS)
"""Entries of ``config.json`` in which runs of one row may differ."""


def notes_on(runs: Sequence[FinishedRun]) -> tuple[str, ...]:
    """Return a sentence for everything that readers of the scores must know, each once.

    Notes that name their run count as one if they differ only in that name, in heads and in numbers.
    """
    alike: dict[str, list[tuple[str, str, str]]] = {}
    for run in runs:
        result = run.result
        title = f"{name_in_row(result.method)} seed {result.seed}"
        own = [f"{title}: {note}" for note in (divergence(run), _untrained(run), underfitting(run)) if note]
        names = (title, RunSpec(method=name_in_row(result.method), seed=result.seed).name)
        varying = "|".join([*(rf"\b{re.escape(name)}\b" for name in (*names, *result.heads)), r"\d+"])
        for note in (*result.notes, *_unscored(result), *own):
            if note.startswith(names):
                renamed = note.replace(title, f"{result.method} seed {result.seed}", 1)
                # A title comes before a colon, and a name is the subject of its sentence.
                lead = "In {}, such as" if note.startswith(f"{title}:") else "{} have a note like this one:"
                alike.setdefault(re.sub(varying, "", note), []).append((result.method, lead, renamed))
            else:
                alike[note] = [(result.method, "", note)]
    notes = []
    for shared in alike.values():
        (_, lead, note), *others = shared
        notes.append(f"{lead.format(_count_runs([method for method, *_ in shared]))} {note}" if others else note)
    of_models = notes_on_model(runs, scored=(run.result for run in runs))
    notes += annotation_notes(runs)
    return (*notes, *noisy_weight_notes(runs), *_rule_notes(runs), *of_models, *class_coverage_notes(runs))


def annotation_notes(runs: Sequence[FinishedRun]) -> list[str]:
    """Return a note if runs on one dataset were trained on different versions of its annotations."""
    versions: dict[tuple[str, str], set[str]] = {}
    names: dict[str, list[str]] = {}
    for run in runs:
        version = run.config.get(ANNOTATIONS)
        names.setdefault(version or "unknown", []).append(run.name)
        if version:
            column = run.result.fold.partition("=")[0]
            versions.setdefault((run.config["data"], column), set()).add(version)
    if all(len(of_data) == 1 for of_data in versions.values()):
        return []
    by_version = " ".join(f"Version {version}: {', '.join(of_version)}." for version, of_version in names.items())
    return [
        "These runs were trained on different versions of the annotations (labels, groups or splits), so their "
        f"scores do not compare methods. {by_version}"
    ]


def _rule_notes(runs: Sequence[FinishedRun]) -> list[str]:
    """Report the runs in which an automatic rule has replaced the trained fused head, and name its flag."""
    notes = []
    at_start = [run for run in runs if run.result.kept_epoch == 0]
    if returned := [run.result.method for run in at_start if run.config.get("keep_epoch_0") != "always"]:
        notes.append(
            f"{_count_runs(returned)} returned to epoch 0, the fitted heads, because training did not improve on val. "
            "Such scores do not show what a method does; try a lower --optim.learning-rate, or --keep-epoch-0 never."
        )
    if forced := [run.result.method for run in at_start if run.config.get("keep_epoch_0") == "always"]:
        notes.append(f"{_count_runs(forced)} returned to epoch 0, the fitted heads (--keep-epoch-0 always).")
    if replaced := [run.result.method for run in runs if _has_stand_in(run.result)]:
        bias = " Naive training has no such heads, so a difference to it may be due to them." if len(runs) > 1 else ""
        notes.append(
            f"In {_count_runs(replaced)}, other heads stood in for the fused head on clips that lack a modality; "
            f"--stand-in never turns that off.{bias}"
        )
    return notes


def _count_runs(methods: Sequence[str]) -> str:
    return f"{len(methods)} {'run' if len(methods) == 1 else 'runs'} ({', '.join(method_order(methods))})"


def _has_stand_in(result: RunResult) -> bool:
    """Whether a scored clip lacks a modality that the fused head needs, and all unimodal heads are trained."""
    if set(branches_of(result.untrained_heads)) - {FUSED}:
        return False
    return any(
        heads[head_name(task, name)].count < heads[head_name(task, FUSED)].count
        for heads in result.scores.values()
        for task in heads_by_task(result.heads)
        for name in result.stand_in_without
        if {head_name(task, name), head_name(task, FUSED)} <= heads.keys()
    )


def divergence(run: FinishedRun) -> str:
    """Report which heads have no finite loss at the end of a run, since when, and what to do. May be empty."""
    diverged = _diverged_heads(run)
    if not diverged:
        return ""
    first = next(r.epoch for r in run.history if not all(math.isfinite(r.train[head].loss_nats) for head in diverged))
    rate = run.config.get("optim", {}).get("learning_rate")
    return (
        f"the losses of {join_words(diverged)} are not numbers after epoch {first}; lower --optim.learning-rate"
        f"{'' if rate is None else f' ({rate:g})'}, or limit the gradient with --optim.clip-norm"
    )


def has_diverged(run: FinishedRun) -> bool:
    """Whether no head of a run has a finite loss at its end, so that the model is of no use."""
    return bool(run.history) and len(_diverged_heads(run)) == len(run.history[-1].train)


def without_diverged_scores(run: FinishedRun) -> RunResult:
    """Return the result of a run, without scores if it has diverged. Its accuracy of 0 is not that of a model."""
    if not has_diverged(run):
        return run.result

    def unscored(scores: ScoresBySplit) -> ScoresBySplit:
        return {
            split: {name: replace(score, metrics=dict.fromkeys(score.metrics, math.nan)) for name, score in by.items()}
            for split, by in scores.items()
        }

    return change_scores(run.result, unscored)


def was_still_improving(run: FinishedRun) -> bool:
    """Whether a run with ``patience`` reached its last epoch before early stopping ended it, and gained at all."""
    patience, kept = run.config.get("patience", 0), run.result.kept_epoch or 0
    return patience > 0 and kept > 0 and run.result.epochs - kept < patience


def require_useful(run: FinishedRun) -> None:
    """Raise `InputError` if a run has diverged, because its model predicts nothing."""
    if has_diverged(run):
        again = f"; {TRY_AGAIN}" if can_try_again(run.directory) else ""
        raise InputError(f"the model in {run.directory} is of no use: {divergence(run)}{again}")


def _diverged_heads(run: FinishedRun) -> list[str]:
    scores = run.kept_train_scores
    return [head for head, score in scores.items() if score.count > 0 and not math.isfinite(score.loss_nats)]


def _unscored(result: RunResult) -> list[str]:
    """Report which multi-label tasks have no score on a split, because its clips have none of their classes."""
    notes = []
    for split in result.scores:
        for task in heads_by_task(result.heads):
            score = result.primary_score(split, task)
            if score is not None and score.lacks_classes:
                clips = f"{split} clips of {result.fold}" if result.fold else f"{split} clips"
                classes = f"classes of {task}" if task else "classes"
                notes.append(f"The {clips} have none of the {classes}, so they have no score; means leave them out.")
    return notes


def _untrained(run: FinishedRun) -> str:
    """Report which heads were never trained, and which predictor replaces the fused head."""
    untrained = run.result.untrained_heads
    if not untrained:
        return ""
    asked = "this head" if len(untrained) == 1 else "these heads"
    instead = f"; {run.result.primary} predicts in place of {FUSED}" if FUSED in branches_of(untrained) else ""
    return f"the loss weight of {join_words(untrained)} was always 0, so no predictor asks {asked}{instead}"


def name_by_settings(runs: Sequence[FinishedRun]) -> list[FinishedRun]:
    """Extend a method's name by the settings in which its runs differ, so that each variant has a row of its own.

    Runs with the same settings and seed are named by their directories.
    """
    named = []
    for run in runs:
        alike = [other for other in runs if other.result.method == run.result.method]
        is_stacked = any(other.result.primary == STACK for other in alike)
        settings = [_settings(other, is_stacked=is_stacked) for other in alike]
        mine = _settings(run, is_stacked=is_stacked)
        differing = [name for name in mine if any(other.get(name) != mine[name] for other in settings)]
        data = _version_text(run, alike)
        texts = [*(f"{name} {flag_text(mine[name])}" for name in differing), *data]
        twins = {
            other.directory
            for other, its in zip(alike, settings, strict=True)
            if its == mine
            and (other.result.seed, other.result.fold) == (run.result.seed, run.result.fold)
            and _version_text(other, alike) == data
        }
        if len(twins) > 1:
            texts.append(run.name)
        method = f"{run.result.method} ({', '.join(texts)})" if texts else run.result.method
        named.append(replace(run, result=replace(run.result, method=method)))
    return named


def _version_text(run: FinishedRun, alike: Sequence[FinishedRun]) -> list[str]:
    """Name the data and the custom code of a run, if other runs of its method had other versions."""
    mine, others = stored_code(run.config), [stored_code(other.config) for other in alike]
    is_edited = any(code_changes(mine, other) for other in others)
    return [*_data_text(run, alike), *[f"{CODE} {fingerprint_of(mine)[:8]}"] * is_edited]


def _data_text(run: FinishedRun, alike: Sequence[FinishedRun]) -> list[str]:
    """Name the dataset of a run, or the version of its annotations, if other runs of its method differ in these.

    A dataset that was moved has the same fingerprint. With folds, only the fingerprint differs.
    """
    mine = [run.config.get(name) for name in ("data", "data_fingerprint", ANNOTATIONS)]
    others = [[other.config.get(name) for name in ("data", "data_fingerprint", ANNOTATIONS)] for other in alike]
    if any(data != mine[0] and fingerprint != mine[1] for data, fingerprint, _ in others):
        places = {str(data) for data, *_ in others}
        names = {place.rpartition("/")[2] for place in places}
        return [f"data {str(mine[0]).rpartition('/')[2] if len(names) == len(places) else mine[0]}"]
    if any(annotations != mine[2] and annotations and mine[2] for _, _, annotations in others):
        return [f"annotations {mine[2]}"]
    return []


def _settings(run: FinishedRun, *, is_stacked: bool) -> dict[str, Any]:
    """Return the settings that decide a run of its method, by dotted name. ``is_stacked``: the stack scores it."""
    settings = flatten_settings(identifying_settings(with_defaults(run.config)))
    method = method_of_row(run.result.method)
    unread = {f"blend.{name}" for name in METHOD_SETTINGS if not method.reads(name)}
    unread |= set() if method.has_former_variant else {RIVALS}
    unread |= set() if is_stacked else {STACK_SUM}
    unread |= set() if run.estimates else {UNTRAINED_START}
    unread |= idle_rules(with_defaults(run.config))
    return {name: value for name, value in settings.items() if name not in NO_SETTINGS and name not in unread}
