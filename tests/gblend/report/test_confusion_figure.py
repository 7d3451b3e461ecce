from dataclasses import replace

import numpy as np
from sklearn.metrics import confusion_matrix

from gblend.report.confusion_figure import (
    Confusion,
    confusion_figure,
    count_pairs,
    load_confusion,
    mistakes,
    shown_classes,
)
from gblend.results.comparison_table import comparison_table
from gblend.runs.finished_runs import read_run
from gblend.schemas.run import OUTPUTS_FILE
from gblend.scoring.head_outputs import HeadOutputs, save_outputs
from tests.support.synthetic import result, write_run

CLASSES = ("clap", "dig", "sing")


def confusion(counts, names=CLASSES):
    return Confusion(method="equal", predictor="fused", split="test", seeds=(0,), names=names, counts=np.array(counts))


def confusion_of(runs, table, names=CLASSES, method="equal") -> Confusion | None:
    return load_confusion(runs, table, names, method=method)


def test_counts_are_those_of_scikit_learn_on_clips_with_a_prediction():
    rng = np.random.default_rng(0)
    log_probs, labels = np.log(rng.dirichlet(np.ones(7), 200)), rng.integers(0, 7, 200)
    has_prediction = rng.random(200) < 0.8
    expected = confusion_matrix(labels[has_prediction], log_probs[has_prediction].argmax(axis=1), labels=range(7))
    assert np.array_equal(count_pairs(log_probs, labels, has_prediction), expected)


def write_comparison(folder, *, several=False):
    runs = []
    for seed in (0, 1):
        for method, head in (("equal", "fused"), ("uni:rgb", "rgb")):
            directory = folder / f"{method.replace(':', '-')}-s{seed}"
            write_run(directory, result(method, seed, {head: 0.5}))
            predicted = np.array([0, 1, seed, 2]) if head == "fused" else np.array([2, 2, 2, 2])
            labels = np.array([0, 0, 1, 2])
            outputs = HeadOutputs(
                heads=(head,),
                log_probs=np.log(np.full((1, 4, 3), 0.1) + 0.7 * np.eye(3)[predicted]),
                counted=np.ones((1, 4), dtype=bool),
                labels=np.eye(3, dtype=bool)[labels] if several else labels,
                positions=np.arange(4),
            )
            save_outputs(f"{directory}/{OUTPUTS_FILE}", {"": {"test": outputs}})
            runs.append(read_run(str(directory)))
    return runs, comparison_table([run.result for run in runs])


def test_the_counts_of_all_seeds_of_the_method_are_added_up(tmp_path):
    matrix = confusion_of(*write_comparison(tmp_path))
    assert matrix is not None
    assert (matrix.method, matrix.predictor, matrix.split, matrix.seeds) == ("equal", "fused", "test", (0, 1))
    # Both seeds predict dig for clip 1, and one seed predicts clap for clip 2.
    assert matrix.counts.tolist() == [[2, 2, 0], [1, 1, 0], [0, 0, 2]]


def test_classes_without_names_have_numbers(tmp_path):
    matrix = confusion_of(*write_comparison(tmp_path), None, "uni:rgb")
    assert matrix is not None
    assert (matrix.method, matrix.names) == ("uni:rgb", ("class 0", "class 1", "class 2"))


def test_a_multi_label_task_and_missing_predictions_have_no_matrix(tmp_path):
    assert confusion_of(*write_comparison(tmp_path / "several", several=True)) is None
    runs, table = write_comparison(tmp_path / "gone")
    gone = [replace(run, directory=str(tmp_path / "nowhere")) for run in runs]
    assert confusion_of(gone, table) is None
    assert "No predictions were stored" in confusion_figure(None).missing


def test_of_700_classes_those_with_the_largest_confusions_are_shown_and_every_row_sums_to_1():
    rng = np.random.default_rng(0)
    counts = 50 * np.eye(700, dtype=int) + (rng.random((700, 700)) < 0.001)
    counts[123, 456], counts[600, 5] = 30, 20
    shown = shown_classes(counts)
    assert len(shown.classes) <= 20
    assert {123, 456, 600, 5} <= set(shown.classes)
    assert list(shown.classes) == sorted(shown.classes)
    assert shown.shares.shape == (len(shown.classes), len(shown.classes) + 1)
    assert np.allclose(shown.shares.sum(axis=1), 1)
    figure = confusion_figure(confusion(counts, tuple(f"class {at}" for at in range(700))))
    assert f"Of 700 classes, the {len(shown.classes)} with the largest confusions are shown." in figure.note
    assert "others" in figure.panels[0]


def test_classes_without_clips_and_predictions_are_left_out():
    assert shown_classes(np.array([[2, 0, 0], [0, 0, 0], [1, 0, 4]])).classes == (0, 2)


def test_a_cell_is_as_dark_as_the_share_of_its_row():
    (svg,) = confusion_figure(confusion([[3, 1, 0], [0, 4, 0], [0, 0, 4]])).panels
    assert svg.count("var(--wrong") == 1
    assert "0.25" in svg
    assert all(name in svg for name in CLASSES)


def test_the_caption_names_the_largest_confusions_with_their_clips():
    text = confusion_figure(confusion([[10, 3, 2], [0, 12, 1], [1, 0, 9]])).caption
    assert "Equal weights with the fused head are wrong for 7 of 38 test clips." in text
    assert "clap predicted as dig (3 of 15, 0.20), clap predicted as sing (2 of 15, 0.13)," in text
    assert "together 0.86 of all mistakes" in text


def test_a_method_without_mistakes_has_a_caption_and_a_figure():
    matrix = confusion([[3, 0, 0], [0, 4, 0], [0, 0, 4]])
    assert confusion_figure(matrix).caption.endswith("are wrong for 0 of 11 test clips.")
    assert len(confusion_figure(matrix).panels) == 1
    assert mistakes(matrix.counts) == []
