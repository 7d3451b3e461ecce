"""The provider of `tests.support.growing_cluster`. Ray's autoscaler imports it in its own process."""

import os
from contextlib import nullcontext
from pathlib import Path

from ray.autoscaler._private.fake_multi_node.node_provider import FakeMultiNodeProvider

from tests.support.ray_worker import LIBRARIES, can_fork, forked_workers


class ForkingProvider(FakeMultiNodeProvider):
    """Starts simulated nodes whose workers are forked, so that not each of them imports PyTorch."""

    def _create_node_with_resources_and_labels(self, node_config, tags, count, resources, labels):
        # Ray's provider refuses a type that declares memory, as those of clouds do. The node reports this machine's.
        resources = {name: amount for name, amount in resources.items() if name != "memory"}
        with self.lock, forked_workers(Path(os.environ["RAY_TMPDIR"]), LIBRARIES) if can_fork() else nullcontext():
            super()._create_node_with_resources_and_labels(node_config, tags, count, resources, labels)
