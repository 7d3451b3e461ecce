"""Separate hosts for a Ray cluster on one Linux machine, made of namespaces. It needs root, iproute2 and util-linux.

A host has its own address, name, interface name, processes, ``/tmp`` and ``/dev/shm``. As on Debian and Ubuntu, its
name resolves to 127.0.1.1. All hosts see one shared directory, at the path that it has outside. They hang on a bridge
in a namespace of its own, so nothing leads out, and this machine's network stays as it is.

Every namespace lives as long as a pipe from this process. So nothing is left behind, even after a kill.
"""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from benchmarks.shared.job import ROOT
from gblend.ray_internals.access import new_token_environment
from gblend.workers.session import offline_head_environment

NAMESPACES = ("--net", "--uts", "--ipc", "--mount", "--pid")

RAY = (sys.executable, "-m", "ray.scripts.scripts")

NUMBERS = range(10, 40)
"""Last parts of the addresses. The first one is the head's."""

ON_A_BUSY_MACHINE = {
    "RAY_worker_niceness": "0",
    "RAY_agent_register_timeout_ms": "300000",
    "RAY_raylet_start_wait_time_s": "300",
}
"""The hosts share their cores, and so start slowly. How Ray notices a lost node keeps its defaults."""

BOOT = """
hostname "$0"
for path in "$@"; do mkdir -p ".$path"; mount --bind "$path" ".$path"; done
mount --bind hosts /etc/hosts
mount -t tmpfs shm /dev/shm
mount --rbind tmp /tmp
echo up
read -r _
"""
"""The first process of a host. Its arguments are the paths below ``/tmp`` that the host's own must not hide."""


def find_obstacle() -> str | None:
    """Return why this process cannot make hosts; None if it can."""
    if missing := [name for name in ("ip", "unshare", "nsenter", "hostname") if shutil.which(name) is None]:
        return f"separate hosts need the programs {', '.join(missing)}"
    script = "ip link add type bridge; ip link add type veth; mount -t tmpfs shm /dev/shm"
    line = ["unshare", *NAMESPACES, "--fork", "--mount-proc", "sh", "-ec", script]
    done = subprocess.run(line, capture_output=True, text=True, check=False)
    return f"separate hosts need the rights for namespaces ({done.stderr.strip()})" if done.returncode else None


def _address(number: int) -> str:
    return f"192.0.2.{number}"  # Reserved for documentation.


def _mac(number: int) -> str:
    return f"02:00:00:00:02:{number:02x}"


def _configure(pid: int, *commands: str) -> None:
    line = ["nsenter", f"--target={pid}", "--net", "ip", "-batch", "-"]
    subprocess.run(line, input="\n".join(commands), text=True, check=True)


@dataclass(frozen=True, kw_only=True, slots=True)
class Host:
    """A running host. None of its faults sends a TCP reset."""

    name: str
    address: str
    tmp: Path
    """Its ``/tmp``, as seen from outside."""
    init: psutil.Process
    bridge_pid: int
    environment: dict[str, str]

    def command(self, *words: str) -> list[str]:
        """Return the command that runs a program on this host. It may begin with ``NAME=VALUE``."""
        return ["nsenter", f"--target={self.init.pid}", *NAMESPACES, "env", "--chdir=/tmp", *words]

    def start(self, *words: str, log: Path) -> subprocess.Popen[bytes]:
        """Start a program, whose output goes to a file."""
        with log.open("wb") as file:
            line = self.command(*words)
            return subprocess.Popen(line, env=self.environment, stdin=subprocess.DEVNULL, stdout=file, stderr=file)

    def cut_link(self) -> None:
        """Take the network away. The host keeps the shared directory."""
        _configure(self.bridge_pid, f"link set {self.name} nomaster")

    def freeze(self) -> None:
        """Suspend the host, as a hypervisor does."""
        self._signal(signal.SIGSTOP)
        self.cut_link()

    def thaw(self) -> None:
        """Let a frozen host continue, with its network."""
        _configure(self.bridge_pid, f"link set {self.name} master bridge")
        self._signal(signal.SIGCONT)

    def power_off(self) -> None:
        """End all its processes."""
        self.cut_link()
        self.init.kill()

    def _signal(self, number: int) -> None:
        for process in self.init.children(recursive=True):  # Ray's processes have become its children.
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)


@dataclass(kw_only=True)
class Network:
    """Hosts that reach each other. The first one is the head of their cluster."""

    root: Path
    shared: Path
    bridge_pid: int
    stack: ExitStack
    hosts: list[Host] = field(default_factory=list)
    token: dict[str, str] = field(default_factory=new_token_environment)

    def boot(self, name: str, **variables: str) -> Host:
        """Add a host, whose programs get these environment variables."""
        number, disk = NUMBERS[len(self.hosts)], self.root / name
        (disk / "tmp").mkdir(parents=True)
        (disk / "hosts").write_text(f"127.0.0.1 localhost\n127.0.1.1 {name}\n")
        needed = sorted({str(self.shared), str(ROOT), sys.prefix, sys.base_prefix})
        line = ["unshare", *NAMESPACES, "--kill-child", "--mount-proc", "bash", "-ec", BOOT, name]
        parent = self.stack.enter_context(_holding([*line, *(p for p in needed if p.startswith("/tmp/"))], cwd=disk))
        (init,), interface = psutil.Process(parent).children(), f"ens{number}"
        _configure(
            self.bridge_pid,
            f"link add name {name} type veth peer name {interface} address {_mac(number)} netns {init.pid}",
            f"link set dev {name} master bridge up",
        )
        _configure(
            init.pid,
            "link set lo up",
            f"address add {_address(number)}/24 dev {interface}",
            f"link set {interface} up",
            # Otherwise ARP would report a lost host within seconds, which the network of a cloud does not.
            *(f"neighbour add {_address(other)} lladdr {_mac(other)} dev {interface}" for other in NUMBERS),
        )
        environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "LANG": "C.UTF-8"}
        environment |= offline_head_environment(disk / "tmp") | {"HOME": "/tmp/home", "OMP_NUM_THREADS": "1"}
        environment |= self.token | ON_A_BUSY_MACHINE | variables
        self.hosts.append(
            Host(
                name=name,
                address=_address(number),
                tmp=disk / "tmp",
                init=init,
                bridge_pid=self.bridge_pid,
                environment=environment,
            )
        )
        return self.hosts[-1]

    def ray_flags(self, host: Host, *, cpus: int) -> list[str]:
        """Return the flags of ``ray start`` for a host. Without a default route, Ray cannot guess its address."""
        head = self.hosts[0]
        role = ["--head", "--dashboard-host=127.0.0.1"] if host is head else [f"--address={head.address}:6379"]
        return [*role, f"--num-cpus={cpus}", f"--node-ip-address={host.address}", "--object-store-memory=100000000"]

    def start_ray(self, host: Host, *, cpus: int) -> None:
        """Make a host a node of the cluster."""
        log = host.tmp / "ray-start.log"
        if host.start(*RAY, "start", *self.ray_flags(host, cpus=cpus), log=log).wait():
            raise RuntimeError(f"Ray did not start on {host.name}: {log.read_text()}")

    def submit(self, command: str, *flags: str, log: Path) -> subprocess.Popen[bytes]:
        """Start ``ray job submit`` on the head."""
        submit = [*RAY, "job", "submit", "--address=http://127.0.0.1:8265", *flags]
        return self.hosts[0].start("PYTHONUNBUFFERED=1", *submit, "--", *command.split(), log=log)


@contextmanager
def _holding(command: Sequence[str], *, cwd: Path) -> Iterator[int]:
    """Yield the id of a process that prints a line when it is ready, and ends with its input."""
    with subprocess.Popen(command, cwd=cwd, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        if not process.stdout.readline():
            raise RuntimeError(f"no namespaces were made in {cwd}")
        try:
            yield process.pid
        finally:
            process.kill()


@contextmanager
def private_network(root: Path) -> Iterator[Network]:
    """Yield a network without hosts. Their disks and the directory ``shared`` lie in ``root``."""
    (root / "shared").mkdir(parents=True, exist_ok=True)
    with ExitStack() as stack:
        pid = stack.enter_context(_holding(["unshare", "--net", "sh", "-c", "echo up; read -r _"], cwd=root))
        _configure(pid, "link add name bridge type bridge", "link set dev bridge up")
        yield Network(root=root, shared=root / "shared", bridge_pid=pid, stack=stack)
