"""The joint model: one encoder and one linear head per modality, and a fused head that reads all encoders.

A *branch* is a head with everything it reads. The unimodal model is the branch of that modality's head, and
the naive joint model is the branch of the fused head. So probes, baselines and parts of the blend are the same kind
of object. With several tasks, a branch has one head per task. These heads differ only in the last linear layer, which
is stored as one layer with the outputs of all tasks side by side (`gblend.schemas.heads` names the heads).

With the fusion ``mid``, the fused head reads the feature maps of truncated trunks. The head of a modality reads the
output of its *end*, the rest of the same trunk. So the branch of a modality is the same unimodal model as with
any other fusion, and its gradient reaches no other modality. Other fusions have no ends.
"""

import copy
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import replace
from typing import Any, cast

import torch
from torch import Tensor, nn
from torch._functorch import config as aot_autograd_config

from gblend.config import EncodersConfig, ModelConfig
from gblend.config.model_config import FINE_TUNING
from gblend.config.settings import nest_settings
from gblend.config.versions import VERSION, former_rules
from gblend.errors import InputError
from gblend.networks.backbones.encoder import (
    AS_MEASURED,
    FINE_TUNED,
    PretrainedEncoder,
    freeze,
    is_pretrained,
    train_as_measured,
)
from gblend.networks.backbones.forward_order import forward_order
from gblend.networks.batch_norm import must_call
from gblend.networks.encoders import DIMS, make_encoder
from gblend.networks.fused_head import fused_head
from gblend.networks.fusion import (
    FEATURE_MEANS,
    LATE_FUSIONS,
    Concat,
    FillingFusion,
    MidConcat,
    make_late_fusion,
)
from gblend.networks.resnet import Trunk
from gblend.networks.resnet3d import last_stages
from gblend.schemas.heads import FUSED, branch_of, head_name, head_names

RECOMPILE_LIMIT = 64
"""How often PyTorch may compile the same code before it gives up. The trunks of all modalities share their code, and
each is compiled for training and frozen, for one clip and for several."""


BeforeFusion = Callable[[Mapping[str, Tensor]], Mapping[str, Tensor]]


class BlendModel(nn.Module):
    """Any set of heads on any set of encoders.

    Inputs are dictionaries by modality, and may include modalities that the model does not read. ``encoders``,
    ``heads`` and ``fusion`` are attributes, whose modules `gblend.Method.build_model` may replace.

    Args:
        encoders: Per modality, a module from (batch, channels, ...) to (batch, ``output_dim``) with the attribute
            ``output_dim``.
        heads: Per branch, a module from features to logits. The fused head comes last.
        classes: Number of classes per task key; the outputs of each head are divided accordingly. None: there is one
            task.
        fusion: Module from the features of all encoders to the input of the fused head. None: concatenation.
        ends: Per modality, layers between the encoder and the modality's head, where there are any.

    Raises:
        InputError: An encoder has no ``output_dim``, or a head has no encoder.
    """

    def __init__(
        self,
        *,
        encoders: Mapping[str, nn.Module],
        heads: Mapping[str, nn.Module],
        classes: Mapping[str, int] | None = None,
        fusion: nn.Module | None = None,
        ends: Mapping[str, nn.Module] | None = None,
    ) -> None:
        super().__init__()
        for name, encoder in encoders.items():
            if not isinstance(getattr(encoder, "output_dim", None), int):
                raise InputError(
                    f"the encoder of {name} needs an attribute output_dim, the length of its features (an int)"
                )
        without_encoder = [name for name in heads if name != FUSED and name not in encoders]
        if without_encoder:
            raise InputError(
                f"head {without_encoder[0]} has no encoder; a head must have the name of an encoder "
                f"({', '.join(encoders)}) or be called {FUSED}"
            )
        self.encoders = nn.ModuleDict(dict(encoders))
        self.ends = nn.ModuleDict(dict(ends or {}))
        if fusion is None and FUSED in heads:
            fusion = Concat([cast(int, encoder.output_dim) for encoder in encoders.values()])
        self.fusion = fusion
        self.heads = nn.ModuleDict(dict(heads))
        self.compiled = False
        self.detached = False
        """Whether the loss of the fused head trains only the fusion and this head, not the encoders (``detached``).

        In the authors' code, a modality has no head of its own. The fused head predicts for it, with zeros for the
        others, and does not learn from this prediction.
        """
        self.experts = nn.ModuleDict()
        """Models of single modalities that predict together with the fused head (`add_experts`)."""
        self.stand_in_without: tuple[str, ...] = ()
        """Modalities without which the heads of a clip's other modalities replace the fused head (`with_stand_in`)."""
        outputs = len([*next(iter(heads.values())).parameters()][-1])  # length of the last bias
        self.classes = dict(classes or {"": outputs})
        assert sum(self.classes.values()) == outputs

    @property
    def modalities(self) -> tuple[str, ...]:
        """Modalities that the model reads."""
        return tuple(self.encoders)

    @property
    def branches(self) -> tuple[str, ...]:
        """Names of the branches, the fused one last."""
        return tuple(self.heads)

    @property
    def head_names(self) -> tuple[str, ...]:
        """Names of the heads: task by task, the fused head last in each.

        All lists of losses and weights use this order.
        """
        return head_names(self.classes, self.branches)

    def forward(
        self,
        inputs: Mapping[str, Tensor],
        present: Mapping[str, Tensor] | None = None,
        fused: Mapping[str, Tensor] | None = None,
        before_fusion: BeforeFusion | None = None,
    ) -> dict[str, Tensor]:
        """Compute the logits of every head.

        Args:
            inputs: Per modality, float (batch, channels, ...).
            present: Per modality, bool (batch): whether the clip has the modality. Features of missing modalities are
                zero, and no BatchNorm sees them. A BatchNorm in the fusion sees every clip that has at least one
                modality. These masks should be on the CPU, because they decide what is computed, and reading them from
                a GPU waits for all its pending work. None: all clips have all modalities.
            fused: Per modality, the clips whose features reach the fused head. None: those that have the modality.
            before_fusion: Gets the features of all encoders, and returns those that the fusion reads.

        Returns:
            Per head, float (batch, classes of its task).
        """
        read = self.read(inputs, present, fused, before_fusion)
        outputs = {name: self.heads[name](values) for name, values in read}
        return self.split_by_task(self.with_stand_in(outputs, present))

    def train(self, mode: bool = True) -> "BlendModel":
        """Set the mode of all parts, except for what `keep_measured_features` has excluded."""
        super().train(mode)
        for encoder in self.encoders.values():
            if mode and hasattr(encoder, AS_MEASURED):
                train_as_measured(encoder)
        return self

    def keep_measured_features(self) -> None:
        """Let the pre-trained encoders train on the features of eval mode, which are those that heads are fitted on."""
        for name in self.pretrained_modalities:
            setattr(self.encoders[name], AS_MEASURED, True)

    @property
    def keeps_measured_features(self) -> bool:
        """Whether `keep_measured_features` applies to an encoder."""
        return any(hasattr(encoder, AS_MEASURED) for encoder in self.encoders.values())

    def can_stand_in(self, untrained: Collection[str] = ()) -> bool:
        """Return whether there is a fused head, and every modality has a head that is not among the ``untrained``."""
        trained = set(self.heads) - {branch_of(head) for head in untrained}
        return FUSED in self.heads and trained >= set(self.encoders)

    def let_heads_stand_in(self, without: Collection[str], *, untrained: Collection[str] = ()) -> None:
        """Set ``stand_in_without``, if the heads `can_stand_in`."""
        self.stand_in_without = tuple(without) if self.can_stand_in(untrained) else ()

    def with_stand_in(self, outputs: dict[str, Tensor], present: Mapping[str, Tensor] | None) -> dict[str, Tensor]:
        """Return the logits by branch, with other fused logits for the clips that lack one of ``stand_in_without``.

        These are the mean logits of the heads of the modalities that the clip has. They also replace those of a
        refitted head among the ``outputs``, which has trained on the same clips as the fused head.
        """
        if present is None or not self.stand_in_without:
            return outputs
        has = {name: present[name].to(outputs[FUSED].device, non_blocking=True)[:, None] for name in self.encoders}
        total = torch.stack([torch.where(mask, outputs[name], 0.0) for name, mask in has.items()]).sum(dim=0)
        count = torch.stack([*has.values()]).sum(dim=0).clamp(min=1)
        is_known = torch.stack([has[name] for name in self.stand_in_without]).all(dim=0)
        fused = [name for name in outputs if name not in self.encoders]
        return outputs | {name: torch.where(is_known, outputs[name], total / count) for name in fused}

    def read(
        self,
        inputs: Mapping[str, Tensor],
        present: Mapping[str, Tensor] | None = None,
        fused: Mapping[str, Tensor] | None = None,
        before_fusion: BeforeFusion | None = None,
    ) -> Iterator[tuple[str, Tensor]]:
        """Yield the name of every branch and the input of its head, (batch, dim). Arguments are those of `forward`."""
        masks: Mapping[str, Tensor | None] = dict.fromkeys(self.encoders) if present is None else present
        features = {
            name: _apply_where_present(masks[name], encoder, inputs[name]) for name, encoder in self.encoders.items()
        }
        for_fusion = features if before_fusion is None else before_fusion(features)
        for name in self.heads:
            read, known = for_fusion if name == FUSED else features, masks
            if name == FUSED and self.detached:
                read = {modality: values.detach() for modality, values in read.items()}
            if name == FUSED and fused is not None:
                read, known = {modality: _keep(fused[modality], values) for modality, values in read.items()}, fused
            values = self.head_input(name, read, known)
            if name == FUSED and self.experts:
                values = torch.cat([values, self._expert_logits(inputs, masks, known)], dim=1)
            yield name, values

    def fused_logits(self, features: Mapping[str, Tensor], modalities: Collection[str]) -> Tensor:
        """Return the logits of the fused head with zeros for all but some modalities, in eval mode, without gradients.

        ``features`` are those of all encoders. The result is (batch, classes), with the classes of all tasks in turn.
        """
        if self.fusion is None or self.experts:
            raise InputError("fused_logits needs a model with a fused head and without experts")
        kept = [features[name] if name in modalities else torch.zeros_like(features[name]) for name in self.encoders]
        with torch.no_grad(), eager(self), eval_mode(self):
            return self.heads[FUSED](self.fusion(kept))

    def whole_encoder(self, modality: str) -> nn.Module:
        """Return the layers of an encoder and of its end, named as if the fusion ``mid`` had not divided them."""
        if modality not in self.ends:
            return self.encoders[modality]
        start, end = cast(Trunk, self.encoders[modality]), cast(Trunk, self.ends[modality])
        return nn.ModuleDict({"stem": start.stem, "stages": nn.Sequential(*start.stages, *end.stages)})

    def fine_tune(
        self, modalities: Collection[str], config: EncodersConfig, examples: Mapping[str, Tensor] | None = None
    ) -> None:
        """Treat some encoders as pre-trained: freeze what is not trained, and give the rest its own learning rate.

        ``examples`` are inputs of the encoders whose layers may not be registered in the order of the forward pass.
        """
        for name in modalities:
            if not is_pretrained(self.encoders[name]):
                encoder, order = self.whole_encoder(name), None
                if examples and name in examples and config.trained == "last-blocks":
                    order = forward_order(encoder, examples[name])
                freeze(encoder, config.trained, last_blocks=config.last_blocks, name=name, order=order)
                for parts in (self.encoders, self.ends):
                    if name in parts:
                        setattr(parts[name], FINE_TUNED, True)

    @property
    def pretrained_modalities(self) -> tuple[str, ...]:
        """Modalities whose encoders are treated so."""
        return tuple(name for name, encoder in self.encoders.items() if is_pretrained(encoder))

    def parameters_of(self, branch: str) -> set[nn.Parameter]:
        """Return the parameters of a branch above its encoders."""
        below = self.fusion if branch == FUSED else dict(self.ends.items()).get(branch)
        return {*self.heads[branch].parameters(), *(() if below is None else below.parameters())}

    def split_by_task(self, outputs: Mapping[str, Tensor]) -> dict[str, Tensor]:
        """Divide the outputs of branches among their heads, task by task."""
        if len(self.classes) == 1:  # Splitting off a single part would only cost time.
            (key,) = self.classes
            return {head_name(key, name): values for name, values in outputs.items()}
        by_task = {name: values.split(list(self.classes.values()), dim=1) for name, values in outputs.items()}
        return {head_name(key, name): by_task[name][i] for i, key in enumerate(self.classes) for name in outputs}

    def head_input(self, head: str, features: Mapping[str, Tensor], present: Mapping[str, Tensor | None]) -> Tensor:
        """Return the input of a head's first layer, (batch, dim), given the features of the encoders."""
        if head == FUSED:
            assert self.fusion is not None
            masks = [mask for name in features if (mask := present[name]) is not None]
            has_any = torch.stack(masks).any(dim=0) if masks else None
            values = list(features.values())
            if isinstance(self.fusion, FillingFusion):
                values = self.fusion.filled(values, [present[name] for name in features])
            return _apply_where_present(has_any, self.fusion, values)
        if head in self.ends:
            return _apply_where_present(present[head], self.ends[head], features[head])
        return features[head]

    def add_experts(self, experts: Mapping[str, "BlendModel"]) -> None:
        """Let models of single modalities predict together with the fused head: their logits are added to its own.

        The probabilities are then the normalized product of those of all models. A modality that a clip lacks adds
        nothing.
        """
        self.experts = nn.ModuleDict(dict(experts))
        self.heads[FUSED] = AddedLogits(self.heads[FUSED], count=sum(self.classes.values()))

    def _expert_logits(
        self, inputs: Mapping[str, Tensor], present: Mapping[str, Tensor | None], fused: Mapping[str, Tensor | None]
    ) -> Tensor:
        """Return the sum of the logits of all experts, (batch, classes of all tasks).

        They read every clip that is ``present``, and predict for those that reach the fused head.
        """
        total: Any = 0.0
        for name, expert in self.experts.items():
            assert isinstance(expert, BlendModel)
            mask = present[name]
            ((_, features),) = expert.read(inputs, None if mask is None else {name: mask})
            logits = expert.heads[name](features)
            counted = fused[name]
            total = total + (logits if counted is None else _keep(counted, logits))
        return total

    def compile_parts(self) -> None:
        """Let PyTorch compile encoders, ends and fusion at their first call. Copies of branches are compiled too.

        The code that connects them stays Python, because the modalities of the clips decide which parts are called.
        """
        self.compiled = True
        # The trunks share their code, and PyTorch counts every kind of trunk as a recompilation of it.
        torch._dynamo.config.recompile_limit = max(RECOMPILE_LIMIT, torch._dynamo.config.recompile_limit)
        # A backward pass that overwrites saved tensors cannot be repeated, which MMPareto does. This holds for every
        # method, because the runs of a worker share their compiled graphs.
        aot_autograd_config.donated_buffer = False
        for part in (*self.encoders.values(), *self.ends.values(), *filter(None, [self.fusion])):
            part.compile()
        for expert in self.experts.values():
            assert isinstance(expert, BlendModel)
            expert.compile_parts()

    def branch(self, name: str) -> "BlendModel":
        """Return a deep copy of a branch. Training it does not change this model."""
        if name not in self.heads:
            raise InputError(f"there is no branch {name!r}; branches: {', '.join(self.branches)}")
        modalities = self.modalities if name == FUSED else (name,)
        branch = BlendModel(
            encoders={modality: copy.deepcopy(self.encoders[modality]) for modality in modalities},
            heads={name: copy.deepcopy(self.heads[name])},
            classes=self.classes,
            fusion=copy.deepcopy(self.fusion) if name == FUSED else None,
            ends={name: copy.deepcopy(self.ends[name])} if name in self.ends else {},
        )
        if self.compiled:
            branch.compile_parts()
        return branch


class AddedLogits(nn.Module):
    """A head that adds the last values of its input, logits of other models, to its own logits."""

    def __init__(self, head: nn.Module, *, count: int) -> None:
        super().__init__()
        self.head = head
        self._count = count

    def forward(self, x: Tensor) -> Tensor:
        """Map (batch, dim + count) to (batch, count)."""
        return self.head(x[:, : -self._count]) + x[:, -self._count :]


def eager(model: BlendModel) -> AbstractContextManager[object]:
    """Return a context without compiled code, so that measurements do not depend on whether training is compiled."""
    return torch.compiler.set_stance("force_eager") if model.compiled else nullcontext()


@contextmanager
def eval_mode(model: nn.Module) -> Iterator[None]:
    """Set a model to eval mode during a ``with`` block. Afterwards, frozen parts are still in eval mode."""
    modes = [(module, module.training) for module in model.modules()]
    model.eval()
    try:
        yield
    finally:
        for module, was_training in modes:
            module.training = was_training


def _apply_where_present(present: Tensor | None, module: nn.Module, values: Any) -> Tensor:
    """Apply a module to the clips that are present (None: all), and return zeros for the others.

    If no clip is present, the module is skipped, unless other workers may wait for this one inside it. The output still
    has its usual size, so that the result for a clip does not depend on the other clips of the batch. ``values`` are a
    tensor, or a list of tensors, with the batch as first axis.
    """
    if present is None:
        return module(values)
    if torch.compiler.is_compiling() and not module.training:
        # An exported graph cannot depend on the data. In eval mode, clips do not influence each other.
        outputs = module(values)
        return torch.where(present.view(-1, *[1] * (outputs.ndim - 1)), outputs, 0.0)
    reference, is_complete = values[0] if isinstance(values, list) else values, bool(present.all())
    if not must_call(module, has_clips=is_complete or bool(present.any()), device=reference.device):
        return reference.new_zeros(len(present), *_output_shape(module, reference))
    if is_complete:
        return module(values)
    positions = present.nonzero()[:, 0].to(reference.device, non_blocking=True)
    outputs = module([x[positions] for x in values] if isinstance(values, list) else values[positions])
    return outputs.new_zeros(len(present), *outputs.shape[1:]).index_put((positions,), outputs)


def _keep(chosen: Tensor, features: Tensor) -> Tensor:
    """Replace the features of all clips that are not chosen by zeros."""
    mask = chosen.to(features.device, non_blocking=True).view(-1, *[1] * (features.ndim - 1))
    return torch.where(mask, features, 0.0)


def _output_shape(module: nn.Module, values: Tensor) -> tuple[int, ...]:
    """Return the shape of the output for one clip: a vector, or the map of a truncated trunk."""
    sizes = zip(values.shape[2:], cast(tuple[int, ...], getattr(module, "strides", ())), strict=False)
    return (cast(int, module.output_dim), *(-(-size // stride) for size, stride in sizes))


def make_model(
    modalities: tuple[str, ...],
    classes: int | Mapping[str, int],
    config: ModelConfig,
    *,
    seed: int,
    shapes: Mapping[str, tuple[int, ...]] | None = None,
    stored: Mapping[str, Tensor] | None = None,
    architectures: Mapping[str, Tensor] | None = None,
    settings_version: int = VERSION,
) -> BlendModel:
    """Create the joint model. The seed and pre-trained weights alone decide its parameters (phi^0 in the paper).

    Args:
        modalities: Their names. A model of one modality has a fused head too, which nobody needs.
        classes: Number of classes; with several tasks, the number per task name.
        config: Settings of the models.
        seed: Seed of all random parameters.
        shapes: Per custom modality, the shape of one clip's input, channels first.
        stored: State of a model with the same settings, which the caller loads afterwards. Pre-trained encoders are
            then made without their weights, so nothing is downloaded.
        architectures: The same for the pre-trained encoders of some modalities: the extra state of each.
        settings_version: An earlier version brings its ``fitted_features`` and ``block_order``
            (`gblend.config.versions`).

    Raises:
        InputError: There is no modality, one comes twice or has no encoder, weights do not fit, or the fusion is not
            possible with these encoders.
    """
    if not modalities or len(set(modalities)) < len(modalities):
        raise InputError(f"a model needs at least one modality, each once, got {list(modalities)}")
    custom_shapes = shapes or {}
    reserved = [name for name in modalities if hasattr(nn.ModuleDict(), name)]
    if reserved:
        raise InputError(
            f"torch has its own use for the name {reserved[0]!r}; give the modality another one "
            "(`gblend column --name`)"
        )
    per_task = {"": classes} if isinstance(classes, int) else dict(classes)
    outputs = sum(per_task.values())
    config = replace(config, **nest_settings(former_rules(settings_version)).get("model", {}))
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(seed)  # torch.manual_seed would also seed all CUDA devices
        encoders = {
            name: make_encoder(
                name,
                config,
                shape=custom_shapes.get(name),
                architecture=(stored or {}).get(f"encoders.{name}._extra_state", (architectures or {}).get(name)),
                traces=stored is None and config.block_order == "forward",
            )
            for name in modalities
        }
        if stored is None:
            _require_used_settings(encoders, config)
        heads: dict[str, nn.Module] = {
            name: nn.Linear(encoder.output_dim, outputs) for name, encoder in encoders.items()
        }
        dims = [encoder.output_dim for encoder in encoders.values()]
        if config.fusion == "mid":
            trunks = _require_trunks(encoders)
            starts = {name: trunk.start(config.mid_stages) for name, trunk in trunks.items()}
            ends = {name: trunk.end(config.mid_stages) for name, trunk in trunks.items()}
            fusion: nn.Module = MidConcat(
                last_stages(config, inputs=sum(start.output_dim for start in starts.values()), first=config.mid_stages)
            )
        else:
            starts, ends = encoders, {}
            fusion = make_late_fusion(dims, config)
        heads[FUSED] = fused_head(cast(int, fusion.output_dim), outputs, config, dims)
    has_means = (stored is None and config.has_fitted_start) or f"fusion.{FEATURE_MEANS}" in (stored or {})
    if has_means and isinstance(fusion, FillingFusion):
        fusion.set_means()
    model = BlendModel(encoders=starts, heads=heads, classes=per_task, fusion=fusion, ends=ends)
    if config.fine_tunes_loaded:
        model.fine_tune(config.with_weight_file(modalities), config.encoders)
    return model


def _require_used_settings(encoders: Mapping[str, nn.Module], config: ModelConfig) -> None:
    """Raise `InputError` if no encoder uses the settings of custom and pre-trained models."""
    unused = [name for name in config.encoders.paths() if name not in encoders]
    if unused:
        raise InputError(
            f"model.encoders has a model for {', '.join(unused)}, and the run's modalities are "
            f"{', '.join(encoders)}; leave it out, or add the modality"
        )
    changed = [name for name in FINE_TUNING if getattr(config.encoders, name) != getattr(EncodersConfig(), name)]
    if changed and not (config.encoders.pretrained() or config.fine_tunes_loaded):
        raise InputError(
            f"model.encoders.{changed[0]} is for pre-trained encoders, and the run has none; leave it out, or name one "
            "with --model.encoders.rgb or --init"
        )
    if config.encoders.size_px is not None and config.encoders.pretrained() in ((), ("waveform",)):
        raise InputError(
            "model.encoders.size_px is for pre-trained encoders of frames, and the run has none; leave it out"
        )
    for dims, setting in ((3, "visual_weights"), (2, "audio_weights")):
        is_used = any(isinstance(encoder, Trunk) and DIMS[name] == dims for name, encoder in encoders.items())
        if getattr(config, setting) is not None and not is_used:
            raise InputError(
                f"model.{setting} are for a {dims}D trunk, and none of {', '.join(encoders)} has one; leave them out"
            )


def _require_trunks(encoders: Mapping[str, nn.Module]) -> dict[str, Trunk]:
    """Return all encoders after checking that each is a trunk, which can be truncated."""
    trunks = {name: encoder for name, encoder in encoders.items() if isinstance(encoder, Trunk)}
    others = [name for name in encoders if name not in trunks]
    if others:
        raise InputError(
            f"fusion mid cuts trunks in two, and the encoder of {others[0]} is "
            f"{'pre-trained' if isinstance(encoders[others[0]], PretrainedEncoder) else 'a model of your own'}; "
            f"choose a fusion of vectors: {', '.join(LATE_FUSIONS)}"
        )
    return trunks
