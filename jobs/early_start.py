"""Let the workers of a command import PyTorch while its driver does."""

import os
from collections.abc import Mapping
from typing import Any

from gblend.process.fork_server import fork_server
from gblend.process.machine_limits import is_on_cluster
from gblend.process.system import IS_UNIX


def start_workers_early(job: str, arguments: Mapping[str, Any]) -> None:
    """Start the fork server if a job will probably train in local workers. A wrong guess only costs time."""
    from gblend.schemas.run import REPORT_FILE  # Not at the top, so that `gblend --help` responds at once.

    if job not in ("train", "compare") or not {"compute", "out"} <= arguments.keys() or not IS_UNIX:
        return
    compute = arguments["compute"]
    needs_ray = is_on_cluster() or compute.world_size > 1 or compute.ingest == "ray"
    has_finished = os.path.exists(os.path.join(arguments["out"], REPORT_FILE))
    if not (compute.in_process or needs_ray or has_finished):
        fork_server()
