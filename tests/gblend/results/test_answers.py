"""The verdict of stored runs whose predictions are known."""

import re
import shutil
from dataclasses import replace

import pytest

import gblend as gb
from gblend.report.page import Page
from gblend.results.stored_predictions import StoredPredictions
from gblend.schemas.run import EpochRecord, PredictionScores
from tests.support.predicting_runs import write_clips, write_predictions
from tests.support.synthetic import result, score, write_run


def run(method, test, *, val=None, clips=200, **fields):
    head = method.partition("uni:")[2] or "fused"
    scores = {"val": {head: score(val or test, count=clips)}, "test": {head: score(test, count=clips)}}
    return replace(result(method, 0, {head: test}), scores=scores, **fields)


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    return write_clips(tmp_path_factory.mktemp("answers") / "data")


@pytest.fixture
def compare(data, tmp_path):
    """Store each run with some seeds. ``fits`` has the training scores that are not 1."""

    def load(*runs, seeds=(0, 1), fits=None, data=data, modalities=()):
        for each in [replace(each, seed=each.seed + seed) for each in runs for seed in seeds]:
            clips = each.primary_score("test").count
            fit = dict.fromkeys(each.heads, score((fits or {}).get(each.method, 1.0), count=clips))
            last = EpochRecord(epoch=each.epochs, train=fit, heldout=fit, weights={}, learning_rate=0.1)
            directory = tmp_path / "runs" / gb.RunSpec(method=each.method, seed=each.seed).name
            write_run(directory, each, [last], config={"method": each.method, "data": data, "modalities": modalities})
            write_predictions(directory, each)
        return gb.load_comparison(tmp_path)

    return load


def answers(comparison):
    """The widths have their own tests."""
    return [re.sub(r"± \d\.\d+", "±", sentence) for sentence in comparison.advice]


SINGLES = (run("uni:audio", 0.8), run("uni:rgb", 0.4))
HURT = (*SINGLES, run("naive", 0.6))


@pytest.mark.guarantee("honest-scores")
def test_three_questions_are_answered_in_order(compare):
    comparison = compare(*HURT, run("equal", 0.9), run("online", 0.905, val=0.9, branch_epochs=48.0))
    assert answers(comparison)[:3] == [
        "Joint training clearly hurts: naive scores 0.600, audio alone 0.800 (−0.200 ±). "
        "Both fit their training clips.",
        "Online Gradient-Blending clearly beats naive (+0.305 ±). Cannot tell whether it beats equal weights "
        "(+0.005 ±). `--folds 5` would narrow it most.",
        "Use equal weights: 0.900 on test, and the best on val. Its gain over audio alone is +0.100 ±.",
    ]
    assert comparison.to_text(brief=True).splitlines()[:3] == comparison.advice[:3]
    assert comparison.table["cost"].to_pylist() == [0.5, 0.5, 1.0, 1.0, 3.0]


@pytest.mark.parametrize(
    ("on_val", "answer"),
    [
        (
            (0.76, 0.88),
            "Use audio alone: 0.800 on test, and within noise of the best on val (naive joint training), at 0.50 "
            "times its cost.",
        ),
        (
            (0.87, 0.88),
            "Use naive joint training: 0.600 on test, and the best on val. Its gain over audio alone is −0.200 ±.",
        ),
    ],
)
def test_a_costlier_method_must_lead_on_val_by_a_standard_error(compare, on_val, answer):
    naive = [run("naive", 0.6, val=value, seed=seed) for seed, value in enumerate(on_val)]
    assert answers(compare(*SINGLES, *(replace(each, seed=1) for each in SINGLES), *naive, seeds=[0]))[2] == answer


@pytest.mark.guarantee("calibrated-verdict")
def test_underfitting_gets_advice_on_the_optimization(compare):
    first = compare(*HURT, fits={"naive": 0.7}).advice[0]
    assert first.startswith("Joint training underfits, and is clearly worse")
    assert "0.700 against 1.000 on their training clips. Before loss weights, try another `--optim.learning" in first


@pytest.mark.parametrize(("seeds", "groups", "lack"), [([0], 200, "One seed"), ([0, 1], 4, "Too few groups")])
def test_one_seed_or_four_groups_prove_nothing(compare, tmp_path, seeds, groups, lack):
    text = compare(*HURT, run("equal", 0.9), seeds=seeds, data=write_clips(tmp_path / "data", groups=groups)).to_text()
    assert text.startswith("Cannot tell whether joint training hurts: naive scores 0.600, audio alone 0.800 (−0.200 ±")
    assert text.count(lack) == 1
    assert "clearly" not in text
    assert "at most" not in text


def test_unstable_seeds_ask_for_more_seeds(compare):
    runs = [
        run(name, value, seed=seed) for seed in (0, 1) for name, value in (("uni:a", 0.6), ("naive", 0.5 + 0.3 * seed))
    ]
    assert compare(*runs, seeds=[0]).advice[0].endswith("More seeds would narrow it most.")


@pytest.mark.parametrize(("clips", "naive", "method"), [(190, "0.632", "uni:audio"), (150, "0.800", "naive")])
def test_methods_meet_on_common_clips_and_the_recommended_one_predicts_nearly_all(compare, clips, naive, method):
    comparison = compare(run("uni:audio", 0.9, clips=clips), run("uni:rgb", 0.4), run("naive", 0.6))
    assert re.search(f"naive scores {naive}, audio alone 0.900 .* on the {clips} clips that both", comparison.advice[0])
    assert comparison.recommended.method == method


def test_a_modality_with_easier_clips_is_not_the_best_for_that(compare):
    assert compare(run("uni:audio", 0.9, clips=100), run("uni:rgb", 0.6)).to_json()["best_single"] == "uni:rgb"


def test_the_control_is_the_variant_that_is_best_on_val(compare):
    tuned = run("naive(learning_rate=0.1)", 0.5, val=0.7)
    assert "naive(learning_rate=0.1) scores 0.500" in compare(*HURT, tuned).advice[0]


@pytest.mark.parametrize(
    "longer",
    [
        run("equal(epochs=24)", 0.9, epochs=24, branch_epochs=24.0),
        run("pretrain+equal", 0.9, branch_epochs=36.0, borrowed_epochs=24.0),
    ],
)
def test_a_lead_with_more_epochs_is_not_claimed(compare, longer):
    comparison = compare(*HURT, longer)
    assert re.fullmatch(r"Cannot tell .* with 24 against 12 epochs\). Give both the same epochs.", comparison.advice[1])
    assert comparison.table["cost"][-1].as_py() == 2.0


def test_it_is_if_the_control_was_also_tried_with_as_many_epochs(compare):
    longer = {"epochs": 24, "branch_epochs": 24.0}
    comparison = compare(*HURT, run("naive(epochs=24)", 0.5, **longer), run("equal(epochs=24)", 0.9, **longer))
    assert re.search(r"clearly beats? naive \(\+0.300", comparison.advice[1])


def test_underfitting_is_named_even_if_naive_training_does_not_lose(compare):
    assert compare(*SINGLES, run("naive", 0.805), fits={"naive": 0.8}).advice[0].startswith("Joint training underfits")


def test_runs_meet_if_only_some_of_them_find_their_dataset(compare, tmp_path):
    compare(*SINGLES, data=str(tmp_path / "gone"))
    assert "naive scores 0.600, audio alone 0.800" in compare(run("naive", 0.6)).advice[0]


def test_stack_is_recommended_but_earns_no_lead_over_naive_training(compare):
    stack = PredictionScores(
        scores={split: {"stack": score(0.9)} for split in ("val", "test")},
        ranking=("audio", "fused"),
        stack_weights={"audio": 1.0, "fused": 0.0},
        stack_clips=60,
    )
    equal = replace(result("equal", 0, {"audio": 0.9, "fused": 0.4}), predictions=stack, predict_by="stack")
    assert answers(compare(*HURT, equal))[1:3] == [
        "Equal weights clearly lose to naive (−0.200 ±).",
        "Use equal weights with `stack`: 0.900 on test, and the best on val. Its gain over audio alone is +0.100 ±.",
    ]


def test_a_test_split_at_the_level_of_guessing_is_named_and_keeps_the_choice(compare):
    comparison = compare(run("naive", 0.25, val=0.6), run("equal", 0.2, val=0.9))
    assert comparison.advice[0].startswith("No model learned anything that 200 test clips")
    assert comparison.recommended.method == "equal"


def test_returns_to_epoch_0_and_heads_that_stood_in_are_counted(compare):
    heads = {"audio": score(0.5, count=190), "fused": score(0.7)}
    equal = replace(run("equal", 0.7), heads=tuple(heads), scores={"test": heads}, stand_in_without=("audio",))
    text = compare(run("naive", 0.6, kept_epoch=0, stand_in_without=("audio",)), equal).to_text(brief=True)
    assert "2 runs (naive) returned to epoch 0" in text
    assert "runs at epoch 0" in text
    assert "In 2 runs (equal), other heads stood in" in text


def test_a_warning_of_several_runs_appears_once(compare):
    warned = [
        replace(each, notes=(f"{each.method} seed 0: {each.primary} has {at}.5",)) for at, each in enumerate(HURT)
    ]
    notes = compare(*warned, seeds=[0]).to_json()["notes"]
    assert notes == ["In 3 runs (uni:rgb, uni:audio, naive), such as naive seed 0: fused has 2.5"]


@pytest.mark.report
def test_lost_groups_are_named_and_only_their_return_computes_the_verdict_again(compare, data, tmp_path, monkeypatch):
    pages = []
    empty = Page(html="", names=(), figures=())
    monkeypatch.setattr(
        "gblend.report.comparison_report.render_report", lambda result, **_: pages.append(result) or empty
    )
    lost = compare(*HURT, data=str(tmp_path / "gone"))
    assert lost.advice[0].endswith("Without the groups of the clips, chance cannot be ruled out.")
    assert "The groups of the clips cannot be found" in lost.to_text(brief=True)
    lost.write_report(tmp_path / "page.html", data=data, clips_per_split=0)
    shutil.rmtree(tmp_path / "runs")
    found = compare(*HURT)
    monkeypatch.delattr(StoredPredictions, "read")
    found.write_report(tmp_path / "page.html", data=data, clips_per_split=0)
    assert [page.advice.sentences for page in pages] == [found.advice] * 2


@pytest.mark.parametrize(
    ("singles", "naive", "verdict"),
    [
        ([run("uni:look", 0.4)], 0.95, "Cannot tell .* takes scores of `uni:voice`. .* no score of voice alone"),
        ([run("uni:look", 0.4), run("uni:voice", 0.8)], 0.95, "Joint training clearly helps"),
        ([run("uni:voice", 0.8)], 0.6, "Joint training clearly hurts"),
    ],
)
def test_only_helping_needs_every_modality_alone(compare, tmp_path, singles, naive, verdict):
    data = write_clips(tmp_path / "data", modalities=["look", "voice"])
    comparison = compare(*singles, run("naive", naive), data=data, modalities=["look", "voice"])
    assert re.match(verdict, " ".join(comparison.advice))


def test_training_scores_on_different_clips_give_no_diagnosis(compare):
    first = compare(run("uni:audio", 0.9, clips=190), run("naive", 0.6), fits={"naive": 0.7}).advice[0]
    assert first.startswith("Joint training clearly hurts")
    assert "training clips" not in first


def test_an_undecided_verdict_states_the_ends_of_its_interval(compare):
    first = compare(*SINGLES, run("naive", 0.805)).advice[0]
    pattern = r"\+0.005 ± (\S+)\)\. It loses at most (\S+), and gains at most (\S+)\. "
    width, loss, gain = map(float, re.search(pattern, first).groups())
    assert (loss, gain) == pytest.approx((width - 0.005, width + 0.005))


@pytest.mark.parametrize(
    ("others", "fits", "is_advised"),
    [
        ({"naive": 0.6}, {}, True),
        ({"naive": 0.6, "online": 0.62}, {}, True),
        ({"naive": 0.6, "online": 0.8}, {}, False),
        ({"naive": 0.6, "probe-free": 0.6}, {}, False),
        ({"naive": 0.6}, {"naive": 0.7}, False),
        ({"naive": 0.8}, {}, False),
        ({"naive": 0.95}, {}, False),
    ],
)
def test_a_remedy_is_advised_only_if_it_is_untried_and_a_clear_loss_remains(compare, others, fits, is_advised):
    comparison = compare(*SINGLES, *(run(*each) for each in others.items()), fits=fits)
    assert ("gblend compare" in comparison.advice[-1]) == ("gblend compare" in str(comparison)) == is_advised
    assert comparison.advice[2].startswith("Use ")
    assert "fused_projection" not in str(comparison)


def test_long_settings_stand_in_a_legend_and_widen_no_table(compare):
    names = [
        f"{name}(blend.refit_epochs=1,model.fused_hidden=7,optim.weight_decay=0.5)" for name in ("naive", "online")
    ]
    comparison = compare(*SINGLES, run(names[0], 0.8), run(names[1], 0.95), run("online(optim.learning_rate=0.5)", 0.9))
    assert "fused_hidden" not in " ".join(comparison.advice)
    text = comparison.to_text(columns=80)
    assert max(map(len, text.splitlines())) <= 80
    for name, mark in zip(names, re.findall(r"#\w{6}", " ".join(comparison.advice[:2])), strict=False):
        assert f"{mark} is {name}" in text.replace("\n", "")
