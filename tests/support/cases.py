"""How many cases a property gets: a seeded, quick share in CI, and many new ones in `make test-deep`."""

import os
import random
from collections.abc import Callable, Sequence
from typing import Any, TypeVar, get_args, get_type_hints

from hypothesis import HealthCheck, Phase, settings, strategies as st

Case = TypeVar("Case")

DEEP_SEED = os.environ.get("GBLEND_DEEP_SEED")
"""The seed of `make test-deep`; None in all other runs."""

DEEP_FACTOR = 15
"""`make test-deep` tries so many times the cases of a property that encodes videos or trains."""

SEEDS = st.integers(0, 2**16)


def load_profile() -> None:
    """Set the number of cases of the properties that cost milliseconds."""
    settings.register_profile(
        "gblend",
        max_examples=60 if DEEP_SEED is None else 3000,
        derandomize=DEEP_SEED is None,
        phases=[Phase.explicit, Phase.generate],  # Shrinking one failure can take minutes.
        deadline=None,
        database=None,
        suppress_health_check=[HealthCheck.too_slow],
    )
    settings.load_profile("gblend")


def examples(quick: int) -> Callable[[Any], Any]:
    """Decorate a costly Hypothesis test, which gets ``quick`` cases in CI."""
    return settings(max_examples=quick if DEEP_SEED is None else quick * DEEP_FACTOR)


def share(cases: Sequence[Case], quick: int) -> list[Case]:
    """Return ``quick`` of the cases in CI, always the same, and `DEEP_FACTOR` times as many in `make test-deep`."""
    count = quick if DEEP_SEED is None else quick * DEEP_FACTOR
    chosen = random.Random(case_seed()).sample(range(len(cases)), min(count, len(cases)))
    return [cases[number] for number in sorted(chosen)]


def seeds(quick: int) -> list[int]:
    """Return a `share` of all seeds, for a property that draws its cases without Hypothesis."""
    return share(range(2**16), quick)


def case_seed() -> int:
    """Return the seed for whatever a property draws without Hypothesis."""
    return int(DEEP_SEED or 0)


def choices(config: type, field: str) -> tuple[Any, ...]:
    """Return the values of a `Literal` field, so that a value that is added later becomes a case."""
    return get_args(get_type_hints(config)[field])
