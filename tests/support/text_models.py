"""A small text encoder of transformers with random weights, in a folder as the Hugging Face hub has it."""

import json
from pathlib import Path

import torch
from safetensors.torch import save_file
from transformers import BertConfig, BertModel, BertTokenizer

WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", "a", "cat", "dog", "barks", "sleeps"]


def write_bert(folder: Path, *, pooling: str = "", positions: int = 12) -> Path:
    """Write a BERT that knows a few words. ``pooling`` is a setting of sentence-transformers."""
    torch.manual_seed(0)
    folder.mkdir(exist_ok=True)
    sizes = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2, "intermediate_size": 16}
    BertModel(BertConfig(vocab_size=len(WORDS), max_position_embeddings=positions, **sizes)).save_pretrained(folder)
    (folder / "vocab.txt").write_text("\n".join(WORDS))
    BertTokenizer(str(folder / "vocab.txt")).save_pretrained(folder)
    if pooling:
        (folder / "1_Pooling").mkdir()
        settings = {pooling: True} if pooling.startswith("pooling_mode") else {"pooling_mode": pooling}
        (folder / "1_Pooling" / "config.json").write_text(json.dumps(settings))
    return folder


def add_sentence_modules(folder: Path, *, include_prompt: bool = True, last: str = "Normalize") -> Path:
    """Make a BERT of `write_bert` a model of sentence-transformers with a prompt, a length limit and a Dense layer."""
    kinds = {"": "Transformer", "1_Pooling": "Pooling", "2_Dense": "Dense", "3_Last": last}
    files = {
        "modules.json": [
            {"idx": index, "name": str(index), "path": path, "type": f"sentence_transformers.models.{kind}"}
            for index, (path, kind) in enumerate(kinds.items())
        ],
        "sentence_bert_config.json": {"max_seq_length": 8, "do_lower_case": False},
        "config_sentence_transformers.json": {"prompts": {"query": "a dog "}, "default_prompt_name": "query"},
        "1_Pooling/config.json": {
            "word_embedding_dimension": 16,
            "pooling_mode_mean_tokens": True,
            "include_prompt": include_prompt,
        },
        "2_Dense/config.json": {
            "in_features": 16,
            "out_features": 4,
            "bias": True,
            "activation_function": "torch.nn.modules.activation.Tanh",
        },
    }
    for name, content in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(json.dumps(content))
    torch.manual_seed(0)
    save_file(
        {"linear.weight": torch.randn(4, 16) / 4, "linear.bias": torch.randn(4)}, folder / "2_Dense/model.safetensors"
    )
    return folder
