"""Manifests from every supported source. A public dataset has one file: it reads the annotations, and ends with the
function of its subcommand. user_sources.py has those for a folder, a table and events; build.py what all of them share.
listing.py finds the files below a video root.
"""

from gblend.pipelines.sources import (
    audioset,
    ave,
    crema_d,
    epic_kitchens,
    hmdb51,
    kinetics,
    kinetics_sounds,
    meld,
    music21,
    ravdess,
    sports1m,
    ucf101,
    vggsound,
)
from gblend.pipelines.sources.user_sources import USER_SOURCES

SOURCES = {
    **USER_SOURCES,
    "crema-d": crema_d.manifest,
    "ave": ave.manifest,
    "kinetics-sounds": kinetics_sounds.manifest,
    "ucf101": ucf101.manifest,
    "hmdb51": hmdb51.manifest,
    "ravdess": ravdess.manifest,
    "meld": meld.manifest,
    "music21": music21.manifest,
    "kinetics": kinetics.manifest,
    "audioset": audioset.manifest,
    "vggsound": vggsound.manifest,
    "epic-kitchens": epic_kitchens.manifest,
    "sports1m": sports1m.manifest,
}
"""The functions by their subcommands of `gblend manifest`. Each takes a `ManifestPaths` as ``flags``."""
