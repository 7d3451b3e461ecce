"""The top-level statements of a module: which names each of them binds, may change, reads and imports.

Nothing runs here, so a change is recognized by its form:

    X[0] = 1, X.a += 1, del X[0]     an item or an attribute of X
    X.update(a=1)                    a method of a variable, whether its result is used or not
    fill(X), torch.manual_seed(1)    a call whose result is dropped: its arguments, and the imported name that is called
    row = X[0]; row[1] = 2           any of these, through another variable
    set_up(), @register              any of these, in a function of the module

A running script also calls imported code to do its work, as in ``gblend.fit(...)``, so there that is no change.
"""

import ast
import builtins
import importlib.util
from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache

DottedName = tuple[str, ...]
"""A name with its attributes: ``("np", "linalg", "norm")``."""

ALL_NAMES = "*"
"""What ``from module import *`` binds."""

_FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)
_DEFINITIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
_COMPREHENSIONS = (ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)


@dataclass(frozen=True, slots=True)
class Reference:
    """A name in a module. The empty name stands for the whole module."""

    module: str
    name: DottedName = ()


@dataclass(frozen=True, kw_only=True, slots=True)
class Statement:
    """A statement at the top level of a module. An import of several names counts as one statement for each."""

    text: str
    """Its source, without comments, docstrings and layout."""
    binds: frozenset[str]
    changes: frozenset[str]
    """Names whose objects it may change."""
    decorators: frozenset[str]
    """The first names of its decorators."""
    reads: frozenset[DottedName]
    """The globals that it reads, also in the bodies of functions."""
    imports: frozenset[Reference]
    """What it imports, also in the bodies of functions."""
    target: Reference | None
    """If it is an import: what the name that it binds stands for."""
    is_movable: bool
    """Whether it means the same at any place in the module."""


@lru_cache(maxsize=256)
def statements_of(source: str, *, package: str, is_script: bool) -> tuple[Statement, ...]:
    r"""Analyze the source of a module. Its relative imports begin in ``package``.

    >>> statements = statements_of("W = [1]\nW[0] = K.a  # Why.", package="", is_script=False)
    >>> [(each.text, *each.binds, sorted(each.changes), sorted(each.reads)) for each in statements]
    [('W = [1]', 'W', [], []), ('W[0] = K.a', ['W'], [('K', 'a'), ('W',)])]
    """
    nodes = list(_executed(_WithoutLayout().visit(ast.parse(source)).body, is_script=is_script))
    changes = _Changes(nodes, is_script=is_script)
    bound = [name for node in nodes for name in _bound_names([node])]
    statements = []
    for node in nodes:
        binds, imports = _bound_names([node]), frozenset(_imports(node, package))
        is_import = isinstance(node, ast.Import | ast.ImportFrom)
        target = next(iter(imports), None) if is_import else None
        if isinstance(node, ast.Import) and node.names[0].asname is None:
            target = Reference(next(iter(binds)))  # `import a.b` binds a.
        is_only_binding = ALL_NAMES not in binds and all(bound.count(name) == 1 for name in binds)
        statements.append(
            Statement(
                text=ast.unparse(node),
                binds=frozenset(binds),
                changes=frozenset(changes.of([node])),
                decorators=frozenset(map(_first_name, _called_by(node))),
                reads=frozenset(_global_reads(node, frozenset())),
                imports=imports,
                target=target,
                is_movable=is_only_binding and (is_import or _is_plain_function(node)),
            )
        )
    return tuple(statements)


class _WithoutLayout(ast.NodeTransformer):
    """Removes docstrings, and gives formatted strings a form that all versions of Python write alike."""

    def visit_Expr(self, node: ast.Expr) -> ast.AST | None:
        return None if isinstance(node.value, ast.Constant) else self.generic_visit(node)

    def visit_JoinedStr(self, node: ast.JoinedStr) -> ast.AST:
        parts = [self.visit(each) for each in node.values if not (isinstance(each, ast.Constant) and not each.value)]
        return ast.Tuple([ast.Constant("f-string"), *parts], ast.Load())

    def visit_FormattedValue(self, node: ast.FormattedValue) -> ast.AST:
        spec = self.visit(node.format_spec or ast.Constant(None))
        return ast.Tuple([self.visit(node.value), ast.Constant(node.conversion), spec], ast.Load())

    def visit_TemplateStr(self, node: ast.AST) -> ast.AST:
        return node  # `ast.unparse` accepts no tuple as the format of a t-string (Python 3.14).


def _executed(nodes: Iterable[ast.stmt], *, is_script: bool) -> Iterator[ast.stmt]:
    """Yield the statements that run, of which ``if __name__ == "__main__"`` chooses some."""
    for node in nodes:
        if isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'":
            yield from _executed(node.body if is_script else node.orelse, is_script=is_script)
        elif isinstance(node, ast.Import):
            yield from (ast.Import([alias]) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (ast.ImportFrom(node.module, [alias], node.level) for alias in node.names)
        else:
            yield node


def _is_plain_function(node: ast.stmt) -> bool:
    """Whether a statement defines a function, and computes neither decorators nor defaults."""
    if not isinstance(node, ast.FunctionDef) or node.decorator_list:
        return False
    return all(isinstance(each, ast.Constant | None) for each in (*node.args.defaults, *node.args.kw_defaults))


def _imports(statement: ast.stmt, package: str) -> Iterator[Reference]:
    for node in ast.walk(statement):
        if isinstance(node, ast.Import):
            yield from (Reference(alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.level <= len(package.split(".") if package else ()):
            module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            yield from (Reference(module, () if alias.name == ALL_NAMES else (alias.name,)) for alias in node.names)


def _walk(nodes: Iterable[ast.AST], *, skips: tuple[type, ...]) -> Iterator[ast.AST]:
    """Yield some nodes and all below them, except for what lies inside the nodes of some types."""
    for node in nodes:
        yield node
        if not isinstance(node, skips):
            yield from _walk(ast.iter_child_nodes(node), skips=skips)


def _bound_names(nodes: Iterable[ast.AST]) -> set[str]:
    """Return the names that some statements bind in their own scope."""
    names = set[str]()
    for node in _walk(nodes, skips=(*_FUNCTIONS, ast.ClassDef, ast.comprehension)):
        if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load):
            names.add(node.id)
        elif isinstance(node, _DEFINITIONS):
            names.add(node.name)
        elif isinstance(node, ast.alias):
            names.add((node.asname or node.name).partition(".")[0])
    return names


def _local_names(function: ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda) -> set[str]:
    parameters = {node.arg for node in ast.iter_child_nodes(function.args) if isinstance(node, ast.arg)}
    body = function.body if isinstance(function.body, list) else [function.body]
    declared = {name for node in ast.walk(function) if isinstance(node, ast.Global) for name in node.names}
    return (parameters | _bound_names(body)) - declared


def _global_reads(node: ast.AST, local: frozenset[str]) -> Iterator[DottedName]:
    """Yield the globals that a node reads, given the ``local`` names around it."""
    if isinstance(node, ast.Name | ast.Attribute) and isinstance(node.ctx, ast.Load) and (name := _dotted_name(node)):
        if name[0] not in local:
            yield name
        return
    inside, outside = local, list(ast.iter_child_nodes(node))
    if isinstance(node, _FUNCTIONS):
        inside, outside = local | _local_names(node), [node.args, *_decorators(node)]
    elif isinstance(node, _COMPREHENSIONS):
        inside, outside = local | _bound_names(each.target for each in node.generators), [node.generators[0].iter]
    for child in outside:
        yield from _global_reads(child, local)
    for child in ast.iter_child_nodes(node):
        if child not in outside:
            yield from _global_reads(child, inside)


def _dotted_name(node: ast.AST) -> DottedName:
    """Return the parts of ``a.b.c``; nothing for any other expression."""
    if isinstance(node, ast.Attribute):
        return (*owner, node.attr) if (owner := _dotted_name(node.value)) else ()
    return (node.id,) if isinstance(node, ast.Name) else ()


def _first_name(node: ast.AST | None) -> str:
    """Return the ``a`` of ``a.b[0].c``; empty for any other expression."""
    while isinstance(node, ast.Attribute | ast.Subscript):
        node = node.value
    return node.id if isinstance(node, ast.Name) else ""


def _decorators(node: ast.AST) -> list[ast.expr]:
    return node.decorator_list if isinstance(node, _DEFINITIONS) else []


def _called_by(node: ast.AST) -> list[ast.expr]:
    """Return the function of a call, or those of the decorators of a definition."""
    calls = [node] if isinstance(node, ast.Call) else _decorators(node)
    return [each.func if isinstance(each, ast.Call) else each for each in calls]


class _Changes:
    """Tells which objects the statements of a module may change, by the forms at the top of this file."""

    def __init__(self, statements: list[ast.stmt], *, is_script: bool) -> None:
        top_level = list(_walk(statements, skips=_DEFINITIONS))
        self._is_script = is_script
        self._imported = _bound_names(node for node in top_level if isinstance(node, ast.alias))
        self._definitions = {node.name: node for node in top_level if isinstance(node, _DEFINITIONS)}
        assignments = [node for node in statements if isinstance(node, ast.Assign | ast.AnnAssign)]
        literals = [node for node in assignments if isinstance(node.value, ast.Constant)]
        self._immutable = _bound_names(literals) - _bound_names(node for node in statements if node not in literals)
        self._aliased = defaultdict[str, set[str]](set)
        for node in _walk(statements, skips=()):
            if isinstance(node, ast.Assign | ast.AnnAssign):
                for name in _bound_names(node.targets if isinstance(node, ast.Assign) else [node.target]):
                    self._aliased[name].add(_first_name(node.value))
            elif isinstance(node, ast.For):
                names = {each.id for each in ast.walk(node.iter) if isinstance(each, ast.Name)}
                owners = names - self._imported - vars(builtins).keys()
                for name in _bound_names([node.target]):
                    self._aliased[name] |= owners

    def of(self, nodes: Iterable[ast.AST], callers: frozenset[str] = frozenset()) -> set[str]:
        """Return the names whose objects some statements may change. ``callers`` are the functions around them."""
        names = set[str]()
        for node in _walk(nodes, skips=() if callers else _FUNCTIONS):
            if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
                names.add(_first_name(node))
            elif isinstance(node, ast.AugAssign):
                names.add(_first_name(node.target))
            elif isinstance(node, ast.Global):
                names.update(node.names)
            elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
                names |= self._of_dropped_call(node.value)
            for called in _called_by(node):
                names |= self._of_calling(called, callers)
        while new := {owner for name in names for owner in self._aliased[name]} - names:
            names |= new
        return names - {""}

    def _of_calling(self, called: ast.expr, callers: frozenset[str]) -> set[str]:
        name = _first_name(called)
        if isinstance(called, ast.Attribute):
            return {name} - self._imported - self._immutable
        function = self._definitions.get(name)
        if not isinstance(function, ast.FunctionDef) or name in callers:
            return set()
        return self.of(function.body, callers | {name}) - _local_names(function)

    def _of_dropped_call(self, call: ast.Call) -> set[str]:
        called = _first_name(call.func)
        arguments = [_first_name(each) for each in (*call.args, *(keyword.value for keyword in call.keywords))]
        if called == "print":
            return set()
        if called == "setattr":
            return set(arguments[:1])
        names = {*arguments} - self._definitions.keys() - self._immutable
        return names - self._imported if self._is_script else names | ({called} & self._imported)
