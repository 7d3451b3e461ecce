"""Commands shown to users: to train given runs again, and for the next steps."""

import math
import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any

from gblend.config import BlendConfig, ComputeConfig, TrainConfig
from gblend.config.automatic_rules import RULES_WITHOUT_FLAG, idle_rules
from gblend.config.settings import changed_settings, parse_change, to_flags, with_defaults, with_settings
from gblend.config.train_config import Auto
from gblend.config.versions import BASE_RECIPE, RIVALS, VERSION_KEY, former_rules, names_fused, version_of
from gblend.data.clip_index import resolve_modalities
from gblend.data.run_clips import by_holdout_unit
from gblend.data.split import open_split, strata
from gblend.errors import InputError, StoreError
from gblend.estimation.estimate_weights import MIN_CLIPS
from gblend.holdout import hold_out
from gblend.methods import is_custom, method_of_row, modality_of_row, name_in_row
from gblend.methods.average import Average
from gblend.methods.own_settings import implied_settings
from gblend.methods.planning import METHOD_SETTINGS, has_fused_head, unread_settings
from gblend.process.invocation import current_invocation
from gblend.recipes import RECIPES
from gblend.recipes.built_in import entry_of
from gblend.runs.exposure import is_mostly_trained, refitted_splits
from gblend.runs.finished_runs import FinishedRun
from gblend.runs.identity.leaks import leaks_without_fold
from gblend.runs.identity.run_files import ANNOTATIONS, ANNOTATIONS_FILE, PREDICT_BY
from gblend.runs.identity.same_splits import has_training_clips_of
from gblend.runs.identity.same_work import CODE_KEYS
from gblend.runs.identity.starting_weights import WEIGHT_CHECKSUMS
from gblend.runs.source_run import HOLDOUT_SETTINGS, INHERITED, STANDARDIZED
from gblend.runs.trained_network import stored_inputs
from gblend.schedule import late_changes
from gblend.schemas.features import STORED_MODALITIES
from gblend.schemas.heads import FUSED
from gblend.schemas.layout import CLIPS_FILE
from gblend.schemas.run import CONFIG_FILE, RunResult
from gblend.schemas.task import NO_EVENT
from gblend.storage.dataset_files import find_dataset_info, read_dataset_info, read_shard_table
from gblend.storage.documents import read_object
from gblend.storage.files import Store, exists
from gblend.storage.paths import absolute
from gblend.storage.rows_in_use import rows_in_use

ABOUT_THE_RUN = (
    "name",
    "method",
    "seed",
    "data",
    "data_fingerprint",
    ANNOTATIONS,
    *CODE_KEYS,
    WEIGHT_CHECKSUMS,
    VERSION_KEY,
    STANDARDIZED,
)
"""Keys of ``config.json`` that no flag sets."""


def train_commands(runs: Sequence[FinishedRun]) -> list[str]:
    """Return a command for each group of runs that differ only in method and seed.

    Runs of a recipe of the user's own have no command.
    """
    groups: dict[tuple[str, str, tuple[str, ...], tuple[str, ...]], list[FinishedRun]] = {}
    for run in runs:
        flags = changed_flags(run.config)
        if flags is not None and run.config.get("data"):
            workers = () if run.result.workers == ComputeConfig().world_size else ("--workers", str(run.result.workers))
            # ``--gpus`` would choose the precision and the micro-batches again.
            workers += ("--gpus-per-worker", "1") if _has_used_gpus(run.result) else ()
            groups.setdefault((run.config[BASE_RECIPE], run.config["data"], tuple(flags), workers), []).append(run)
    lines = []
    for (recipe, data, _, workers), group in groups.items():
        methods = list(dict.fromkeys(name_in_row(run.result.method) for run in group))
        seeds = sorted({run.result.seed for run in group})
        given = ["--data", data, "--out", "OUT", "--methods", *methods, "--seeds", *map(str, seeds)]
        flags = changed_flags(group[0].config, methods) or ()
        lines.append(shlex.join(["gblend", "compare", recipe, *given, *flags, *workers]))
    return lines


def changed_flags(config: Mapping[str, Any], methods: Sequence[str] = ()) -> list[str] | None:
    """Return flags for the settings that differ from the recipe, or None if flags cannot express them.

    With ``methods``, settings that none of them reads are left out, because a command with them is refused.

    >>> from gblend.recipes import small_cpu
    >>> changed_flags({**small_cpu().to_json(), "epochs": 15, "method": "equal"})
    ['--epochs', '15']
    """
    if config.get(BASE_RECIPE) not in RECIPES:
        return None
    recipe = RECIPES[config[BASE_RECIPE]]()
    changed = changed_settings(recipe.to_json(), with_defaults(config))
    left_out = {*ABOUT_THE_RUN, *RULES_WITHOUT_FLAG, *idle_rules(with_defaults(config))}
    changed = {name: value for name, value in changed.items() if name not in left_out}
    changed |= {PREDICT_BY: FUSED} if names_fused(config) else {}
    if isinstance(recipe.batch_size, Auto):  # It depends on the number of clips.
        changed["batch_size"] = with_defaults(config)["batch_size"]
    if config.get("init") and exists(source := f"{config['init']}/{CONFIG_FILE}"):  # It fills in what has no flag.
        overridden = changed_settings(with_defaults(read_object(source)), with_defaults(config))
        changed |= {name: value for name, value in overridden.items() if name in (*INHERITED, *HOLDOUT_SETTINGS)}
    if any(name.startswith(("model.encoders.other.", "input.transforms.other.")) for name in changed):
        return None
    return to_flags(_read_by(methods, changed, with_defaults(config)) if methods else changed)


def _read_by(methods: Sequence[str], changed: dict[str, Any], config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the changed settings of a run, by dotted name, without the settings that none of the methods reads."""
    unread = {f"blend.{name}" for name in METHOD_SETTINGS if not any(method_of_row(m).reads(name) for m in methods)}
    if not any(method_of_row(method).has_former_variant for method in methods):
        unread.add(RIVALS)
    if not has_fused_head(methods):
        unread.add("modality_dropout")
    unread |= set.intersection(*({*implied_settings(method)} for method in methods))  # Their names have these.
    lengths = {f"blend.{name}": config["blend"][name] for name in ("first_epochs", "next_epochs")}
    run = with_settings(TrainConfig(name=""), {"epochs": config["epochs"], "later": config["later"], **lengths})
    unread_changes, late = unread_settings(methods, run), late_changes(run)
    changes = [(text, parse_change(text)) for text in run.later]
    later = [text for text, change in changes if change.name not in unread_changes and change not in late]
    read = {name: value for name, value in changed.items() if name not in (*unread, "later")}
    return {**read, **({"later": later} if later else {})}


SMALL_SHARE = 0.05
"""Share of the training clips that is enough to join heads."""

MIN_FURTHER_CLIPS = 0.05
"""A smaller holdout set is worth another training if that gets this fraction of further clips."""

EXAMPLE_IMAGE = "photo.jpg"
"""Name of an image in commands for users."""

NEW_DATA = "NEW_DATA"
"""Stands for a dataset or table with other clips, in commands for users."""

EVERY = ("--stride-s", "0.5")
"""Flags for event detection, for models with a background class, whose users want to know when events happen."""


def next_commands(run: FinishedRun, *, data: str, out: str, compute: ComputeConfig) -> list[str]:
    """Return the command that trains the model of a run on more clips, and the command that uses the new model.

    On features, the new model's method is `Average`. The run itself is used if the new model would be no better, or if
    its recipe is custom. ``out`` is the directory of the new model.
    """
    method, final = name_in_row(run.result.method), final_settings(run, data)
    if averaged := _average_flags(run, final):
        train = ["gblend", "train", run.config[BASE_RECIPE], "--data", data, "--out", out, *averaged]
        return [
            shlex.join([*train, *compute_flags(compute)]),
            use_command(run, directory=out, data=data, splits=partial(_unseen_splits, run, data, refitted=["val"])),
        ]
    is_final = run.config.get("blend", {}).get("holdout_share") == 0.0 and not run.result.fold
    flags = None if is_final or _repeats(run, final, data) else changed_flags(final, [method])
    if flags is None:
        beside = f"{out.rpartition('/')[0]}/runs/{run.name}"  # As the user spells the comparison.
        return [use_command(run, directory=beside if absolute(beside) == run.directory else run.directory, data=data)]
    train = ["gblend", "train", run.config[BASE_RECIPE], "--data", data, "--out", out, "--method", method]
    return [
        shlex.join([*train, *flags, *compute_flags(compute)]),
        use_command(run, directory=out, data=data, splits=partial(_unseen_splits, run, data)),
    ]


def _repeats(run: FinishedRun, final: Mapping[str, Any], data: str) -> bool:
    """Whether the `final_settings` would train the model of the run again, on the same clips."""
    own = with_defaults(run.config) | {PREDICT_BY: final[PREDICT_BY], ANNOTATIONS_FILE: ""}
    if not run.result.excluded_clips.get("train"):  # So a single modality has no further clips.
        own["modalities"] = final["modalities"]
    if any(own[name] != value for name, value in final.items()):
        return False
    info = find_dataset_info(data)
    return info is None or has_training_clips_of(run, data, info)


def _average_flags(run: FinishedRun, final: Mapping[str, Any]) -> list[str]:
    """Return the flags for `Average` on train and val, which on features is better than the best run of a comparison.

    There are no flags if that run has a custom method, a source run, fitted heads or a single modality, which the
    average lacks, or if it is that average.
    """
    method = name_in_row(run.result.method)
    settings = with_defaults(run.config)
    modalities = settings["modalities"]
    is_on_features = entry_of(settings[BASE_RECIPE]).reads_added_modalities
    if not is_on_features or settings["model"]["tensor_encoder"] != "mlp" or is_custom(method):
        return []
    if method == Average().name and settings["blend"]["refit_on"] != "none" and not run.result.fold:
        return []
    if settings["init"] or settings["model"]["head_init"] == "regression":
        return []
    if any(name in STORED_MODALITIES for name in modalities) or (modality_of_row(method) and len(modalities) > 1):
        return []
    flags = changed_flags({**final, PREDICT_BY: FUSED}, [Average().name])
    return [] if flags is None else ["--method", Average().name, "--blend.refit-on", "val", *flags]


def final_settings(run: FinishedRun, data: str) -> dict[str, Any]:
    """Return the settings of the final model: a comparison run's settings, with a smaller holdout set if possible.

    Models on images train until val stops improving, if the comparison had the epochs of its recipe. Only methods
    that estimate loss weights, and early stopping, need a large one. Other methods only fit the combination of their
    heads on it. The new model learns from today's annotations, in the splits of the dataset instead of folds, and
    predicts with the predictor that was compared.
    """
    settings = {**with_defaults(run.config), ANNOTATIONS_FILE: "", PREDICT_BY: run.result.predict_by, "fold": ""}
    info = find_dataset_info(data)
    lacks_val = info is not None and "val" not in info.splits  # At most the folds had a val.
    for name in former_rules(version_of(run.config)).keys() & settings.keys():  # Nobody has chosen them.
        del settings[name]
    if lacks_val and run.result.kept_epoch == 0:
        settings |= {"patience": 0, "epochs": 1, "later": [], "keep_epoch_0": "always"}
    elif lacks_val and settings["patience"]:
        epochs = run.result.kept_epoch or run.result.epochs
        later = [change for change in settings["later"] if parse_change(change).epoch < epochs]
        settings |= {"patience": 0, "epochs": epochs, "later": later}
    alone = modality_of_row(name_in_row(run.result.method))
    method = method_of_row(run.result.method)
    plain = TrainConfig(name="").to_json()
    by_modality = (("model", "encoders"), ("input", "transforms"))
    if alone and all(settings[section][name] == plain[section][name] for section, name in by_modality):
        settings["modalities"] = [alone]  # So clips that lack another one count, too.
    if method.estimates_weights or method.keeps_best_epoch or settings["init"]:  # The source may know other clips.
        return settings
    has_val = info is not None and "val" in info.splits and "val" in run.result.scores
    entry = entry_of(settings[BASE_RECIPE])
    is_short = settings["epochs"] == entry().epochs and not settings["patience"] and not settings["later"]
    if is_short and has_val:
        settings |= entry.final_settings
    try:
        data_set = read_dataset_info(data)
        blend = settings["blend"]
        modalities = resolve_modalities(data_set, tuple(settings["modalities"]))
        index = open_split(data, data_set, "train", modalities, missing=settings["missing"]).clips  # Those of V, too.
        share = max(SMALL_SHARE, math.ceil(100 * MIN_CLIPS / max(1, len(index.groups))) / 100)
        clips, limit = len(index), blend["holdout_max_clips"] or math.inf
        before, after = (min(limit, each * clips) for each in (blend["holdout_share"], share))
        if before - after >= MIN_FURTHER_CLIPS * (clips - before):
            units = by_holdout_unit(index, BlendConfig(holdout_by=blend["holdout_by"])).groups
            hold_out(strata(index), units, share, seed=blend["holdout_seed"])
            settings["blend"] = {**blend, "holdout_share": share}
    except (ValueError, OSError):  # The dataset is not there, or has no groups that are small enough.
        pass
    return settings


def _unseen_splits(run: FinishedRun, data: str = "", *, refitted: Sequence[str] = ()) -> list[str]:
    """Return the splits that a run has a score on, and has not trained on. Test comes first.

    With ``data``, they are those for a new model like it, which has no fold, and also trains on ``refitted``.
    """
    info = find_dataset_info(data) if data else None
    # The scores of a fold do not tell which clips of the dataset's own splits the source has trained on.
    of_sources = _trained_by_sources(run, data) if info and run.result.fold and run.config.get("init") else None
    splits = []
    for split in ("test", "val"):
        score = run.result.primary_score(split)
        if score is None or split in (*refitted, *refitted_splits(run)) or (info and split not in info.splits):
            continue
        trained = run.result.exposure.get(split, {}).get(run.result.primary)
        if not (is_mostly_trained(trained, clips=score.count) if of_sources is None else split in of_sources):
            splits.append(split)
    return splits


def _trained_by_sources(run: FinishedRun, data: str) -> list[str]:
    """Return the splits of the dataset itself whose clips the sources of a fold's run have mostly trained on."""
    try:
        masks = leaks_without_fold(run, data).is_trained
    except (InputError, StoreError, OSError):  # Then only new data are sure to be unseen.
        return ["test", "val"]
    return [name for name, of in masks.items() if of is not None and is_mostly_trained(int(of.sum()), clips=len(of))]


def use_command(run: FinishedRun, *, directory: str, data: str, splits: Callable[[], list[str]] | None = None) -> str:
    """Return the command that classifies a file with the model in ``directory``, which has the inputs of ``run``.

    A model on the user's own features, or on texts of a table, finds neither in a video, so it is scored on the first
    of the ``splits`` that it has not trained on, or else on new data. None: it is the model of ``run``.
    """
    from gblend.pipelines.annotations.text_beside import COLUMN  # Only here, because other jobs start faster without.

    inputs = stored_inputs(run.directory)
    texts = [] if inputs is None else [each.column for each in inputs.encoders.values() if each.reads == "text"]
    if inputs is None or not (inputs.not_in_videos or any(column != COLUMN for column in texts)):
        file = current_invocation().example_file or example_file(data)
        knows_no_event = inputs is not None and any(NO_EVENT in task.classes for task in inputs.tasks)
        over_time = EVERY if knows_no_event and file != EXAMPLE_IMAGE else ()
        return shlex.join(["gblend", "predict", "--run", directory, file, *over_time])
    unseen = _unseen_splits(run) if splits is None else splits()
    split = ["--split", unseen[0]] if unseen and unseen[0] != "test" else []
    return shlex.join(["gblend", "evaluate", "--run", directory, "--data", data if unseen else NEW_DATA, *split])


def example_file(data: str) -> str:
    """Return an example file name for the kind of media in a dataset; a video if the dataset cannot be read."""
    from gblend.pipelines.annotations.media_extensions import AUDIO_EXTENSIONS  # Only here, as above.
    from gblend.pipelines.media.names import IMAGE_EXTENSIONS

    info = find_dataset_info(data)
    used = {} if info is None else rows_in_use(data, info)
    shard = next(iter(used), "")
    uris = read_shard_table(Store(data), shard, CLIPS_FILE)["uri"].take(used[shard].rows).to_pylist() if shard else []
    for name, extensions in ((EXAMPLE_IMAGE, IMAGE_EXTENSIONS), ("audio.wav", AUDIO_EXTENSIONS)):
        if uris and all(uri.lower().endswith(extensions) for uri in uris):
            return name
    return "video.mp4"


def compute_of(result: RunResult) -> ComputeConfig:
    """Return the workers or the GPUs that have trained a run. Its result does not tell whether workers shared a GPU."""
    if _has_used_gpus(result):
        return ComputeConfig(gpus=result.workers)
    return ComputeConfig(workers=result.workers if result.workers > 1 else None)


def _has_used_gpus(result: RunResult) -> bool:
    return any("cuda" in environment for environment in result.environments)


def compute_flags(compute: ComputeConfig) -> list[str]:
    """Return flags for the settings that differ from their defaults.

    >>> compute_flags(ComputeConfig(workers=2, gpus_per_worker=1.0))
    ['--workers', '2', '--gpus-per-worker', '1.0']
    """
    values = {name: value for name, value in asdict(compute).items() if name != "keep"}
    kept = {name: values[name] for name in compute.keep if name in values}
    return to_flags(changed_settings(asdict(ComputeConfig()), values) | kept)
