"""Cut the spoken letter out of each sentence of talker 1 of the GRID corpus, as a clip of the mouth.

    python examples/grid_letters.py s1 alignments/s1 videos

It writes ``videos/LETTER/SENTENCE.mp4``, and ``videos.csv`` with five stratified folds and a split. All clips are
0.48 s long, so that their length does not reveal the letter.

The corpus is by Cooke, Barker, Cunningham and Shao, JASA 120(5), 2006.
"""

import argparse
import csv
import random
import sys
import zlib
from pathlib import Path

import av
import numpy as np

FRAME_RATE_HZ = 25
SAMPLE_RATE_HZ = 16000
TICKS_PER_FRAME = 1000
FRAMES = 12
SPLIT_BY_FOLD = ("test", "val", "train", "train", "train")

MOUTH = np.s_[168:264, 112:208]
"""Rows and columns around the mouth of talker 1, in frames of 360 x 288 px."""


def find_letter(alignment: Path) -> tuple[str, int]:
    """Return the letter of a sentence such as "bin blue at f two now", and the first frame of its clip."""
    rows = [line.split() for line in alignment.read_text().splitlines() if line.strip()]
    start, end, letter = [row for row in rows if row[2] not in ("sil", "sp")][3]
    center = (int(start) + int(end)) / 2 / TICKS_PER_FRAME
    return letter, max(0, round(center - FRAMES / 2))


def read_clip(video: Path, first_frame: int) -> tuple[np.ndarray, np.ndarray]:
    """Return the frames of the mouth, (time, height, width, 3), and their audio, (1, samples)."""
    with av.open(video) as source:
        decoded = list(source.decode(video=0, audio=0))
    frames = [each for each in decoded if isinstance(each, av.VideoFrame)][first_frame : first_frame + FRAMES]
    resampler = av.AudioResampler("fltp", "mono", SAMPLE_RATE_HZ)
    blocks = [block for each in decoded if isinstance(each, av.AudioFrame) for block in resampler.resample(each)]
    audio = np.concatenate([block.to_ndarray() for block in blocks], axis=1)
    samples_per_frame = SAMPLE_RATE_HZ // FRAME_RATE_HZ
    audio = audio[:, first_frame * samples_per_frame : (first_frame + FRAMES) * samples_per_frame]
    return np.stack([frame.to_ndarray(format="rgb24")[MOUTH] for frame in frames]), audio


def add_noise(audio: np.ndarray, snr_db: float, *, seed: int) -> np.ndarray:
    """Mix audio with white noise. The mix has a fixed level, so that it neither clips nor reveals the speech's."""
    noise = np.random.default_rng(seed).normal(size=audio.shape)
    mix = audio / audio.std() * 10 ** (snr_db / 20) + noise
    return (0.1 * mix / mix.std()).astype(np.float32)


def write_clip(path: Path, frames: np.ndarray, audio: np.ndarray) -> None:
    """Encode a clip as H.264 and AAC."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(path, "w") as target:
        # Without the last option, the output of x264 varies between processors, and with AVX-512 between runs.
        options = {"crf": "20", "threads": "1", "x264-params": "cpu-independent=1"}
        video = target.add_stream("libx264", FRAME_RATE_HZ, options, height=frames.shape[1], width=frames.shape[2])
        track = target.add_stream("aac", SAMPLE_RATE_HZ, layout="mono", bit_rate=48000)
        for frame in frames:
            target.mux(video.encode(av.VideoFrame.from_ndarray(frame, "rgb24")))
        block = av.AudioFrame.from_ndarray(audio.copy(), "fltp", "mono")
        block.sample_rate = SAMPLE_RATE_HZ
        block.pts = 0
        target.mux([*video.encode(), *track.encode(block), *track.encode()])


def write_folds(table: Path, clips: list[tuple[str, str]]) -> None:
    """Write the path and the label of each clip, and deal the clips of each class to the folds in turn."""
    shuffled = list(clips)
    random.Random(0).shuffle(shuffled)
    by_label = sorted(shuffled, key=lambda clip: clip[1])
    with table.open("w", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(["path", "label", "fold", "split"])
        for number, clip in enumerate(by_label):
            fold = number % len(SPLIT_BY_FOLD)
            writer.writerow([*clip, fold, SPLIT_BY_FOLD[fold]])


def main() -> None:
    """Cut all sentences."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("sentences", type=Path, help="folder of .mpg files")
    parser.add_argument("alignments", type=Path, help="folder of .align files")
    parser.add_argument("out", type=Path, help="folder for the clips")
    parser.add_argument("--snr-db", type=float, help="add white noise with this signal-to-noise ratio")
    arguments = parser.parse_args()
    videos = sorted(arguments.sentences.glob("[!.]*.mpg"))
    if not videos:
        sys.exit(f"{arguments.sentences} has no .mpg file; give the folder s1 of s1.zip")
    clips = []
    for video in videos:
        alignment = arguments.alignments / f"{video.stem}.align"
        if not alignment.exists():
            sys.exit(f"{alignment} does not exist; give the folder alignments/s1 of alignments.zip")
        letter, first_frame = find_letter(alignment)
        frames, audio = read_clip(video, first_frame)
        if arguments.snr_db is not None:
            audio = add_noise(audio, arguments.snr_db, seed=zlib.crc32(video.stem.encode()))
        path = f"{letter}/{video.stem}.mp4"
        write_clip(arguments.out / path, frames, audio)
        clips.append((path, letter))
    write_folds(Path(f"{arguments.out}.csv"), clips)
    print(f"{len(clips)} clips of {len({letter for _, letter in clips})} letters in {arguments.out}")


if __name__ == "__main__":
    main()
