"""Generate 1,000 videos on which joint training hurts, as OUT/SPLIT/DIGIT/*.mov: python examples/keypad.py OUT."""

import argparse
from pathlib import Path

from gblend.demo.keypad import CLIPS, write_videos
from gblend.errors import InputError


def main() -> None:
    """Write the videos of all splits."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="folder for the videos")
    parser.add_argument("--seed", type=int, default=0, help="another seed draws other videos")
    arguments = parser.parse_args()
    try:
        write_videos(arguments.out, seed=arguments.seed, replaces=True)
    except InputError as error:
        parser.error(str(error))
    print(f"{sum(CLIPS.values())} videos in {arguments.out}")


if __name__ == "__main__":
    main()
