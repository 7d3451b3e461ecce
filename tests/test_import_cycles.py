"""`lint-imports` checks the layers of folders. This checks the modules within them."""

import re
from graphlib import TopologicalSorter

import grimp

from tests.support.paths import ROOT


def test_no_modules_import_each_other_even_inside_functions():
    graph = grimp.build_graph("gblend", cache_dir=None, exclude_type_checking_imports=True)
    imports = {module: graph.find_modules_directly_imported_by(module) - {module} for module in graph.modules}
    assert len([*TopologicalSorter(imports).static_order()]) > 400


def test_only_the_adapter_names_private_modules_of_ray():
    files = [file for package in ("gblend", "jobs", "pipelines") for file in (ROOT / package).rglob("*.py")]
    users = {file.parent.name for file in files if re.search(r"\bray(\.\w+)*\._[a-z]", file.read_text())}
    assert users == {"ray_internals"}
