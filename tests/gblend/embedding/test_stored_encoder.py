"""A run knows its encoders by their values, in any version of their library, and needs no hub once they are cached."""

import json
import os
import shutil
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import torch
from safetensors.torch import load_file, save_file

import gblend as gb
from gblend.embedding.image_encoder import load_encoder
from gblend.networks.backbones.hub import cached_revision
from gblend.networks.backbones.identity import checksum_of
from gblend.networks.backbones.upgrades import FORMER_OF_PRESETS
from tests.support import other_transformers
from tests.support.audio_models import write_whisper
from tests.support.image_models import write_dinov2, write_image_models
from tests.support.paths import ROOT
from tests.support.small_classifiers import photo_model
from tests.support.text_models import add_sentence_modules, write_bert

pytestmark = pytest.mark.in_process

OLD, NEW = "a" * 40, "b" * 40


def swap_two_tensors(folder):
    """Change a model so that it still has the same set of values."""
    tensors = load_file(folder / "model.safetensors")
    one, other = [name for name in sorted(tensors) if name.endswith("query.weight")][:2]
    save_file({**tensors, one: tensors[other], other: tensors[one]}, folder / "model.safetensors", {"format": "pt"})


def test_other_weights_are_refused(tmp_path):
    run = photo_model(tmp_path, f"transformers:{write_dinov2(tmp_path / 'dinov2')}")
    swap_two_tensors(tmp_path / "dinov2")
    with pytest.raises(
        gb.InputError, match=r"dinov2 has other weights or code \(SHA-256 \w+\) than when it made 'visual'"
    ):
        run.predict(tmp_path / "media/red/1.png")


@pytest.mark.slow
def test_the_checksums_of_the_last_release_are_known_for_its_encoder(need_hub):
    need_hub("facebook/dinov2-small")
    encoder = load_encoder("transformers:facebook/dinov2-small")
    assert checksum_of(encoder.network) in FORMER_OF_PRESETS[encoder.identity.sha256]
    assert encoder.identity.revision == cached_revision("transformers:facebook/dinov2-small") != ""


@pytest.mark.slow
def test_an_encoder_of_timm_has_a_revision_by_which_it_can_be_loaded(need_hub):
    need_hub("timm/resnet18.a1_in1k")
    first = load_encoder("timm:resnet18.a1_in1k")
    assert len(first.identity.revision) == 40
    pinned = load_encoder(f"timm:resnet18.a1_in1k@{first.identity.revision}")
    assert (pinned.identity.sha256, pinned.format) == (first.identity.sha256, first.format)


@pytest.fixture(scope="module")
def former_transformers(tmp_path_factory):
    """A directory with the last version before DINOv2's parameters were renamed."""
    folder = tmp_path_factory.mktemp("transformers")
    packages = ["--no-deps", "--no-compile", "--target", str(folder), "transformers==5.17.0", "huggingface-hub<2"]
    pip = [sys.executable, "-m", "pip"]
    if subprocess.run([*pip, "index", "versions", "--retries", "0", "transformers"], check=False).returncode:
        subprocess.run([*pip, "--version"], check=True)
        pytest.skip("pip reaches no package index")
    subprocess.run([*pip, "install", *packages], check=True)
    return folder


@pytest.mark.release
def test_frozen_and_fine_tuned_models_predict_the_same_with_another_version(former_transformers, tmp_path):
    new, old = tmp_path / "new", tmp_path / "old"
    other_transformers.train(new)
    command = [sys.executable, "-m", "tests.support.other_transformers", old, new]
    environment = {**os.environ, "PYTHONPATH": str(former_transformers)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    version, *by_former = json.loads(done.stdout)
    assert (version, [*map(len, by_former)]) == ("5.17.0", [6, 5])
    for former, current in zip(by_former, map(other_transformers.predict, (old, new)), strict=True):
        for name, (of_red, of_blue) in former.items():
            assert of_red > 0.5 > of_blue, name
            assert [of_red, of_blue] == pytest.approx(current[name], abs=1e-4), name


def add_to_cache(cache, repository, folder, revision):
    """Store a model as `hf download` does: without marks of the files that it lacks."""
    root = cache / f"models--{repository.replace('/', '--')}"
    shutil.copytree(folder, root / "snapshots" / revision)
    (root / "refs").mkdir(exist_ok=True)
    (root / "refs/main").write_text(revision)


@pytest.fixture
def cache(tmp_path, monkeypatch):
    """An empty cache, for this process and its children."""
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("HF_HUB_CACHE", str(tmp_path / "cache"))
    return tmp_path / "cache"


@pytest.mark.slow
def test_a_run_keeps_its_revision_when_the_repository_gets_other_weights(cache, tmp_path):
    add_to_cache(cache, "lab/dinov2", write_dinov2(tmp_path / "dinov2"), OLD)
    run, file = photo_model(tmp_path, "transformers:lab/dinov2"), tmp_path / "media/red/1.png"
    expected = run.predict(file)[0].top(None)
    assert json.loads((tmp_path / "run/inputs.json").read_text())["encoders"]["visual"]["revision"] == OLD
    swap_two_tensors(tmp_path / "dinov2")
    add_to_cache(cache, "lab/dinov2", tmp_path / "dinov2", NEW)
    assert gb.load_run(run).predict(file)[0].top(None) == expected
    shutil.rmtree(cache)  # Another machine has the same weights under another commit.
    add_to_cache(cache, "lab/dinov2", write_dinov2(tmp_path / "dinov2"), NEW)
    assert gb.load_run(run).predict(file)[0].top(None) == expected


LOAD_ALL = """
import json, sys
from gblend.schemas.embedding_source import EmbeddingSource
from gblend.embedding.stored_encoder import load_stored_encoder
from gblend.schemas import FeatureSpec
for source in map(EmbeddingSource.from_json, json.loads(sys.argv[1])):
    load_stored_encoder(source, FeatureSpec(modalities=("rgb", "waveform")), modality="m", device="cpu")
"""


@pytest.mark.release
def test_no_kind_of_encoder_asks_the_hub_for_what_the_cache_has(cache, tmp_path):
    from gblend.embedding.clip_encoder import load_clip_encoder, load_clip_text_encoder
    from gblend.schemas import FeatureSpec

    folders = {
        "transformers:lab/dinov2": write_dinov2(tmp_path / "dinov2"),
        "transformers:lab/whisper": write_whisper(tmp_path / "whisper"),
        "transformers:lab/bert": write_bert(tmp_path / "bert"),
        "transformers:lab/sentences": add_sentence_modules(write_bert(tmp_path / "sentences")),
        "timm:lab/resnet": write_image_models(tmp_path / "images")["test_resnet"],
    }
    sources, features, requests = [], FeatureSpec(modalities=("rgb", "waveform")), []
    for name, folder in folders.items():
        library, _, repository = name.partition(":")
        add_to_cache(cache, repository, folder, OLD)
        is_text, local = folder.name in ("bert", "sentences"), f"{library}:{folder}"
        encoder = (
            load_clip_text_encoder(local, device="cpu")
            if is_text
            else load_clip_encoder(local, features, device="cpu", fps=2.0)
        )
        sources.append(
            {"encoder": name, "weights_sha256": encoder.identity.sha256, "fps": 2.0, "column": "text" * is_text}
        )

    class Hub(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.path)
            self.send_error(404)

        do_HEAD = do_GET  # noqa: N815

    with ThreadingHTTPServer(("127.0.0.1", 0), Hub) as hub:
        threading.Thread(target=hub.serve_forever, daemon=True).start()
        variables = {"HF_ENDPOINT": f"http://127.0.0.1:{hub.server_port}", "NO_PROXY": "127.0.0.1"}
        command = [sys.executable, "-c", LOAD_ALL, json.dumps(sources)]
        done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)
        hub.shutdown()
    assert (done.returncode, requests) == (0, []), done.stderr


@pytest.mark.slow
def test_a_short_revision_and_a_converted_model_load_from_the_cache(cache, tmp_path, monkeypatch):
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
    folder, converted = write_dinov2(tmp_path / "dinov2"), cache / "models--lab--converted"
    for name in ("plain", "converted"):
        add_to_cache(cache, f"lab/{name}", folder, OLD)
    for part in (f"snapshots/{NEW}", "refs/refs/pr"):
        (converted / part).mkdir(parents=True)
    (converted / "refs/refs/pr/1").write_text(NEW)
    (converted / f"snapshots/{OLD}/model.safetensors").rename(converted / f"snapshots/{NEW}/model.safetensors")
    encoders = [load_encoder(f"transformers:{name}") for name in (folder, f"lab/plain@{OLD[:7]}", "lab/converted")]
    expected, *others = (each.encode(each.prepare(torch.ones(1, 3, 32, 32, dtype=torch.uint8))) for each in encoders)
    assert all(torch.equal(each, expected) for each in others)
    assert encoders[1].identity.revision == OLD
