"""What a score is a score of. Titles, captions and columns take their words and counts from a `ScoreLabel`."""

from collections.abc import Sequence
from dataclasses import dataclass

from gblend.data.choose_window import Views
from gblend.results.text_format import views_text
from gblend.runs.exposure import is_mostly_trained
from gblend.scoring.head_metrics import MEAN_OF_TASKS, metric_text

TRAINED_CLIPS = "trained clips"
"""Title of the columns with `ScoreLabel.trained`."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ScoreLabel:
    """The label of a score, or of a column of scores."""

    split: str
    task: str = ""
    """Empty for the only task, or for all of ``tasks``."""
    tasks: Sequence[str] = ()
    """Names of all tasks. Empty if there is only one."""
    averages_tasks: bool = False
    """Whether it is the mean of the tasks' scores, although a clip could be judged on all tasks together."""
    predictor: str = ""
    """The head or predictor. Empty for a column in which each row has its own."""
    metric: str
    windows: Views | None = None
    """None for features of whole clips."""
    clips: int = 0
    """Added up over the folds. For `MEAN_OF_TASKS`, also over the tasks."""
    folds: int = 0
    trained: int | None = None
    """How many of the clips the model or its source has trained on; None if that is unknown."""

    @property
    def is_mostly_trained(self) -> bool:
        """Whether the score is left out for that reason."""
        return is_mostly_trained(self.trained, clips=self.clips)

    @property
    def metric_text(self) -> str:
        """The metric with its task.

        >>> both = {"split": "val", "tasks": ("verb", "noun"), "metric": "accuracy"}
        >>> ScoreLabel(**both).metric_text, ScoreLabel(**both, task="verb").metric_text
        ('accuracy of verb and noun together', 'verb accuracy')
        >>> ScoreLabel(**both, averages_tasks=True).metric_text
        'accuracy as the mean of verb and noun'
        """
        metric = metric_text(self.metric)
        if self.task or not self.tasks:
            return f"{self.task} {metric}".lstrip()
        tasks = " and ".join(self.tasks)
        return f"{metric} as the mean of {tasks}" if self.averages_tasks else f"{metric} of {tasks} together"

    @property
    def title(self) -> str:
        """The title of a column or an axis."""
        return f"{self.split} {self.metric_text}"

    @property
    def short_title(self) -> str:
        """The title of a column in a table that is headed by its task."""
        return f"{self.split} {metric_text(self.metric)}"

    def title_beside(self, other: "ScoreLabel") -> str:
        """Return the split, and whatever else differs from the score that the caption of a table describes."""
        is_same_metric = self.metric == other.metric
        title = self.split if is_same_metric else self.short_title
        return f"{title}, mean of tasks" if self.averages_tasks and not other.averages_tasks else title

    @property
    def clips_text(self) -> str:
        """The clips and their windows, for a sentence.

        >>> ScoreLabel(split="test", metric="accuracy", clips=40, folds=2, windows=Views(), trained=3).clips_text
        '40 test clips in 2 folds (10 windows; 3 trained on)'
        """
        unit = "clip" if self.clips == 1 else "clips"
        folds = f" in {'one fold' if self.folds == 1 else f'{self.folds} folds'}" if self.folds else ""
        summed = " (sum over tasks)" if self.metric == MEAN_OF_TASKS else ""
        details = [self.windows and views_text(self.windows), self.trained and f"{self.trained} trained on"]
        detail = "; ".join(each for each in details if each)
        return f"{self.clips} {self.split} {unit}{folds}{summed}{f' ({detail})' if detail else ''}"
