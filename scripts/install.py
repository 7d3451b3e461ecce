"""Install this checkout, in the versions of constraints*.txt, into the environment that runs this script.

    .venv/bin/python scripts/install.py [EXTRA ...]    # besides backbones and demo

uv installs several times as fast as pip, but reads none of pip's settings. So they are translated. pip does the work if
one of them has no translation, if uv cannot be installed, or if it fails.

Compiling all packages would take longer than installing them, and most of their modules are never imported. So only
those that the jobs import are compiled. Python would do that by itself, but not with PYTHONDONTWRITEBYTECODE, as in
many containers: there, each of Ray's processes would compile PyTorch again.
"""

import importlib.metadata
import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial

PIP = (sys.executable, "-m", "pip")
UV_INSTALL = (sys.executable, "-m", "uv", "pip", "install", "--python", sys.executable)
PINS = ("--constraint", "constraints.txt", "--constraint", "constraints-ray.txt")
BUILD_TOOLS = ("pip", "setuptools", "wheel")

EXTRAS = ("backbones", "demo")
"""What the commands of the README need."""

UV_VARIABLES = {
    "index-url": ("UV_INDEX_URL",),
    "extra-index-url": ("UV_EXTRA_INDEX_URL",),
    "find-links": ("UV_FIND_LINKS",),
    "trusted-host": ("UV_INSECURE_HOST",),
    "cert": ("SSL_CERT_FILE",),
    "client-cert": ("SSL_CLIENT_CERT",),
    "proxy": ("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"),
    "timeout": ("UV_HTTP_TIMEOUT",),
    "default-timeout": ("UV_HTTP_TIMEOUT",),
    "retries": ("UV_HTTP_RETRIES",),
}
"""By setting of pip. They are variables and not flags, because other users could read a password in a command line."""

ONLY_FOR_PIP = {
    "break-system-packages",
    "disable-pip-version-check",
    "no-color",
    "no-input",
    "no-warn-script-location",
    "progress-bar",
    "quiet",
    "require-virtualenv",
    "root-user-action",
    "verbose",
}
"""Settings that change neither what is installed into a virtual environment, nor where it comes from."""

COMPILING_PROGRAMS = (
    "import torch._dynamo, torchaudio, timm, transformers.modeling_utils, transformers.processing_utils",
    """
import ray.data, ray.tune, ray.scripts.scripts, ray.dashboard.modules.reporter.reporter_agent
import gblend.jobs.demo, gblend.api.auto, gblend.api.tuning, matplotlib.figure, compileall, PIL
parts = [f"{ray.__path__[0]}/{name}" for name in ("_private", "dashboard", "data", "util")]
for folder in (*parts, *PIL.__path__, "gblend", "jobs", "pipelines"):
    compileall.compile_dir(folder, quiet=2)
""",
)
"""They run side by side, import what jobs import at their start, and compile the packages that load parts later."""

LIST_SETTINGS = """
import json
from pip._internal.commands import create_command
parser = create_command("install").parser
parser.config.load()
print(json.dumps(dict(parser._get_ordered_configuration_items())))
"""
"""pip has no public way to tell which of its files wins: ``config list`` of 25.3 sorts them by path, and ``config get``
reads only those of one kind. If this fails with a later version, pip installs."""


class UnknownSettingError(Exception):
    """pip has a setting that uv would ignore."""


def pip_settings() -> dict[str, str]:
    """Return the settings of ``pip install``, from its files and from the environment."""
    return json.loads(subprocess.check_output([sys.executable, "-c", LIST_SETTINGS]))


def translate(settings: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
    """Return the flags and the environment variables with which uv does what pip does with these settings."""
    # pip takes the best version of all indexes, and trusts the certificates of the system.
    flags, variables = ["--no-config", "--index-strategy", "unsafe-best-match", "--system-certs"], dict[str, str]()
    if bundle := os.environ.get("REQUESTS_CA_BUNDLE") or os.environ.get("CURL_CA_BUNDLE"):
        settings = {"cert": bundle, **settings}
    for name, value in settings.items():
        if name in UV_VARIABLES:
            separator = "," if name == "find-links" else " "
            variables |= dict.fromkeys(UV_VARIABLES[name], separator.join(map(os.path.expanduser, value.split())))
        elif name == "constraint":
            flags += [f"--constraint={path}" for path in value.split()]
        elif name == "cache-dir":
            variables["UV_CACHE_DIR"] = os.environ.get("UV_CACHE_DIR", os.path.join(os.path.expanduser(value), "uv"))
        elif name == "no-cache-dir":  # Any value turns pip's cache off.
            flags.append("--no-cache")
        elif name not in ONLY_FOR_PIP:
            raise UnknownSettingError(name)
    return flags, variables


def install(installer: Sequence[str], project: str, variables: Mapping[str, str]) -> None:
    """Install the pinned build tools, and the project with them."""
    for packages in (BUILD_TOOLS, ("--no-build-isolation", "--editable", project)):
        subprocess.run([*installer, "--quiet", *PINS, *packages], env={**os.environ, **variables}, check=True)


def install_packages(project: str) -> None:
    """Install with uv if it can, and otherwise with pip."""
    try:
        flags, variables = translate(pip_settings())
        subprocess.run([*PIP, "install", "--quiet", *PINS, "--only-binary=uv", "uv"], check=True)
        install([*UV_INSTALL, *flags], project, variables)
        return
    except UnknownSettingError as setting:
        reason = f"uv would ignore pip's setting {setting}"
    except subprocess.CalledProcessError:
        reason = "uv cannot be set up, or has failed"
    print(f"{reason}; installing with pip, which takes some minutes", flush=True)
    install([*PIP, "install", "--no-compile"], project, {})


def remove_broken_soundfile() -> None:
    """Uninstall a soundfile that cannot be imported, such as its pure wheel on a system without libsndfile.

    gblend does not use it, but environments of earlier releases have it. transformers imports it wherever it is
    installed, and then fails too.
    """
    if not any(importlib.metadata.distributions(name="soundfile")):
        return
    if subprocess.run([sys.executable, "-c", "import soundfile"], capture_output=True, check=False).returncode != 0:
        print("removing soundfile, which cannot be imported and which gblend does not need", flush=True)
        subprocess.run([*PIP, "uninstall", "--quiet", "--yes", "soundfile"], check=True)


def compile_imports() -> None:
    """Write the bytecode of the modules that jobs import."""
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": ""}
    run = partial(subprocess.run, env=environment, check=True)
    with ThreadPoolExecutor() as pool:
        list(pool.map(run, ([sys.executable, "-W", "ignore", "-c", program] for program in COMPILING_PROGRAMS)))


if __name__ == "__main__":
    try:
        install_packages(f".[{','.join([*EXTRAS, *sys.argv[1:]])}]")
        remove_broken_soundfile()
        compile_imports()
    except subprocess.CalledProcessError:
        sys.exit("error: the installation has failed; the lines above say why")
