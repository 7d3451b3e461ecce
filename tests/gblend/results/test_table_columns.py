import re
from dataclasses import replace

from gblend.results.advice import advise
from gblend.results.comparison_table import comparison_table
from gblend.results.table_columns import table_to_text
from tests.gblend.results.test_comparison_table import RESULTS
from tests.support.synthetic import result


def test_a_comparison_on_folds_speaks_of_folds():
    table = comparison_table([replace(run, fold=f"place={run.seed}") for run in RESULTS])
    assert not re.search(r"\bseeds?\b", " ".join([table_to_text(table), *advise(table, None).sentences]))
    assert table.label().clips_text.endswith(" test clips in 2 folds")


def test_the_table_has_the_scores_on_both_splits_and_the_cost_of_every_method():
    titles, _, *lines = table_to_text(comparison_table(RESULTS)).splitlines()
    assert re.split("  +", titles) == ["method", "predictor", "test accuracy", "val accuracy", "cost"]
    online = next(line for line in lines if line.startswith("online"))
    assert re.split("  +", online)[1:3] == ["fused", "0.540 (SD 0.028)"]


def test_columns_are_aligned_and_text_fits_the_terminal():
    head, rule, *lines = table_to_text(comparison_table(RESULTS), columns=70).splitlines()
    rows = lines[: len(comparison_table(RESULTS).rows)]
    assert {len(line) for line in (head, rule, *rows)} == {len(head)}
    assert max(map(len, lines)) <= 70
    assert "'cost' is relative to naive training" in " ".join(" ".join(lines).split())


def test_seeds_are_counted_only_if_they_differ():
    runs = [result("naive", seed, {"fused": 0.5}) for seed in (0, 1)] + [result("equal", 0, {"fused": 0.6})]
    titles, _, naive, equal, _ = table_to_text(comparison_table(runs)).splitlines()
    assert [line.split()[-1] for line in (titles, naive, equal)] == ["seeds", "2", "1"]
