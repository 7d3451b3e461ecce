"""Formats an inventory: text tables for the terminal, and findings for readers who do not want to study the tables.

A finding is anything that makes scores less meaningful: missing clips, classes that a split lacks, splits that differ
by more than chance, groups in two splits, and contradictions between the dataset's documents. Long tables show only the
largest rows; the JSON has all.
"""

from collections.abc import Iterator, Mapping
from itertools import chain

import numpy as np

from gblend.data.dataset_summary import noted_clips
from gblend.inspection.drift import CHANCE
from gblend.inspection.inventory import ClassCounts, Inventory
from gblend.inspection.media_statistics import QUANTITIES, summary_statistics
from gblend.process.durations import bytes_text, duration_text
from gblend.results.text_format import aligned, decimal

MAX_CLASSES = 20
"""Maximum number of classes in a table."""

MAX_SIZES = 5
"""Maximum number of frame sizes in a line."""

NO_FINDINGS = "nothing looks wrong: no clip lost or without a label, every class in every split"
"""Printed if there are no findings."""

NO_FINDINGS_BETWEEN_SPLITS = ", no drift beyond chance, no group in two splits"
"""Follows `NO_FINDINGS` if the dataset has several splits."""

IF_EMPTY = {"val": "methods cannot be chosen", "test": "final scores cannot be measured"}
"""Consequences of a split without clips."""

CLIPPED_PERCENT, CLIPPED_CLIPS = 5.0, 0.05
"""Clipped flow is reported if this percentage of a field is clipped in this fraction of the clips.
Scene cuts alone stay below these limits."""


def to_text(inventory: Inventory) -> str:
    """Format the inventory. Each table is a paragraph, and the first line lists the findings."""
    features = inventory.summary.features.items()
    nothing = NO_FINDINGS + (NO_FINDINGS_BETWEEN_SPLITS if len(inventory.media) > 1 else "")
    paragraphs = [
        [f"in short: {'; '.join(findings(inventory)) or nothing}"],
        [
            f"{inventory.summary.path}: {_totals(inventory)}",
            *(f"  {name}: {_spec_text(spec)}" for name, spec in features),
        ],
        ["splits", *_splits(inventory)],
        *(_classes(classes) for classes in inventory.classes),
        ["texts", *_texts(inventory)] if inventory.summary.texts else [],
        ["clips of the manifest that were not stored", *_missing(inventory)],
        ["notes on stored clips", *_noted(inventory)],
        ["storage", *_storage(inventory)],
        _media(inventory) if _has_media(inventory) else [],
        ["drift between splits", *_drifts(inventory)],
        [f"note: {note}" for note in inventory.notes],
    ]
    return "\n\n".join("\n".join(lines) for lines in paragraphs if lines)


def _has_media(inventory: Inventory) -> bool:
    """Whether the clips were decoded from media files. Features alone have no duration."""
    return any(split.seconds for split in inventory.splits)


def _totals(inventory: Inventory) -> str:
    ok, failed, skipped = _status_counts(inventory)
    duration = f"{duration_text(sum(split.seconds for split in inventory.splits))}, " if _has_media(inventory) else ""
    size = bytes_text(sum(kind.bytes for kind in inventory.storage))
    shards = inventory.summary.shards
    counts = f"{ok} clips, {failed} failed, {skipped} skipped, {duration}{size} in {shards} shards"
    return f"{counts}, format {inventory.summary.format_version}"


def _spec_text(spec: Mapping[str, object]) -> str:
    values = {name: value for name, value in spec.items() if value is not None and not isinstance(value, dict)}
    return ", ".join(f"{name} {value}" for name, value in values.items())


def _splits(inventory: Inventory) -> list[str]:
    modalities = list(inventory.splits[0].present) if inventory.splits else []
    counts = ["split", "ok", "failed", "skipped", "shards", "groups"]
    of_media = ["in all", "shortest", "median", "longest", "silent", "still"]
    titles = [*counts, *of_media[:4], *(f"has {name}" for name in modalities), *of_media[4:]]
    rows = []
    for split in inventory.splits:
        lengths = [f"{split.duration_s[name]:.2f} s" if split.duration_s else "" for name in ("min", "median", "max")]
        numbers = [split.ok, split.failed, split.skipped, split.shards, split.groups]
        present = ("?" if split.present[name] is None else split.present[name] for name in modalities)
        flags = [*present, split.silent, split.still]
        rows.append([split.split, *map(str, numbers), duration_text(split.seconds), *lengths, *map(str, flags)])
    shown = [i for i, title in enumerate(titles) if title not in of_media or _has_media(inventory)]
    return _indented([titles[i] for i in shown], [[row[i] for i in shown] for row in rows])


def _classes(task: ClassCounts) -> list[str]:
    splits = list(task.counts)
    title = f"task {task.task}: {len(task.classes)} classes{', several labels a clip' if task.kind == 'multi' else ''}"
    if not splits:
        return [title]
    counts = np.array([task.counts[split] for split in splits])
    order = np.lexsort((np.arange(len(task.classes)), -counts[0]))
    shares = counts / np.maximum([[task.labelled[split]] for split in splits], 1)
    rows = [
        [
            task.classes[index],
            *chain.from_iterable((str(counts[i, index]), decimal(shares[i, index])) for i in range(len(splits))),
        ]
        for index in order[:MAX_CLASSES]
    ]
    lines = [title, *_indented(["class", *chain.from_iterable((split, "share") for split in splits)], rows)]
    if len(order) > MAX_CLASSES:
        others = counts[0][order[MAX_CLASSES:]]
        lines.append(f"  and {len(others)} more, with {others.min()} to {others.max()} clips of {splits[0]} each")
    empty = [f"{(row == 0).sum()} in {split}" for split, row in zip(splits, counts, strict=True) if (row == 0).any()]
    if empty:
        lines.append(f"  classes without a clip: {', '.join(empty)}")
    for what, clips in (("with none of the classes", task.without_class), ("without a label", task.unlabelled)):
        if any(clips.values()):
            by_split = ", ".join(f"{count} in {split}" for split, count in clips.items() if count)
            lines.append(f"  clips {what}: {by_split}")
    return lines


def _texts(inventory: Inventory) -> list[str]:
    lines = []
    for text in inventory.summary.texts:
        by = f", written by {text.recogniser}" if text.recogniser else ""
        lines += [f"  {text.name}: {text.counts_text}{by}", *(f"    {example}" for example in text.examples)]
    return lines


def _missing(inventory: Inventory) -> list[str]:
    lines = []
    for missing in inventory.missing:
        reason = ", ".join(filter(None, (missing.status, missing.stage, missing.reason)))
        lines.append(f"  {missing.split}: {missing.clips} {reason}")
        lines.append(f"    such as {missing.clip_id}" + (f": {missing.example}" if missing.example else ""))
    return lines or ["  none"]


def _noted(inventory: Inventory) -> list[str]:
    lines = []
    for noted in inventory.summary.noted:
        amount = "" if noted.amount is None else f" ({noted.amount:g}{' s' if noted.unit else ''} in all)"
        clips = f"{noted.clips} clip{'s' * (noted.clips != 1)}"
        lines.append(f"  {noted.split}: {clips}: {noted.note}{amount}, such as {noted.clip_id}")
    return lines or ["  none"]


def _storage(inventory: Inventory) -> list[str]:
    total = sum(kind.bytes for kind in inventory.storage)
    rows = [
        [
            kind.name,
            str(kind.files),
            bytes_text(kind.bytes),
            decimal(kind.bytes / total if total else None),
            "" if kind.bytes_per_clip is None else bytes_text(kind.bytes_per_clip),
        ]
        for kind in inventory.storage
    ]
    return _indented(["files of", "files", "size", "share", "a clip that has it"], rows)


def _media(inventory: Inventory) -> list[str]:
    samples = ", ".join(f"{media.clips} of {split}" for split, media in inventory.media.items())
    lines = [f"what clips are like, measured on {samples}"]
    for name, description in QUANTITIES.items():
        rows = [
            [split, str(len(values)), *(f"{value:.2f}" for value in summary_statistics(values).values())]
            for split, media in inventory.media.items()
            if (values := media.values.get(name)) is not None
        ]
        if rows:
            lines += [f"  {name}: {description}", *_indented(["split", "clips", "min", "median", "mean", "max"], rows)]
    for split, media in inventory.media.items():
        sizes = [f"{size} ({clips})" for size, clips in media.sizes.items()]
        more = f" and {len(sizes) - MAX_SIZES} more" if len(sizes) > MAX_SIZES else ""
        if sizes:
            shown = ", ".join(sizes[:MAX_SIZES])
            lines.append(f"  frame sizes of {split}, height x width in px: {shown}{more}")
    return lines


def _drifts(inventory: Inventory) -> list[str]:
    if not inventory.shared_groups:
        return ["  fewer than two splits have clips"]
    rows = [
        [
            drift.quantity,
            "/".join(drift.splits),
            "/".join(map(str, drift.clips)),
            drift.measure,
            decimal(drift.distance),
            decimal(drift.by_chance),
            "differ" if drift.beyond_chance else "",
        ]
        for drift in inventory.drifts
    ]
    lines = _indented(["quantity", "splits", "clips", "measure", "distance", "by chance below", ""], rows)
    for pair, groups in inventory.shared_groups.items():
        lines.append(f"  groups with clips both in {pair[0]} and in {pair[1]}: {groups}")
    return lines


def _indented(titles: list[str], rows: list[list[str]]) -> list[str]:
    """Format a table whose lines are indented by two spaces."""
    return [f"  {line}".rstrip() for line in aligned(titles, rows).splitlines()]


def findings(inventory: Inventory) -> tuple[str, ...]:
    """Return one sentence per problem."""
    kinds = (_clip_findings, _flow_findings, _repeat_findings, _label_findings, _split_findings)
    return (*(finding for kind in kinds for finding in kind(inventory)), *inventory.notes)


def _status_counts(inventory: Inventory) -> list[int]:
    return [sum(getattr(split, status) for split in inventory.splits) for status in ("ok", "failed", "skipped")]


def _clip_findings(inventory: Inventory) -> Iterator[str]:
    ok, failed, skipped = _status_counts(inventory)
    if ok == 0:
        yield "no split has a clip"
    elif failed + skipped:
        yield f"{failed + skipped} of {ok + failed + skipped} clips are lost: {failed} failed, {skipped} skipped"
    yield from noted_clips(inventory.summary)
    filled = {split.split for split in inventory.splits if split.ok}
    for split, consequence in IF_EMPTY.items():
        if filled and split not in filled:
            yield f"no clip in {split}: {consequence}"


def _flow_findings(inventory: Inventory) -> Iterator[str]:
    percents = [percent for media in inventory.media.values() for percent in media.values.get("clipped_flow", ())]
    clipped = sum(percent >= CLIPPED_PERCENT for percent in percents)
    if clipped and clipped >= CLIPPED_CLIPS * len(percents):
        yield (
            f"flow is clipped in {clipped} of {len(percents)} measured clips, in up to {max(percents):.0f} % of the "
            "pixels; preprocess into another directory with a higher --flow.bound-px or --rgb.fps"
        )


def _repeat_findings(inventory: Inventory) -> Iterator[str]:
    measured = [fraction for media in inventory.media.values() for fraction in media.repeated_fractions]
    if fractions := [fraction for fraction in measured if fraction > 0]:
        yield (
            f"frames repeat in {len(fractions)} of {len(measured)} measured clips, so about "
            f"{100 * np.median(fractions):.0f} % of their flow fields are empty in the middle of motion; preprocess "
            "into another directory with an --rgb.fps of at most the camera's rate, or first drop the repeats with "
            "`ffmpeg -i in.mp4 -vf mpdecimate -fps_mode vfr out.mp4`"
        )


def _label_findings(inventory: Inventory) -> Iterator[str]:
    for task in inventory.classes:
        for split, counts in task.counts.items():
            if absent := [name for name, count in zip(task.classes, counts, strict=True) if count == 0]:
                verb, example = ("has", absent[0]) if len(absent) == 1 else ("have", f"such as {absent[0]}")
                yield f"{len(absent)} of {len(counts)} classes of {task.task} {verb} no clip in {split} ({example})"
    for task in inventory.classes:
        for split, count in task.unlabelled.items():
            if count:
                yield f"{count} {'clip' if count == 1 else 'clips'} of {split} without a label of {task.task}"


def _split_findings(inventory: Inventory) -> Iterator[str]:
    for a, b in inventory.shared_groups:
        drifts = [drift for drift in inventory.drifts if drift.splits == (a, b)]
        if names := [drift.quantity for drift in drifts if drift.beyond_chance]:
            # With many comparisons, some differ by chance alone. The sentence says how many.
            expected = f"of {len(drifts)} comparisons, {CHANCE * len(drifts):.1f} are expected to by chance"
            yield f"{a} and {b} differ by more than chance in {', '.join(names)} ({expected})"
    for (a, b), groups in inventory.shared_groups.items():
        if groups:
            yield f"{groups} {'group has' if groups == 1 else 'groups have'} clips both in {a} and in {b}"
