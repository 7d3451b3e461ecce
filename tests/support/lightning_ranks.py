"""`OnlineBlendCallback` in one process, or on the ranks of a process group that exists already."""

import re

import pytest
import torch
import torch.distributed as dist
from lightning.pytorch.callbacks import ModelCheckpoint
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler

import gblend as gb
from gblend.lightning import OnlineBlendCallback
from tests.support.blend_ranks import Net, draw_samples
from tests.support.lightning_module import Module, make_trainer
from tests.support.paths import ROOT


def fit(seed, *callbacks, devices=1, checkpoint=None, **settings):
    """Return the estimates, the weights of all steps and the parameters. Two ranks have half of every batch each.

    The probe of ``v`` climbs its loss, so that this head gets weight 0.
    """
    torch.manual_seed(seed)
    training, holdout, module = draw_samples(32), draw_samples(21), Module(Net(nn.Identity).double())
    sampler = DistributedSampler(training, devices, dist.get_rank() if devices > 1 else 0, seed=seed)
    loader = DataLoader(training, 8 // devices, sampler=sampler)  # for the run and for the probes

    def train_probe(branch, probe):
        assert isinstance(branch, DistributedDataParallel) == (devices > 1)
        optimizer = torch.optim.SGD(branch.parameters(), lr=0.2, maximize=probe.head == "v")
        for epoch in range(probe.start_epoch, probe.start_epoch + probe.epochs):
            sampler.set_epoch(epoch)
            for *inputs, labels in loader:
                optimizer.zero_grad()
                logits = branch(*(values.to(module.device) for values in inputs))
                nn.functional.cross_entropy(logits[probe.head], labels.to(module.device)).backward()
                optimizer.step()

    blend = gb.OnlineBlend(
        epochs=4,
        train=train_probe,
        train_batches=DataLoader(training, 5),
        valid_batches=DataLoader(holdout, 5, sampler=DistributedSampler(holdout) if devices > 1 else None),
        loss=nn.CrossEntropyLoss(reduction="none"),
        blend=gb.BlendConfig(first_epochs=2, next_epochs=2),
    )
    callback = OnlineBlendCallback(blend, network=module.model)
    trainer = make_trainer(callback, *callbacks, max_epochs=4, devices=devices, **settings)
    trainer.fit(module, loader, DataLoader(holdout, 21), ckpt_path=checkpoint)
    return blend.estimates, module.trained, nn.utils.parameters_to_vector(module.parameters()).tolist()


def outcomes_of_rank(seed, directory):
    """Fit, resume before the second estimate, and run the examples of the manual on two devices."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("LOCAL_RANK", str(dist.get_rank()))  # Lightning then starts no process.
        outcomes = {"whole": fit(seed, ModelCheckpoint(directory, "{epoch}", save_top_k=-1), devices=2)}
        outcomes["resumed"] = fit(seed, devices=2, checkpoint=directory / "epoch=0.ckpt")
        names = {}
        for example in re.findall(r"```python\n(.*?)```", (ROOT / "docs" / "library.md").read_text(), flags=re.DOTALL):
            exec(example.replace("devices=1,", "devices=2, accelerator='cpu',"), names)
    outcomes["manual"] = names["trainer"].world_size, names["module"].loss_weights
    model = DistributedDataParallel(names["Net"]())
    names["train_epoch"](model, {"audio": 0.0, "image": 0.5, "fused": 0.5}, *names["make_optimizer"](model))
    return outcomes
