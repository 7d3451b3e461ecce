"""Pre-trained text encoders by name. A text becomes one vector.

    transformers:NAME    a model of the Hugging Face hub or a folder, such as ``sentence-transformers/all-MiniLM-L6-v2``
    module:callable      your own function: a list of n texts to features (n, channels)

A model of sentence-transformers gives the vectors of that library (`gblend.embedding.sentence_model`). Any other gives
the mean of its last states.

Weights are read from safetensors only, and code of a model's own is never run.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np
import torch
from jaxtyping import Float32
from torch import Tensor

from gblend.config.custom_code import import_callable
from gblend.embedding.sentence_model import SentenceModel, UnsupportedModuleError, load_sentence_model, pooling_of
from gblend.errors import InputError
from gblend.networks.backbones.backbone import clear_unused, no_weights, one_line, used_by, with_gradients
from gblend.networks.backbones.from_transformers import import_transformers, load_model, quiet_transformers
from gblend.networks.backbones.hub import TOKENIZER, WEIGHTS, from_pretrained, local_folder
from gblend.networks.backbones.identity import Identity, identify

logger = logging.getLogger(__name__)

MOST_TOKENS = 512
"""Longer texts are cut into pieces, because attention takes time and memory with the square of the length."""

TextFeatures = Float32[np.ndarray, "text channel"]


@dataclass(frozen=True, kw_only=True, slots=True)
class TextEncoder:
    """A frozen encoder of text."""

    name: str
    """As the user gave it."""
    network: Callable[[Sequence[str]], Any]
    """Maps texts to their features."""
    identity: Identity
    """Of the weights together with the steps around them."""

    def encode(self, texts: Sequence[str]) -> TextFeatures:
        """Return a vector for each text."""
        with torch.inference_mode():
            features = self.network(list(texts))
        values = features.float().cpu().numpy() if isinstance(features, Tensor) else np.asarray(features, np.float32)
        if values.ndim != 2 or len(values) != len(texts):
            raise InputError(f"encoder {self.name} must return ({len(texts)}, channels), returned {values.shape}")
        return values

    def encode_clips(
        self, texts: Iterable[str | None], *, batch_size: int
    ) -> Iterator[Float32[np.ndarray, " channel"] | None]:
        """Yield the vector of every clip, in order; None for a clip without text."""
        given = list(texts)
        filled = [text for text in given if text is not None]
        batches = (filled[start : start + batch_size] for start in range(0, len(filled), batch_size))
        vectors = (vector for batch in batches for vector in self.encode(batch))
        return (None if text is None else next(vectors) for text in given)


def load_text_encoder(name: str, *, device: torch.device, stored: Collection[str] = ()) -> TextEncoder:
    """Load an encoder by its name.

    ``stored`` has the checksums of a modality whose vectors are to be reproduced. Earlier versions of gblend applied
    only the pooling of a sentence-transformers model. If they made the modality, this encoder does the same.
    """
    library, _, model = name.partition(":")
    if not model or library in ("timm", "torchvision", "torchaudio"):
        raise InputError(f"encoder {name!r} does not read text; give transformers:NAME or module:callable")
    if library == "transformers":
        return _load_transformers(name, model, device, stored)
    network = import_callable("encoder", name, purpose="no argument, or with a list of texts")
    if isinstance(network, type):
        network = network()
    if isinstance(network, torch.nn.Module):
        network = network.eval().requires_grad_(False).to(device)
    return TextEncoder(name=name, network=network, identity=identify(network, name))


@with_gradients
@quiet_transformers()
def _load_transformers(name: str, model: str, device: torch.device, stored: Collection[str]) -> TextEncoder:
    transformers = import_transformers()
    try:
        network, missing = load_model(model, lambda config: transformers.AutoModel)
        tokenizer = from_pretrained(transformers.AutoTokenizer, model, TOKENIZER)
    except Exception as error:
        raise InputError(no_weights(name, error)) from error
    tower = network.get_encoder() if network.config.is_encoder_decoder else getattr(network, "text_model", network)
    tokenizer.pad_token = tokenizer.pad_token or tokenizer.eos_token
    tokenizer.padding_side = "right"
    try:
        features = _encode_in_pieces(["text"], tower=tower, tokenizer=tokenizer, pooling="mean")
    except Exception as error:
        raise InputError(f"{name} does not encode text ({one_line(error)}); choose another encoder") from error
    if missing:
        clear_unused(network, missing, used_by(features, network), name=name)
    network.eval().requires_grad_(False).to(device)

    identity = identify(tower, name)
    try:
        steps, pooling = _find_steps(model, identity, stored)
    except UnsupportedModuleError as error:
        raise InputError(
            f"{name} has {error}; gblend applies Transformer, Pooling, and plain Dense and Normalize: choose another "
            "encoder, or call sentence-transformers in your own module:callable"
        ) from None
    except Exception as error:
        raise InputError(no_weights(name, error)) from error
    if pooling not in POOLINGS:
        raise InputError(f"{name} joins its tokens by {pooling}, which gblend cannot; choose another encoder")
    if steps is None:
        encode = partial(_encode_in_pieces, tower=tower, tokenizer=tokenizer, pooling=pooling)
        return TextEncoder(name=name, network=encode, identity=identity)
    return TextEncoder(
        name=name,
        network=SentenceEncoder(name, tower=tower, tokenizer=tokenizer, steps=steps),
        identity=identity.followed_by(steps.describe()),
    )


def _find_steps(model: str, identity: Identity, stored: Collection[str]) -> tuple[SentenceModel | None, str]:
    """Return the steps of a sentence-transformers model, if they are to be applied, and the pooling.

    The cache may not know which optional files a model lacks. A stored checksum that fits shows it without the hub.
    """
    if stored and (folder := local_folder(model, WEIGHTS)) is not None:
        if identity.sha256 in stored:
            return None, pooling_of(str(folder))
        with suppress(OSError, UnsupportedModuleError):  # The steps below report it, or download what is missing.
            steps = load_sentence_model(str(folder))
            if steps is not None and identity.followed_by(steps.describe()).is_among(stored):
                return steps, steps.pooling
    steps = None if stored and identity.is_among(stored) else load_sentence_model(model)
    return steps, pooling_of(model) if steps is None else steps.pooling


def _encode_in_pieces(texts: Sequence[str], *, tower: Any, tokenizer: Any, pooling: str) -> Tensor:
    """Return the pooled states of texts. That of a long text is the mean over its pieces, weighted by their lengths."""
    max_tokens = min(_max_tokens(tower, tokenizer), MOST_TOKENS)
    tokens = _tokenize(texts, tokenizer, max_length=max_tokens, return_overflowing_tokens=True).to(tower.device)
    mask = tokens["attention_mask"]
    states = tower(input_ids=tokens["input_ids"], attention_mask=mask).last_hidden_state
    vectors, weights = POOLINGS[pooling](states, mask[..., None].float()), mask.sum(dim=1, keepdim=True).float()
    sums = torch.zeros(len(texts), vectors.shape[1] + 1, device=vectors.device)
    sums.index_add_(0, tokens["overflow_to_sample_mapping"], torch.cat([vectors * weights, weights], dim=1))
    return sums[:, :-1] / sums[:, -1:]


class SentenceEncoder:
    """Computes what ``SentenceTransformer.encode`` does. It reads only the start of a long text, and warns once."""

    def __init__(self, name: str, *, tower: Any, tokenizer: Any, steps: SentenceModel) -> None:
        self._name, self._tower, self._tokenizer, self._steps = name, tower, tokenizer, steps
        self._head = steps.head.to(tower.device)
        self._max_tokens = steps.max_tokens or _max_tokens(tower, tokenizer)
        self._has_warned = False
        self._unpooled_tokens = 0
        if steps.prompt and not steps.pools_prompt:
            prompt = tokenizer(self._prompted(""))["input_ids"]
            self._unpooled_tokens = len(prompt) - (prompt[-1] in tokenizer.all_special_ids)

    def __call__(self, texts: Sequence[str]) -> Tensor:
        """Return a vector for each text."""
        prompted = [self._prompted(text) for text in texts]
        tokens = _tokenize(prompted, self._tokenizer, max_length=self._max_tokens).to(self._tower.device)
        mask = tokens["attention_mask"]
        if mask.shape[1] == self._max_tokens and not self._has_warned:
            self._has_warned = True
            logger.warning(
                f"{self._name} reads the first {self._max_tokens} tokens of a text, and some texts reach that length; "
                "if the rest matters, choose an encoder with a larger max_seq_length, or shorter clips"
            )
        states = self._tower(input_ids=tokens["input_ids"], attention_mask=mask).last_hidden_state
        pooled = mask[..., None].float()
        pooled[:, : self._unpooled_tokens] = 0.0
        return self._head(POOLINGS[self._steps.pooling](states, pooled))[:, : self._steps.channels]

    def _prompted(self, text: str) -> str:
        text = self._steps.prompt + text
        return text.lower() if self._steps.lower_case else text


def _max_tokens(tower: Any, tokenizer: Any) -> int:
    return min(tokenizer.model_max_length, getattr(tower.config, "max_position_embeddings", MOST_TOKENS))


def _tokenize(texts: Sequence[str], tokenizer: Any, **options: Any) -> Any:
    # An empty text has no token at all for models that mark neither its start nor its end.
    blank = "" if tokenizer("")["input_ids"] else tokenizer.pad_token
    return tokenizer([text or blank for text in texts], truncation=True, padding=True, return_tensors="pt", **options)


def _mean(states: Tensor, mask: Tensor) -> Tensor:
    return (states * mask).sum(dim=1) / mask.sum(dim=1).clamp(min=1.0)


def _first(states: Tensor, mask: Tensor) -> Tensor:
    return states[torch.arange(len(states)), mask[..., 0].argmax(dim=1)]


def _last(states: Tensor, mask: Tensor) -> Tensor:
    return states[torch.arange(len(states)), mask[..., 0].cumsum(dim=1).argmax(dim=1)]


POOLINGS: dict[str, Callable[[Tensor, Tensor], Tensor]] = {"mean": _mean, "cls": _first, "lasttoken": _last}
"""How the vectors of all tokens become one, by the names of sentence-transformers."""
