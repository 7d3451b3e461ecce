"""Tests that need a CUDA device. They are skipped without one."""

import copy
import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from torch.utils.data import DataLoader

import gblend as gb
from gblend.config import BlendConfig, ComputeConfig, OptimConfig
from gblend.config.settings import to_flags
from gblend.custom_models.batches import forward_batch
from gblend.inference.export.clip_classifier import load_network
from gblend.methods import RunSpec
from gblend.networks.backbones.backbone import use_patch_layers
from gblend.networks.make_model import make_model
from gblend.networks.resnet2d import resnet2d
from gblend.networks.resnet3d import resnet3d
from gblend.online_blend import OnlineBlend
from gblend.recipes import paper_r3d50
from gblend.runs.finished_runs import read_run
from gblend.runs.runner import Runner
from gblend.runs.step_log import read_steps
from gblend.schemas.run import RunResult
from gblend.training.loop import EpochRange, train
from gblend.training.measure import measure
from tests.support import gpu_workers, tone_videos
from tests.support.custom_loop import HELDOUT, TRAINING, net
from tests.support.feature_tables import noisy_vectors, write_features
from tests.support.interrupted_runs import stop_before
from tests.support.memory_formats import OtherFormats
from tests.support.noisy_dataset import CONFIG as NOISY_CONFIG, train_on, write_noisy
from tests.support.tiny import CLASSES, MODALITIES, tiny_config, tiny_data

pytestmark = [
    pytest.mark.gpu,
    pytest.mark.skipif(not torch.cuda.is_available(), reason="no CUDA device"),
]

BLEND = BlendConfig(first_epochs=2, next_epochs=1, refit_epochs=1)


def train_run(directory: Path, device: torch.device, compute: ComputeConfig | None = None, **changes) -> RunResult:
    config = tiny_config(blend=BLEND, optim=OptimConfig(learning_rate=0.01), **changes)
    runner = Runner(
        data=tiny_data(), config=config, data_path="memory", device=device, compute=compute or ComputeConfig()
    )
    return runner.run(RunSpec(method="online", seed=0), str(directory))


def losses_of(directory: Path) -> torch.Tensor:
    """Return the holdout losses of all heads after every epoch."""
    history = read_run(str(directory)).history
    return torch.tensor([[score.loss_nats for score in record.heldout.values()] for record in history])


@pytest.fixture(scope="module")
def cuda() -> torch.device:
    return torch.device("cuda", torch.cuda.current_device())


@pytest.fixture(scope="module")
def on_the_gpu(cuda, tmp_path_factory) -> Path:
    directory = tmp_path_factory.mktemp("gpu") / "run"
    train_run(directory, cuda)
    return directory


def test_losses_on_the_gpu_agree_with_the_cpu(cuda):
    network, data = make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=0), tiny_data()
    expected = measure(network, data.heldout, spec=data.spec)
    measured = measure(network.to(cuda), data.heldout, spec=data.spec)
    for head, losses in expected.items():
        torch.testing.assert_close(
            torch.from_numpy(measured[head].loss_nats), torch.from_numpy(losses.loss_nats), rtol=1e-2, atol=1e-2
        )


def test_a_run_on_the_gpu_learns_as_much_as_on_the_cpu(on_the_gpu, tmp_path):
    """Dropout draws other random numbers on the GPU, so the losses may differ as much as between two seeds."""
    train_run(tmp_path / "run", torch.device("cpu"))
    torch.testing.assert_close(losses_of(on_the_gpu), losses_of(tmp_path / "run"), rtol=0.25, atol=0.1)


@pytest.mark.parametrize(
    ("compute", "changes"),
    [
        (ComputeConfig(), {"precision": "bf16"}),
        (ComputeConfig(memory_format="contiguous"), {}),
        (ComputeConfig(compile="inductor"), {}),
        (ComputeConfig(compile="inductor", memory_format="contiguous"), {"precision": "bf16"}),
        (ComputeConfig(), {"micro_batches": 2, "batch_norm": "sync"}),
        (ComputeConfig(cudnn="benchmark", gpus_per_worker=1.0), {"precision": "bf16"}),
    ],
    ids=["bf16", "contiguous", "compiled", "all three", "in pieces", "cuDNN's benchmark mode"],
)
def test_options_of_the_step_hardly_change_what_is_learned(on_the_gpu, cuda, tmp_path, compute, changes):
    train_run(tmp_path / "run", cuda, compute, **changes)
    torch.testing.assert_close(losses_of(tmp_path / "run"), losses_of(on_the_gpu), rtol=0.25, atol=0.1)


def test_mmpareto_repeats_a_compiled_backward_pass_in_the_thread_of_the_gpu(cuda, tmp_path):
    for name in ("inductor", "none"):
        compute, config = ComputeConfig(compile=name), tiny_config(optim=OptimConfig(learning_rate=0.01))
        runner = Runner(data=tiny_data(), config=config, data_path="memory", device=cuda, compute=compute)
        runner.run(RunSpec(method="mmpareto", seed=0), str(tmp_path / name))
    torch.testing.assert_close(losses_of(tmp_path / "inductor"), losses_of(tmp_path / "none"), rtol=0.25, atol=0.1)


@pytest.mark.parametrize("moment", ["epochs: step", "weights: step"])
def test_a_stopped_run_resumes(on_the_gpu, cuda, tmp_path, moment):
    often = ComputeConfig(checkpoint_every=1)
    stop_before(lambda: train_run(tmp_path / "run", cuda, often), moment, times=3)
    train_run(tmp_path / "run", cuda, often)
    torch.testing.assert_close(losses_of(tmp_path / "run"), losses_of(on_the_gpu), rtol=1e-3, atol=1e-3)


@pytest.mark.parametrize("make_trunk", [resnet3d, resnet2d])
def test_maps_of_the_papers_encoders_stay_channels_last_in_bf16(cuda, make_trunk):
    channels, size = (3, (4, 64, 64)) if make_trunk is resnet3d else (1, (100, 80))
    trunk = make_trunk(paper_r3d50().model, in_channels=channels).to(cuda)
    with torch.autocast("cuda", dtype=torch.bfloat16):
        # The first convolution of frames rearranges its pixels.
        x = trunk.stem[0](trunk.in_memory_format(torch.randn(4, channels, *size, device=cuda))).detach()
    with OtherFormats() as formats:
        with torch.autocast("cuda", dtype=torch.bfloat16):
            features = trunk.stages(trunk.stem[1:](x.requires_grad_()))
        features.backward(torch.randn_like(features))
    assert formats.maps > 500
    assert formats.found == []


@pytest.mark.parametrize("block", ["r3d", "r2plus1d", "r2d", "ip_csn"])
def test_the_faster_layers_are_as_exact_as_the_plain_ones_in_bf16(cuda, block):
    config = replace(paper_r3d50().model, visual_block=block, visual_depth=None, visual_layers=(1, 1), visual_width=16)
    torch.manual_seed(0)
    first, x = resnet3d(config, in_channels=3), torch.randn(6, 3, 4, 33, 40)

    def step(memory_format, device, dtype):
        trunk = copy.deepcopy(first).to(device)
        trunk.use_memory_format(memory_format)
        with torch.autocast("cuda", dtype=dtype, enabled=dtype is not None):
            features = trunk(x.to(device)).float()
        features.square().sum().backward()
        parts = [[features], [each.grad for each in trunk.parameters()], list(trunk.buffers())]
        return [torch.cat([each.detach().flatten().cpu().float() for each in part]) for part in parts]

    exact = step("contiguous", "cpu", None)
    plain, fast = (step(name, cuda, torch.bfloat16) for name in ("contiguous", "channels-last"))
    for wanted, of_plain, of_fast in zip(exact, plain, fast, strict=True):
        rounding = torch.finfo(torch.bfloat16).eps * wanted.norm()
        assert (of_fast - wanted).norm() <= 2 * max((of_plain - wanted).norm(), rounding)


def test_the_patch_embedding_of_videos_equals_the_convolution_in_bf16(cuda):
    convolution = torch.nn.Conv3d(3, 768, (2, 16, 16), stride=(2, 16, 16)).to(cuda)
    video = torch.randn(2, 3, 16, 224, 224, device=cuda)
    with torch.autocast("cuda", dtype=torch.bfloat16), torch.no_grad():
        expected = convolution(video)
        use_patch_layers(convolution)
        torch.testing.assert_close(convolution(video), expected, rtol=2e-2, atol=2e-2)


def test_no_step_synchronises_with_the_gpu(cuda):
    data, config = tiny_data(), tiny_config(micro_batches=2)
    network = make_model(MODALITIES, len(CLASSES), config.model, seed=0).to(cuda)
    weights = dict.fromkeys(network.head_names, 0.25)
    train(network, data, config, weights=weights, position=EpochRange(start_epoch=0, epochs=1), seed=0)
    torch.cuda.set_sync_debug_mode("error")
    try:
        train(network, data, config, weights=weights, position=EpochRange(start_epoch=1, epochs=1), seed=0)
    finally:
        torch.cuda.set_sync_debug_mode("default")


def test_gpu_memory_does_not_grow_with_the_number_of_super_epochs(cuda, tmp_path):
    """The memory of finished probes and their optimizers is freed."""
    train_run(tmp_path / "short", cuda, epochs=3)
    train_run(tmp_path / "one", cuda, epochs=3)
    once = torch.cuda.max_memory_allocated(cuda)
    train_run(tmp_path / "many", cuda, epochs=8)
    assert torch.cuda.max_memory_allocated(cuda) <= 1.1 * once


def test_online_blend_measures_on_the_gpu_and_restores_its_random_state(cuda):
    measured_on = set()

    def forward(network, batch):
        logits, labels = forward_batch(network, batch)
        measured_on.add(labels.device)
        return logits, labels

    def train_probe(branch, probe):
        for batch in DataLoader(TRAINING, 16, shuffle=True):
            logits, labels = forward_batch(branch, batch)  # draws dropout masks on the GPU
            torch.nn.functional.cross_entropy(logits[probe.head], labels).backward()
        branch.cpu()  # as Lightning's trainer leaves it

    network, before = net().to(cuda), torch.cuda.get_rng_state(cuda)
    blend = OnlineBlend(
        epochs=1,
        train=train_probe,
        train_batches=DataLoader(TRAINING, 16),
        valid_batches=DataLoader(HELDOUT, 16),
        forward=forward,
    )
    blend.weights_at(0, network)
    assert torch.equal(torch.cuda.get_rng_state(cuda), before)
    assert measured_on == {cuda}


def test_a_loaded_network_predicts_as_on_the_cpu_wherever_the_masks_are(cuda, tmp_path):
    data = write_noisy(tmp_path / "data")
    network = load_network(train_on(data, tmp_path / "run", "equal"))
    batch = next(iter(DataLoader(network.open_clips(data), 7)))
    with torch.inference_mode():
        expected = network(batch["inputs"], batch["present"])
        network.to(cuda)
        inputs, masks = ({name: x.to(cuda) for name, x in batch[part].items()} for part in ("inputs", "present"))
        for present in (batch["present"], masks):
            predictions = {name: values.cpu() for name, values in network(inputs, present).items()}
            torch.testing.assert_close(predictions, expected, rtol=0, atol=1e-3, equal_nan=True)


def test_a_checkpoint_loads_without_a_gpu_and_the_result_names_the_gpu(on_the_gpu, cuda):
    assert {values.device.type for values in torch.load(on_the_gpu / "checkpoint.pt").values()} == {"cpu"}
    assert read_run(str(on_the_gpu)).result.environments[0]["device"] == torch.cuda.get_device_name(cuda)


def test_a_measurement_does_not_wait_for_its_batches(cuda):
    network, waits = make_model(MODALITIES, len(CLASSES), tiny_config().model, seed=0).to(cuda), []
    torch.cuda.set_sync_debug_mode("warn")
    try:
        for data in (tiny_data(heldout=4), tiny_data(heldout=100)):
            with pytest.warns(UserWarning, match="synchronizing") as warned:
                measure(network, data.heldout, spec=data.spec)
            waits.append(len(warned))
    finally:
        torch.cuda.set_sync_debug_mode("default")
    assert waits[1] <= waits[0]


def test_the_log_waits_for_the_gpu_once_in_each_record(cuda, tmp_path):
    waits, records = [], []
    train_run(tmp_path / "first", cuda, epochs=1)
    torch.cuda.set_sync_debug_mode("warn")
    try:
        for every in (1000, 2):
            with pytest.warns(UserWarning, match="synchronizing") as warned:
                train_run(tmp_path / str(every), cuda, ComputeConfig(log_every=every), epochs=1)
            waits.append(len(warned))
            records.append(read_steps(f"{tmp_path}/{every}"))
    finally:
        torch.cuda.set_sync_debug_mode("default")
    assert waits[1] - waits[0] == len(records[1]) - len(records[0]) > 0
    assert records[1][-1].gpu_memory_bytes > 0


@pytest.mark.skipif(torch.cuda.device_count() < 2, reason="needs two CUDA devices")
def test_two_workers_with_synchronized_batch_norm_agree_with_one(tmp_path):
    torch.multiprocessing.spawn(gpu_workers.run_worker, args=(tmp_path,), nprocs=2)
    of_two = torch.load(tmp_path / "states.pt", weights_only=True)
    for case, state in gpu_workers.states_after_a_step().items():
        # TF32 keeps 10 bits of each factor, and bf16 7.
        tolerance = 4 * 2.0 ** (-7 if "bf16" in case else -10)
        torch.testing.assert_close({case: of_two[case]}, {case: state}, rtol=tolerance, atol=tolerance / 10)


@pytest.mark.slow
@pytest.mark.skipif(torch.cuda.device_count() < 2, reason="needs two CUDA devices")
def test_a_dry_run_on_two_gpus_goes_through_ray_train(tmp_path):
    """It has not run on real GPUs. The dry run itself checks the losses, and compares the workers' parameters."""
    clips = gb.Manifest.from_folder(tone_videos.write_videos(tmp_path / "videos"))
    data = gb.preprocess(clips, out=tmp_path / "data", modalities=["rgb", "logmel"], rgb=tone_videos.RGB)
    methods = ["naive", "equal", "offline", "online"]
    flags = to_flags(tone_videos.SETTINGS | {"blend.refit_epochs": 1, "missing": "zero", "methods": methods, "gpus": 2})
    command = f"-m gblend compare small-cpu --data {data.path} --out {tmp_path}/out --parallel-runs 1 --dry-run --json"
    ended = subprocess.run([sys.executable, *command.split(), *flags], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    assert "Ray Train with 2 workers" in ended.stderr
    estimate = json.loads(ended.stdout)
    assert (estimate["gpus"], len(estimate["methods"])) == (2, 6)
    assert all(0 < row["gpu_memory_bytes"] < row["gpu_capacity_bytes"] for row in estimate["methods"])


def test_a_run_is_fine_tuned_with_mixup_and_weighted_encoder_rates(tmp_path):
    data = write_features(tmp_path, {name: noisy_vectors(8, seed=ord(name)) for name in "ab"}).path
    config = gb.recipes.features().with_settings({"epochs": 2, "min_epoch_steps": 20})
    source = gb.fit(data, config, out=tmp_path / "source", compute=ComputeConfig(in_process=True))
    config = config.with_settings({"input.mixup_alpha": 0.5, "blend.encoder_rates": "weighted"})
    compute = ComputeConfig(in_process=True, gpus_per_worker=1)
    run = gb.fit(data, config, method="online", init=source, out=tmp_path / "run", compute=compute)
    torch.testing.assert_close(losses_of(Path(run))[0], losses_of(Path(source))[-1], rtol=1e-2, atol=1e-2)
    assert run.scores["test"] > 0.6


def test_a_dry_run_reads_the_free_memory_and_leaves_cudnn_as_it_was(tmp_path, monkeypatch):
    monkeypatch.setattr(torch.backends.cudnn, "benchmark", True)
    compute = ComputeConfig(in_process=True, gpus_per_worker=1.0)
    data = write_noisy(tmp_path / "data")
    config = NOISY_CONFIG.with_settings({"modalities": ("rgb", "logmel")})
    (row,) = gb.fit(data, config, method="online", out=tmp_path / "run", compute=compute, dry_run=True).methods
    assert 0 < row.gpu_free_bytes <= torch.cuda.mem_get_info()[0]
    assert torch.backends.cudnn.benchmark
