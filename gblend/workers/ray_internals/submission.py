"""Read the record of a submitted job.

Ray's public client asks the job server, which often listens on the head's loopback only. A driver with a reservation
may run on any node, so this adapter reads the same record from the cluster's key-value store.
"""

import json

from gblend.process.reservation import Reservation


def read_reservation(submission_id: str) -> Reservation:
    """Return the resources that ``ray job submit --entrypoint-num-cpus`` and similar flags reserve for a job."""
    from ray.experimental.internal_kv import _internal_kv_get

    job = json.loads(_internal_kv_get(f"_ray_internal_job_info_{submission_id}", namespace="job") or "{}")
    keys = {"CPU": "entrypoint_num_cpus", "GPU": "entrypoint_num_gpus", "memory": "entrypoint_memory"}
    amounts = {name: float(job[key]) for name, key in keys.items() if job.get(key)}
    return Reservation(node_id=job.get("driver_node_id") or "", amounts=amounts)
