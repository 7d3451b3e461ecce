"""Writes the table of the Surveillance Camera Fight Dataset, with five folds of whole sources.

    python -m benchmarks.street_clips CLONE

CLONE is github.com/seymanurakti/fight-detection-surv-dataset at commit ff83b7c (Aktı, Tataroğlu and Ekenel, IPTA 2019).
The table is CLONE/clips.csv. A source is a YouTube video or another dataset, as the clone's videos.txt lists them.
"""

import argparse
import re
from collections.abc import Iterator
from pathlib import Path

import pandas as pd

CLASSES, FOLDS = ("fight", "noFight"), 5


def listed_clips(text: str) -> Iterator[tuple[str, str]]:
    """Yield the name and the source of each clip. Clips follow the URL of their video, or have a range and a name."""
    video_id = ""
    for line in text.splitlines():
        names, _, rest = line.partition(":")
        if "watch?v=" in line:
            video_id = line.partition("watch?v=")[2][:11]
        elif " - " in names:
            first, last = map(int, re.findall(r"\d+", names))
            yield from ((f"nofi{number:03}", rest.split()[0]) for number in range(first, last + 1))
        elif rest:
            yield names.strip(), video_id


def folds_of_sources(counts: pd.DataFrame) -> dict[str, int]:
    """Deal out the sources, given their clips by class: the largest first, each to the fold that lacks it most."""
    dealt, folds = pd.DataFrame(0, index=range(FOLDS), columns=counts.columns), {}
    for source in counts.sum(axis=1).sort_values(ascending=False, kind="stable").index:
        folds[source] = int((dealt @ counts.loc[source]).argmin())
        dealt.loc[folds[source]] += counts.loc[source]
    return folds


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("clone", type=Path, help="folder with fight, noFight and videos.txt")
    clone = parser.parse_args().clone
    listed = [*listed_clips((clone / "videos.txt").read_text(errors="replace"))]
    sources = dict(reversed(listed))  # The first entry of a clip counts.
    clips = pd.DataFrame(
        {"path": f"{label}/{file.name}", "label": label, "group": sources[file.stem]}
        for label in CLASSES
        for file in sorted((clone / label).iterdir())
    )
    folds = folds_of_sources(pd.crosstab(clips["group"], clips["label"]))
    clips["fold"] = [folds[source] for source in clips["group"]]
    clips["split"] = [("test", "val", "train")[min(fold, 2)] for fold in clips["fold"]]
    clips.to_csv(clone / "clips.csv", index=False)
    print(clone / "clips.csv")


if __name__ == "__main__":
    main()
