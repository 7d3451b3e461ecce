"""The versions and devices that have trained a run. Each part of a resumed run may have others."""

import platform

import torch

import gblend
from gblend.networks import distributed


def describe_environments(device: torch.device) -> list[dict[str, str]]:
    """Return the versions and the device of every worker. All of them call this together."""
    own = {"gblend": gblend.__version__, "torch": str(torch.__version__), "python": platform.python_version()}
    if device.type == "cuda":
        own |= {"cuda": str(torch.version.cuda), "device": torch.cuda.get_device_name(device)}
    else:
        own["device"] = f"{device.type} ({platform.machine()}, {torch.backends.cpu.get_cpu_capability()})"
    workers = range(distributed.world_size())
    return distinct([distributed.broadcast_object(own, device=device, source=rank) for rank in workers])


def distinct(environments: list[dict[str, str]]) -> list[dict[str, str]]:
    """Return each environment once, in order."""
    return [each for at, each in enumerate(environments) if each not in environments[:at]]
