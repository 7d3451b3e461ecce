"""What `gblend evaluate` stores in ``evaluation/`` of a run directory.

SPLIT-10xcentre.json            `SplitScores`
SPLIT-10xcentre.clips.parquet   the scores of every clip (`gblend.scoring.clip_scores`)
"""

import re
from dataclasses import dataclass, field

from gblend.data.choose_window import Views
from gblend.errors import InputError
from gblend.schemas.run import HeadScore, read_scores
from gblend.storage.documents import DAMAGED, read_object
from gblend.storage.files import list_directory
from gblend.storage.own_files import delete_own

DIRECTORY = "evaluation"

PLAIN_NAME = re.compile(r"(val|test)-\d+x(centre|three)\.json")
"""Names of the evaluations of a run on its own dataset, with all its modalities."""


@dataclass(frozen=True, kw_only=True, slots=True)
class SplitScores:
    """Scores of a finished run on one split."""

    run: str
    method: str
    seed: int
    data: str
    split: str
    clips_per_video: int
    """Number of windows in time per clip."""
    crops: str
    """Crops of every window: ``centre`` or ``three``."""
    clips: int
    """Clips that were scored."""
    excluded_clips: int
    """Clips left out by the missing-modality policy of the run."""
    unlabelled_clips: int
    """Clips that no task has a label for. They are predicted, but not scored."""
    without: tuple[str, ...] = ()
    """Modalities that were hidden from the model."""
    notes: tuple[str, ...] = ()
    """What users should know about the clips, in sentences: which were left out, and why."""
    predict_by: str
    """What the run is scored by: its only branch, or a predictor."""
    heads: dict[str, HeadScore]
    """Score per head; with several tasks also per branch, on all tasks together."""
    ways: dict[str, HeadScore]
    """Score per predictor, named like the heads; empty for a model with a single branch."""
    annotations_file: str = ""
    """Name of the table with the labels in the dataset directory; empty if it is unknown."""
    exposure: dict[str, int] = field(default_factory=dict)
    """Per head and predictor, how many clips of its score the run or a source has trained on. Empty if that is unknown,
    as up to 0.17.0."""

    @property
    def primary_score(self) -> HeadScore | None:
        """The score by ``predict_by``; with several tasks, on all of them together."""
        return self.heads.get(self.predict_by, self.ways.get(self.predict_by))

    @property
    def views(self) -> Views:
        """The windows of each clip."""
        return Views(windows_in_time=self.clips_per_video, crops="three" if self.crops == "three" else "centre")


def evaluation_path(run: str, split: str, views: Views, *, dataset: str = "", without: tuple[str, ...] = ()) -> str:
    """Return the default place of an evaluation. ``dataset`` is the name of another one than that of the run.

    >>> evaluation_path("run", "val", Views(), without=("rgb",))
    'run/evaluation/val-10xcentre-without-rgb.json'
    """
    parts = [*filter(None, [dataset]), split, views.name, *(f"without-{name}" for name in without)]
    return f"{run}/{DIRECTORY}/{'-'.join(parts)}.json"


def clip_scores_path(evaluation: str) -> str:
    """Return the file with the scores of every clip that belongs to a JSON file; empty if that is empty."""
    return evaluation and f"{evaluation[: -len('.json')]}.clips.parquet"


def read_evaluation(path: str) -> SplitScores:
    """Read the JSON file of an evaluation."""
    values = read_object(path)
    try:
        values |= {name: read_scores(values[name]) for name in ("heads", "ways")}
        values |= {name: tuple(values.get(name, ())) for name in ("without", "notes")}
        return SplitScores(**values)
    except (KeyError, TypeError, AttributeError) as error:
        raise InputError(f"{path} is damaged: it is no evaluation ({error}); {DAMAGED}") from None


def read_evaluations(run: str) -> dict[str, SplitScores]:
    """Read the evaluations of a run on val and test of its own dataset, by path."""
    paths = [f"{run}/{DIRECTORY}/{name}" for name in list_directory(f"{run}/{DIRECTORY}") if PLAIN_NAME.fullmatch(name)]
    return {path: read_evaluation(path) for path in paths}


def delete_evaluations(run: str) -> None:
    """Delete the evaluations at their default places, because the run gets another model."""
    delete_own(f"{run}/{DIRECTORY}", r".+-\d+x(centre|three)(-without-.+)?\.(json|clips\.parquet)")
