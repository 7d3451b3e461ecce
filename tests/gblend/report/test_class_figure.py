import re
from dataclasses import replace

import numpy as np
import pytest

from gblend.report.class_figure import ClassGain, ClassGains, class_figure, load_gains
from gblend.results.choice import best_joint_method
from gblend.results.comparison_table import comparison_table
from gblend.runs.finished_runs import FinishedRun, load_predictions, read_run
from gblend.schemas.run import OUTPUTS_FILE, PredictionScores
from gblend.scoring.head_outputs import HeadOutputs, save_outputs
from tests.support.synthetic import result, write_run

CLASSES = ("clap", "dig", "sing")


def outputs(predicted, labels, *, head, missing=()):
    """One head that gives 0.9 to one class for every clip."""
    log_probs = np.full((1, len(labels), len(CLASSES)), np.log(0.05), dtype=np.float32)
    log_probs[0, np.arange(len(labels)), predicted] = np.log(0.9)
    counted = np.ones((1, len(labels)), dtype=bool)
    counted[0, list(missing)] = False
    return HeadOutputs(
        heads=(head,),
        log_probs=log_probs,
        counted=counted,
        labels=np.array(labels),
        positions=np.arange(len(labels)),
    )


def comparison(folder, *, seeds=1, missing=()):
    """Right predictions of naive: 2 of 2 clap, 0 of 2 dig, 2 of 3 sing; of uni:rgb: 1 of 2, 1 of 2, 2 of 3."""
    labels = [0, 0, 1, 1, 2, 2, 2]
    predictions = {"naive": [0, 0, 2, 2, 2, 2, 1], "uni:rgb": [0, 1, 1, 0, 2, 2, 0]}
    runs = []
    for seed in range(seeds):
        for method, predicted in predictions.items():
            head = "rgb" if method == "uni:rgb" else "fused"
            directory = folder / f"{method.replace(':', '-')}-s{seed}"
            write_run(directory, result(method, seed, {head: 0.5}))
            only = missing if head == "rgb" else ()
            save_outputs(
                f"{directory}/{OUTPUTS_FILE}", {"": {"test": outputs(predicted, labels, head=head, missing=only)}}
            )
            runs.append(read_run(str(directory)))
    return runs, comparison_table([run.result for run in runs])


def gains_of(runs, table) -> ClassGains | None:
    return load_gains(runs, table, CLASSES, joint=best_joint_method(table))


def test_gains_are_differences_of_accuracy_class_by_class_the_largest_first(tmp_path):
    gains = gains_of(*comparison(tmp_path, seeds=2))
    assert gains is not None
    assert (gains.joint, gains.single, gains.split, gains.seeds) == ("naive", "uni:rgb", "test", (0, 1))
    assert [(c.name, c.clips) for c in gains.classes] == [("clap", 2), ("sing", 3), ("dig", 2)]
    assert [c.gains for c in gains.classes] == [(0.5, 0.5), (0.0, 0.0), (-0.5, -0.5)]


def test_the_caption_names_both_methods(tmp_path):
    caption = class_figure(gains_of(*comparison(tmp_path))).caption
    assert caption.startswith("Naive joint training, compared with rgb alone, the best unimodal model. ")


def test_only_clips_with_predictions_of_both_networks_are_compared(tmp_path):
    gains = gains_of(*comparison(tmp_path, missing=(1, 2, 3)))
    assert gains is not None
    # One clip of clap remains, which both predict correctly, and no clip of dig.
    assert {c.name: (c.clips, c.gains) for c in gains.classes} == {"clap": (1, (0.0,)), "sing": (3, (0.0,))}


def test_a_class_is_averaged_over_the_runs_whose_clips_have_it(tmp_path):
    runs, table = comparison(tmp_path, seeds=2)
    right, wrong = [0, 0, 2], [1, 1, 2]
    for run, predicted in zip(runs[2:], (right, wrong), strict=True):  # The clips of the second fold lack dig.
        kept = outputs(predicted, [0, 0, 2], head=run.result.heads[0])
        save_outputs(f"{run.directory}/{OUTPUTS_FILE}", {"": {"test": kept}})
    gains = gains_of(runs, table)
    assert gains is not None
    assert {c.name: (c.clips, c.gains) for c in gains.classes} == {
        "clap": (2, (0.5, 1.0)),
        "sing": (1, (0.0, 0.0)),
        "dig": (2, (-0.5,)),
    }


def test_without_such_a_clip_the_figure_says_so(tmp_path):
    gains = gains_of(*comparison(tmp_path, seeds=2, missing=range(7)))
    assert gains is None
    assert "no labelled clip has predictions of both" in class_figure(gains).missing
    assert class_figure(gains).caption == ""


@pytest.mark.parametrize(
    ("predictor", "right"),
    # Head a is right about the first clip and b about the second. b gives higher probabilities, so it decides the mean.
    # The stack with weights 0.75 and 0.25 is right about both: 0.6^.75 0.3^.25 > 0.4^.75 0.7^.25 and 0.6^.75 0.1^.25 <
    # 0.4^.75 0.9^.25. The other stack has weights 0 and 1.
    [("best-head", (1.0, 0.0)), ("mean", (0.0, 1.0)), ("stack", (1.0, 1.0)), ("other stack", (0.0, 1.0))],
)
@pytest.mark.parametrize("task", ["", "verb"])
def test_an_ensemble_predicts_with_its_primary_predictor(tmp_path, predictor, right, task):
    names = [f"{task}/{head}" if task else head for head in ("a", "b")]
    weight = 0.75 if predictor == "stack" else 0.0
    predictions = PredictionScores(
        scores={}, ranking=tuple(names), stack_weights={names[0]: weight, names[1]: 1 - weight}, stack_clips=7
    )
    predictor = predictor.removeprefix("other ")
    head = f"{task}/{predictor}" if task else predictor
    run = FinishedRun(
        name="ensemble",
        config={},
        result=replace(result("ensemble", 0, {head: 0.9}), predictions=predictions, predict_by=predictor),
        history=(),
        estimates=(),
        directory=str(tmp_path),
    )
    probabilities = [[[0.6, 0.4], [0.6, 0.4]], [[0.3, 0.7], [0.1, 0.9]]]
    outputs = HeadOutputs(
        heads=("a", "b"),
        log_probs=np.log(np.array(probabilities, dtype=np.float32)),
        counted=np.ones((2, 2), dtype=bool),
        labels=np.array([0, 1]),
        positions=np.arange(2),
    )
    keys = ("verb", "noun") if task else ("",)
    save_outputs(f"{tmp_path}/{OUTPUTS_FILE}", {key: {"test": outputs} for key in keys})
    predictions = load_predictions(run, split="test", task=task)
    assert predictions is not None
    assert tuple((predictions.log_probs.argmax(axis=1) == outputs.labels).astype(float)) == right


def test_without_stored_predictions_there_is_no_figure(tmp_path):
    runs, table = comparison(tmp_path)
    (tmp_path / "naive-s0" / OUTPUTS_FILE).unlink()
    assert gains_of(runs, table) is None
    assert class_figure(None).missing


def joint_of(*results) -> str | None:
    return best_joint_method(comparison_table(results))


def test_the_joint_method_is_chosen_on_validation_clips():
    naive = result("naive", 0, {"fused": 0.9}, val={"fused": 0.4})
    assert joint_of(naive, result("equal", 0, {"fused": 0.5}, val={"fused": 0.6})) == "equal"


def test_the_recommended_joint_method_is_shown():
    """A method with a slightly higher accuracy, within noise, costs five times as much and is not shown."""
    values = {"equal": (0.60, 0.64), "online": (0.64, 0.62)}
    cost = {"equal": 12.0, "online": 60.0}
    every = [
        replace(
            result(method, seed, {"fused": 0.6}, val={"fused": value}, branch_epochs=cost[method]), fold=f"f={seed}"
        )
        for method, scores in values.items()
        for seed, value in enumerate(scores)
    ]
    assert joint_of(*every) == "equal"


def test_where_a_single_modality_is_recommended_the_best_joint_method_is_shown():
    every = [result(method, 0, {head: 0.5}, val={head: value}) for method, head, value in SINGLE_IS_BEST]
    assert joint_of(*every) == "equal"


SINGLE_IS_BEST = (("uni:rgb", "rgb", 0.9), ("naive", "fused", 0.4), ("equal", "fused", 0.5))


def many(count):
    classes = tuple(ClassGain(name=f"c{i:02}", clips=5, gains=((count / 2 - i) / 100,)) for i in range(count))
    return ClassGains(joint="naive", predictor="fused", single="uni:rgb", split="test", seeds=(0,), classes=classes)


def test_of_many_classes_those_that_gain_or_lose_most_are_drawn_and_the_rest_is_counted():
    figure = class_figure(many(50))
    assert re.findall(r">(c\d\d)<", figure.panels[0]) == [f"c{i:02}" for i in (*range(10), *range(40, 50))]
    assert "30 classes" in figure.note


def test_the_caption_names_who_gains_and_who_loses_most():
    text = class_figure(many(4)).caption  # +0.02, +0.01, 0, -0.01
    assert "Of 4 classes, 2 gain and 1 loses." in text
    assert "Largest gains: c00 (+0.02), c01 (+0.01)." in text
    assert "Largest losses: c03 (−0.01)." in text
    assert "The smallest class has 5 clips, so one clip can change its accuracy by 0.200." in text


def test_every_class_is_a_row_of_the_figure():
    (svg,) = class_figure(many(4)).panels
    assert all(f"c{i:02}" in svg for i in range(4))
    assert class_figure(many(4)).note == ""


@pytest.mark.parametrize("kept", [["naive"], ["uni:rgb"]])
def test_one_method_alone_has_no_gains(tmp_path, kept):
    runs = [run for run in comparison(tmp_path)[0] if run.result.method in kept]
    assert gains_of(runs, comparison_table([run.result for run in runs])) is None
