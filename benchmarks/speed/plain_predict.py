"""A plain script that classifies videos as the model of `gblend auto` does, for `benchmarks.speed.predict`.

It has the same decoder, frames, encoders and layers, and a linear head. It decodes in its own process, checks nothing,
and does not import gblend.
"""

from importlib import import_module

import av
import cv2
import numpy as np
import torch
import torch.nn.functional as F
from av.video.reformatter import VideoReformatter

FPS, FRAMES, SIDE_PX, RATE_HZ = 2, 5, 112, 16_000
PAIR_EVERY_S = 0.8  # As for videos of 10 s.
MEAN, SD = torch.tensor([0.485, 0.456, 0.406]).view(3, 1, 1), torch.tensor([0.229, 0.224, 0.225]).view(3, 1, 1)


class PlainModel:
    """DINOv2 on five frames, directions of optical flow, and two layers of Whisper on the audio."""

    def __init__(self) -> None:
        transformers, options = import_module("transformers"), {"local_files_only": True}
        self.visual = transformers.AutoModel.from_pretrained("facebook/dinov2-small", **options).eval()
        self.acoustic = transformers.AutoModel.from_pretrained("openai/whisper-tiny", **options).encoder.eval()
        extractor = transformers.AutoFeatureExtractor.from_pretrained("openai/whisper-tiny", **options)
        self.filters = torch.from_numpy(extractor.mel_filters).float().T
        self.head = torch.nn.Linear(3 * 384 + 2 * 384 + 8, 2)
        self.dis = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)
        self.dis.setFinestScale(0)
        cv2.setNumThreads(1)
        self.has_bf16 = torch.cpu._is_avx512_bf16_supported()

    @torch.inference_mode()
    def predict(self, path: str) -> np.ndarray:
        """Return the probabilities of the classes."""
        frames, pairs, audio = decode(path)
        flow = np.concatenate([self.dis.calc(first, second, np.empty(0, np.float32)) for first, second in pairs])
        speed, angle = cv2.cartToPolar(flow[..., 0], flow[..., 1])
        motion = torch.from_numpy(np.bincount((angle.ravel() * 4 / np.pi).astype(int) % 8, speed.ravel(), 8))
        images = (frames / 255 - MEAN) / SD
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
        return self.head(torch.cat([visual, motion, states[0].mean(0), states[0].std(0)]).float()).softmax(0).numpy()


def decode(path: str) -> tuple[torch.Tensor, list[np.ndarray], torch.Tensor]:
    """Return five of the frames at two a second, pairs of exposures, and the mono audio, padded to whole seconds."""
    frames, pieces, resampler = [], [], av.AudioResampler("flt", "mono", RATE_HZ)
    exposures, scaler = dict[int, list[np.ndarray]](), VideoReformatter()
    with av.open(path) as file:
        file.streams.video[0].thread_count = 1
        for frame in file.decode(video=0, audio=0):
            if isinstance(frame, av.AudioFrame):
                pieces += [piece.to_ndarray()[0] for piece in resampler.resample(frame)]
            elif isinstance(frame, av.VideoFrame):
                if frame.time >= len(frames) / FPS:
                    frames.append(frame.to_ndarray(width=SIDE_PX, height=SIDE_PX, format="rgb24", interpolation="AREA"))
                if (instant := int(10 * frame.time)) % round(10 * PAIR_EVERY_S) < 2:
                    size = round(frame.width * SIDE_PX / 2 / frame.height), SIDE_PX // 2
                    gray = scaler.reformat(frame, *size, "gray", interpolation="AREA")
                    exposures.setdefault(instant, []).append(gray.to_ndarray())
    means = np.stack([np.mean(each, axis=0).astype(np.uint8) for each in exposures.values()])
    pairs = [means[at : at + 2] for at in range(0, len(means) - 1, 2)]
    chosen = np.stack([frames[(2 * i + 1) * len(frames) // (2 * FRAMES)] for i in range(FRAMES)])
    audio = torch.from_numpy(np.concatenate(pieces))
    return torch.from_numpy(chosen).permute(0, 3, 1, 2), pairs, F.pad(audio, (0, -len(audio) % RATE_HZ))
