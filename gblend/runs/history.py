"""Measures a run before training and after every epoch, and keeps the losses and records."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext

from gblend.config import TrainConfig
from gblend.data.run_data import RunData
from gblend.methods import Method
from gblend.networks.model import BlendModel
from gblend.runs.hardly_trained import is_fused_hardly_trained
from gblend.runs.learning_check import LearningCheck
from gblend.runs.missing_modalities import StandInRule, rarely_missing
from gblend.runs.run_scores import score_split
from gblend.schemas.heads import FUSED, branch_of, branches_of, task_key_of
from gblend.schemas.run import EpochRecord, HeadScore, main_predictor
from gblend.scoring.compared_by import chosen_metric, measured_by
from gblend.training.guessing_losses import guessing_losses
from gblend.training.snapshots import LossSnapshot, snapshots_from_state, snapshots_to_state, take_snapshot
from gblend.training.train_state import State


class RunHistory:
    """The measurements of one model by epoch. On several workers, all of them call its methods together."""

    def __init__(self, model: BlendModel, data: RunData, config: TrainConfig, method: Method) -> None:
        self.model = model
        """The run also keeps and stores this model, so that its scores are those of what it stores."""
        self._data = data
        self._config = config
        self._method = method
        self._metric = chosen_metric(config.to_json())
        self._learning = LearningCheck(data)
        self.stand_in = StandInRule(
            model=model,
            data=data,
            setting=config.stand_in,
            metric=self._metric,
            candidates=rarely_missing(model, data, config, method),
        )
        self.records: list[EpochRecord] = []
        self.snapshots: list[LossSnapshot] = []
        self.snapshot_states: list[State] = []
        """The snapshots as they are saved. Both share their memory."""

    def measure(
        self, epoch: int, weights: dict[str, float], learning_rate: float, values: dict[str, float], *, scores_val: bool
    ) -> EpochRecord:
        """Measure the model after an epoch with these loss weights, and return the new record."""
        untrained = self._untrained_by([*(record.weights for record in self.records), weights])
        # O and G are those of the fused head itself, as in its probes.
        with nullcontext() if self._method.estimates_weights else self._standing_in(untrained):
            snapshot = take_snapshot(self.model, self._data, self._config.loss, metric=self._metric)
        self._add_snapshot(snapshot)
        guessing = {}
        if epoch == 0 and self._config.untrained_start == "guessing":
            device = next(self.model.parameters()).device
            guessing = guessing_losses(self._data, self._config.loss, device).means(snapshot)
        record = EpochRecord(
            epoch=epoch,
            train={head: losses.score() for head, losses in snapshot.train.items()},
            heldout={head: losses.score() for head, losses in snapshot.heldout.items()},
            weights=weights,
            learning_rate=learning_rate,
            val=self.score_main_predictor("val", untrained) if scores_val else None,
            values=values,
            guessing=guessing,
        )
        self.records.append(record)
        return record

    def restore(self, records: Iterable[EpochRecord], snapshot_states: Iterable[State]) -> None:
        """Replace all measurements by saved ones."""
        self.records, self.snapshots, self.snapshot_states = list(records), [], []
        for state in snapshot_states:
            for snapshot in snapshots_from_state(state):
                self._add_snapshot(snapshot)

    def score_main_predictor(
        self, split: str, untrained: tuple[str, ...], *, replaces_fused: bool = False
    ) -> HeadScore:
        """Score the model on one split as runs are compared, without its untrained heads."""
        model, metric = self.model, self._metric
        predictor = main_predictor(self._config.predict_by, model.head_names, untrained, replaces_fused=replaces_fused)
        with self._standing_in(untrained):
            score = score_split(
                model,
                self._data,
                split=split,
                predictor=predictor,
                untrained=untrained,
                metric=metric,
                stack_sum=self._config.stack_sum,
            )
        return measured_by(score, metric)

    def untrained_heads(self, last_epoch: int | None = None) -> tuple[str, ...]:
        """Return the heads whose loss weight was 0 in all epochs, or in those up to ``last_epoch``.

        Heads that come from unimodal runs are not among them, nor those whose parameters all belong to trained heads of
        the same task.
        """
        return self._untrained_by(
            each.weights for each in self.records if last_epoch is None or each.epoch <= last_epoch
        )

    def has_hardly_trained_fused(self, last_epoch: int) -> bool:
        """Whether estimates have left the fused head of an epoch's model hardly trained, but not untrained.

        A fused head without parameters of its own has learned with the other heads.
        """
        weights = [each.weights for each in self.records if 0 < each.epoch <= last_epoch]
        if not (self._method.estimates_weights and is_fused_hardly_trained(weights)):
            return False
        of_others = [{head: weight for head, weight in each.items() if branch_of(head) != FUSED} for each in weights]
        has_parameters = FUSED in branches_of(self._untrained_by(of_others))
        return has_parameters and FUSED not in branches_of(self._untrained_by(weights))

    def _untrained_by(self, weights_by_epoch: Iterable[Mapping[str, float]]) -> tuple[str, ...]:
        model = self.model
        trained = {head for weights in weights_by_epoch for head, weight in weights.items() if weight > 0.0}
        if not trained and self._config.model.head_init == "regression":
            return ()
        if self._method.starts_from_unimodal(self._config):
            trained |= {head for head in model.head_names if branch_of(head) != FUSED}

        def is_trained(head: str) -> bool:
            others = [
                model.parameters_of(branch_of(each)) for each in trained if task_key_of(each) == task_key_of(head)
            ]
            return head in trained or model.parameters_of(branch_of(head)) <= set().union(*others)

        return tuple(head for head in model.head_names if trained and not is_trained(head))

    def learning_warning(self, epoch: int) -> str:
        """Describe that the model was no better than guessing after an epoch; empty if it was."""
        return self._learning.warning(self.records[epoch], self.snapshots[epoch].heldout)

    @contextmanager
    def _standing_in(self, untrained: tuple[str, ...]) -> Iterator[None]:
        """Let the model predict as it will once it is stored. Training steps and hooks get the fused head itself."""
        self.model.let_heads_stand_in(self.stand_in.choose_for_dataset(untrained))
        try:
            yield
        finally:
            self.model.let_heads_stand_in(())

    def _add_snapshot(self, snapshot: LossSnapshot) -> None:
        self.snapshot_states.append(snapshots_to_state([snapshot]))
        self.snapshots += snapshots_from_state(self.snapshot_states[-1])
