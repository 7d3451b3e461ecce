"""Online Gradient-Blending in your own TorchTrainer."""

import ray.train
import torch
from ray.train.torch import TorchTrainer, prepare_data_loader, prepare_model
from torch.nn import Linear, ModuleDict
from torch.nn.functional import cross_entropy, one_hot

import gblend as gb


class Net(ModuleDict):
    def forward(self, audio, image):
        inputs = {"audio": audio, "image": image, "fused": torch.cat([audio, image], dim=1)}
        return {head: layer(inputs[head]) for head, layer in self.items()}


def batches(count):
    labels = torch.randint(4, (count,))
    audio, image = (torch.randn(count, width) + 2 * one_hot(labels, width) for width in (8, 32))
    return prepare_data_loader(torch.utils.data.DataLoader(torch.utils.data.TensorDataset(audio, image, labels), 16))


def worker():
    torch.manual_seed(0)  # Every rank makes the same samples, and loads its share.
    training = batches(256)
    model = prepare_model(Net({"audio": Linear(8, 4), "image": Linear(32, 4), "fused": Linear(40, 4)}))

    def train_epoch(network, weights):
        optimizer = torch.optim.SGD(network.parameters(), lr=0.1)
        for audio, image, labels in training:
            logits = network(audio, image)
            optimizer.zero_grad()
            torch.stack([w * cross_entropy(logits[head], labels) for head, w in weights.items()]).sum().backward()
            optimizer.step()

    def train_probe(branch, probe):
        for _ in range(probe.epochs):
            train_epoch(branch, probe.weights)

    blend = gb.OnlineBlend(epochs=15, train=train_probe, train_batches=training, valid_batches=batches(101))
    for epoch in range(15):
        weights = blend.weights_at(epoch, model)
        train_epoch(model, weights)
        ray.train.report({"weights": weights, "holdout_losses": blend.estimates[-1].start_valid})


if __name__ == "__main__":
    TorchTrainer(worker, scaling_config=ray.train.ScalingConfig(num_workers=2)).fit()
