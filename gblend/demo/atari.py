"""Makes labelled video clips with audio, without a download: ale-py plays Atari 2600 games.

The label of a clip is the joystick action that the player holds for its two seconds. An episode is one run of a game.
It has one clip for each action, in random order, with random play of random length before each clip. So all classes are
equally frequent in every game, split and episode, and neither the game nor the time of a clip tells its label. If the
player loses the game during a clip, a new game starts at once and the clip continues. Leaving such clips out would make
some classes rarer than others.

A frame of the clip is the maximum of two successive frames of the console, as usual for Atari, because sprites flicker.
ale-py is GPL-2.0 and optional (`gblend[demo]`). The games come with its wheel. gblend contains neither games nor clips.
"""

import functools
import os
import signal
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from types import ModuleType
from typing import Any

import av
import numpy as np

from gblend.errors import InputError
from gblend.pipelines.annotations.csv_cells import format_csv
from gblend.process.fork_server import fork_server
from gblend.process.machine_limits import count_cores
from gblend.process.termination import end_with_parent
from gblend.storage.documents import write_text

ACTIONS = ("noop", "left", "right", "fire", "left-fire", "right-fire")
"""Labels. Without the hyphen, each is the name of an action in ale-py."""

GAMES = ("demon_attack", "enduro", "wizard_of_wor")
"""Three of the ten games that use all six actions, chosen by measured accuracy. Small models that were trained for 15
epochs on 720 clips reached an accuracy of 0.51 (rgb), 0.40 (flow) and 0.44 (log-mel) on 360 other clips, where chance
is 0.17. Frames help most in demon_attack, audio helps most in wizard_of_wor, and both help in enduro. These clips had
the seeds 5,000 to 5,059, which plans with seed 0 and fewer than 5,000 episodes do not use."""

CLIP_S = 2.0
"""Length of a clip in seconds."""

FPS = 30
"""Frames per second of a clip: half of the console's 60 Hz."""

AUDIO_HZ = 30_720
"""Sample rate of the emulator, which gives 512 samples per 60 Hz frame."""

AAC_HZ = 32_000
"""Sample rate of the audio in the file: the lowest rate of AAC that is not below the emulator's."""

SILENCE = 128
"""Sample value of silence. The emulator's samples are unsigned bytes."""

WARM_UP_FRAMES = (180, 420)
"""Range of the number of 60 Hz frames with random play before each clip. The upper end is excluded."""

HOLD_FRAMES = (4, 24)
"""Range of the number of 60 Hz frames for which random play holds an action. With a new action in every frame, the
player would hardly move. The upper end is excluded."""

SEEDS_PER_PLAN = 100_000
"""Plan n has the seeds from n times this number."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ClipPlan:
    """A clip to make."""

    game: str
    """Name of the game in ale-py, such as ``demon_attack``."""
    action: str
    """Label: the action that the player holds, one of `ACTIONS`."""
    seed: int
    """Seed of the episode. Each episode of a plan has another one."""
    split: str
    path: str
    """Path of the file, relative to the directory of all clips, with ``/`` as separator."""

    @property
    def group(self) -> str:
        """Name of the episode. All clips of a group must be in the same split."""
        return f"{self.game}-{self.seed}"


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class Recording:
    """Frames and audio of one clip."""

    frames: np.ndarray
    """uint8 [frame, height, width, rgb], with `FPS` frames per second."""
    samples: np.ndarray
    """int16 [sample], mono, with `AUDIO_HZ` samples per second. The first sample belongs to the first frame."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Generated:
    """Result of `generate`."""

    annotations: Path
    """CSV file that lists all planned clips."""
    made: int
    kept: int
    """Number of clips that existed before."""


def plan_clips(
    games: Sequence[str] = GAMES, *, clips_per_class: Mapping[str, int], seed: int = 0
) -> tuple[ClipPlan, ...]:
    """List the clips to make. Each episode has one clip per action.

    Args:
        games: Names of the games.
        clips_per_class: For each split, the number of clips per class and game, which is the number of episodes.
        seed: Number of the plan. Plans with different seeds have no episode in common.

    >>> plans = plan_clips(["enduro", "demon_attack"], clips_per_class={"train": 2, "test": 1})
    >>> len(plans)  # 2 games x 6 actions x (2 + 1)
    36
    >>> plans[0].path, plans[0].action, plans[0].group
    ('train/enduro-0-noop.mp4', 'noop', 'enduro-0')
    >>> sorted({plan.seed for plan in plans if plan.split == "test"})
    [4, 5]
    """
    episodes = [(split, game) for split, count in clips_per_class.items() for game in games for _ in range(count)]
    if not episodes:
        raise InputError(f"nothing to play: games {list(games)}, clips_per_class {dict(clips_per_class)}")
    if len(set(games)) != len(games):
        raise InputError(f"games must differ, got {list(games)}")
    if len(episodes) > SEEDS_PER_PLAN:
        raise InputError(f"a plan holds up to {SEEDS_PER_PLAN:,} episodes, got {len(episodes):,}")
    if not 0 <= seed < 2**31 // SEEDS_PER_PLAN:  # The seed of the emulator has 32 bits.
        raise InputError(f"seed must be from 0 to {2**31 // SEEDS_PER_PLAN - 1}, got {seed}")
    return tuple(
        ClipPlan(game=game, action=action, seed=number, split=split, path=f"{split}/{game}-{number}-{action}.mp4")
        for number, (split, game) in enumerate(episodes, start=seed * SEEDS_PER_PLAN)
        for action in ACTIONS
    )


def play_episode(game: str, *, seed: int) -> Iterator[tuple[str, Recording]]:
    """Play an episode and yield each action with its recording, in random order."""
    rng = np.random.default_rng(seed)
    console = _start_console(game, seed=seed)
    codes = [getattr(_import_ale().Action, action.replace("-", "").upper()) for action in ACTIONS]
    for index in rng.permutation(len(ACTIONS)):
        for code in _random_play(rng, codes):
            _step(console, code)
        yield ACTIONS[index], _record(console, codes[index])


def write_clip(recording: Recording, path: Path) -> None:
    """Write an mp4 file with H.264 and AAC. The file gets its name only when it is complete."""
    count, height, width, _ = recording.frames.shape
    part = path.with_name(f".{path.name}.{os.getpid()}.part")
    path.parent.mkdir(parents=True, exist_ok=True)
    with av.open(str(part), "w", format="mp4") as container:
        # One key frame per second makes seeking fast. There is one thread, because each core plays episodes of its own.
        video: Any = container.add_stream("libx264", rate=FPS, options={"preset": "ultrafast", "crf": "20", "g": "30"})
        encoder = video.codec_context
        encoder.width = width
        encoder.height = height
        encoder.pix_fmt = "yuv420p"
        encoder.thread_count = 1
        audio: Any = container.add_stream(
            "aac", rate=AAC_HZ, options={"aac_coder": "fast"}, layout="mono", bit_rate=96_000
        )
        for index in range(count):
            frame = av.VideoFrame.from_ndarray(recording.frames[index], format="rgb24")
            frame.pts = index
            container.mux(video.encode(frame))
        container.mux(video.encode(None))
        waveform = av.AudioFrame.from_ndarray(recording.samples[None], format="s16", layout="mono")
        waveform.sample_rate, waveform.pts = AUDIO_HZ, 0
        container.mux(audio.encode(waveform))  # This resamples to AAC_HZ.
        container.mux(audio.encode(None))
    part.replace(path)


def generate(
    plans: Sequence[ClipPlan],
    root: Path,
    *,
    episodes_per_task: int = 4,
    on_progress: Callable[[int, int], object] | None = None,
) -> Generated:
    """Make the planned clips that do not exist, on all cores of this machine.

    ``root`` is the directory of all clips. Each task of a core plays some episodes. ``on_progress`` gets the number of
    finished clips and the number of planned clips.
    """
    _import_ale()  # If ale-py is missing, this gives one clear error instead of one from every task.
    root = root.resolve()  # Processes may have started in another directory.
    missing: dict[str, list[ClipPlan]] = {}
    for plan in plans:
        if not (root / plan.path).exists():
            missing.setdefault(plan.group, []).append(plan)
    kept = done = len(plans) - sum(map(len, missing.values()))
    episodes = list(missing.values())
    tasks = [[*chain(*episodes[at : at + episodes_per_task])] for at in range(0, len(episodes), episodes_per_task)]
    with ProcessPoolExecutor(count_cores(), fork_server("the demo", imports=()), initializer=_end_with_parent) as pool:
        try:
            for finished in as_completed([pool.submit(make_clips, task, root) for task in tasks]):
                done += finished.result()
                if on_progress is not None:
                    on_progress(done, len(plans))
        except BrokenProcessPool as error:
            raise ChildProcessError(
                "a process that plays has ended, perhaps for lack of memory; run it again"
            ) from error
        finally:
            pool.shutdown(cancel_futures=True)
    annotations = write_annotations(plans, root / "annotations.csv")
    return Generated(annotations=annotations, made=done - kept, kept=kept)


def _end_with_parent() -> None:
    """Let a process of the pool end with the job, even if that was killed, and leave Ctrl-C to it."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    end_with_parent()


def make_clips(plans: Sequence[ClipPlan], root: Path) -> int:
    """Make the clips of some episodes and return their number."""
    for game, seed in dict.fromkeys((plan.game, plan.seed) for plan in plans):
        paths = {plan.action: root / plan.path for plan in plans if (plan.game, plan.seed) == (game, seed)}
        for action, recording in play_episode(game, seed=seed):
            if action in paths:
                write_clip(recording, paths[action])
    return len(plans)


def write_annotations(plans: Sequence[ClipPlan], path: Path) -> Path:
    """Write a CSV file with one row per clip. Paths are relative to the directory of the file, and times in seconds."""
    rows = [[Path(plan.path).stem, plan.path, 0.0, CLIP_S, plan.action, plan.split, plan.group] for plan in plans]
    write_text(str(path), format_csv([["id", "path", "start", "end", "label", "split", "group"], *rows]))
    return path


@functools.cache
def _import_ale() -> ModuleType:
    try:
        import ale_py
    except ImportError as error:
        raise InputError("ale-py is not installed; pip install 'gblend[demo]'") from error
    ale_py.ALEInterface.setLoggerMode(ale_py.LoggerMode.Error)  # Otherwise it prints a banner for every game.
    return ale_py


def _start_console(game: str, *, seed: int) -> Any:
    """Start a new console. A reset would keep the state of the audio chip, and the audio would not be repeatable."""
    _import_ale()
    from ale_py import ALEInterface, roms

    if game not in roms.get_all_rom_ids():  # ale-py would end the process.
        raise InputError(f"ale-py has no game {game!r}; it has {', '.join(sorted(roms.get_all_rom_ids()))}")
    console: Any = ALEInterface()
    console.setInt("random_seed", seed)
    console.setFloat("repeat_action_probability", 0.0)  # Hold exactly the given actions.
    console.setBool("sound_obs", True)
    console.loadROM(roms.get_rom_path(game))
    return console


def _random_play(rng: np.random.Generator, codes: Sequence[Any]) -> Iterator[Any]:
    """Yield the actions before one clip, one per 60 Hz frame."""
    frames_left = int(rng.integers(*WARM_UP_FRAMES))
    while frames_left > 0:
        hold_frames = min(frames_left, int(rng.integers(*HOLD_FRAMES)))
        yield from [codes[int(rng.integers(len(codes)))]] * hold_frames
        frames_left -= hold_frames


def _record(console: Any, code: Any) -> Recording:
    """Hold an action for one clip and record frames and audio."""
    frames, audio = [], []
    for _ in range(round(CLIP_S * FPS)):
        pair = []
        for _ in range(2):
            _step(console, code)
            pair.append(console.getScreenRGB())
            audio.append(console.getAudio().copy())
        frames.append(np.maximum(*pair))
    samples = (np.concatenate(audio).astype(np.int16) - SILENCE) * 256
    return Recording(frames=np.stack(frames), samples=samples)


def _step(console: Any, code: Any) -> None:
    if console.game_over():
        console.reset_game()
    console.act(code)
