"""The callback gives the right weights beside the other features of Lightning, and leaves the run as it is."""

import copy
import json
import pickle
from unittest.mock import Mock

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from gblend import InputError
from tests.support.custom_loop import HELDOUT, TRAINING
from tests.support.plain_probes import HEADS, Plain, assert_estimate, by_hand, cross_entropy, make_blend, no_probe

pytest.importorskip("lightning", reason="the callback needs lightning")
pytestmark = pytest.mark.filterwarnings("ignore")  # Lightning's advice on workers and loggers

from lightning.pytorch import Trainer, callbacks, strategies  # noqa: E402
from lightning.pytorch.tuner import Tuner  # noqa: E402

from gblend.lightning import OnlineBlendCallback  # noqa: E402
from tests.support.lightning_module import Module, make_trainer  # noqa: E402

STEPS = 3
"""Batches of an epoch."""

EQUAL = dict.fromkeys(HEADS, 1 / 3)


def prepare(*others, model=None, blend=None, kind=Module, **settings):
    module, blend = kind(model or Plain()), blend or make_blend()
    trainer = make_trainer(OnlineBlendCallback(blend, network=module.model), *others, **{"max_epochs": 4} | settings)
    return trainer, module, blend


def fit(*others, loader=None, checkpoint=None, **settings):
    trainer, module, blend = prepare(*others, **settings)
    trainer.fit(module, loader or DataLoader(TRAINING, 16), DataLoader(HELDOUT, 30), ckpt_path=checkpoint)
    return module, blend


class Wrapped:
    def __init__(self, loader):
        self.loader = loader

    def __iter__(self):
        return iter(self.loader)


class Hidden:
    def __init__(self, loader):
        self.open = lambda: iter(loader)

    def __iter__(self):
        return self.open()

    def __len__(self):
        return STEPS


@pytest.fixture
def persistent():
    """Return a function that makes loaders. Ending a worker in a garbage collection would take five seconds."""
    loaders = []

    def make(**settings):
        loaders.append(DataLoader(TRAINING, 16, num_workers=1, persistent_workers=True, **settings))
        return loaders[-1]

    yield make
    for loader in loaders:
        if loader._iterator is not None:
            loader._iterator._shutdown_workers()


@pytest.mark.slow
@pytest.mark.parametrize(
    "wrap", [pytest.param(lambda loader: loader, marks=pytest.mark.release), Wrapped], ids=["plain", "wrapped"]
)
def test_a_persistent_loader_gives_the_run_the_same_batches_whoever_else_reads_it(wrap, persistent):
    def batches(shared):
        loader = persistent(shuffle=True)
        blend = make_blend(train=lambda branch, probe: list(loader) if shared else None)
        return fit(loader=wrap(loader), blend=blend)[0].labels

    alone = batches(shared=False)
    assert len(alone) == 4 * STEPS
    assert batches(shared=True) == alone


def test_a_persistent_loader_may_serve_the_run_and_the_measuring(persistent):
    loader = persistent()
    module, blend = fit(loader=loader, blend=make_blend(train_batches=loader))
    assert len(module.labels) == 4 * STEPS
    assert_estimate(blend.estimates[0], by_hand())


def test_an_epoch_that_the_probes_have_used_up_is_an_error(persistent):
    loader = persistent()
    with pytest.raises(InputError, match=r"epoch 0 had no batch.*persistent_workers"):
        fit(loader=Hidden(loader), blend=make_blend(train_batches=loader))


def test_the_sanity_check_has_equal_weights_and_the_epochs_have_estimated_ones():
    module, blend = fit()
    first, second = (estimate.loss_weights for estimate in blend.estimates)
    assert module.validated == [EQUAL, first, first, second, second]
    assert_estimate(blend.estimates[0], by_hand())


@pytest.mark.slow
def test_a_compiled_step_has_weights_in_the_sanity_check():
    module, _ = fit(kind=lambda model: torch.compile(Module(model), backend="eager"), max_steps=1)
    assert module.validated[0] == EQUAL


class Saving(Module):
    """Writes its weights in every hook, as a plain dict allows."""

    def save(self):
        self.saved = json.dumps(self.loss_weights), pickle.dumps(self.loss_weights)

    on_fit_start = on_train_start = on_validation_start = on_test_start = save
    test_step = Module.validation_step


@pytest.mark.parametrize("stage", ["fit", "validate", "test"])
def test_the_weights_before_the_first_estimate_are_a_plain_dict(stage):
    trainer, module, _ = prepare(kind=Saving, max_steps=1)
    getattr(trainer, stage)(module, DataLoader(HELDOUT, 30))
    assert json.loads(module.saved[0]) == pickle.loads(module.saved[1]) == EQUAL


def test_the_first_use_in_lr_find_leaves_a_plain_dict(tmp_path):
    class Merging(Module):
        def training_step(self, batch, index):
            self.validated.append((type(self.loss_weights) is dict, {"x": 1.0} | self.loss_weights))
            return super().training_step(batch, index)

    trainer, module, _ = prepare(kind=Merging, default_root_dir=tmp_path)
    Tuner(trainer).lr_find(module, DataLoader(TRAINING, 16), num_training=2, update_attr=False)
    assert module.validated[1] == (True, EQUAL | {"x": 1.0})


def test_a_later_hook_may_prepare_the_batches():
    batches = []

    class Preparing(Module):
        def on_fit_start(self):
            batches.extend(DataLoader(TRAINING, 20))

    module, blend = fit(kind=Preparing, blend=make_blend(train_batches=batches), max_steps=1)
    assert module.validated[0] == EQUAL
    assert_estimate(blend.estimates[0], by_hand())


def test_the_sanity_check_keeps_weights_that_the_module_has():
    module, _ = fit(kind=lambda model: Module(model, {"fused": 1.0}))
    assert module.validated[0] == {"fused": 1.0}


def test_lr_find_and_validate_train_no_probe(tmp_path):
    trainer, module, _ = prepare(blend=make_blend(train=no_probe), default_root_dir=tmp_path)
    Tuner(trainer).lr_find(module, DataLoader(TRAINING, 16), num_training=3, update_attr=False)
    trainer.validate(module, DataLoader(HELDOUT, 30), verbose=False)
    assert module.trained == [EQUAL] * 3
    assert module.validated[-1] == EQUAL
    pickle.dumps(module)


@pytest.fixture(scope="module")
def finished(tmp_path_factory):
    """Return the module and the blend of a fit, and the folder that has a checkpoint of every step."""
    folder = tmp_path_factory.mktemp("steps")
    return *fit(callbacks.ModelCheckpoint(folder, "{step}", every_n_train_steps=1, save_top_k=-1)), folder


def test_validate_has_the_weights_of_its_checkpoint(finished):
    _, blend, folder = finished
    trainer, module, _ = prepare(blend=make_blend(train=no_probe))
    for step, estimate in ((12, 1), (2, 0)):
        trainer.validate(module, DataLoader(HELDOUT, 30), ckpt_path=folder / f"step={step}.ckpt", verbose=False)
        assert module.validated[-1] == blend.estimates[estimate].loss_weights


@pytest.mark.parametrize("step", [2 * STEPS, 3 * STEPS, 4 * STEPS])
def test_a_fit_resumes_from_the_last_step_of_any_epoch(finished, step):
    module, blend, folder = finished
    resumed, again = fit(checkpoint=folder / f"step={step}.ckpt")
    assert again.estimates == blend.estimates
    assert resumed.trained == module.trained[step:]


@pytest.mark.parametrize(
    ("settings", "steps"),
    [
        ({"fast_dev_run": True}, 1),
        ({"max_epochs": None, "max_steps": 11}, 11),
        ({"max_epochs": 9, "max_steps": 8, "accumulate_grad_batches": 2}, 12),
        ({"limit_train_batches": 2}, 8),
        ({"overfit_batches": 1}, 4),
    ],
    ids=str,
)
def test_other_limits_of_the_trainer_work(settings, steps):
    module, blend = fit(**settings)
    assert len(module.trained) == steps
    assert_estimate(blend.estimates[0], by_hand())


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"max_epochs": None, "max_steps": 13}, r"epochs of max_steps=13 \(5\) and epochs of the blend \(4\)"),
        ({"max_epochs": -1}, "set max_epochs=4"),
        ({"max_epochs": 2, "max_steps": 12}, r"max_epochs of the trainer \(2\)"),
    ],
)
def test_a_real_mismatch_of_epochs_is_refused(settings, message):
    with pytest.raises(InputError, match=message):
        fit(**settings)


@pytest.mark.parametrize("epochs", [4, 3], ids=["as given", "with the added one"])
def test_an_epoch_that_weight_averaging_adds_keeps_the_last_weights(epochs):
    module, blend = fit(callbacks.StochasticWeightAveraging(0.1), model=Plain(norm=nn.BatchNorm1d), max_epochs=epochs)
    assert module.trained[2 * STEPS :] == [blend.estimates[1].loss_weights] * (epochs - 1) * STEPS


@pytest.mark.parametrize("name", ["EarlyStopping", "WeightAveraging"])
def test_other_callbacks_work(name):
    if not hasattr(callbacks, name):
        pytest.skip(f"this Lightning has no {name}")
    settings = {"monitor": "fused_loss", "patience": 1, "min_delta": 100.0} if name == "EarlyStopping" else {}
    module, blend = fit(getattr(callbacks, name)(**settings))
    assert len(module.trained) == (2 if settings else 4) * STEPS
    assert_estimate(blend.estimates[0], by_hand())


@pytest.mark.slow
def test_the_trainer_of_the_package_pytorch_lightning_works():
    former = pytest.importorskip("pytorch_lightning")
    if hasattr(OnlineBlendCallback.setup, "__wrapped__"):
        pytest.skip("annotations are checked, and they name the classes of lightning.pytorch")

    class Former(former.LightningModule):
        def training_step(self, batch, index):
            return Module.losses(self, batch)[0]

        configure_optimizers = Module.configure_optimizers

    module, blend = Former(), make_blend()
    module.model = Plain()
    callback = OnlineBlendCallback(blend, network=module.model)
    trainer = former.Trainer(max_epochs=4, callbacks=[callback], accelerator="cpu", barebones=True)
    trainer.fit(module, DataLoader(TRAINING, 16))
    assert_estimate(blend.estimates[0], by_hand())


class WithZeros(Plain):
    def forward(self, audio, image):
        return super().forward(audio + torch.zeros(audio.shape), image)  # They have the default type.


@pytest.mark.parametrize(("precision", "dtype"), [("bf16-true", torch.bfloat16), ("64-true", torch.float64)])
def test_true_precision_converts_the_inputs_and_not_the_labels(precision, dtype):
    def fit_probe(branch, probe):
        trainer = make_trainer(max_epochs=probe.epochs, precision=precision)
        trainer.fit(Module(branch, probe.weights), DataLoader(TRAINING, 16))

    def loss(logits, labels):
        assert labels.dtype == torch.float32
        return cross_entropy(logits, labels.long())

    measured = [TensorDataset(*data.tensors[:2], data.tensors[2].float()) for data in (TRAINING, HELDOUT)]
    _, blend = fit(model=WithZeros(), blend=make_blend(measured, train=fit_probe, loss=loss), precision=precision)
    converted = [TensorDataset(a.to(dtype), b.to(dtype), y) for a, b, y in (TRAINING.tensors, HELDOUT.tensors)]
    rounding = max(torch.finfo(dtype).eps, 8 * torch.finfo(torch.float32).eps)
    assert_estimate(blend.estimates[0], by_hand(lambda: Plain().to(dtype), converted, guessing=torch.inf), rounding)


def test_a_network_that_the_module_does_not_train_is_refused():
    module = Module(Plain())
    trainer = make_trainer(OnlineBlendCallback(make_blend(), network=copy.deepcopy(module.model)), max_epochs=4)
    with pytest.raises(InputError, match="network shares no parameter with Module"):
        trainer.fit(module, DataLoader(TRAINING, 16))


@pytest.mark.parametrize("name", ["FSDPStrategy", "DeepSpeedStrategy", "ModelParallelStrategy"])
def test_a_sharded_model_is_refused_before_it_is_sharded(name):
    trainer = Mock(Trainer, strategy=object.__new__(getattr(strategies, name)))  # A real one needs GPUs.
    module = Module(Plain())
    with pytest.raises(InputError, match=f"{name} shards the model"):
        OnlineBlendCallback(make_blend(), network=module.model).setup(trainer, module, "fit")
