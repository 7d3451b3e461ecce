"""Custom code without a source file, as in a notebook. It is known by its bytecode and by the values that it uses."""

import dis
import inspect
from dataclasses import fields, is_dataclass
from enum import Enum
from functools import partial
from hashlib import sha256
from pathlib import PurePath
from types import CodeType, FunctionType, ModuleType, SimpleNamespace

import numpy as np

from gblend.config.code_statements import Reference

DEFERRED_ANNOTATIONS = "__annotate_func__"
"""In a class of Python 3.14. Its closure has the whole namespace of the class, with caches and the line number."""


class NotebookCode:
    """Describes an object of a module without source, with all that it uses there."""

    def __init__(self, value: object, module: ModuleType) -> None:
        self.texts: list[str] = []
        self.references: set[Reference] = set()
        """What it uses of other modules."""
        self._module = module
        self._seen: dict[int, object] = {}  # It holds the objects, so that no other one gets their id.
        self._add(value)

    def _add(self, value: object) -> None:
        if isinstance(value, str | bytes | int | float | complex | range | PurePath | Enum | None):
            self.texts.append(repr(value))
        elif isinstance(value, tuple):
            self.texts.append(f"{len(value)} items")
            for item in value:
                self._add(item)
        elif isinstance(value, set | frozenset):
            self._add(tuple(sorted(value, key=repr)))
        elif isinstance(value, np.ndarray | np.generic):
            self._add(value.tolist() if value.dtype.hasobject else sha256(value.tobytes()).digest())
            self._add((value.shape, str(value.dtype)))
        elif _is_torch(value, "Tensor"):
            self._add(value.detach().cpu().to_dense().double().numpy())  # pyright: ignore[reportAttributeAccessIssue]
        elif id(value) not in self._seen:
            self._seen[id(value)] = value
            self._add(self._contents(value))

    def _contents(self, value: object) -> object:
        if isinstance(value, list | dict):
            return tuple(value.items() if isinstance(value, dict) else value)
        if isinstance(value, CodeType):
            return value.co_code, value.co_names, value.co_consts, self._globals_of(value)
        if isinstance(value, staticmethod | classmethod | property):
            return value.fget if isinstance(value, property) else value.__func__
        if isinstance(value, partial):
            return value.func, value.args, value.keywords
        if isinstance(value, ModuleType):
            return value.__name__
        if hasattr(value, "__wrapped__") and not inspect.isclass(value):
            return inspect.unwrap(value), self._of_function(value)  # pyright: ignore[reportArgumentType]
        if inspect.isclass(value) or inspect.isroutine(value):
            return self._of_definition(value)
        return type(value), self._attributes(value)

    def _of_definition(self, value: object) -> object:
        module, name = getattr(value, "__module__", None), getattr(value, "__qualname__", "")
        if inspect.ismethod(value):
            return value.__func__, value.__self__
        if module != self._module.__name__:
            self.references.add(Reference(module or "builtins", tuple(name.split("."))))
            return name  # Libraries move their private modules between versions.
        if inspect.isclass(value):
            members = {key: each for key, each in vars(value).items() if not key.startswith("__") or callable(each)}
            members.pop(DEFERRED_ANNOTATIONS, None)
            return value.__bases__, members
        return self._of_function(value)

    def _of_function(self, value: object) -> object:
        if not isinstance(value, FunctionType) or value.__globals__ is not vars(self._module):
            return None
        closure = tuple(cell.cell_contents for cell in value.__closure__ or ())
        return value.__code__, value.__defaults__, value.__kwdefaults__, closure

    def _attributes(self, value: object) -> object:
        """Return the state of an instance. That of other libraries' objects, such as loggers, changes by itself."""
        if is_dataclass(value):
            return {item.name: getattr(value, item.name, None) for item in fields(value)}
        is_own = type(value).__module__ == self._module.__name__
        if is_own or isinstance(value, SimpleNamespace) or _is_torch(value, "Module"):
            return {name: each for name, each in getattr(value, "__dict__", {}).items() if name != "training"}
        return None

    def _globals_of(self, code: CodeType) -> tuple[object, ...]:
        instructions = list(dis.get_instructions(code))
        values = [vars(self._module).get(each.argval) for each in instructions if each.opname == "LOAD_GLOBAL"]
        modules = [each.argval for each in instructions if each.opname == "IMPORT_NAME" and each.argval]
        modules += [value.__name__ for value in values if isinstance(value, ModuleType)]
        self.references |= {Reference(module, (name,)) for module in modules for name in code.co_names}
        return tuple(values)


def _is_torch(value: object, class_name: str) -> bool:
    """Whether a value is an instance of a class of PyTorch, which the settings must not import."""
    return any(kind.__name__ == class_name and kind.__module__.startswith("torch") for kind in type(value).__mro__)
