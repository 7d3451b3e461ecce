"""Predict many files on a GPU, in batches that span clips.

    decoders, one for each core  ->  packets  ->  loader processes  ->  batches of windows  ->  the model's thread

The calling thread passes the packets on, and makes a prediction of the outputs of each clip. A model on embeddings has
no windows to cut, so that thread also runs its encoders, on several files at a time.

If a batch fails, each of its clips is predicted alone, as on a CPU. So a bad clip costs no other.
"""

import logging
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import closing
from functools import partial
from itertools import groupby, islice

import numpy as np

from gblend.data.choose_window import Views
from gblend.data.stored_clip import StoredClip
from gblend.inference.batch_runner import BatchOutputs
from gblend.inference.clip_prediction import as_dataset, combine_predictions, predict_windows, probabilities_of
from gblend.inference.clip_windows import ClipWindows, embed_files, embed_windows
from gblend.inference.computing import clearing_frames, computing
from gblend.inference.file_decoding import FileDecoder
from gblend.inference.file_prediction import describe_prediction, predict_alone
from gblend.inference.file_reading import DecodedSource, read_on_all_cores
from gblend.inference.inputs.sources import Source
from gblend.inference.loaded_model import LoadedModel
from gblend.inference.prediction import Prediction
from gblend.pipelines.decoding.clip_types import DecodeJob, one_line
from gblend.process.machine_limits import count_cores, cpu_limit
from gblend.schemas.heads import head_name
from gblend.scoring.head_outputs import HeadOutputs, average_views
from gblend.training.forward_pass import MEASURE_BATCH, branches_with_refit

logger = logging.getLogger(__name__)

EMBEDDED_TOGETHER = 8
"""Files whose frames and texts share the batches of encoders."""

Outcome = Prediction | Exception | None
"""What became of a clip in its batches. None: it was in none, because it has no windows."""


def predict_on_gpu(
    sources: Iterable[Source], model: LoadedModel, job: DecodeJob, *, views: Views, catches: bool = False
) -> Generator[Prediction, None, None]:
    """Yield the prediction for every source, which the cores of this machine decode ahead."""
    # Without a limit, decoders leave the loaders their cores by waiting whenever they are far enough ahead.
    cores = count_cores() if cpu_limit() is None else max(1, count_cores() - model.loaders)
    reader = FileDecoder.of(model.trained, job, views)
    with closing(read_on_all_cores(sources, reader, model.decoders, cores=min(cores, model.decoders.size))) as files:
        yield from predict_in_batches(files, model, job, views=views, catches=catches)


def predict_in_batches(
    files: Iterable[DecodedSource], model: LoadedModel, job: DecodeJob, *, views: Views, catches: bool
) -> Iterator[Prediction]:
    """Yield the predictions of decoded files, in order. ``catches`` is that of `predict_alone`."""
    has_columns = not model.trained.inputs.columns.keys().isdisjoint(model.trained.model.modalities)
    has_warned = False
    for file, outcome in (_with_embeddings if has_columns else _with_windows)(files, model, views):
        if isinstance(outcome, Prediction):
            if catches and outcome.error is None:
                model.last_good_clip = file
            yield outcome
            continue
        prediction = predict_alone(file, model, job, views=views, catches=catches)
        if outcome is not None and prediction.error is None and not has_warned:
            why = one_line(f"{type(outcome).__name__}: {outcome}")
            logger.warning(f"warning: a batch has failed ({why}); the clips of such batches are predicted one by one")
            has_warned = True
        yield prediction


def _attempt(work: Callable[[], Prediction]) -> Outcome:
    try:
        return work()
    except Exception as error:  # Custom code and devices raise anything. A clip that is the cause raises it again.
        return error.with_traceback(None)


def _with_windows(
    files: Iterable[DecodedSource], model: LoadedModel, views: Views
) -> Iterator[tuple[DecodedSource, Outcome]]:
    """Predict files by a model that reads frames and audio itself."""
    stream, trained = _WindowStream(model, views), model.trained
    waiting = deque[tuple[DecodedSource, ClipWindows | None, range]]()

    def predict(file: DecodedSource, windows: ClipWindows, numbers: range) -> Prediction:
        predictions = combine_predictions(stream.outputs(numbers), trained)
        return describe_prediction(file, windows, probabilities_of(predictions, 0, windows.clips[0], trained), model)

    def take_first() -> tuple[DecodedSource, Outcome]:
        file, windows, numbers = waiting.popleft()
        return file, None if windows is None else _attempt(partial(predict, file, windows, numbers))

    for file in files:
        try:
            windows = None if file.media is None else embed_windows(file.media, trained, {}, views=views, text=None)
        except Exception:  # The clip is predicted alone, where this is raised again and costs only its row.
            windows = None
        waiting.append((file, windows, range(0) if windows is None else stream.add(windows.clips[0])))
        # Failed files fill no batch, and any number of them may follow a clip that waits for a full one.
        while waiting and (stream.is_done(waiting[0][2]) or len(waiting) > stream.most_windows):
            yield take_first()
    stream.flush()
    while waiting:
        yield take_first()


class _WindowStream:
    """Numbers the windows of consecutive clips, and sends them to the model in full batches."""

    def __init__(self, model: LoadedModel, views: Views) -> None:
        model.encoders()  # There are none. Later, finding that out would wait for the model's thread.
        self._trained, self._runner, self._views = model.on_device(), model.batch_runner(), views
        self.most_windows = (self._runner.most_batches + 1) * MEASURE_BATCH
        self._added = self._sent = 0
        self._unsent: list[StoredClip] = []  # The first of these clips may have been sent in part.
        self._batches = deque[tuple[range, Future[BatchOutputs]]]()

    def add(self, clip: StoredClip) -> range:
        """Add a clip, and return the numbers of its windows."""
        self._unsent.append(clip)
        self._added += self._views.count
        while self._added - self._sent >= MEASURE_BATCH:
            self._send(MEASURE_BATCH)
        return range(self._added - self._views.count, self._added)

    def flush(self) -> None:
        """Send the windows that do not fill a batch."""
        if self._added > self._sent:
            self._send(self._added - self._sent)

    def is_done(self, numbers: range) -> bool:
        """Whether `outputs` would not wait."""
        if numbers.stop > self._sent:
            return False
        futures = [future for _, future in self._parts_of(numbers)]
        try:
            return all(future.done() and future.result().have_arrived for future in futures)
        except Exception:  # `outputs` raises it again.
            return True

    def outputs(self, numbers: range) -> dict[str, HeadOutputs]:
        """Return the mean outputs of a clip by task key, as `measure_views` does. Ask for the clips in their order."""
        if numbers.stop > self._sent:
            self.flush()
        while self._batches[0][0].stop <= numbers.start:
            self._batches.popleft()
        parts = [(rows, future.result().wait()) for rows, future in self._parts_of(numbers)]
        branches, by_task = branches_with_refit(self._trained.model, self._trained.refitted_head), {}
        for key, task in self._trained.inputs.by_key.items():
            heads = [head_name(key, branch) for branch in branches]
            log_probs = [np.concatenate([of.log_probs[head].numpy()[rows] for rows, of in parts]) for head in heads]
            counted = [np.concatenate([of.counted[head].numpy()[rows] for rows, of in parts]) for head in heads]
            windows = len(numbers)
            labels = np.zeros((windows, len(task.classes)), bool) if task.kind == "multi" else np.zeros(windows, int)
            of_windows = HeadOutputs(
                heads=branches,
                log_probs=np.stack(log_probs),
                counted=np.stack(counted),
                labels=labels,  # Only their shape is read, for the kind of the task.
                positions=np.arange(windows),
            )
            by_task[key] = average_views(of_windows, windows)
        return by_task

    def _parts_of(self, numbers: range) -> Iterator[tuple[slice, Future[BatchOutputs]]]:
        """Yield the batches that have some of these windows, each with their rows in it."""
        for sent, future in self._batches:
            if sent.start >= numbers.stop:
                return
            if sent.stop > numbers.start:
                yield slice(max(0, numbers.start - sent.start), numbers.stop - sent.start), future

    def _send(self, count: int) -> None:
        first = self._sent % self._views.count
        clips = as_dataset([*self._unsent], self._trained, self._views, self._trained.inputs.features)
        future = self._runner.submit(clips, range(first, first + count))
        self._batches.append((range(self._sent, self._sent + count), future))
        self._sent += count
        del self._unsent[: (first + count) // self._views.count]


def _with_embeddings(
    files: Iterable[DecodedSource], model: LoadedModel, views: Views
) -> Iterator[tuple[DecodedSource, Outcome]]:
    """Predict files by a model that reads embeddings."""
    remaining = iter(files)
    while group := [*islice(remaining, EMBEDDED_TOGETHER)]:
        media = [file for file in group if file.media is not None]
        if media:
            model.encoders()  # An encoder that cannot be loaded is no fault of a clip.
        try:
            with clearing_frames():
                outcomes = deque[Outcome](_embed_and_predict(media, model, views) if media else ())
        except Exception as error:  # As in `_attempt`.
            outcomes = deque[Outcome]([error.with_traceback(None)] * len(media))
        for file in group:
            yield file, None if file.media is None else outcomes.popleft()


def _embed_and_predict(files: Sequence[DecodedSource], model: LoadedModel, views: Views) -> list[Prediction]:
    inputs, heads = [(file.media, file.source.text) for file in files if file.media is not None], []
    with computing():
        embedded = embed_files(inputs, model.trained, model.encoders(), views=views)
        for (inner_views, spec), alike in groupby(embedded, lambda windows: (windows.views, windows.spec)):
            heads += predict_windows(model.trained, [each.clips for each in alike], views=inner_views, spec=spec)
    return [describe_prediction(*each, model) for each in zip(files, embedded, heads, strict=True)]
