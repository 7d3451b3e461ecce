"""Methods by name: the built-in ones, ``uni:<modality>``, and custom ones as ``module:Class``."""

import difflib
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, is_dataclass
from hashlib import sha256

from gblend.config.custom_code import import_instance, name_of
from gblend.errors import InputError
from gblend.methods import baselines, gradient_blending
from gblend.methods.average import Average
from gblend.methods.base import UNIMODAL_PREFIX, Method, Unimodal
from gblend.methods.i2m2 import I2m2
from gblend.methods.linear import Linear
from gblend.methods.mmpareto import MMParetoMethod
from gblend.methods.ogm_ge import OgmGeMethod
from gblend.methods.own_settings import is_custom, join_settings, split_settings
from gblend.methods.umt import Umt
from gblend.methods.uncertainty import Uncertainty
from gblend.schemas.features import STORED_MODALITIES
from gblend.storage.urls import check_url, without_signatures

BUILT_IN: dict[str, Method] = {
    method.name: method
    for method in (
        Linear(),
        baselines.Naive(),
        baselines.Dropout(),
        baselines.EarlyStop(),
        baselines.Pretrain(),
        Umt(),
        OgmGeMethod(),
        I2m2(),
        baselines.Equal(),
        Average(),
        baselines.PretrainEqual(),
        MMParetoMethod(),
        baselines.Detached(),
        baselines.Fixed(),
        Uncertainty(),
        gradient_blending.Tracked(),
        gradient_blending.ProbeFree(),
        gradient_blending.Offline(),
        gradient_blending.Online(),
        baselines.Ensemble(),
        baselines.EnsembleWithNaive(),
    )
}
"""The built-in methods but the unimodal ones, in the order of tables: from the simplest to the most elaborate."""

SYNONYMS = {"gblend-offline": "offline", "gblend-online": "online"}

MAX_SETTINGS_CHARS = 40
"""Longer settings of a variant are left to a legend."""

MethodLike = str | Method | type[Method]
"""A method, its class or its name."""


@dataclass(frozen=True, kw_only=True, slots=True)
class RunSpec:
    """One run: a method and a seed."""

    method: str
    """Name of the method."""
    seed: int
    """Seed of the initial parameters, batches, windows and dropout."""

    @property
    def name(self) -> str:
        """Name of the run directory. A checksum keeps the variants of a method apart.

        >>> RunSpec(method="uni:rgb", seed=3).name, RunSpec(method="lab:Mix(rate=0.5)", seed=0).name
        ('uni-rgb-s3', 'lab-Mix-...-s0')
        """
        name, _, arguments = self.method.partition("(")
        variant = f"-{_checksum(arguments)}" if arguments else ""
        return f"{re.sub('[:+]', '-', name)}{variant}-s{self.seed}"


def _checksum(arguments: str) -> str:
    return sha256(arguments.encode()).hexdigest()[:6]


def find_method(name: str) -> Method:
    """Return the method of this name. A custom one is imported.

    >>> find_method("gblend-online").name, find_method("uni:rgb").is_unimodal
    ('online', True)
    """
    name, _ = split_settings(name)
    if name.startswith(UNIMODAL_PREFIX):
        return Unimodal(name.removeprefix(UNIMODAL_PREFIX))
    if is_custom(name):
        return import_instance("method", name, Method)
    method = BUILT_IN.get(SYNONYMS.get(name, name))
    if method is None:
        allowed = f"allowed: uni:<modality>, {', '.join(BUILT_IN)}, or your own as module:Class"
        raise InputError(f"there is no method {name!r}; {misspelling_hint(name) or allowed}")
    return method


def misspelling_hint(name: str) -> str:
    """Return a hint if a name nearly is that of a method; otherwise it is empty.

    >>> misspelling_hint("onlin"), misspelling_hint("online")
    ("did you mean 'online'?", '')
    """
    name = name.partition("(")[0]
    if name in BUILT_IN or name in SYNONYMS or ":" in name:
        return ""
    if name.lower() in ("gradient-blending", "g-blend", "gblend"):
        return "Gradient-Blending is 'offline' (weights estimated once) or 'online' (again and again)"
    close = difflib.get_close_matches(name, [*all_methods(STORED_MODALITIES), *SYNONYMS], n=1)
    return f"did you mean {close[0]!r}?" if close else ""


def method_name(method: MethodLike) -> str:
    """Return the one name under which runs of a method are stored."""
    if isinstance(method, str):
        method, settings = split_settings(_without_secret(method))
        found = find_method(method)
        # The fields of a dataclass get one spelling. Any other custom method keeps the name that it was imported by.
        keeps_name = is_custom(method) and not ("(" in method and is_dataclass(found))
        return join_settings(method if keeps_name else found.name, settings)
    if isinstance(method, type) and issubclass(method, Method):
        return method._built_in_name or name_of(method, setting="method")
    if not isinstance(method, Method):
        raise InputError(
            f"a method must be a name, or a subclass of gblend.Method or an instance of one; got {method!r}"
        )
    return _without_secret(method.name)


def _without_secret(name: str) -> str:
    """Return a name that has no secret, because it is in logs, tables and files."""
    for url in re.findall(r"\w+://[^\s'\"]*", name):
        check_url(url)
    if without_signatures(name) != name:
        raise InputError(
            f"method {without_signatures(name)}: its name is stored, so it cannot have a signed link; download the "
            "file, give the URL of its bucket, or set the link for all methods with a flag"
        )
    return name


def method_of_row(row: str) -> Method:
    """Return the method of a row of a table, whose name may add what sets its runs apart.

    Finished runs can be compared without the code of their custom method. Such a method, like a row with a name of its
    own, is a plain `Method`, whose label is empty.

    >>> method_of_row("equal (optim.learning_rate 0.01)").label, method_of_row("gone:Mix").label
    ('equal weights', '')
    """
    try:
        return find_method(name_in_row(row))
    except InputError:
        return Method()


def name_in_row(row: str) -> str:
    """Return the name of the method of a row.

    >>> name_in_row("equal (optim.learning_rate 0.01)"), name_in_row("uni:rgb")
    ('equal', 'uni:rgb')
    """
    return row.partition(" (")[0]


def base_name(row: str) -> str:
    """Return the name that all variants of a row's method share.

    >>> base_name("naive(epochs=3)"), base_name("naive (optim.learning_rate 0.01)")
    ('naive', 'naive')
    """
    return name_in_row(row).partition("(")[0]


def modality_of_row(row: str) -> str:
    """Return the modality of a row of a unimodal method; empty for other rows."""
    name = name_in_row(row)
    row = name.partition("(")[0] + row.removeprefix(name)
    return row.removeprefix(UNIMODAL_PREFIX) if row.startswith(UNIMODAL_PREFIX) else ""


def short_name(row: str) -> str:
    """Return the name of a row, in which long settings give way to the checksum that its run directories have.

    >>> short_name("naive(epochs=3)"), short_name("naive(epochs=3,optim.learning_rate=0.1,optim.name='sgd')")
    ('naive(epochs=3)', 'naive #...')
    """
    settings = row.partition("(")[2]
    return row if len(settings) <= MAX_SETTINGS_CHARS else f"{base_name(row)} #{_checksum(settings)}"


def variant_legend(rows: Iterable[str]) -> list[str]:
    """Return a line for each row that `short_name` abbreviates."""
    return [f"{short_name(row).rpartition(' ')[2]} is {row}" for row in rows if short_name(row) != row]


def label_of_row(row: str) -> str:
    """Name a row in a sentence.

    >>> label_of_row("equal"), label_of_row("uni:rgb")
    ('equal weights', 'rgb alone')
    """
    name = base_name(row)
    modality = modality_of_row(name)
    label = f"{modality} alone" if modality else method_of_row(row).label
    return (label or name) + short_name(row).removeprefix(name)


def all_methods(modalities: Sequence[str]) -> tuple[str, ...]:
    """Return the names of all built-in methods for these modalities.

    >>> all_methods(("rgb", "logmel"))[:4]
    ('uni:rgb', 'uni:logmel', 'linear', 'naive')
    """
    return (*(Unimodal(name).name for name in modalities), *BUILT_IN)


def method_order(rows: Iterable[str]) -> tuple[str, ...]:
    """Sort rows: unimodal methods, the other built-in ones as in `BUILT_IN`, then custom ones.

    >>> method_order({"online", "uni:logmel", "naive", "uni:rgb", "other"})
    ('uni:rgb', 'uni:logmel', 'naive', 'online', 'other')
    """
    known = [Unimodal(name).name for name in STORED_MODALITIES]
    ranks = {name: rank for rank, name in enumerate([*known, UNIMODAL_PREFIX, *BUILT_IN])}

    def rank(row: str) -> tuple[int, str]:
        return ranks.get(base_name(row), ranks[UNIMODAL_PREFIX] if modality_of_row(row) else len(ranks)), row

    return tuple(sorted(set(rows), key=rank))
