"""How a job has reached its cluster: the record of a submitted job, and Ray Client.

Ray's public client for jobs asks the job server, which often listens on the head's loopback only. A driver with a
reservation may run on any node, so this adapter reads the same record from the cluster's key-value store.
"""

import json
import logging

from gblend.process.logs import PROGRESS
from gblend.process.reservation import Reservation
from gblend.ray_internals.names import find, missing_text

logger = logging.getLogger(PROGRESS)

READ_STORE = "ray.experimental.internal_kv:_internal_kv_get"


def read_reservation(submission_id: str) -> Reservation:
    """Return the resources that ``ray job submit --entrypoint-num-cpus`` and similar flags reserve for a job.

    Few jobs reserve any, so a job whose record cannot be read goes on after a warning.
    """
    read, record_name = find(READ_STORE), f"_ray_internal_job_info_{submission_id}"
    record = None if read is None else read(record_name, namespace="job")
    if record is None:
        missing = READ_STORE if read is None else f"record {record_name}"
        logger.warning(f"note: {missing_text(missing, needed_for='counting what --entrypoint-num-cpus reserves')}")
        return Reservation()
    job = json.loads(record)
    keys = {"CPU": "entrypoint_num_cpus", "GPU": "entrypoint_num_gpus", "memory": "entrypoint_memory"}
    amounts = {name: float(job[key]) for name, key in keys.items() if job.get(key)}
    return Reservation(node_id=job.get("driver_node_id") or "", amounts=amounts)


def is_ray_client() -> bool:
    """Whether this process is connected through Ray Client."""
    is_connected = find("ray.util.client:ray.is_connected")
    return is_connected is not None and is_connected()
