"""The model and the steps of ``gblend train features --epochs 2`` in plain PyTorch: ``plain_train.py ARRAYS OUT``."""

import sys

import numpy as np
import torch
from torch import nn

STEPS, BATCH, WIDTH, CLASSES = 104, 30, 256, 3


def main(arrays: str, out: str) -> None:
    inputs = {name: torch.from_numpy(values) for name, values in np.load(arrays).items()}
    labels = inputs.pop("label")
    encoders = nn.ModuleList(
        nn.Sequential(nn.Dropout(0.1), nn.Linear(values.shape[1], WIDTH), nn.GELU(), nn.Dropout(0.3))
        for values in inputs.values()
    )
    heads = nn.ModuleList(nn.Linear(width, CLASSES) for width in (*[WIDTH] * len(inputs), WIDTH * len(inputs)))
    model = nn.ModuleList([encoders, heads])
    optimizer = torch.optim.AdamW(model.parameters(), lr=2e-3, weight_decay=0.1)
    for batch in torch.randint(len(labels), (STEPS, BATCH)):
        features = [encoder(values[batch]) for encoder, values in zip(encoders, inputs.values(), strict=True)]
        logits = [head(each) for head, each in zip(heads, [*features, torch.cat(features, dim=1)], strict=True)]
        optimizer.zero_grad()
        torch.stack([nn.functional.cross_entropy(each, labels[batch]) for each in logits]).mean().backward()
        optimizer.step()
    torch.save(model.state_dict(), out)


if __name__ == "__main__":
    main(*sys.argv[1:])
