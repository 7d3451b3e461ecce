"""Where the checkout lies, and the folder of shared test material, which need not be there."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
SHARED = ROOT.parent / "shared"
