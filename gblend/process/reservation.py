"""Resources that the entrypoint of a submitted job holds until the job ends.

Workers would wait for them for ever.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any


@dataclass(frozen=True, kw_only=True, slots=True)
class Reservation:
    """Resources of one node, by Ray's names."""

    node_id: str = ""
    amounts: Mapping[str, float] = field(default_factory=dict)

    def left_of(self, node: Mapping[str, Any]) -> dict[str, float]:
        """Return the resources that workers can have on a node of ``ray.nodes()``.

        >>> Reservation(node_id="a", amounts={"CPU": 1.0}).left_of({"NodeID": "a", "Resources": {"CPU": 4.0}})
        {'CPU': 3.0}
        """
        held = self.amounts if node["NodeID"] == self.node_id else {}
        return {name: total - held.get(name, 0.0) for name, total in node["Resources"].items()}

    def left_in(self, cluster: Mapping[str, float], name: str) -> float:
        """Return the amount of resource ``name`` in ``ray.cluster_resources()`` that workers can have."""
        return cluster.get(name, 0.0) - self.amounts.get(name, 0.0)

    @property
    def remark(self) -> str:
        """The end of a message on resources; empty if no CPU or GPU is held.

        >>> Reservation(amounts={"CPU": 1.0}).remark
        "; this job's entrypoint holds another 1 CPU (--entrypoint-num-cpus)"
        """
        held = [
            f"{self.amounts[name]:g} {name} (--entrypoint-num-{name.lower()}s)"
            for name in ("CPU", "GPU")
            if name in self.amounts
        ]
        return f"; this job's entrypoint holds another {' and '.join(held)}" if held else ""


_own = Reservation()


def own_reservation() -> Reservation:
    """Return the reservation of this process, once it has connected to its cluster.

    Only a driver has one.
    """
    return _own


def set_reservation(reservation: Reservation) -> None:
    """Set `own_reservation`."""
    global _own
    _own = reservation
