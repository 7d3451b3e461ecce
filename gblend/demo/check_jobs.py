"""The jobs of the keypad demo as a check of a user's cluster, with ``--gpus`` or ``--workers``."""

from dataclasses import dataclass
from typing import Literal

from gblend.config import ComputeConfig
from gblend.data.batches import MIN_CLIPS, batch_sizes
from gblend.demo import keypad
from gblend.demo.keypad_jobs import SETTINGS, job_commands
from gblend.errors import InputError
from gblend.process.machine_limits import can_add_nodes
from gblend.workers.gpu_choice import LOCAL_NORM_CLIPS
from gblend.workers.gpu_nodes import find_gpus
from gblend.workers.resources import require_room


@dataclass(frozen=True, kw_only=True, slots=True)
class CheckSize:
    """The workers of each training of a check, as the user's flag gives them."""

    flag: Literal["gpus", "workers"]
    count: int

    def __post_init__(self) -> None:
        batch_clips = min(batch_sizes(keypad.CLIPS["train"], SETTINGS["batch_size"]))
        most = batch_clips // MIN_CLIPS
        if not 1 <= self.count <= most:
            raise InputError(
                f"--{self.flag} must be from 1 to {most}, got {self.count}: the demo's smallest batch has "
                f"{batch_clips} clips, and each worker needs {MIN_CLIPS}; use --{self.flag} {most} or fewer"
            )

    @property
    def directory(self) -> str:
        """Name of the check's directory. Finished runs are kept on any hardware, so each size needs its own."""
        return f"keypad-{self.flag}-{self.count}"

    def commands(self) -> list[str]:
        """Return the commands of the four jobs, in which ``$OUT`` stands for the directory."""
        training = f"--{self.flag} {self.count} --check-workers"
        predict = ""
        if self.flag == "gpus":
            # Each GPU worker counts as a CPU, so the job asks an autoscaler for no more GPUs than have trained.
            predict = f"--device cuda --max-cpus {self.count}"
        elif SETTINGS["batch_size"] < self.count * LOCAL_NORM_CLIPS:  # By this rule, `--gpus` chooses it.
            training += " --batch-norm sync"
        return [*job_commands(compare=training, tune=f"{training} --max-concurrent 1", predict=predict).values()]

    def require_room(self) -> None:
        """Raise `InputError` if the connected cluster neither has these workers nor may add them. It adds no node."""
        if self.flag == "workers":
            require_room(ComputeConfig(workers=self.count), spread=False)
            return
        compute = ComputeConfig(gpus=self.count, gpus_per_worker=1.0)
        if can_add_nodes():
            require_room(compute, spread=False)
        else:
            find_gpus(compute)
