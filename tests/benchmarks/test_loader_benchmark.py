"""The two sides of `benchmarks.speed.loader` read the same, so that their times can be compared."""

import pytest

from benchmarks.speed.loader import ENTROPY, TASKS, PlainLoop, Task, require_same, write_clips
from gblend.data.batches import training_batches, training_loader
from gblend.data.run_data import load_run_data

pytestmark = pytest.mark.release


@pytest.fixture(scope="module")
def clips(tmp_path_factory):
    return write_clips(tmp_path_factory.mktemp("clips"), 12)


@pytest.mark.parametrize("task", TASKS, ids=lambda task: task.name)
def test_a_loop_written_by_hand_reads_the_windows_of_the_loader_to_the_bit(clips, task: Task):
    run = load_run_data(clips, task.config())
    batches = training_batches(len(run.train), batch_size=4, entropy=ENTROPY, rank=0, world=1)
    require_same(list(training_loader(run.train, batches, ENTROPY)), PlainLoop(run, task, clips, batches))
