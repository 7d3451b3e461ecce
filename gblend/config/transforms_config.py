"""Custom transforms of training windows, by name. `gblend.data.transforms` applies them."""

import ast
import inspect
import sys
from collections.abc import Callable
from dataclasses import dataclass, field, is_dataclass
from functools import cache
from typing import Any

from gblend.config.custom_code import (
    MOVE_TO_MODULE,
    format_call,
    import_callable,
    is_user_file,
    name_of,
    parse_keywords,
)
from gblend.config.signatures import signature_of
from gblend.errors import InputError
from gblend.schemas.checks import require
from gblend.schemas.features import STORED_MODALITIES

SECTION = "input.transforms"

LIBRARIES = ("torch.", "torchvision.", "torchaudio.")


@dataclass(frozen=True, kw_only=True, slots=True)
class TransformsConfig:
    """Transforms of training windows, as ``module:name`` or ``module:Class(argument=value)``; in Python also objects.

    Each transform gets one window before its standardization, and returns a tensor of the same shape and type.
    """

    rgb: str | None = None
    """Gets uint8 (time, 3, height, width), such as ``torchvision.transforms.v2:RandAugment``."""
    flow: str | None = None
    """Gets float32 (time, 2, height, width), in pixels, and the same random numbers as the transform of rgb."""
    logmel: str | None = None
    """Gets float32 (1, mel, time), such as ``torchaudio.transforms:TimeMasking(time_mask_param=20)``."""
    waveform: str | None = None
    """Gets float32 (1, samples)."""
    other: dict[str, str] = field(default_factory=dict, hash=False)
    """The name of an added modality, then its transform, which gets float32 (channels, ...)."""

    def __post_init__(self) -> None:
        for name in (*STORED_MODALITIES, "other"):
            object.__setattr__(self, name, name_transforms(getattr(self, name), f"{SECTION}.{name}"))
        for modality, name in self.names().items():
            require(":" in name, f"{SECTION}.{modality}", "module:name or module:Class(argument=value)", repr(name))

    def names(self) -> dict[str, str]:
        """Return the transform of each modality that has one."""
        known = {modality: getattr(self, modality) for modality in STORED_MODALITIES}
        return {modality: name for modality, name in (known | self.other).items() if name is not None}

    def custom_code(self) -> dict[str, str]:
        """Return the transforms that are the user's own code, by setting and without their arguments."""
        own = {modality: name for modality, name in self.names().items() if not name.startswith(LIBRARIES)}
        return {f"{SECTION}.{modality}": name.partition("(")[0] for modality, name in own.items()}


class _Variable(str):
    """The name of a variable that held a transform when it was configured.

    Other processes get only the name.
    """

    held: object
    module_spec: object
    """The ``__spec__`` of its module then. A reload makes another one, and new objects for all variables."""

    def __reduce__(self) -> tuple[type, tuple[str]]:
        return str, (str(self),)

    def __deepcopy__(self, _memo: object) -> "_Variable":
        return self


def import_transform(setting: str, name: str) -> Callable[..., Any]:
    """Import a transform. A class is instantiated."""
    path, parenthesis, arguments = name.partition("(")
    transform = import_callable(setting, path, purpose="a tensor")
    if isinstance(name, _Variable) and transform is not name.held and _module_spec(name) is name.module_spec:
        raise InputError(
            f"{setting}: {name} no longer holds the {type(name.held).__name__} that the configuration got; give each "
            "transform a variable of its own, or train before you assign the next one"
        )
    if not (parenthesis or inspect.isclass(transform)):
        return transform
    try:
        return _instance(transform, arguments or ")")
    except (SyntaxError, TypeError, ValueError) as error:
        raise InputError(f"{setting}: cannot create {name}: {error}; the form is module:Class(field=0.5)") from error


def _module_spec(name: str) -> object:
    return getattr(sys.modules[name.partition(":")[0]], "__spec__", None)


@cache
def _instance(kind: Any, arguments: str) -> Any:
    return kind(**parse_keywords(arguments))


def name_transforms(value: Any, setting: str) -> Any:
    """Replace a transform, or each one in a dictionary, by a name from which any process can make it again."""
    if isinstance(value, dict):
        return {key: name_transforms(each, setting) for key, each in value.items()}
    if not callable(value):
        return value
    if inspect.isclass(value) or inspect.isfunction(value) or is_dataclass(value):
        return name_of(value, setting=setting)
    if name := _constructor_call(value, setting):
        return name
    if variable := _Variable(_variable_of(value)):
        variable.held, variable.module_spec = value, _module_spec(variable)
        return variable
    kind = type(value)
    raise InputError(
        f"{setting}: workers cannot recreate this {kind.__name__}; if its arguments are literals, give the text "
        f"'{_class_path(kind)}(argument=value)'; otherwise {MOVE_TO_MODULE}"
    )


def _class_path(kind: type) -> str:
    # Libraries move their private modules between versions.
    module = kind.__module__.partition("._")[0] if kind.__module__.startswith(LIBRARIES) else kind.__module__
    return f"{module}:{kind.__qualname__}"


def _constructor_call(transform: object, setting: str) -> str:
    """Return a constructor call with a transform's attributes as arguments; empty unless the call reproduces them."""
    kind, attributes = type(transform), getattr(transform, "__dict__", {})
    try:
        arguments = {
            name: ast.literal_eval(repr(attributes[name]))
            for name, parameter in signature_of(kind).parameters.items()
            if name in attributes and repr(attributes[name]) != repr(parameter.default)
        }
        name = format_call(_class_path(kind), arguments)
        return name if repr(vars(import_transform(setting, name))) == repr(attributes) else ""
    except (SyntaxError, TypeError, ValueError):
        return ""


def _variable_of(transform: object) -> str:
    """Return the name of a user's global variable that holds a transform, preferably outside the running script."""
    names = [
        f"{name}:{variable}"
        for name, module in list(sys.modules.items())
        for variable, value in list(getattr(module, "__dict__", {}).items())
        if value is transform and is_user_file(vars(module).get("__file__") or "")
    ]
    return min(names, key=lambda name: (name.startswith("__"), name), default="")
