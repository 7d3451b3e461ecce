"""The public names of each package exist, are sorted and are complete."""

import inspect
import re
import typing

import pytest

import gblend
from gblend import schemas
from tests.support.paths import ROOT


@pytest.mark.parametrize("package", [gblend, schemas], ids=lambda package: package.__name__)
def test_the_public_names_are_sorted_and_exist(package):
    assert package.__all__ == sorted(
        package.__all__, key=lambda name: (not name.isupper(), not name[0].isupper(), name)
    )
    assert all(hasattr(package, name) for name in package.__all__)


@pytest.mark.parametrize("package", [gblend, schemas], ids=lambda package: package.__name__)
def test_every_public_import_of_a_package_is_listed(package):
    imported = {
        name for name, value in vars(package).items() if not name.startswith("_") and not inspect.ismodule(value)
    }
    assert imported - set(package.__all__) == set()


def test_the_api_reference_has_every_public_name_once():
    pages = "".join((ROOT / f"docs/api/{name}.md").read_text() for name in ("gblend", "extension-points", "low-level"))
    assert sorted(re.findall(r"^::: gblend\.(\w+)$", pages, re.MULTILINE)) == sorted([*gblend.__all__, "lightning"])


@pytest.mark.parametrize("name", ["fit", "compare"])
def test_every_overload_has_the_arguments_of_its_function(name):
    def arguments(function):
        return [each for each in inspect.signature(function).parameters.values() if each.name != "dry_run"]

    function = getattr(gblend, name)
    assert [*map(arguments, typing.get_overloads(function))] == [arguments(function)] * 3
