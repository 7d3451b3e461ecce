"""Check the annotations of gblend's functions whenever tests call them.

jaxtyping also compares the axes of arrays, but a call costs ten times as much as with beartype alone. So it checks only
the modules that need it. Both compile the check of a nested function each time that its `def` runs, so a nested
function on the path of every sample slows the tests.

The checks of all modules make the quick tests half as long again. The type checker sees all annotations but the axes.
So only the modules of jaxtyping and a sample of the others are checked, unless ``GBLEND_TYPE_CHECKS`` is ``all``.
"""

import os
import random
import zlib
from pathlib import Path

import pytest
from beartype import BeartypeConf
from beartype.claw import beartype_packages
from jaxtyping import install_import_hook

from tests.support.paths import ROOT

ACTORS = ("gblend.workers", "gblend.pipelines.ray_rows", "gblend.pipelines.row_attempts", "gblend.pipelines.row_turns")
"""Modules with Ray actors. To beartype, a class is decorated as a whole, which Ray cannot handle."""

BEARTYPE = BeartypeConf(
    is_pep484_tower=True,  # An int is a float.
    claw_is_pep526=False,
    # The command line reads the annotations of jobs, and searches have generic ones.
    # The check of nodes is pickled by value.
    claw_skip_package_names=("gblend.jobs", "gblend.search", "gblend.process.node_check"),
    violation_type=TypeError,
)


def is_in_sample(module: str) -> bool:
    """A quarter of the modules are, by their names. A package is not, because its name stands for all its modules."""
    return not module.endswith(".__init__") and zlib.crc32(module.encode()) % 4 == 2


def check_types(*, of_all_modules: bool) -> None:
    """Check the modules of gblend that are imported from now on, in this process."""
    # beartype picks the item of a sequence that it checks with the global generator, which belongs to the code under
    # test and to Hypothesis. Its only setting, `is_random=False`, would check nothing but first items.
    pytest.MonkeyPatch().setattr("beartype._check.code.codemain.getrandbits", random.Random(0).getrandbits)
    folders = os.walk(ROOT / "gblend", followlinks=True)  # Three of them are links.
    files = [Path(folder, name) for folder, _, names in folders for name in names if name.endswith(".py")]
    modules = {".".join(file.relative_to(ROOT).with_suffix("").parts): file for file in files}
    with_axes = [module for module, file in modules.items() if "jaxtyping" in file.read_text()]
    install_import_hook([*ACTORS, *with_axes], "beartype.beartype")
    beartype_packages(["gblend"] if of_all_modules else [*filter(is_in_sample, modules)], conf=BEARTYPE)
