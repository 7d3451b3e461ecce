"""From the matches of scored clips to the trained ones, which are counted. What is in doubt is not."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

import numpy as np

from gblend.runs.identity.repeated_values import Repeats, exceeds_chance
from gblend.runs.identity.seen_clips import Matches, ScoredClips, SeenClips
from gblend.runs.identity.seen_keys import ABSENT, Mask


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class TrainedClips:
    """The clips of a split that one run has trained on. Those that it held out have trained no parameter."""

    mask: Mask
    may_be_more: bool


def unknown_clips(clips: ScoredClips) -> TrainedClips:
    """Return the trained clips of a run whose training clips are unknown."""
    return TrainedClips(mask=np.zeros(len(clips.uris), bool), may_be_more=True)


def trained_clips(
    seen: SeenClips, clips: ScoredClips, matches: Matches, *, similar: Mapping[str, Repeats] | None = None
) -> TrainedClips:
    """Return the trained ones among any clips. ``similar`` are the repeats of other data of this kind."""
    was_held_out = seen.was_held_out(clips)
    is_chance = _equal_by_chance(seen, clips, similar or {})
    doubtful = matches.same_samples | matches.same_origin | matches.same_name | matches.incomparable
    may_be_more = bool(np.any((doubtful & ~was_held_out) | is_chance))
    return TrainedClips(mask=matches.same & ~was_held_out & ~is_chance, may_be_more=may_be_more)


def trained_copies(seen: SeenClips, clips: ScoredClips, matches: Matches) -> TrainedClips:
    """Return the trained clips in another split of the run's dataset, where names and categories raise no doubt."""
    may_be_more = bool(np.any(matches.same_samples | matches.same_origin))
    if not matches.same.any():
        return TrainedClips(mask=matches.same, may_be_more=may_be_more)
    is_chance = matches.same & _equal_by_chance(seen, clips, {})
    mask = matches.same & ~seen.was_held_out(clips) & ~is_chance
    return TrainedClips(mask=mask, may_be_more=may_be_more or bool(is_chance.any()))


def by_any_run(runs: Sequence[TrainedClips], *, clips: int) -> Mask | None:
    """Join the trained clips of a run and its sources. None if no clip is known to be trained, but some may be."""
    mask = np.any([np.zeros(clips, bool), *(run.mask for run in runs)], axis=0)
    return None if not mask.any() and any(run.may_be_more for run in runs) else mask


def _equal_by_chance(seen: SeenClips, clips: ScoredClips, similar: Mapping[str, Repeats]) -> Mask:
    """Return a mask of the clips that have the values of training clips, but no modality that identifies a clip."""
    modalities = seen.shared_tensors(clips)
    if not modalities:
        return np.zeros(len(clips.uris), bool)
    has_values = seen.has_values(clips)
    is_chance = has_values.copy()
    for name in modalities if has_values.any() else ():
        is_present = clips.tensors[name] != ABSENT
        scored = Repeats.of(clips.tensors[name])
        if name in seen.repeats:
            chance = seen.repeats[name].chance()
        else:
            largest = max(scored, similar.get(name, scored), key=lambda each: each.clips)
            chance = largest.chance(values=len(seen.keys) // len(seen.tensors))
        # The repeats of the scored clips also tell if those of train were removed.
        if exceeds_chance(int(has_values[is_present].sum()), clips=scored.clips, chance=max(chance, scored.share)):
            is_chance &= ~is_present
    if seen.stores and is_chance.any():  # Their media files may identify them.
        is_chance &= ~seen.match(replace(clips, tensors={})).same
    return is_chance
