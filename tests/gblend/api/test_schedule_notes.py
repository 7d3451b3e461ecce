"""What users are told about a schedule, and about a flag that their method does not read."""

import pytest

import gblend as gb
from gblend.api.settings.resolve import resolve_settings
from gblend.search.trial_config import write_schedule
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors

pytestmark = pytest.mark.in_process

FINISHED = {"runs": {"found": ["final/found/online-s1"]}}


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    vectors = {name: noisy_vectors(8, seed=ord(name)) for name in "ab"}
    return gb.Dataset.from_arrays(vectors, CLASSES, splits=SPLITS, out=tmp_path_factory.mktemp("notes") / "data").path


@pytest.mark.parametrize("file", ["best.json", "cheapest.json"])
@pytest.mark.parametrize(
    ("about", "expected"),
    [
        ({"recipe": "demo", **FINISHED}, ["searched for the recipe demo"]),
        ({"recipe": "features", "runs": {}}, ["unfinished search"]),
        ({"recipe": "features", **FINISHED}, []),
        ({"recipe": "my label", "base_recipe": "features", **FINISHED}, []),
        ({}, []),
    ],
)
def test_a_schedule_of_another_recipe_or_of_an_unfinished_search_gets_a_warning(
    file, about, expected, data, tmp_path, lines
):
    for name, of_file in (("best.json", about), ("cheapest.json", {k: v for k, v in about.items() if k != "runs"})):
        write_schedule(f"{tmp_path}/{name}", gb.TrialConfig(method="online"), about=of_file)
    resolve_settings("features", data=data, out=f"{tmp_path}/run", compute=gb.ComputeConfig(), schedule=tmp_path / file)
    warnings = [line for line in lines if file in line]
    assert len(warnings) == len(expected)
    assert all(part in line for part, line in zip(expected, warnings, strict=True))


def test_the_refusal_of_a_flag_names_the_method_that_reads_it(data, tmp_path):
    with pytest.raises(gb.InputError, match="--method tracked"):
        gb.fit(data, gb.recipes.features().with_settings({"blend.track_since": "start"}), out=tmp_path)
