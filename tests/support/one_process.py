"""Makes jobs write their shards in the calling thread, which keeps its decoder from one job to the next."""

from contextlib import nullcontext

from gblend.pipelines import dataset
from gblend.pipelines.shards.shard_task import write_task


class ThisThread:
    """An engine that writes one shard after another."""

    def __init__(self, config) -> None:
        self.cpu_features = config.features

    def count_cores(self, work_s: float) -> int:
        return 1

    def write(self, tasks, config, *, work_s: float):
        return (write_task(task, config) for task in tasks)


def write_in_one_process(patch) -> None:
    """Change `gblend.pipelines.dataset` through a ``pytest.MonkeyPatch``."""
    patch.setattr(dataset, "open_engine", lambda config, **options: nullcontext(ThisThread(config)))
