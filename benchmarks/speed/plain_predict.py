"""A plain script that classifies videos as the model of `gblend auto` does, for `benchmarks.speed.predict`.

It has the same decoder, frames, encoders and layers, and a linear head. It decodes in its own process, checks nothing,
and does not import gblend.
"""

from importlib import import_module

import av
import numpy as np
import torch
import torch.nn.functional as F

FPS, FRAMES, SIDE_PX, RATE_HZ = 2, 4, 112, 16_000
MEAN, SD = torch.tensor([0.485, 0.456, 0.406]).view(3, 1, 1), torch.tensor([0.229, 0.224, 0.225]).view(3, 1, 1)


class PlainModel:
    """DINOv2 on four frames, and two layers of Whisper on the audio."""

    def __init__(self) -> None:
        transformers, options = import_module("transformers"), {"local_files_only": True}
        self.visual = transformers.AutoModel.from_pretrained("facebook/dinov2-small", **options).eval()
        self.acoustic = transformers.AutoModel.from_pretrained("openai/whisper-tiny", **options).encoder.eval()
        extractor = transformers.AutoFeatureExtractor.from_pretrained("openai/whisper-tiny", **options)
        self.filters = torch.from_numpy(extractor.mel_filters).float().T
        self.head = torch.nn.Linear(3 * 384 + 2 * 384, 2)
        self.has_bf16 = torch.cpu._is_avx512_bf16_supported()

    @torch.inference_mode()
    def predict(self, path: str) -> np.ndarray:
        """Return the probabilities of the classes."""
        frames, audio = decode(path)
        left = (frames.shape[3] - SIDE_PX) // 2
        images = (frames[..., left : left + SIDE_PX] / 255 - MEAN) / SD
        spectra = torch.stft(audio, 400, 160, window=torch.hann_window(400), return_complex=True)[:, :-1]
        log_mel = (self.filters @ spectra.abs().square()).clamp(min=1e-10).log10()
        log_mel = (torch.maximum(log_mel, log_mel.max() - 8.0) + 4.0) / 4.0
        with torch.autocast("cpu", torch.bfloat16, enabled=self.has_bf16):
            outputs, whisper = self.visual(images, output_hidden_states=True), self.acoustic
            states = F.gelu(whisper.conv2(F.gelu(whisper.conv1(log_mel[None])))).transpose(1, 2)
            states = (states + whisper.embed_positions.weight[: states.shape[1]]).contiguous()
            for layer in whisper.layers[:2]:
                states = layer(states, None)
        tokens = outputs.last_hidden_state
        visual = torch.cat([outputs.hidden_states[9].mean(1), tokens[:, 0], tokens[:, 1:].mean(1)], 1).mean(0)
        return self.head(torch.cat([visual, states[0].mean(0), states[0].std(0)]).float()).softmax(0).numpy()


def decode(path: str) -> tuple[torch.Tensor, torch.Tensor]:
    """Return four of the frames at two a second, and the mono audio, padded to whole seconds."""
    frames, pieces, resampler = [], [], av.AudioResampler("flt", "mono", RATE_HZ)
    with av.open(path) as file:
        file.streams.video[0].thread_count = 1
        for frame in file.decode(video=0, audio=0):
            if isinstance(frame, av.AudioFrame):
                pieces += [piece.to_ndarray()[0] for piece in resampler.resample(frame)]
            elif isinstance(frame, av.VideoFrame) and frame.time >= len(frames) / FPS:
                width = round(frame.width * SIDE_PX / frame.height)
                frames.append(frame.to_ndarray(width=width, height=SIDE_PX, format="rgb24", interpolation="AREA"))
    chosen = np.stack([frames[(2 * i + 1) * len(frames) // (2 * FRAMES)] for i in range(FRAMES)])
    audio = torch.from_numpy(np.concatenate(pieces))
    return torch.from_numpy(chosen).permute(0, 3, 1, 2), F.pad(audio, (0, -len(audio) % RATE_HZ))
