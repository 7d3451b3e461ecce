"""The checksums of custom code in releases up to 0.7.0, by which the work that they stored is recognized.

They miss some edits. Do not correct that: any other result would refuse stored work whose code is unchanged.
"""

import ast
import copy
import importlib.util
import inspect
import sys
from collections.abc import Iterator
from hashlib import sha256
from types import CodeType

from gblend.config.code_checksum import source_of
from gblend.config.custom_code import is_user_file

_CodePart = tuple[str, str | None]
"""A module and a name in it. None stands for the whole module."""


def former_checksum_in_datasets(path: str) -> str:
    """Return the SHA-256 of what an imported ``module:callable`` uses of its own module; empty if it has no source."""
    module_name, name = _definition(path)
    source = source_of(module_name)
    return _checksum([_as_text(statement, source) for statement in _used_statements(source, {name})])


def former_checksum_in_runs(path: str) -> str:
    """Return 12 digits of the same, and 12 for what it imports, or for its bytecode if it has no source."""
    first, name = _definition(path)
    if source_of(first):
        texts = _texts_of(_reached_from(first, name) - {(first, name)})
    else:
        texts = list(_bytecode(getattr(sys.modules[first], name), first, set()))
    return former_checksum_in_datasets(path)[:12] + _checksum(texts)[:12]


def _reached_from(first: str, name: str) -> set[_CodePart]:
    waiting: list[_CodePart] = [(first, name)]
    seen = set(waiting)
    while waiting:
        module_name, wanted = waiting.pop()
        for statement in _used_statements(source_of(module_name), None if wanted is None else {wanted}):
            new = {each for each in _imports(statement, module_name) if _is_own(each[0], first)} - seen
            seen |= new
            waiting += new
    return seen


def _texts_of(parts: set[_CodePart]) -> list[str]:
    texts = set[str]()
    for module_name, wanted in parts:
        source = source_of(module_name)
        statements = _used_statements(source, None if wanted is None else {wanted})
        texts |= {f"{module_name}: {_as_text(statement, source)}" for statement in statements}
    return sorted(texts)


def _checksum(texts: list[str]) -> str:
    return sha256("\n".join(texts).encode()).hexdigest() if texts else ""


def _definition(path: str) -> tuple[str, str]:
    """Return the module that defines an imported callable, and its name there."""
    module_name, _, name = path.partition(":")
    name = name.partition("(")[0]
    function = getattr(sys.modules[module_name], name)
    if (inspect.isfunction(function) or inspect.isclass(function)) and function.__qualname__.isidentifier():
        return function.__module__, function.__name__
    return module_name, name


def _file_of(module_name: str) -> str:
    """Return the source file of a module; empty if there is no such module."""
    try:
        spec = importlib.util.find_spec(module_name)
    except (ImportError, ValueError):
        return ""
    return spec.origin if spec is not None and spec.origin and spec.origin.endswith(".py") else ""


def _is_own(module_name: str, first: str) -> bool:
    # The package comes first, because finding a module in it would import it.
    package = module_name.partition(".")[0]
    if package != first.partition(".")[0] and (file := _file_of(package)) and not is_user_file(file):
        return False
    return bool(_file_of(module_name))


def _imports(statement: ast.stmt, module_name: str) -> Iterator[tuple[str, str | None]]:
    """Yield the modules and names that a statement may import. None stands for a whole module."""
    package = module_name if _file_of(module_name).endswith("__init__.py") else module_name.rpartition(".")[0]
    for node in ast.walk(statement):
        if isinstance(node, ast.Import):
            yield from ((alias.name, None) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and (package or not node.level):
            source = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            for alias in node.names:
                yield source, None if alias.name == "*" else alias.name
                yield f"{source}.{alias.name}", None


def _used_statements(source: str, names: set[str] | None) -> list[ast.stmt]:
    """Return the statements of a module that define some names, and all that they use. None stands for all names."""
    statements = ast.parse(source).body
    if names is None:
        return statements
    defined = [_defined_names(statement) for statement in statements]
    used, found = set[int](), names
    while found:
        new = {at for at, of_statement in enumerate(defined) if of_statement & found} - used
        used |= new
        found = {node.id for at in new for node in ast.walk(statements[at]) if isinstance(node, ast.Name)}
    return [statements[at] for at in sorted(used)]


def _bytecode(value: object, module_name: str, seen: set[int]) -> Iterator[str]:
    """Yield texts that identify a constant, or a class or function of a module with the globals that it uses."""
    if isinstance(value, str | int | float | None):
        yield repr(value)
    elif isinstance(value, frozenset | set):
        yield from sorted(text for item in value for text in _bytecode(item, module_name, seen))
    elif isinstance(value, tuple):
        yield from (text for item in value for text in _bytecode(item, module_name, seen))
    elif isinstance(value, list | dict):
        if id(value) not in seen:
            seen.add(id(value))
            yield from _bytecode(tuple(value.items() if isinstance(value, dict) else value), module_name, seen)
    elif isinstance(value, CodeType):
        yield f"{value.co_code.hex()} {value.co_names}"
        used = tuple(vars(sys.modules[module_name]).get(name) for name in value.co_names)
        yield from _bytecode((value.co_consts, used), module_name, seen)
    elif isinstance(value, staticmethod | classmethod | property):
        yield from _bytecode(value.fget if isinstance(value, property) else value.__func__, module_name, seen)
    elif getattr(value, "__module__", None) == module_name and id(value) not in seen:
        seen.add(id(value))
        if inspect.isfunction(value):
            yield from _bytecode((value.__code__, value.__defaults__, value.__kwdefaults__), module_name, seen)
        elif inspect.isclass(value):
            members = tuple(each for name, each in vars(value).items() if not name.startswith("__") or callable(each))
            yield from _bytecode((value.__bases__, members), module_name, seen)


def _as_text(statement: ast.stmt, source: str) -> str:
    return ast.unparse(_TextOfFormats(source).visit(copy.deepcopy(statement)))


class _TextOfFormats(ast.NodeTransformer):
    """Replaces formatted strings by their source text, because Python 3.12 writes them in another way than 3.11."""

    def __init__(self, source: str) -> None:
        self.source = source

    def visit_JoinedStr(self, node: ast.JoinedStr) -> ast.Constant:
        return ast.Constant(ast.get_source_segment(self.source, node))


def _defined_names(statement: ast.stmt) -> set[str]:
    """Return the names that a statement of a module defines."""
    if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return {statement.name}
    names = set[str]()
    for node in ast.walk(statement):
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            names.add(node.id)
        elif isinstance(node, ast.FunctionDef | ast.ClassDef):
            names.add(node.name)
        elif isinstance(node, ast.alias):
            names.add((node.asname or node.name).partition(".")[0])
    return names
