"""Small audio encoders of transformers with random weights, in folders as the Hugging Face hub has them."""

from pathlib import Path

import torch
from safetensors.torch import load_file, save_file
from transformers import (
    ASTConfig,
    ASTFeatureExtractor,
    ASTModel,
    ClapConfig,
    ClapFeatureExtractor,
    ClapModel,
    Wav2Vec2Config,
    Wav2Vec2FeatureExtractor,
    Wav2Vec2Model,
    WhisperConfig,
    WhisperFeatureExtractor,
    WhisperModel,
)

SMALL = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 16}
CONVOLUTIONS = {
    "conv_dim": (8, 8, 8),
    "conv_kernel": (10, 8, 4),
    "conv_stride": (10, 8, 4),
    "num_conv_pos_embeddings": 16,
    "num_conv_pos_embedding_groups": 2,
}


def write_wav2vec2(folder: Path, *, sampling_rate: int = 16_000, do_normalize: bool = True) -> Path:
    """Write a wav2vec 2.0 with a feature vector every 20 ms."""
    torch.manual_seed(0)
    Wav2Vec2Model(Wav2Vec2Config(**SMALL, **CONVOLUTIONS)).save_pretrained(folder)
    Wav2Vec2FeatureExtractor(sampling_rate=sampling_rate, do_normalize=do_normalize).save_pretrained(folder)
    return folder


def write_whisper(folder: Path, *, seconds: int = 1, depth: int = 1) -> Path:
    """Write a Whisper that reads this time instead of 30 s."""
    torch.manual_seed(0)
    layers = {"encoder_layers": depth, "decoder_layers": 1, "encoder_attention_heads": 2, "decoder_attention_heads": 2}
    widths = {"d_model": 16, "encoder_ffn_dim": 16, "decoder_ffn_dim": 16}
    tokens = {"vocab_size": 9, "pad_token_id": 0, "bos_token_id": 1, "eos_token_id": 2, "decoder_start_token_id": 1}
    WhisperModel(WhisperConfig(**layers, **widths, **tokens, max_source_positions=50 * seconds)).save_pretrained(folder)
    WhisperFeatureExtractor(chunk_length=seconds).save_pretrained(folder)
    return folder


def write_ast(folder: Path, *, steps: int = 100, depth: int = 1, stride: int = 10) -> Path:
    """Write an Audio Spectrogram Transformer that reads so many steps of 10 ms instead of 1024."""
    torch.manual_seed(0)
    ASTModel(ASTConfig(**{**SMALL, "num_hidden_layers": depth}, max_length=steps, time_stride=stride)).save_pretrained(
        folder
    )
    ASTFeatureExtractor(max_length=steps).save_pretrained(folder)
    return folder


def write_clap(folder: Path) -> Path:
    """Write a CLAP, which has a tower for audio and one for text."""
    torch.manual_seed(0)
    audio = {"patch_embeds_hidden_size": 8, "depths": [1] * 4, "num_attention_heads": [1, 2, 4, 8], "hidden_size": 64}
    text = {**SMALL, "vocab_size": 9}
    ClapModel(ClapConfig(audio_config=audio, text_config=text)).save_pretrained(folder)
    ClapFeatureExtractor(truncation="rand_trunc").save_pretrained(folder)
    return folder


def drop_weights(folder: Path, part: str) -> None:
    """Remove parameters from the file of a model, as some on the hub lack them."""
    path = folder / "model.safetensors"
    kept = {name: values for name, values in load_file(path).items() if part not in name}
    save_file(kept, path, metadata={"format": "pt"})
