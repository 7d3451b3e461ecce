"""Before training: which methods to train by default, whether they suit the settings, and which runs they need."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import fields

from gblend.config import BlendConfig, TrainConfig
from gblend.config.blend_config import ROBUST
from gblend.config.overrides import check_overrides, overrides, require_signatures
from gblend.config.roles import Role, names_with
from gblend.config.settings import change_epochs, changes_of, check_later, config_at, settings_to_repeat
from gblend.errors import InputError
from gblend.methods.base import Method, Unimodal, declares_holdout, fits_predictor, unimodal_methods
from gblend.methods.baselines import Dropout, Ensemble, EnsembleWithNaive, Equal, Naive, PretrainEqual
from gblend.methods.gradient_blending import Offline, Online
from gblend.methods.linear import Linear, reads_features
from gblend.methods.names import BUILT_IN, RunSpec, all_methods, find_method, is_custom, method_of_row
from gblend.methods.own_settings import (
    DATA_SETTINGS,
    TRAIN_ON,
    join_settings,
    split_settings,
    with_own_settings,
)
from gblend.recipes import built_in_defaults
from gblend.recipes.built_in import entry_of
from gblend.schemas import Task

METHOD_SETTINGS = tuple(
    item.name for item in fields(BlendConfig) if any(method.reads(item.name) for method in BUILT_IN.values())
)
"""Settings of ``blend`` that only some methods read."""

RECIPE_VALUES = {item.name: (BlendConfig().value_of(item.name), ROBUST.get(item.name)) for item in fields(BlendConfig)}
"""Values that come from a recipe, not from the user. They are accepted even if no chosen method reads the setting."""

SOLVER_SETTINGS = {*names_with(TrainConfig, Role.CLIPS | Role.SOLVER)} - {*names_with(TrainConfig, Role.AUGMENTATION)}
"""The settings that matter to a method without gradient steps."""

ONE_TASK: Mapping[str, Task] = {}


def default_methods(modalities: Sequence[str], config: TrainConfig) -> tuple[str, ...]:
    """Return the methods to compare if the user names none. Each of their models trains for the same epochs.

    `online` would take a third of the time, and on small data has beaten `equal` only by the fused head. So it is
    only there as the method of a recipe.
    """
    own = [find_method(name)] if (name := entry_of(config.base_recipe).method) else []
    joint = [Naive(), Equal(), Offline(), *own, Ensemble(), EnsembleWithNaive()] if len(modalities) > 1 else []
    return with_controls([m.name for m in (*unimodal_methods(modalities).values(), *joint)], modalities, config)


def with_controls(methods: Sequence[str], modalities: Sequence[str], config: TrainConfig) -> tuple[str, ...]:
    """Add the control methods that every comparison has: on feature vectors, logistic regression."""
    return tuple(dict.fromkeys([*methods, *[Linear().name] * reads_features(modalities, config)]))


def default_method(
    modalities: Sequence[str], config: TrainConfig, recipe: TrainConfig, *, pretrains: bool = False
) -> str:
    """Return the method to train if the user names none. ``recipe`` is the configuration before the user's changes.

    ``pretrains`` is whether encoders of media start from unimodal runs.
    """
    if len(modalities) == 1:
        return Unimodal(modalities[0]).name
    if own := entry_of(config.base_recipe).method:
        return own
    usual = PretrainEqual() if pretrains and not reads_features(modalities, config) else Equal()
    return (Online() if asks_for_online(config, recipe, [usual.name]) else usual).name


def asks_for_online(config: TrainConfig, recipe: TrainConfig, methods: Sequence[str], *, lengths: bool = True) -> bool:
    """Return whether the configuration changes a setting that `online` reads and none of ``methods`` reads.

    That chooses `online`, the default of earlier releases, if the user names no method. ``lengths`` is whether the
    lengths of super-epochs count, too.
    """
    chosen = [find_method(name) for name in methods]
    names = [name for name in Online.settings if not any(method.reads(name) for method in chosen)]
    if lengths and not any(method.estimates_weights and method.has_super_epochs for method in chosen):
        names += ["first_epochs", "next_epochs"]
    changes_later = any(Online().name in readers for readers in unread_settings(methods, config).values())
    return changes_later or any(config.blend.value_of(name) != recipe.blend.value_of(name) for name in names)


def repeated_methods(methods: Sequence[str], modalities: Sequence[str], config: TrainConfig) -> dict[str, str]:
    """Return the methods that would train the same model as another method of the list, each with the reason."""
    runs = with_needed_runs([RunSpec(method=name, seed=0) for name in methods], modalities, config)
    dropout, naive = Dropout().name, Naive().name
    if config.model.fused_dropout == 0.0 or not {naive, dropout} <= {run.method for run in runs}:
        return {}
    return {dropout: f"with model.fused_dropout {config.model.fused_dropout:g}, {naive} is the same model"}


def check_methods(
    methods: Sequence[str],
    modalities: tuple[str, ...],
    config: TrainConfig,
    tasks: Mapping[str, Task] = ONE_TASK,
    *,
    recipe: TrainConfig | None = None,
) -> None:
    """Raise `InputError` if a method is not possible, or if no chosen method reads a setting.

    An unread setting is rejected because two rows of a comparison would otherwise be the same training under two names.
    One method that reads it is enough, because a comparison has one configuration for all its methods. Without
    ``tasks`` (by task key, `gblend.schemas.heads`), clips have one label. Settings that come from ``recipe`` need not
    be read.
    """
    given, methods = methods, [split_settings(name)[0] for name in methods]
    allowed = all_methods(modalities)
    unusable = () if reads_features(modalities, config) else (Linear().name,)
    if len(modalities) == 1:
        known = [name for name in methods if name in BUILT_IN or is_custom(name)]
        if joint := [name for name in known if find_method(name).min_modalities > 1]:
            raise InputError(
                f"method {joint[0]} joins modalities, and there is only {modalities[0]}; train it alone with "
                f"{allowed[0]}, or add another modality to the dataset"
            )
        allowed = with_controls([allowed[0], *known], modalities, config)
    for name in methods:
        if name not in allowed and not is_custom(name):
            usable = ", ".join(each for each in allowed if each not in unusable)
            raise InputError(f"unknown method {name!r}; allowed here: {usable}")
        check_overrides(find_method(name), Method)
    _require_read(methods, config, recipe)
    if config.modality_dropout not in (0, recipe and recipe.modality_dropout) and not has_fused_head(methods):
        raise InputError(f"modality_dropout is for the fused head, which {', '.join(methods)} lack; leave it out")
    is_multilabel = any(task.kind == "multi" for task in tasks.values())
    metrics = ("auto",) if is_multilabel else ("auto", "accuracy") if len(tasks) > 1 else None
    if metrics and config.measure_by not in metrics:
        raise InputError(f"measure_by {config.measure_by} needs a single task with one label per clip; leave it out")
    for name in given:
        method, own = find_method(name), with_own_settings(name, config)
        _require_read([name], own, config)
        _require_own_settings_used(name, own, config)
        if ignored := ignored_by_solver(name, settings_to_repeat(config, own)):
            raise InputError(f"method {name} makes no gradient steps, so it does not use {ignored[0]}; leave it out")
        check_later(own)
        _check_mixup(name, own, tasks)
        for epoch in (0, *change_epochs(own)):
            config_at(own, epoch).blend.check_heads(len(modalities) + 1)
        try:
            method.check(own, modalities, tasks)
        except ValueError as error:  # What `Method.check` is documented to raise.
            if type(error) is not ValueError:
                raise
            raise InputError(f"method {name}: {error}") from error
        _check_interface(name, method, own)


def _check_mixup(name: str, config: TrainConfig, tasks: Mapping[str, Task]) -> None:
    if not config.input.mixup_alpha:
        return
    mixes = f"needs hard labels, and --input.mixup-alpha {config.input.mixup_alpha:g} mixes them; leave one out"
    if not find_method(name).takes_soft_labels:
        own = ", or set takes_soft_labels = True in its class" if is_custom(name) else ""
        raise InputError(f"method {name} {mixes}{own}").about("input.mixup_alpha")
    if config.loss.callable and any(task.kind == "single" for task in tasks.values()):
        raise InputError(f"loss.callable of a single-label task {mixes}").about("input.mixup_alpha")


def _require_read(methods: Sequence[str], config: TrainConfig, recipe: TrainConfig | None) -> None:
    for name, readers in unread_settings(methods, config, recipe).items():
        raise InputError(
            f"{name} is read by {', '.join(readers)} only, not by {', '.join(methods)}; leave it out, or choose "
            f"--method {readers[0]} (--methods in a comparison)"
        ).about(name)


def _require_own_settings_used(name: str, own: TrainConfig, shared: TrainConfig) -> None:
    method = find_method(name)
    for setting in split_settings(name)[1]:
        short = setting.removeprefix("blend.")
        is_unread = short in METHOD_SETTINGS and not method.reads(short)
        is_replaced = not method.has_solver and setting in settings_to_repeat(own, method.configure(own))
        if is_unread or is_replaced or (setting == TRAIN_ON and own.blend.train_on != shared.blend.train_on):
            raise InputError(f"method {name} cannot have its own {setting}; leave it out")


def needing_holdout(
    methods: Sequence[str], modalities: Sequence[str], config: TrainConfig, *, has_begun: bool = False
) -> list[str]:
    """Return the methods that decide anything by holdout clips, among ``methods`` and the methods that they build on.

    Release 0.4.0 trained most custom methods on all clips. So for work that ``has_begun``, a method needs holdout clips
    only if it declares that.
    """

    def needs(method: Method) -> bool:
        if not has_begun:
            return method.needs_holdout(config) or fits_predictor(method, config)
        is_overridden = overrides(method, Method, "needs_holdout")
        return method.needs_holdout(config) if is_overridden else declares_holdout(method, config)

    runs = with_needed_runs([RunSpec(method=name, seed=0) for name in methods], modalities, config)
    return [run.method for run in runs if needs(find_method(run.method))]


def _check_interface(name: str, method: Method, shared: TrainConfig) -> None:
    """Find mistakes in a custom method before any run starts."""
    config = method.configure(shared)
    if changed := [each for each in settings_to_repeat(shared, config) if each.startswith(DATA_SETTINGS)]:
        raise InputError(
            f"method {name}: configure may not change {', '.join(changed)}, because all methods get the same clips and "
            "windows; set that in the recipe"
        )
    if is_custom(name) and method.heads not in ("all", "fused"):
        raise InputError(f"method {name}: heads must be 'all' or 'fused', got {method.heads!r}")
    lengths = list(method.super_epochs(config))
    if sum(lengths) != config.epochs or min(lengths) < 1:
        raise InputError(
            f"method {name}: super_epochs must return positive lengths whose sum is {config.epochs}, got {lengths}"
        )


def ignored_by_solver(method: str, changed: Iterable[str]) -> list[str]:
    """Return the changed settings that have no effect, because a built-in method makes no gradient steps.

    They are no error, so that the flags of a comparison can be given to each of its methods.
    """
    found = find_method(method)
    if is_custom(method) or not found.has_solver:
        return []
    return [name for name in changed if name not in SOLVER_SETTINGS]


def has_fused_head(methods: Sequence[str]) -> bool:
    """Return whether one of these methods, or of the runs that they build on, trains a fused head."""
    return any(
        method.heads in ("all", "fused") or isinstance(method, EnsembleWithNaive)
        for method in map(method_of_row, methods)
    )


def unread_settings(
    methods: Sequence[str], config: TrainConfig, recipe: TrainConfig | None = None
) -> dict[str, tuple[str, ...]]:
    """Return the user's settings that none of the methods reads, each with the built-in methods that do read it.

    >>> config = TrainConfig(name="doc", blend=BlendConfig(staleness=1), later=("1 blend.smoothing 0.5",))
    >>> unread_settings(["equal"], config)
    {'blend.staleness': ('online',), 'blend.smoothing': ('tracked', 'probe-free', 'online')}
    """
    recipe = recipe or built_in_defaults(config)
    defaults = {name: (*RECIPE_VALUES[name], recipe.blend.value_of(name)) for name in METHOD_SETTINGS}
    is_scheduled = {f"blend.{name}": False for name in defaults if config.blend.value_of(name) not in defaults[name]}
    is_scheduled |= {each.name: True for each in changes_of(config) if each not in changes_of(recipe)}

    def reads(method: Method, name: str) -> bool:
        if not name.startswith("blend."):
            return method.heads == "all"
        return method.reads(name.removeprefix("blend.")) and (method.has_super_epochs or not is_scheduled[name])

    return {
        name: tuple(reader for reader, method in BUILT_IN.items() if reads(method, name))
        for name in is_scheduled
        if not any(reads(method_of_row(method), name) for method in methods)
    }


def needed_runs(run: RunSpec, modalities: Sequence[str], config: TrainConfig) -> dict[str, RunSpec]:
    """Return the runs that must finish before this one, because it reads their results. They are keyed by branch.

    >>> needed = needed_runs(RunSpec(method="offline", seed=0), ("rgb", "logmel"), TrainConfig(name="doc"))
    >>> {branch: run.method for branch, run in needed.items()}
    {'rgb': 'uni:rgb', 'logmel': 'uni:logmel', 'fused': 'naive'}
    """
    prerequisites = find_method(run.method).prerequisites(modalities, with_own_settings(run.method, config))
    # Probes and teachers need the model and the optimizer of the run that builds on them.
    own = {
        name: value
        for name, value in split_settings(run.method)[1].items()
        if name == TRAIN_ON or not name.startswith(("blend.", "later"))
    }
    return {key: RunSpec(method=join_settings(each.name, own), seed=run.seed) for key, each in prerequisites.items()}


def with_needed_runs(runs: Sequence[RunSpec], modalities: Sequence[str], config: TrainConfig) -> list[RunSpec]:
    """Add the prerequisites of the given runs.

    Each run is listed once, after its prerequisites. Every plan begins here, so a method that gblend cannot call is an
    `InputError` here.
    """
    ordered: dict[RunSpec, None] = {}
    for run in runs:
        require_signatures(find_method(run.method), Method)
        needed = with_needed_runs([*needed_runs(run, modalities, config).values()], modalities, config)
        ordered |= dict.fromkeys([*needed, run])
    return list(ordered)
