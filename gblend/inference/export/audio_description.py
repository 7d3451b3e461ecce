"""How a dataset computes its waveform and its log-mel from a file, in enough detail for a program without gblend.

The steps follow `gblend.pipelines.decoding.mono_audio` and `gblend.pipelines.features.logmel`.
"""

from collections.abc import Collection

from gblend.inference.export.frame_description import STATED_LENGTH
from gblend.pipelines.decoding.clip_builder import MAX_LOST_AUDIO_S
from gblend.pipelines.decoding.mono_audio import MAX_JITTER_S
from gblend.pipelines.decoding.stored_shape import TOLERANCE_S
from gblend.schemas import FeatureSpec
from gblend.schemas.bursts import EXCERPT_S
from gblend.schemas.logmel import CONSTANTS, LogmelSpec
from gblend.storage.flac import LARGEST


def stored_audio_steps(features: FeatureSpec, modalities: Collection[str]) -> list[str]:
    """Return the steps from a file to its whole log-mel, its whole waveform, or both."""
    return [
        *_decoding_steps(features),
        *(_logmel_steps(features.logmel) if "logmel" in modalities else ()),
        *(_waveform_steps(features) if "waveform" in modalities else ()),
    ]


def _decoding_steps(features: FeatureSpec) -> list[str]:
    track = "the first"
    cover = ""
    if features.rules.chooses_tracks:
        track = "the default one among those of full length"
        cover = f", or if the audio outlasts its only frame by more than {MAX_LOST_AUDIO_S:g} s"
    return [
        f"Decode the audio track; of several, {track}. Mix it to mono and resample it, to the rate given below, with "
        "FFmpeg's libswresample: to float32, with rematrix_maxval=1 and otherwise its defaults, and flush it. Stereo "
        "so becomes the mean of its channels.",
        "The audio begins at the sample that is nearest to its time stamp, counted from the file's start_time. "
        f"If a packet lies more than {MAX_JITTER_S:g} s from the end of the samples before it, resample and place the "
        "rest in the same way, as a new piece.",
        "The file lasts d seconds: until the end of its video's last frame. If it has no video (a cover image is none)"
        f"{cover}, it lasts until the end of its audio at {features.logmel.sample_rate_hz} Hz. At a rate r, keep "
        "round(d r) samples, with zeros where there is no audio, and clip them to the range from -1 to 1. If none of "
        "them is audio, the file lacks audio. Ties are rounded to even numbers in all steps.",
    ]


def _waveform_steps(features: FeatureSpec) -> list[str]:
    spec = features.waveform
    steps = [f"For the waveform, r = {spec.sample_rate_hz} Hz. Round each sample to a multiple of 1 / {LARGEST}."]
    if most_s := spec.max_duration_s:
        steps.append(
            f"{excerpt_step(most_s)} Of c parts, excerpt i starts at ((i + 0.5) d - {most_s} / 2) / c s. "
            f"{STATED_LENGTH} Drop the packets that lie outside the excerpts before resampling, so that each excerpt "
            "is a new piece."
        )
    return steps


def excerpt_step(most_s: int) -> str:
    """Describe which audio of a long clip a dataset stores with ``waveform.max_duration_s``."""
    return (
        f"Of a file or window of more than {most_s} s, join the middles of ceil({most_s} / {EXCERPT_S:g}) equal "
        f"parts, which last {most_s} s together."
    )


def _logmel_steps(spec: LogmelSpec) -> list[str]:
    centering = " Subtract the mean of all samples." if spec.formula == "kaldi" else ""
    lead = spec.fft_samples // 2 - (spec.fft_samples - spec.window_samples) // 2 if spec.formula == "gblend" else 0
    spectrum = "magnitude" if spec.formula == "vggish" else "squared magnitude"
    return [
        f"For the log-mel, r = {spec.sample_rate_hz} Hz.{centering} Its hop is h = {spec.hop_samples} / r s, and it "
        f"has max(1, ceil((d - {TOLERANCE_S:g}) / h)) frames. Frame i has N = {spec.window_samples} samples, from "
        f"number {spec.hop_samples} i{f' - {lead}' if lead else ''} on. Samples outside the file are zeros.",
        f"{_tapering_step(spec)} Append zeros up to {spec.fft_samples} samples, and take the {spectrum} of their real "
        "FFT, without normalization.",
        _filter_step(spec),
        f"{_logarithm_step(spec)} Round the log-mel to float16.",
    ]


def _tapering_step(spec: LogmelSpec) -> str:
    if spec.formula != "kaldi":
        return "Multiply sample k of a frame by the periodic Hann window 0.5 - 0.5 cos(2 pi k / N)."
    return (
        f"Subtract from each frame its mean. Then subtract from each sample {CONSTANTS['kaldi']['preemphasis']:g} "
        "times the sample before it; the first one precedes itself. Multiply sample k by the symmetric Hann window "
        "0.5 - 0.5 cos(2 pi k / (N - 1))."
    )


def _filter_step(spec: LogmelSpec) -> str:
    shape = "linear in mel, with a peak of 1"
    if spec.formula == "gblend":
        shape = "linear in Hz, and its weights are divided by their sum"
    return (
        f"Sum the bins with {spec.mels} triangular filters. Their {spec.mels + 2} edges lie from "
        f"{spec.params.min_hz:.10g} Hz to {spec.params.max_hz:.10g} Hz, evenly on the mel scale 1127 ln(1 + Hz / 700). "
        f"Filter b rises from edge b to edge b + 1, and falls to edge b + 2. It is {shape}."
    )


def _logarithm_step(spec: LogmelSpec) -> str:
    return {
        "gblend": f"Multiply each sum by {CONSTANTS['gblend']['gain']:.10g}, and take ln(x) of a product x above "
        "Euler's number e, and x / e of the others.",
        "vggish": f"Of each sum x, take ln(x + {spec.params.log_offset:.10g}).",
        "kaldi": f"Of each sum x, take ln(max(x, {CONSTANTS['kaldi']['floor']:.10g})).",
    }[spec.formula]
