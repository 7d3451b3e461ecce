"""The checksum of custom code, which shows whether it has changed since a dataset or a run was made with it.

It covers the top-level statements that define or change what a callable uses (`gblend.config.code_statements`), in its
own module and in those that it imports from its package or from files that are not installed. docs/extending.md lists
what it misses.
"""

import ast
import importlib.util
import inspect
import logging
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache, partial
from hashlib import sha256
from importlib.machinery import ModuleSpec
from pathlib import Path

from gblend.config.code_statements import ALL_NAMES, DottedName, Reference, Statement, statements_of
from gblend.config.custom_code import is_user_file
from gblend.config.notebook_code import NotebookCode
from gblend.errors import InputError

logger = logging.getLogger(__name__)

LIBRARIES = ("gblend", "timm", "torch", "torchaudio", "torchvision", "transformers")
"""Packages whose code has no checksum, because stored work outlives their upgrades."""

_first_seen: dict[str, tuple[object, str]] = {}
"""By the name of an imported module: what identifies this import of it, and its source when it was first read."""


def is_custom_code(name: str) -> bool:
    """Whether a ``module:name`` has a checksum, unlike a name in one of the `LIBRARIES`."""
    return ":" in name and name.partition(":")[0].partition(".")[0] not in LIBRARIES


def checksum_of_code(name: str, *, as_first_seen: bool = False) -> str:
    """Return the SHA-256 of the code that an imported ``module:name`` uses, given the `source_of` its modules."""
    read = partial(source_of, as_first_seen=as_first_seen)
    named = _reference(name)
    module = sys.modules[named.module]
    is_own = _own_modules(named.module)
    value = getattr(module, named.name[0])
    if not read(named.module):
        code = NotebookCode(value, module)
        return _digest([*code.texts, *_UsedCode(code.references, is_own=is_own, read=read).texts()])
    # Code keeps its checksum if it moves to another module, from which the named one imports it.
    defined = _definition(value)
    start = defined if defined is not None and is_own(defined.module) and read(defined.module) else named
    used = _UsedCode([start], is_own=is_own, read=read, imported=[named.module])
    return _digest([start.name[0], *used.texts(unnamed=start.module)])


def require_reloaded(name: str) -> None:
    """Raise `InputError` if this process has seen an edit of some code, and has not imported it again since."""
    may_be_patched = "IPython.extensions.autoreload" in sys.modules  # It loads edits without an import.
    if not may_be_patched and checksum_of_code(name, as_first_seen=True) != checksum_of_code(name):
        raise InputError(
            f"{name.partition('(')[0]} was edited after this process imported it; reload the edited modules with "
            "importlib.reload, or restart Python"
        )


def warn_of_unseen_changes(name: str) -> None:
    """Log the limits of the checksum, where work is kept that custom code may have made in the caller's process."""
    logger.warning(
        f"note: stored work of {name} is kept, but edits that were not reloaded and changes to a notebook's objects "
        "may not be noticed; after such a change, choose another --out, or --name for features"
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class CodeFiles:
    """Some custom code, and the modules that count as a part of it, wherever another machine has installed them."""

    start: Reference
    modules: frozenset[str]

    @classmethod
    def of(cls, name: str) -> "CodeFiles":
        """Find the modules of ``module:name``, without running it."""
        start = _reference(name)
        used = _UsedCode([start], is_own=_own_modules(start.module), read=source_of)
        return cls(start=start, modules=frozenset(used.modules))

    def checksum(self) -> str:
        """Return the SHA-256 of the code on this machine; empty if it is missing."""
        texts = _UsedCode([self.start], is_own=self.modules.__contains__, read=source_of).texts()
        return _digest(texts) if source_of(self.start.module) else ""


def _definition(value: object) -> Reference | None:
    """Return where a function or a class is defined, if that is at the top level of a module."""
    if not (inspect.isfunction(value) or inspect.isclass(value)):
        return None
    is_there = getattr(sys.modules.get(value.__module__), value.__name__, None) is value
    return Reference(value.__module__, (value.__name__,)) if is_there else None


class _UsedCode:
    """The statements that some names depend on, in all modules of the user."""

    def __init__(
        self,
        references: Iterable[Reference],
        *,
        is_own: Callable[[str], bool],
        read: Callable[[str], str],
        imported: Iterable[str] = (),
    ) -> None:
        self.modules: dict[str, tuple[Statement, ...]] = {}
        """The user's modules that are imported on the way, with all their statements."""
        self._is_own, self._read = is_own, read
        self._used = defaultdict[str, set[int]](set)
        self._followed, self._waiting = set[Reference](), list(references)
        for module in filter(is_own, imported):
            self._statements(module)
        while self._waiting:
            self._follow(self._waiting.pop())
            if not self._waiting:
                self._use_changes_of_other_modules()

    def texts(self, *, unnamed: str = "") -> list[str]:
        """Return the text of what is used of each module. It begins with the module's name, except for one."""
        texts = []
        for module, positions in self._used.items():
            used = [self.modules[module][at] for at in sorted(positions)]
            movable = sorted(each.text for each in used if each.is_movable)
            in_order = [each.text for each in used if not each.is_movable]
            texts.append("\n".join(["" if module == unnamed else module, *movable, *in_order]))
        return sorted(texts)

    def _statements(self, module: str) -> tuple[Statement, ...]:
        if module not in self.modules:
            package = module if _is_package(module) else module.rpartition(".")[0]
            self.modules[module] = statements_of(self._read(module), package=package, is_script=module == "__main__")
            # An import can register something without being used. Reading all of an installed package takes too long.
            if is_user_file(_file_of(module)):
                for reference in (each for one in self.modules[module] if one.target for each in one.imports):
                    for imported in filter(self._is_own, (reference.module, *self._submodule(reference))):
                        self._statements(imported)
        return self.modules[module]

    def _submodule(self, reference: Reference) -> list[str]:
        """Return the module that a name in a package of the user stands for, if there is one."""
        if not (reference.name and self._is_own(reference.module) and _is_package(reference.module)):
            return []
        return list(filter(self._is_own, [f"{reference.module}.{reference.name[0]}"]))

    def _follow(self, reference: Reference) -> None:
        module, name = reference.module, reference.name
        if reference in self._followed or not self._is_own(module):
            return
        self._followed.add(reference)
        self._waiting += [Reference(submodule, name[1:]) for submodule in self._submodule(reference)]
        for at, statement in enumerate(self._statements(module)):
            if not name or name[0] in statement.binds | statement.changes or ALL_NAMES in statement.binds:
                self._use(module, at, name)

    def _use(self, module: str, at: int, name: DottedName = ()) -> None:
        """Count a statement. Of an import, only the ``name`` that is read is followed, with its attributes."""
        statement = self.modules[module][at]
        self._used[module].add(at)
        references = [Reference(module, read) for read in statement.reads]
        if statement.target is not None and ALL_NAMES in statement.binds:
            references.append(Reference(statement.target.module, name))
        elif statement.target is not None and name[1:]:
            references.append(Reference(statement.target.module, (*statement.target.name, *name[1:])))
        else:
            references += statement.imports
        self._waiting += references

    def _use_changes_of_other_modules(self) -> None:
        """Count the statements that change or call an object which they have imported from a used module."""
        for module, statements in list(self.modules.items()):
            shared = {
                name
                for statement in statements
                if statement.target and any(f"{used}.".startswith(f"{statement.target.module}.") for used in self._used)
                for name in statement.binds
            }
            for at, statement in enumerate(statements):
                if shared & (statement.changes | statement.decorators) and at not in self._used.get(module, ()):
                    self._use(module, at)


def _reference(name: str) -> Reference:
    module, _, attribute = name.partition("(")[0].partition(":")
    return Reference(module, (attribute,))


def _digest(texts: Iterable[str]) -> str:
    return sha256("\0".join(texts).encode(errors="backslashreplace")).hexdigest()


def _own_modules(first: str) -> Callable[[str], bool]:
    """Return a test of whether a module belongs to the custom code that begins in the module ``first``."""

    @cache
    def is_own(module: str) -> bool:
        package = module.rpartition(".")[0]
        if module == first:
            return True
        if package:  # It comes first, because finding a module in it imports it.
            return is_own(package) and _spec_of(module) is not None
        if module == first.partition(".")[0]:
            return True
        spec = None if module in ("__main__", "gblend") else _spec_of(module)
        paths = [] if spec is None else [spec.origin] if spec.has_location else spec.submodule_search_locations
        return any(is_user_file(str(path)) for path in paths or ())

    return is_own


def _spec_of(module: str) -> ModuleSpec | None:
    try:
        return importlib.util.find_spec(module)
    except (ImportError, ValueError):
        return None


def _is_package(module: str) -> bool:
    return (spec := _spec_of(module)) is not None and spec.submodule_search_locations is not None


def _file_of(module: str) -> str:
    """Return the file of a module, or its name if it has none."""
    return getattr(sys.modules.get(module), "__file__", None) or getattr(_spec_of(module), "origin", None) or module


def source_of(module_name: str, *, as_first_seen: bool = False) -> str:
    """Return a module's source as a new worker would import it, or as in `_first_seen`; empty if it has none."""
    module = sys.modules.get(module_name)
    file = _file_of(module_name)
    try:
        if module is not None:
            source = inspect.getsource(module)
        else:
            source = importlib.util.decode_source(Path(file).read_bytes()) if file.endswith(".py") else ""
        ast.parse(source)
    except (OSError, TypeError, SyntaxError, UnicodeDecodeError):
        source = ""
    if module is not None:
        this_import = getattr(module, "__spec__", None) or module  # A reload gives the module another spec.
        if module_name not in _first_seen or _first_seen[module_name][0] is not this_import:
            _first_seen[module_name] = this_import, source
    return _first_seen[module_name][1] if as_first_seen and module is not None else source
