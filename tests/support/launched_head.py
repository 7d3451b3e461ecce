"""Set up the head node of `jobs/cluster/aws.yaml` with the launcher of the installed Ray, and check its container.

    python -m tests.support.launched_head [FILE]

`make test` and both bounds call this. The machine is a stand-in that logs the launcher's commands and runs none.
"""

import os
import re
import secrets
import sys
import tempfile
from pathlib import Path

import yaml
from ray.autoscaler._private.commands import get_or_create_head_node
from ray.autoscaler._private.util import prepare_config
from ray.autoscaler.node_provider import NodeProvider

from tests.support.paths import ROOT

HOME = "/home/ray"
"""That of Ray's images."""

TOKEN_PATH = f"{HOME}/.ray/auth_token"


class StandIn(NodeProvider):
    """A cloud with one machine, which has Docker and no container. It also replaces `subprocess` for the launcher."""

    def __init__(self) -> None:
        super().__init__({}, "gblend")
        self.nodes: dict[str, dict[str, str]] = {}
        self.commands: list[str] = []

    def create_node(self, node_config, tags, count):
        self.nodes["head"] = {**tags}

    def non_terminated_nodes(self, tag_filters):
        return [*self.nodes]

    def is_terminated(self, node_id):
        return node_id not in self.nodes

    def node_tags(self, node_id):
        return self.nodes[node_id]

    def set_node_tags(self, node_id, tags):
        self.nodes[node_id].update(tags)

    def internal_ip(self, node_id):
        return "127.0.0.1"

    def external_ip(self, node_id):
        return "127.0.0.1"

    def get_command_runner(self, *arguments, **options):
        runner = super().get_command_runner(*arguments, **options)
        runner.ssh_command_runner.ssh_control_path = os.environ["HOME"]  # Ray would leave a directory in /tmp.
        return runner

    def check_call(self, line, **_):
        self.commands.append(" ".join(line))

    def check_output(self, line, **_):
        self.check_call(line)
        outputs = (
            ("command -v docker", "docker"),
            (".Config.Env", f'["HOME={HOME}"]'),
            ("printenv HOME", HOME),
            ("meminfo", "MemAvailable: 8000000 kB"),
        )
        return "".join(output for part, output in outputs if part in self.commands[-1]).encode()


def mounts_of_head(file: Path) -> list[str]:
    """Return the paths in the head's container at which `docker run` mounts something."""
    cloud = StandIn()
    get_or_create_head_node(
        prepare_config(yaml.safe_load(file.read_text())),
        printable_config_file=str(file),
        no_restart=False,
        restart_only=False,
        yes=True,
        override_cluster_name=None,
        _provider=cloud,
        _runner=cloud,
    )
    (started,) = [command for command in cloud.commands if "docker run" in command]
    return re.findall(r" -v [^ :]+:(\S+)", started)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as home:
        os.environ.update(HOME=home, RAY_USAGE_STATS_ENABLED="0", AWS_EC2_METADATA_DISABLED="true")
        token = Path(home, ".ray", "auth_token")
        token.parent.mkdir()
        token.touch(mode=0o600)
        token.write_text(secrets.token_hex(32))
        mounts = mounts_of_head(Path(sys.argv[1]) if sys.argv[1:] else ROOT / "jobs" / "cluster" / "aws.yaml")
    if (count := mounts.count(TOKEN_PATH)) != 1:
        sys.exit(f"the container of the head has {count} mounts at {TOKEN_PATH}, and needs exactly one")
    print("Ray's launcher starts the container of the head with its token")
