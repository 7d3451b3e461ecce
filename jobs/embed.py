r"""Add the embedding of every clip by a pre-trained encoder, as one more modality.

gblend embed --data data --encoder timm:vit_base_patch16_clip_quickgelu_224.openai --name clip
gblend embed --data data --text title --encoder transformers:sentence-transformers/all-MiniLM-L6-v2 --name words
"""

import sys
from typing import Literal

import gblend
from gblend.defaults import EMBEDDING_BATCH_SIZE, EMBEDDING_FPS
from gblend.jobs.cli import main, prints_log, refuse_unused
from gblend.jobs.terminal import Result
from gblend.schemas.embedding_options import Device, Precision


@prints_log
def embed(
    *,
    data: str,
    encoder: str,
    name: str,
    modality: str = "",
    text: str = "",
    fps: float = EMBEDDING_FPS,
    layers: tuple[int, ...] = (),
    frames: int | None = None,
    max_frames: int | None = None,
    size_px: int | None = None,
    crop: bool = True,
    deviation: bool = False,
    padding: bool = True,
    loop_s: int | None = None,
    precision: Precision = "fp32",
    batch_size: int = EMBEDDING_BATCH_SIZE,
    device: Device = "auto",
    on_change: Literal["refuse", "redo"] = "refuse",
    max_cpus: int | None = None,
    accelerator_type: str | None = None,
) -> Result:
    """Run a frozen, pre-trained encoder over the stored frames, audio or text, and store its feature vectors there.

    Models then train on the features in seconds: `gblend compare --modalities NAME logmel`. If the job was stopped,
    run it again to finish it.

    Args:
        data: Dataset directory, written by `gblend preprocess`.
        encoder: For images timm:NAME, timm:FOLDER, torchvision:NAME, transformers:NAME, such as
            transformers:facebook/dinov2-small, or your own module:callable; for videos torchvision:NAME or
            transformers:NAME, such as transformers:microsoft/xclip-base-patch32; for audio transformers:NAME, such as
            transformers:facebook/wav2vec2-base-960h, or torchaudio:BUNDLE, such as torchaudio:WAVLM_BASE; for text
            transformers:NAME, such as transformers:sentence-transformers/all-MiniLM-L6-v2, or your own
            module:callable. Or your own gblend.Extractor as module:Class, or the directory of a finished run.
        name: Name of the modality, used in `--modalities` and `uni:NAME`: letters, digits and underscores.
        modality: For a run with several encoders: the one to use, such as rgb.
        text: Column of text to encode, instead of frames or audio: one of your table, such as titles or utterances, or
            one that `gblend transcribe` has written.
        fps: Feature vectors per second. Encoders of text and of videos have one vector per clip.
        layers: Blocks of the encoder whose outputs are joined, counted from 1. Later blocks are not computed. Middle
            blocks suit data that differs from the encoder's training data. Default: the last.
        frames: Most frames per clip, spread evenly over it. Default: no limit, or the number that a video encoder
            reads.
        max_frames: Let longer clips have more than --frames: a frame for every 2 s, up to this number.
        size_px: Scale every frame to this height and width. Default: as the encoder was trained.
        crop: Read the center of a frame, as in the encoder's training. Without it, the whole frame is squeezed.
        deviation: For audio: add the standard deviation over the time of each vector to its mean.
        padding: For Whisper: fill the audio up to 30 s, as in its training. Without it, short clips are faster.
        loop_s: For audio: repeat shorter clips up to this length, so that the embeddings do not reveal a clip's length.
        precision: auto computes in bf16 on devices where that is faster.
        batch_size: Images or texts per batch, from several clips.
        device: Device of the encoder. auto takes all GPUs of this machine, or of the Ray cluster in RAY_ADDRESS.
        on_change: What to do if the dataset has a modality of this name from another encoder.
        max_cpus: Most CPUs to take, of this machine or of a cluster. Default: all.
        accelerator_type: Use only the GPUs of a cluster with this type, by Ray's name for it, such as A100.
    """
    if text:
        refuse_unused(embed, "with --text", fps=fps)
    dataset = gblend.Dataset(data).embed(
        encoder,
        name=name,
        modality=modality,
        text=text,
        fps=fps,
        layers=layers,
        frames=frames,
        max_frames=max_frames,
        size_px=size_px,
        crop=crop,
        deviation=deviation,
        padding=padding,
        loop_s=loop_s,
        precision=precision,
        batch_size=batch_size,
        device=device,
        on_change=on_change,
        max_cpus=max_cpus,
        accelerator_type=accelerator_type,
    )
    return Result(path=dataset.path, data=dataset.counts)


if __name__ == "__main__":
    sys.exit(main(job="embed"))
