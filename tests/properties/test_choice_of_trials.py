"""Without a race, the best trial wins if its lead exceeds the standard error of the mean over the groups of clips.

With at most 20 groups of equal size, the jackknife of an accuracy is exactly that textbook standard error.
"""

import json

import numpy as np
import pytest
from hypothesis import given, strategies as st

import gblend as gb
from gblend.data.run_data import HOLDOUT_SPLIT
from gblend.schemas.run import OUTPUTS_FILE
from gblend.scoring.head_outputs import HeadOutputs, save_outputs
from gblend.search.choice_without_race import choose
from gblend.search.trial_config import TrialConfig
from gblend.search.trial_results import Trial, TrialEpoch
from gblend.storage.documents import to_json, write_json
from tests.support.cases import SEEDS, examples
from tests.support.synthetic import result, score
from tests.support.tiny_search import make_search

RECIPE = gb.recipes.features().with_settings({"blend.holdout_share": 0.25, "predict_by": "fused"})


def write_trial(directory, number, *, split, labels, is_right):
    """Store the run of a trial whose only head is right on these clips."""
    accuracy = float(is_right.mean())
    run = to_json(result("online", 0, {"fused": accuracy})) | {"scores": {split: {"fused": to_json(score(accuracy))}}}
    write_json(f"{directory}/run/result.json", json.loads(json.dumps(run)))
    outputs = HeadOutputs(
        heads=("fused",),
        log_probs=np.log(0.1 + 0.8 * np.eye(2, dtype=np.float32)[(labels + ~is_right) % 2])[None],
        counted=np.ones((1, len(labels)), dtype=bool),
        labels=labels,
        positions=np.arange(len(labels)),
    )
    save_outputs(f"{directory}/run/{OUTPUTS_FILE}", {"": {split: outputs}})
    return Trial(
        number=number,
        point={},
        trial_config=TrialConfig(method="online"),
        seed=0,
        state="finished",
        split=split,
        reached=(TrialEpoch(epoch=1, super_epoch=1, value=accuracy, branch_epochs=1.0, seconds=1.0),),
        directory=str(directory),
    )


@examples(12)
@given(SEEDS, st.sampled_from(["val", HOLDOUT_SPLIT]), st.integers(1, 12), st.sampled_from([2, 6]))
def test_the_lead_must_exceed_the_standard_error_over_groups(tmp_path_factory, seed, split, groups, group_size):
    rng = np.random.default_rng(seed)
    root = tmp_path_factory.mktemp("choice")
    counts = {"train": 4 * groups, "val": groups, **({"test": 1} if split == "val" else {})}
    splits = np.repeat(list(counts), [count * group_size for count in counts.values()])
    positions = np.arange(len(splits))
    features = {name: rng.normal(size=(len(splits), 2)) for name in "ab"}
    group_names = [f"group{at // group_size}" for at in positions]
    data = gb.Dataset.from_arrays(features, positions % 2, splits=splits, groups=group_names, out=root / "data")
    search = make_search(root, data=data.path, recipe=RECIPE, split=split)
    clips = search.scored_clips(RECIPE)
    labels = np.array(clips.labels[""].to_pylist())
    names, group_of = np.unique(list(clips.groups), return_inverse=True)
    # The clips of a group are alike, so an error over clips would be too small.
    right = rng.random((3, len(labels))) < rng.random((3, len(names)))[:, group_of]
    trials = [write_trial(root / str(at), at, split=split, labels=labels, is_right=right[at]) for at in range(3)]

    choice = choose(search, trials)

    best = int(np.argmax(right.sum(axis=1)))
    gains = np.bincount(group_of, right[best].astype(float) - right[0]) / group_size
    assert choice.best == best
    if best == 0 or len(gains) == 1:
        assert (choice.winner, choice.standard_error) == (0, None)
        return
    standard_error = gains.std(ddof=1) / np.sqrt(len(gains))
    assert (choice.lead, choice.standard_error) == pytest.approx((gains.mean(), standard_error))
    assert choice.winner == (best if gains.mean() > standard_error + 1e-6 else 0)
