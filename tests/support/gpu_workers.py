"""One step with synchronized BatchNorm on GPUs, the same with one worker or two."""

from datetime import timedelta

import torch

from gblend.config import ComputeConfig
from gblend.data.batches import training_batches
from gblend.networks.batch_norm import GpuSyncedBatchNorm
from gblend.networks.make_model import make_model
from gblend.networks.prepare import prepare_for_training
from gblend.training.loop import EpochRange, train
from tests.support.tiny import CLASSES, MODALITIES, tiny_config, tiny_data

CLIPS = 9
(OF_SECOND_WORKER,) = training_batches(CLIPS, batch_size=CLIPS, entropy=(0, 0, 0), rank=1, world=2)

CASES = {
    "complete": ([], {}),
    "a worker lacks audio": (OF_SECOND_WORKER, {}),
    "a worker lacks audio, in bf16": (OF_SECOND_WORKER, {"precision": "bf16"}),
    "all lack audio": ([*range(CLIPS)], {}),
}


def states_after_a_step():
    states = {}
    for case, (without_audio, settings) in CASES.items():
        config = tiny_config(batch_size=CLIPS, batch_norm="sync", missing="zero", **settings)
        config = config.with_settings({"model.fused_dropout": 0.0})
        model = make_model(MODALITIES, len(CLASSES), config.model, seed=0).cuda()
        prepare_for_training(model, config, ComputeConfig())
        data, weights = (
            tiny_data(train=CLIPS, heldout=CLIPS, absent={"logmel": without_audio}),
            dict.fromkeys(model.head_names, 0.25),
        )
        train(model, data, config, weights=weights, position=EpochRange(start_epoch=0, epochs=1), seed=0)
        states[case] = {name: values.cpu() for name, values in model.state_dict().items()}
    return states


def run_worker(rank, directory):
    torch.cuda.set_device(rank)
    torch.distributed.init_process_group("nccl", f"file://{directory}/store", timedelta(minutes=2), 2, rank)
    states = states_after_a_step()
    norm = GpuSyncedBatchNorm(3).cuda()
    norm(torch.ones(rank, 3).cuda())  # Both workers together have one value, whose variance is 0.
    torch.testing.assert_close(norm.running_var.cpu(), torch.full((3,), 0.9))
    norm(torch.full((1, 3), 2.0 * rank).cuda())  # 0 and 2 have the unbiased variance 2.
    torch.testing.assert_close(norm.running_var.cpu(), torch.full((3,), 0.9 * 0.9 + 0.1 * 2))
    if rank == 1:
        torch.save(states, directory / "states.pt")
    torch.distributed.destroy_process_group()
