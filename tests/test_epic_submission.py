"""The example that makes a submission: metrics that are worked out on paper, and what it declares of real runs."""

import json
import shutil
import zipfile

import numpy as np
import pandas as pd
import pytest

import gblend as gb
from examples import epic_submission as example

pytestmark = pytest.mark.in_process

# Narration id, true verb and noun, predicted verb and noun. P18 is unseen; verb 2 and noun 1 are in the tail.
SEGMENTS = [
    ("P01_01_0", (0, 0), (0, 0)),
    ("P01_01_1", (2, 0), (2, 1)),
    ("P02_01_0", (1, 1), (1, 1)),
    ("P18_01_0", (2, 1), (0, 1)),
    ("P18_01_1", (0, 0), (0, 0)),
]
VAL = [name for name, *_ in SEGMENTS]
TRAIN = [f"{participant}_02_{at}" for participant in ("P01", "P02") for at in range(6)]


def predictions():
    return pd.DataFrame(
        {"clip_id": name}
        | {f"{task}/label": label for task, label in zip(("verb", "noun"), truth, strict=True)}
        | {
            f"{task}/log_probs": np.log(np.eye(3)[at] * 0.7 + 0.1)
            for task, at in zip(("verb", "noun"), predicted, strict=True)
        }
        for name, truth, predicted in SEGMENTS
    )


@pytest.fixture(scope="module")
def annotations(tmp_path_factory):
    folder = tmp_path_factory.mktemp("annotations")
    for name, text in {
        "train": "\n".join(["narration_id", *TRAIN]),
        "validation": "\n".join(["narration_id", *VAL]),
        "tail_verbs": "verb\n2",
        "tail_nouns": "noun\n1",
        "unseen_participant_ids_validation": "participant_id\nP18",
    }.items():
        (folder / f"EPIC_100_{name}.csv").write_text(text)
    return folder


@pytest.fixture(scope="module")
def runs(tmp_path_factory):
    """Runs on one dataset of features, whose val segments become training segments and then val segments again."""
    folder = tmp_path_factory.mktemp("runs")
    ids = [*TRAIN, *VAL]
    table = pd.DataFrame({"id": ids, "group": [name[:3] for name in ids], "pose": [[at, 1.0] for at in range(17)]})
    table["label.verb"] = table["label.noun"] = [f"class{at % 3}" for at in range(len(ids))]
    for name, split_of_val, settings in (
        ("held-out", "val", {"blend.holdout_share": 0.4}),
        ("both", "train", {}),
        ("continued", "val", {"init": str(folder / "both")}),
    ):
        path = folder / "table.parquet"
        table.assign(split=["train"] * len(TRAIN) + [split_of_val] * len(VAL)).to_parquet(path)
        data = gb.preprocess(gb.Manifest.from_table(path, videos=path), out=folder / "data")
        config = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0, **settings})
        gb.fit(data, config, method="uni:pose", out=folder / name)
        (folder / name / "evaluation").mkdir()
        predictions().to_parquet(folder / name / "evaluation/val.parquet")
    return folder


def submit(run, annotations, out):
    example.main(run / "evaluation/val.parquet", annotations, out, sls_pt=2)
    return json.loads(zipfile.ZipFile(out).read("test.json"))


def test_the_subsets_are_those_of_the_challenge(annotations):
    accuracies = example.accuracies(predictions(), annotations, set(TRAIN))
    assert accuracies.loc["overall"].tolist() == pytest.approx([4 / 5, 4 / 5, 3 / 5, 5])
    assert accuracies.loc["unseen"].tolist() == pytest.approx([1 / 2, 1, 1 / 2, 2])
    assert accuracies.loc["tail"].tolist() == pytest.approx([1 / 2, 1, 1 / 3, 3])
    assert accuracies.loc["unseen by this run"].tolist() == accuracies.loc["unseen"].tolist()


def test_a_participant_is_unseen_only_if_the_run_has_trained_on_none_of_their_segments(annotations):
    accuracies = example.accuracies(predictions(), annotations, {"P01_02_0"})
    assert accuracies.loc["unseen"].tolist() == pytest.approx([1 / 2, 1, 1 / 2, 2])
    assert accuracies.loc["unseen by this run"].tolist() == pytest.approx([2 / 3, 1, 2 / 3, 3])
    accuracies = example.accuracies(predictions(), annotations, {"P01_02_0", "P18_01_0"})
    assert accuracies.loc[["unseen", "unseen by this run"], "segments"].tolist() == [0, 1]


@pytest.mark.slow
def test_a_run_with_a_holdout_set_declares_train_and_has_not_seen_its_participant(runs, annotations, tmp_path, capsys):
    held_out = json.loads((runs / "held-out/holdout.json").read_text())
    assert held_out in (TRAIN[:6], TRAIN[6:])
    assert example.training_segments(gb.load_run(runs / "held-out")) == set(TRAIN) - set(held_out)
    submission = submit(runs / "held-out", annotations, tmp_path / "out.zip")
    assert set(submission) == {"version", "challenge", "sls_pt", "sls_tl", "sls_td", "results"}
    assert [submission[f"sls_{name}"] for name in ("pt", "tl", "td")] == [2, 3, 3]
    assert submission["results"]["P01_01_1"]["noun"] == pytest.approx(
        {"0": np.log(0.1), "1": np.log(0.8), "2": np.log(0.1)}
    )
    printed = capsys.readouterr().out
    (unseen,) = [line for line in printed.splitlines() if line.startswith("unseen by this run")]
    assert int(unseen.split()[-1]) == sum(name[:3] in ("P18", held_out[0][:3]) for name in VAL)
    assert "6 of 12 train segments, and on 0 of 5 val segments" in printed
    assert "too high" not in printed


@pytest.mark.slow
@pytest.mark.parametrize("name", ["both", "continued"])
def test_training_on_val_is_declared_although_the_dataset_has_val_again(name, runs, annotations, tmp_path, capsys):
    assert submit(runs / name, annotations, tmp_path / "out.zip")["sls_td"] == 4
    assert "has trained on 5 of these segments, so the accuracies are too high" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("trained", "level"), [(TRAIN[:3], 2), (TRAIN[:4], 3), (TRAIN, 3), (VAL[:1], 4), ([*TRAIN, "P99_01_0"], 5)]
)
def test_the_level_of_the_training_data_is_that_of_the_scale(trained, level):
    assert example.training_data_level(set(trained), train=set(TRAIN), val=set(VAL)) == level


@pytest.mark.parametrize(
    ("settings", "modalities"),
    [
        ({"model.visual_weights": "csn.pth"}, ["rgb"]),
        ({"model.audio_weights": "resnet.pth"}, ["rgb", "logmel"]),
        ({"model.encoders.rgb": "timm:resnet18.a1_in1k"}, ["rgb"]),
        ({"model.encoders.rgb": "my_lab:encoder"}, ["rgb"]),
        ({"init": "kinetics"}, ["rgb"]),
        ({}, ["rgb", "embedding"]),
    ],
)
def test_the_level_of_a_possible_pretraining_must_be_given(settings, modalities):
    config = gb.recipes.paper_r3d50().with_settings(settings)
    assert example.pretraining_level(config, modalities, 5) == 5
    with pytest.raises(SystemExit, match="declare on what with --sls-pt: 0 none"):
        example.pretraining_level(config, modalities, None)


def test_only_a_run_from_scratch_declares_no_pretraining():
    config = gb.recipes.paper_r3d50()
    assert example.pretraining_level(config, ["rgb", "logmel"], None) == 0
    with pytest.raises(SystemExit, match=r"--sls-pt is 0, but the run starts from csn\.pth"):
        example.pretraining_level(config.with_settings({"model.visual_weights": "csn.pth"}), ["rgb"], 0)


@pytest.mark.slow
def test_predictions_without_their_run_are_not_submitted(runs, annotations, tmp_path):
    copy = shutil.copy(runs / "both/evaluation/val.parquet", tmp_path / "val.parquet")
    with pytest.raises(SystemExit, match="must be in the folder evaluation of its run"):
        example.main(copy, annotations, tmp_path / "out.zip", sls_pt=2)
    assert not (tmp_path / "out.zip").exists()


@pytest.mark.slow
def test_a_comparison_gives_a_row_for_each_method_also_after_its_dataset_has_moved(annotations, tmp_path, capsys):
    ids = [*TRAIN, *VAL]
    table = pd.DataFrame({"id": ids, "split": ["train"] * len(TRAIN) + ["val"] * len(VAL)})
    table["pose"] = table["sound"] = [[at % 3, at / 9] for at in range(len(ids))]
    table["label.verb"] = table["label.noun"] = [f"class{at % 3}" for at in range(len(ids))]
    table.to_parquet(path := tmp_path / "table.parquet")
    gb.preprocess(gb.Manifest.from_table(path, videos=path), out=tmp_path / "data")
    config = gb.recipes.features().with_settings({"epochs": 1, "min_epoch_steps": 0})
    comparison = tmp_path / "comparison"
    gb.compare(tmp_path / "data", config, methods=["equal", "ensemble"], seeds=[0, 1], out=comparison)
    with pytest.raises(SystemExit, match="not all runs are evaluated on val"):
        example.main(comparison, annotations)
    evaluated = (tmp_path / "data").rename(tmp_path / "evaluated")
    gb.load_comparison(comparison).evaluate(split="val", data=evaluated)

    rows = example.compare_methods(gb.load_comparison(comparison), annotations)
    assert set(rows.index) == {"equal", "ensemble", "uni:pose", "uni:sound", "linear"}
    for method, row in rows.iterrows():
        scores = [run.scores["val"] for run in gb.load_comparison(comparison).runs if run.method == method]
        assert (row["overall", "action"], row["runs", ""]) == (pytest.approx(np.mean(scores)), 2)

    (file,) = comparison.glob("runs/equal-s0/evaluation/*.clips.parquet")
    moved = evaluated.rename(tmp_path / "moved again")
    with pytest.raises(gb.InputError, match="name its new place with --data"):
        example.main(file, annotations)
    example.main(file, annotations, tmp_path / "out.zip", sls_pt=0, data=str(moved))
    assert "on 12 of 12 train segments" in capsys.readouterr().out
    with pytest.raises(SystemExit, match="a submission is of one model"):
        example.main(comparison, annotations, tmp_path / "out.zip")


def test_a_missing_segment_is_named(annotations, tmp_path):
    predictions().iloc[1:].to_parquet(tmp_path / "part.parquet")
    with pytest.raises(SystemExit, match="1 segments have no prediction, such as P01_01_0"):
        example.main(tmp_path / "part.parquet", annotations, tmp_path / "out.zip")


def test_an_action_can_miss_the_top_five_although_verb_and_noun_are_among_them():
    scores = {f"{task}/log_probs": np.log([0.4, 0.3, 0.2, 0.05, 0.03, 0.02]) for task in ("verb", "noun")}
    hits = [
        example.in_top_five(scores | {"verb/label": verb, "noun/label": noun})
        for verb, noun in ((1, 1), (2, 2), (5, 4))
    ]
    assert [list(each.values()) for each in hits] == [[True, True, True], [True, True, False], [False, True, False]]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "level"), [("held-out", 3), ("both", 4)])
def test_a_run_whose_annotations_were_deleted_declares_the_same(name, level, runs, annotations, tmp_path):
    run = shutil.copytree(runs / name, tmp_path / name)
    settings = json.loads((run / "config.json").read_text())
    (run / "config.json").write_text(json.dumps(settings | {"annotations_file": f"annotations-{'0' * 16}.parquet"}))
    assert example.training_segments(gb.load_run(run)) == example.training_segments(gb.load_run(runs / name))
    assert submit(run, annotations, tmp_path / "out.zip")["sls_td"] == level
