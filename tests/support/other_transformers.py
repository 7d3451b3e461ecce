"""Trains models of DINOv2 and ViT, or predicts with them, with whichever transformers is installed.

python -m tests.support.other_transformers DIRECTORY_TO_TRAIN DIRECTORY_OF_A_NEWER_VERSION
"""

import json
import sys
from pathlib import Path

import transformers

import gblend as gb
from gblend.embedding.image_encoder import load_encoder
from gblend.networks.backbones.identity import checksum_of
from tests.support.image_models import EDGES, SMALL, write_dinov2
from tests.support.small_classifiers import HERE, photo_dataset


def train(root: Path) -> None:
    transformers.ViTForImageClassification(transformers.ViTConfig(**SMALL)).save_pretrained(root / "vit")
    transformers.ViTImageProcessor(size=EDGES).save_pretrained(root / "vit")
    data = photo_dataset(root)
    for name, folder in (("dinov2", write_dinov2(root / "dinov2")), ("vit", root / "vit")):
        encoder = f"transformers:{folder}"
        data.embed(encoder, name=name)
        frozen = gb.recipes.features().with_settings({"modalities": (name,)})
        tuned = gb.recipes.small_cpu().with_settings(
            {"modalities": ("rgb",), "model.encoders.rgb": encoder, "model.encoders.trained": "all"}
            | {"input.frames": 1, "input.scale_px": 32, "batch_size": 4}
        )
        gb.fit(data, tuned, method="uni:rgb", out=root / f"runs/{name}-tuned", compute=HERE)
        for kind in ("frozen", "0.2.0"):
            gb.fit(data, frozen, method="linear", out=root / f"runs/{name}-{kind}", compute=HERE)
        file = root / f"runs/{name}-0.2.0/inputs.json"  # That release stored one checksum, of names and values.
        inputs = json.loads(file.read_text())
        del inputs["encoders"][name]["former_sha256"]
        inputs["encoders"][name]["weights_sha256"] = checksum_of(load_encoder(encoder).network)
        file.write_text(json.dumps(inputs))


def predict(root: Path, without: str = "") -> dict[str, list[float]]:
    """Return each run's probability of red for a red and a blue image."""
    runs = [run for run in sorted(root.glob("runs/*")) if run.name != without]
    files = [root / "media/red/1.png", root / "media/blue/1.png"]
    return {run.name: [dict(each.top(None))["red"] for each in gb.load_run(run).predict(files)] for run in runs}


if __name__ == "__main__":
    own, newer = map(Path, sys.argv[1:])
    train(own)
    # An older library cannot know the names that 0.2.0 has hashed with a newer one.
    print(json.dumps([transformers.__version__, predict(own), predict(newer, without="dinov2-0.2.0")]))
