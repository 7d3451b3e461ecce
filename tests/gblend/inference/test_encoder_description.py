"""A program without gblend can compute the inputs of an ONNX file from its metadata."""

import json

import numpy as np
import onnxruntime
import pytest
import torch
import transformers
from PIL import Image

from tests.support.audio_models import write_whisper
from tests.support.image_models import write_dinov2
from tests.support.small_classifiers import alarm_model, photo_model

pytestmark = pytest.mark.slow


def exported(run, path):
    run.export_onnx(path)
    session = onnxruntime.InferenceSession(path)
    return session, {key: json.loads(text) for key, text in session.get_modelmeta().custom_metadata_map.items()}


def test_the_metadata_of_an_image_encoder_give_the_prediction_of_the_run(tmp_path, lines):
    run = photo_model(tmp_path, f"transformers:{write_dinov2(tmp_path / 'dinov2')}", layers=[1, 3], frames=4)
    session, metadata = exported(run, tmp_path / "model.onnx")
    assert any(line.startswith("the ONNX file lacks transformers:") for line in lines)
    assert "embeddings by transformers:" in metadata["inputs"]["visual"]
    encoder, file = metadata["encoders"]["visual"], tmp_path / "gray.png"
    assert "blocks [1, 3]" in " ".join(encoder["steps"])
    Image.new("RGB", (32, 32), (128, 128, 128)).save(file)  # JPEG keeps it exactly, and it is of neither class.

    format = encoder["preprocessing"]
    pixels = (
        np.array(Image.open(file).resize((format["width_px"], format["height_px"]))) / 255 - format["mean"]
    ) / format["sd"]
    model = transformers.AutoModelForImageClassification.from_pretrained(encoder["encoder"].partition(":")[2])
    model.classifier = torch.nn.Identity()
    with torch.no_grad():
        outputs = model(torch.tensor(pixels).float().permute(2, 0, 1)[None], output_hidden_states=True)
    visual = torch.cat([outputs.hidden_states[encoder["options"]["layers"][0]].mean(1), outputs.logits], 1)[None]
    (probabilities,) = session.run([metadata["predict_by"]], {"visual": visual.numpy(), "has_visual": np.ones(1, bool)})
    np.testing.assert_allclose(probabilities[0], run.predict(file)[0].outputs["fused"], atol=1e-4)


def test_the_metadata_of_an_audio_encoder_name_rate_bins_and_windows(tmp_path):
    run = alarm_model(tmp_path, f"transformers:{write_whisper(tmp_path / 'whisper')}", deviation=True, padding=False)
    steps = " ".join(exported(run, tmp_path / "model.onnx")[1]["encoders"]["acoustic"]["steps"])
    for fact in ("16000 Hz", "whole seconds", "ceil(seconds * 2)", "standard deviation", "2 steps", "windows of 1 s"):
        assert fact in steps
