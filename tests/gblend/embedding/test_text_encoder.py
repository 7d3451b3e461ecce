"""Text encoders, compared with the model itself."""

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file
from transformers import AutoModel, AutoTokenizer

from gblend.embedding.text_encoder import load_text_encoder
from tests.support.text_models import add_sentence_modules, write_bert

TEXTS = ["a cat sleeps", "", "a dog barks a dog"]


def states_of(folder, text):
    """The vectors of all tokens of one text."""
    tokens = AutoTokenizer.from_pretrained(folder)(text, return_tensors="pt")
    with torch.inference_mode():
        return AutoModel.from_pretrained(folder)(**tokens).last_hidden_state[0].numpy()


def load(folder):
    return load_text_encoder(f"transformers:{folder}", device=torch.device("cpu"))


@pytest.mark.parametrize(
    ("pooling", "pool"),
    [
        ("", lambda states: states.mean(axis=0)),
        ("pooling_mode_cls_token", lambda states: states[0]),
        ("pooling_mode_lasttoken", lambda states: states[-1]),
        ("cls", lambda states: states[0]),
    ],
)
def test_a_text_has_the_vector_that_the_authors_of_the_model_make(tmp_path, pooling, pool):
    folder = write_bert(tmp_path / "bert", pooling=pooling)
    vectors = load(folder).encode(TEXTS)
    for text, vector in zip(TEXTS, vectors, strict=True):
        np.testing.assert_allclose(vector, pool(states_of(folder, text)), atol=1e-5)


def test_another_pooling_is_refused(tmp_path):
    with pytest.raises(ValueError, match=r"joins its tokens by max_tokens, which gblend cannot"):
        load(write_bert(tmp_path / "bert", pooling="pooling_mode_max_tokens"))


def test_a_long_text_is_read_whole(tmp_path):
    encoder = load(write_bert(tmp_path / "bert", positions=5))  # Three words and two marks.
    whole, *parts = encoder.encode(["a cat sleeps a dog", "a cat sleeps", "a dog"])
    np.testing.assert_allclose(whole, (5 * parts[0] + 4 * parts[1]) / 9, atol=1e-5)


def test_clips_without_text_have_no_vector_in_any_batch(tmp_path):
    encoder = load(write_bert(tmp_path / "bert"))
    expected = encoder.encode(TEXTS)
    vectors = list(encoder.encode_clips([None, TEXTS[0], None, *TEXTS[1:]], batch_size=2))
    assert [vector is None for vector in vectors] == [True, False, True, False, False]
    np.testing.assert_allclose([vector for vector in vectors if vector is not None], expected, atol=1e-5)


def test_a_function_of_the_user_encodes_text():
    encoder = load_text_encoder("tests.gblend.embedding.test_text_encoder:lengths", device=torch.device("cpu"))
    assert encoder.encode(["ab", ""]).tolist() == [[2.0], [0.0]]


def lengths(texts):
    return [[len(text)] for text in texts]


def test_a_model_of_audio_is_refused(tmp_path):
    from tests.support.audio_models import write_wav2vec2

    with pytest.raises(ValueError, match=r"transformers:.*(does not encode text|cannot be loaded)"):
        load(write_wav2vec2(tmp_path / "sound"))


@pytest.mark.parametrize("include_prompt", [True, False])
def test_a_sentence_model_applies_its_prompt_its_length_and_its_modules(tmp_path, caplog, include_prompt):
    """sentence-transformers 6.3 gives these vectors for the same folder."""
    folder = add_sentence_modules(write_bert(tmp_path / "bert"), include_prompt=include_prompt)
    dense = load_file(folder / "2_Dense" / "model.safetensors")
    read = ["a dog a cat sleeps", "a dog", "a dog a dog barks a"]  # Six words and two marks fit.
    for text, vector in zip(read, load(folder).encode(TEXTS), strict=True):
        pooled = states_of(folder, text)[0 if include_prompt else 3 :].mean(axis=0)
        expected = np.tanh(dense["linear.weight"] @ pooled + dense["linear.bias"])
        np.testing.assert_allclose(vector, expected / np.linalg.norm(expected), atol=1e-5)
    assert "reads the first 8 tokens of a text" in caplog.text


def test_a_sentence_model_with_another_module_is_refused(tmp_path):
    with pytest.raises(ValueError, match="has the modules Transformer, Pooling, Dense, LayerNorm; gblend applies"):
        load(add_sentence_modules(write_bert(tmp_path / "bert"), last="LayerNorm"))
