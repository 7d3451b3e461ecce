"""What ``--gpus`` meets on a new machine, as far as that shows without a GPU."""

import os
import shutil
import subprocess
import sys

import pytest
import torch

import gblend as gb
from benchmarks.shared.media import write_two_classes
from gblend.api.settings.resolve import resolve_compute
from gblend.errors import InputError
from gblend.networks.make_model import make_model
from gblend.networks.prepare import prepare_for_training
from gblend.runs.memory_count import count_memory
from gblend.schemas import RgbSpec


@pytest.fixture(scope="module")
def data(tmp_path_factory):
    root = tmp_path_factory.mktemp("clips")
    write_two_classes(root / "videos")
    clips = gb.Manifest.from_folder(root / "videos")
    return gb.preprocess(clips, out=root / "data", modalities=["rgb"], rgb=RgbSpec(fps=8, short_side_px=32)).path


@pytest.mark.release
def test_a_small_dev_shm_gets_fewer_loaders_which_leave_no_semaphore(data, tmp_path):
    """A batch has up to 5 x 4 x 32 x 32 x 3 bytes, and half of 560 KiB has room for four."""
    mounted = ["unshare", "-rm", "sh", "-ec", 'mount -t tmpfs -o size=560k shm /dev/shm; "$@"', "-"]
    if not shutil.which("unshare") or subprocess.run([*mounted, "true"], check=False).returncode:
        pytest.skip("a /dev/shm of its own needs the rights for namespaces")
    line = f"-m gblend train demo --data {data} --out {tmp_path} --method uni:rgb --epochs 8 --batch-size 4"
    line += " --input.frames 4 --loader-processes 4 --memory-gib 0"
    done = subprocess.run([*mounted, sys.executable, *line.split()], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "2 of 4 loader processes are used" in done.stdout + done.stderr
    assert "leaked" not in done.stderr
    assert gb.load_run(tmp_path).scores["test"] >= 0.875


@pytest.mark.slow
@pytest.mark.skipif(not (shutil.which("gcc") and torch.version.cuda), reason="needs gcc and a CUDA build of PyTorch")
def test_a_driver_that_is_too_old_is_an_error_for_users(tmp_path):
    functions = [
        "nvmlInit() {",
        "cuInit(int a) {",
        "nvmlDeviceGetCount_v2(int *a) { *a = 1;",
        "cuDriverGetVersion(int *a) { *a = 9000;",
    ]
    (tmp_path / "driver.c").write_text("".join(f"int {each} return 0; }}\n" for each in functions))
    for library in ("libcuda.so.1", "libnvidia-ml.so.1"):
        subprocess.run(["gcc", "-shared", "-fPIC", "driver.c", "-o", library], cwd=tmp_path, check=True)
    line = [sys.executable, "-c", "from gblend.workers.gpu_nodes import local_gpus; local_gpus()"]
    environment = {**os.environ, "LD_LIBRARY_PATH": str(tmp_path), "CUDA_VISIBLE_DEVICES": "0"}
    done = subprocess.run(line, env=environment, capture_output=True, text=True, check=False)
    assert done.stderr.splitlines()[-1].startswith("gblend.errors.InputError: --gpus: CUDA does not start on ")


def test_workers_take_no_more_gpus_than_the_user_gives():
    with pytest.raises(InputError, match="--workers 4 would take 4 GPUs, one each, and --gpus is 2"):
        resolve_compute(gb.ComputeConfig(gpus=2, workers=4), "data")
    assert resolve_compute(gb.ComputeConfig(gpus=2, workers=2), "data").workers == 2
    assert resolve_compute(gb.ComputeConfig(gpus=2, workers=4, keep=("gpus_per_worker",)), "data").gpus_per_worker == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("norm", "compiler", "warns"), [("sync", "inductor", 1), ("local", "inductor", 0), ("sync", "none", 0)]
)
def test_compiling_with_synchronized_batch_norm_gets_a_warning(norm, compiler, warns, lines):
    config = gb.recipes.small_cpu().with_settings({"batch_norm": norm})
    prepare_for_training(make_model(("rgb",), 2, config.model, seed=0), config, gb.ComputeConfig(compile=compiler))
    assert sum("uncompiled" in line for line in lines) == warns


class Attention(torch.nn.MultiheadAttention):
    output_dim, keeps_weights = 8, False

    def __init__(self, channels):
        super().__init__(8, num_heads=1, dropout=0.1, batch_first=True)

    def forward(self, values):
        tokens = values.reshape(len(values), -1, 8) + 0
        return super().forward(tokens, tokens, tokens + 0, need_weights=self.keeps_weights)[0].mean(1)


class UnfusedAttention(Attention):
    keeps_weights = True


@pytest.mark.parametrize("encoder", [Attention, UnfusedAttention])
def test_a_weight_for_each_pair_of_tokens_counts_only_if_attention_is_not_fused(encoder):
    config = gb.recipes.features().with_settings({"model.encoders.other": {"a": f"{__name__}:{encoder.__name__}"}})
    model = make_model(("a",), 2, config.model, seed=0, shapes={"a": (1000, 8)})
    counted = count_memory(model, {"a": torch.zeros(2, 1000, 8)}, config)
    assert (counted.training_bytes > 4 * 1000**2) == encoder.keeps_weights
