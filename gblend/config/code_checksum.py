"""A checksum of custom code, which shows whether it has changed since a dataset or a run was made with it."""

import ast
import inspect
import sys
from hashlib import sha256


def checksum_of_code(path: str) -> str:
    """Return the SHA-256 of your own code that a setting names as ``module:callable``; empty if it has no source.

    It covers what the callable uses of its own module, without comments. Other changes of the module do not count.
    """
    module_name, _, name = path.partition(":")
    name = name.partition("(")[0]
    function = getattr(sys.modules[module_name], name)
    if (inspect.isfunction(function) or inspect.isclass(function)) and function.__qualname__.isidentifier():
        module_name, name = function.__module__, function.__name__  # It may come from another module.
    try:
        source = inspect.getsource(sys.modules[module_name])
        statements = ast.parse(source).body
    except (KeyError, OSError, TypeError, SyntaxError):
        return ""
    defined = [_defined_names(statement) for statement in statements]
    used, found = set[int](), {name}
    while found:
        new = {at for at, names in enumerate(defined) if names & found} - used
        used |= new
        found = {node.id for at in new for node in ast.walk(statements[at]) if isinstance(node, ast.Name)}
    texts = _TextOfFormats(source)
    code = "\n".join(ast.unparse(texts.visit(statements[at])) for at in sorted(used))
    return sha256(code.encode()).hexdigest() if code else ""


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
