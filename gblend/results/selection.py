"""Chooses among the scores of runs: their own, and those that `gblend evaluate` has stored.

1. All runs are compared on the same clips, labels and windows.
2. A split with own scores keeps their labels. One that was added later takes today's, if all runs have them.
3. Of these, the most windows count. `ViewScores` has the others, as the paper shows clip beside video accuracy.
4. What was just evaluated is shown beside the verdict, unless the verdict has the same scores.

`gblend.results.trained_scores` then leaves out the scores on trained clips.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from gblend.data.choose_window import CENTRAL, Views
from gblend.methods import method_order
from gblend.results.comparison_table import comparison_tables
from gblend.results.noise import Spread
from gblend.results.score_records import ScoreRecord, has_todays_labels, own_result, reads_windows, records_of
from gblend.results.text_format import views_text
from gblend.results.trained_scores import compared_split, without_trained_scores
from gblend.runs.evaluation_files import evaluation_path
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.model_notes import notes_on_predictions
from gblend.schemas.run import RunResult

Protocol = tuple[str, Views]
"""A split, and the windows of its clips."""

SAME_SCORE = 5e-4
"""Scores that differ by less look alike in a table."""

REMEDY = "`gblend evaluate` takes a whole comparison as --run"


@dataclass(frozen=True, kw_only=True, slots=True)
class ViewScores:
    """The methods on one split with one choice of windows. The fields are keys of ``views`` in ``table.json``."""

    split: str
    windows: Views
    scores: dict[str, dict[str, dict[str, Spread]]]
    """By task (empty: the only one, or all together), method and metric. Methods that were not evaluated are absent."""

    @property
    def title(self) -> str:
        """The split and the windows in words."""
        return f"{self.split}, {views_text(self.windows)}"


@dataclass(frozen=True, kw_only=True, slots=True)
class Selection:
    """The scores by which some runs are compared."""

    results: list[RunResult]
    """In the order of the runs."""
    own_results: list[RunResult]
    """The same without any evaluation in place of a run's own scores."""
    windows: dict[str, Views]
    """By split. Empty if the models read features of whole clips."""
    evaluations: dict[tuple[str, str], str]
    """By run directory and split, the JSON file behind a score that is not the run's own."""
    side_by_side: tuple[ViewScores, ...]
    """Empty if there are only central windows."""
    beside: dict[str, str]
    """By run directory, the JSON file of the evaluation that was asked for, unless the verdict has these scores."""
    notes: tuple[str, ...]
    """Why evaluations are left out, and what limits the others."""


@dataclass(frozen=True, kw_only=True, slots=True)
class _Candidate:
    """Records of one split with the same labels and windows, by the position of their run."""

    version: str
    """Tells former versions of the dataset apart. Empty for today's, and for the labels of the runs' own scores."""
    is_outdated: bool
    """Whether the dataset is known to have changed since."""
    windows: Views
    records: dict[int, ScoreRecord]


def select_scores(runs: Sequence[FinishedRun], *, data: str = "", asked: Protocol | None = None) -> Selection:
    """Choose the scores of runs whose dataset is ``data``, or their own. ``asked`` was just evaluated for all."""
    has_windows = any(map(reads_windows, runs))
    records = [records_of(run, has_windows=has_windows) for run in runs]
    own = [own_result(run, of_run) for run, of_run in zip(runs, records, strict=True)]
    asked_paths = {run.directory: evaluation_path(run.directory, *asked) for run in runs} if asked else {}
    results, windows, evaluations = [*own], dict[str, Views](), dict[tuple[str, str], str]()
    shown: list[tuple[str, _Candidate]] = []
    notes = []
    for split in sorted({each.split for of_run in records for each in of_run}, key=lambda name: (name == "test", name)):
        of_split = [[each for each in of_run if each.split == split] for of_run in records]
        # Of equal records, the first counts.
        of_split = [sorted(of, key=lambda r: (bool(r.path), r.path not in asked_paths.values())) for of in of_split]
        candidates = _candidates(of_split, data=data)
        chosen = _choose(candidates, of_split)
        notes += _notes(split, of_split, candidates, chosen, has_windows=has_windows)
        notes += _notes_on_added(runs, split, chosen)
        version = chosen.version if chosen else ""
        shown += [(split, each) for each in candidates if each.version == version]
        if chosen is not None:
            windows[split] = chosen.windows
            for at, record in chosen.records.items():
                results[at] = record.added_to(results[at])
                evaluations |= {(runs[at].directory, split): record.path} if record.path else {}
    just_evaluated = [each for of_run in records for each in of_run if each.path and each.path in asked_paths.values()]
    has_several = any(each.windows != CENTRAL for _, each in shown)
    return Selection(
        results=results,
        own_results=own,
        windows=windows if has_windows else {},
        evaluations=evaluations,
        side_by_side=tuple(_view_scores(*each, own) for each in shown) if has_several else (),
        beside={} if _is_in_verdict(just_evaluated, results, windows, evaluations) else asked_paths,
        notes=tuple(notes),
    )


def _candidates(records: Sequence[Sequence[ScoreRecord]], *, data: str) -> list[_Candidate]:
    """Group the records of one split, given run by run. Those with other clips than a run's own score are in none."""
    is_added = any(of_run and all(each.path for each in of_run) for of_run in records)
    groups: dict[tuple[str, bool, Views], dict[int, ScoreRecord]] = {}
    for at, of_run in enumerate(records):
        if all(each.path for each in of_run):
            versions = [(each, _version([each], data=data)) for each in of_run]
        else:
            alike = [each for each in of_run if each.has_own_clips]
            version = _version(alike, data=data) if is_added else ("", False)
            versions = [(each, version) for each in alike]
        for record, (name, is_outdated) in versions:
            groups.setdefault((name, is_outdated, record.windows), {}).setdefault(at, record)
    candidates = [
        _Candidate(version=version, is_outdated=is_outdated, windows=windows, records=of_group)
        for (version, is_outdated, windows), of_group in groups.items()
    ]
    return sorted(candidates, key=lambda each: (each.windows.count, each.windows.name))


def _version(alike: Sequence[ScoreRecord], *, data: str) -> tuple[str, bool]:
    """Return ``version`` and ``is_outdated`` of a `_Candidate`, for records with the same clips and labels."""
    are_todays = [has_todays_labels(record, data=data) for record in alike]
    return ("", False) if any(are_todays) else (alike[0].annotations_file or "unknown", False in are_todays)


def _choose(candidates: Sequence[_Candidate], records: Sequence[Sequence[ScoreRecord]]) -> _Candidate | None:
    """Return the candidate that counts, or else the own scores of the runs that have some."""
    complete = [each for each in candidates if len(each.records) == len(records)]
    complete = [each for each in complete if not each.version] or complete
    # Without the dataset, any of several versions may be today's.
    if len({each.version for each in complete}) == 1 or (complete and all(each.is_outdated for each in complete)):
        return complete[-1]
    own = {at: each for at, of_run in enumerate(records) for each in of_run if not each.path}
    return _Candidate(version="", is_outdated=False, windows=CENTRAL, records=own) if own else None


def _notes(
    split: str,
    records: Sequence[Sequence[ScoreRecord]],
    candidates: Sequence[_Candidate],
    chosen: _Candidate | None,
    *,
    has_windows: bool,
) -> list[str]:
    notes = []
    scored = [of_run for of_run in records if not all(each.path for each in of_run)]
    if others := [each.path for of_run in scored for each in of_run if not each.has_own_clips]:
        if len(others) == 1:
            notes.append(f"{others[0]} is left out, because it has other clips or labels than the run was scored on.")
        else:
            notes.append(
                f"{len(others)} evaluations are left out, because they have other clips or labels than their runs were "
                f"scored on. One is {others[0]}."
            )
    for each in candidates:
        if each is chosen or not any(record.path for record in each.records.values()):
            continue
        scores = f"{split} scores with {views_text(each.windows)}" if has_windows else f"{split} scores"
        if each.is_outdated and not (chosen and chosen.version == each.version):
            notes.append(f"Former {scores} are left out, because the clips or labels of {split} have changed since.")
        elif each.version and len({other.version for other in candidates}) > 1 and not each.is_outdated:
            notes.append(
                f"The {split} scores are of different versions of the dataset, and without it, today's is unknown; "
                "name its place with --data."
            )
        elif len(each.records) < len(records):
            count = f"{len(each.records)} of {len(records)} runs"
            notes.append(f"Only {count} have {scores}, so methods are not compared by them; {REMEDY}.")
    if chosen is not None and chosen.is_outdated:
        notes.append(f"The clips or labels of {split} have changed since these scores; to score today's, {REMEDY}.")
    return notes


def _notes_on_added(runs: Sequence[FinishedRun], split: str, chosen: _Candidate | None) -> list[str]:
    """Return the notes of the chosen evaluations of the runs that have no own score on a split."""
    records = chosen.records if chosen else {}
    added = {at: each for at, each in records.items() if split not in each.run.result.scores}
    return shared_notes(runs, [_notes_on_clips(added[at]) if at in added else [] for at in range(len(runs))])


def _notes_on_clips(record: ScoreRecord) -> list[str]:
    """Return the notes of an evaluation that a comparison does not have from the run, such as that of a leak."""
    run, scores = record.run, record.evaluation
    assert scores is not None, "the run has no own score"
    of_its_day = replace(run.result, predict_by=scores.predict_by)
    known = {*run.result.notes, *notes_on_predictions(run, run.result), *notes_on_predictions(run, of_its_day)}
    return [note for note in scores.notes if note not in known]


def shared_notes(runs: Sequence[FinishedRun], notes: Sequence[Sequence[str]]) -> list[str]:
    """Return the notes of each run with the methods that have them. Those that differ in numbers are one."""
    alike: dict[str, list[tuple[FinishedRun, str]]] = {}
    for run, of_run in zip(runs, notes, strict=True):
        for note in of_run:
            alike.setdefault(re.sub(r"\d+", "", note), []).append((run, note))
    joined = []
    for shared in alike.values():
        run, note = shared[0]
        is_of_all = {each.directory for each, _ in shared} == {each.directory for each in runs}
        methods = "all methods" if is_of_all else ", ".join(method_order(each.result.method for each, _ in shared))
        example = "" if all(text == note for _, text in shared) else f", as in {run.name}"
        joined.append(f"For {methods}{example}: {note}")
    return joined


def _is_in_verdict(
    asked: Sequence[ScoreRecord],
    results: Sequence[RunResult],
    windows: dict[str, Views],
    evaluations: dict[tuple[str, str], str],
) -> bool:
    """Whether the verdict shows these evaluations, or they have no scores."""
    if not any(each.evaluation and each.evaluation.clips for each in asked):
        return True
    split = asked[0].split
    if len(asked) < len(results) or split != compared_split(results) or windows.get(split) != asked[0].windows:
        return False
    for record, result in zip(asked, without_trained_scores(results), strict=True):
        if (shown := result.primary_score(split)) is None:
            return False
        if evaluations.get((record.run.directory, split)) != record.path:
            evaluated = record.added_to(record.run.result).primary_score(split)
            # Another precision gives other scores for the same clips.
            if not record.has_own_clips or evaluated is None or abs(evaluated.value - shown.value) > SAME_SCORE:
                return False
    return True


def _view_scores(split: str, candidate: _Candidate, own: Sequence[RunResult]) -> ViewScores:
    results = [record.added_to(own[at]) for at, record in candidate.records.items()]
    of_split = [replace(result, scores={split: result.scores[split]}) for result in results]
    scores: dict[str, dict[str, dict[str, Spread]]] = {
        table.task: {
            row.method: {table.metric: table.scores(row)[row.primary], **row.others}
            for row in table.rows
            if row.primary in table.scores(row)
        }
        for table in comparison_tables(of_split, split="test" if split == "test" else "val")
    }
    return ViewScores(split=split, windows=candidate.windows, scores=scores)
