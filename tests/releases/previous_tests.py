"""Run the quick tests of a release on today's source: ``make previous-tests [RELEASE=COMMIT]``.

They are programs written against that release. A test is left out if it, or a function or fixture of its file that it
uses, imports or patches a name of gblend that the release did not document. Further arguments go to pytest.

Judge every failure: tests also assert wording, and results that were wrong, and neither is promised.
"""

import ast
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.support.paths import ROOT

PREVIOUS_RELEASE = "f7d4264"

PACKAGES = ("gblend", "jobs", "pipelines", "schemas")


def only_documented(source, documented):
    """Return a test file without the statements that depend on names of gblend whose last part is not documented."""

    def is_internal(path):
        is_of_other_test = path.startswith("tests.") and ".test_" in path  # It may be removed there.
        return is_of_other_test or (path.partition(".")[0] in PACKAGES and path.rpartition(".")[2] not in documented)

    def internal_imports(node):
        prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
        is_import = isinstance(node, ast.Import | ast.ImportFrom)
        return [alias for alias in node.names if is_internal(prefix + alias.name)] if is_import else []

    def depends(node):
        if isinstance(node, ast.Constant) and isinstance(node.value, str):  # The target of a patch.
            return re.fullmatch(r"\w+(\.\w+){2,}", node.value) and is_internal(node.value)
        name = node.id if isinstance(node, ast.Name) else node.arg if isinstance(node, ast.arg) else None
        return name in removed or internal_imports(node)

    module, removed = ast.parse(source), set()
    for statement in list(module.body):
        for alias in internal_imports(statement):
            removed.add(alias.asname or alias.name.partition(".")[0])
            statement.names.remove(alias)
            if not statement.names:
                module.body.remove(statement)
    while dependent := [statement for statement in module.body if any(map(depends, ast.walk(statement)))]:
        for statement in dependent:
            module.body.remove(statement)
            stored = {
                node.id
                for node in ast.walk(statement)
                if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)
            }
            removed |= {statement.name} if hasattr(statement, "name") else stored
    return ast.unparse(module)


def run_tests(commit=PREVIOUS_RELEASE, *pytest_arguments):
    with tempfile.TemporaryDirectory(prefix="release-") as scratch:
        code = Path(scratch, "code")
        subprocess.run(["git", "clone", "--quiet", "--no-checkout", ROOT, code], check=True)
        subprocess.run(["git", "checkout", "--quiet", commit], cwd=code, check=True)
        options = {"cwd": code, "env": os.environ | {"PYTHONPATH": str(code)}}
        release = json.loads(
            subprocess.check_output([sys.executable, Path(__file__).with_name("interface.py"), code], **options)
        )
        documented = {"main", *(path.rpartition(".")[2] for path in release["names"])}  # The first runs a command.
        for package in PACKAGES:
            shutil.rmtree(code / package)
            shutil.copytree(ROOT / package, code / package, symlinks=True)
        for name in (".rayignore", "tests/changed_defaults.json"):  # They describe the source.
            shutil.copy(ROOT / name, code / name)
        # It reads the repository, and the tests that change here.
        (code / "tests/test_site.py").unlink(missing_ok=True)
        for file in code.glob("tests/**/test_*.py"):
            file.write_text(only_documented(file.read_text(), documented))
        quick = ["-n", "2", "-m", "not (slow or release)", "--continue-on-collection-errors", "-o", "testpaths=tests"]
        return subprocess.run(
            [sys.executable, "-m", "pytest", *quick, *pytest_arguments], check=False, **options
        ).returncode


if __name__ == "__main__":
    sys.exit(run_tests(*sys.argv[1:]))
