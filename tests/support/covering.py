"""Few cases in which every value of some lists occurs, or every pair of values: covering arrays, built greedily."""

import random
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import combinations, product

Case = dict[str, str]
Values = frozenset[tuple[str, str]]


def covering(
    lists: Mapping[str, Sequence[str]], *, together: int, is_possible: Callable[[Case], bool], seed: int
) -> list[Case]:
    """Return cases that have every possible combination of values from ``together`` of the lists.

    ``is_possible`` also gets cases that lack some of the lists.
    """
    rng, names = random.Random(seed), sorted(lists, key=lambda name: -len(lists[name]))
    cases: list[Case] = []
    covered = Counter[Values]()

    def completions(case: Case) -> Iterator[Case]:
        """Yield the possible cases with these values, first those whose other values have occurred least."""
        if not is_possible(case):
            return
        name = next((name for name in names if name not in case), None)
        if name is None:
            yield {name: case[name] for name in lists}
            return

        def occurrences(value: str) -> tuple[int, int]:
            with_others = combinations(case.items(), together - 1)
            repeated = sum(covered[frozenset([(name, value), *others])] > 0 for others in with_others)
            return repeated, sum(each[name] == value for each in cases)

        for value in sorted(rng.sample(lists[name], len(lists[name])), key=occurrences):
            yield from completions({**case, name: value})

    for chosen in combinations(names, together):
        for values in product(*(lists[name] for name in chosen)):
            wanted = dict(zip(chosen, values, strict=True))
            if not covered[frozenset(wanted.items())] and (case := next(completions(wanted), None)):
                cases.append(case)
                covered.update(map(frozenset, combinations(case.items(), together)))
    return cases
