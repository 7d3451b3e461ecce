"""A user's project whose files are edited, and the jobs that store work with each kind of custom code."""

import importlib
import json
import shutil
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType

import pytest

import gblend as gb
from gblend.data.choose_window import Views
from gblend.inference.parquet.directory import PredictionDirectory
from gblend.runs.trained_network import load_trained
from gblend.schemas.features import RgbSpec
from tests.support.feature_tables import CLASSES, SPLITS, noisy_vectors
from tests.support.media import gray_level, steady, tone, write_media

HEADER = "import dataclasses\nimport numpy as np\nimport torch\nimport gblend as gb\n"


class Project:
    """Python files in a folder on the path of imports."""

    def __init__(self, folder: Path, patch: pytest.MonkeyPatch) -> None:
        self.folder, self._patch, self._modules = folder, patch, {"lab"}
        folder.mkdir()
        patch.syspath_prepend(folder)
        patch.setattr(sys, "dont_write_bytecode", True)

    def write(self, files: Mapping[str, str]) -> None:
        for name, source in files.items():
            (self.folder / name).parent.mkdir(exist_ok=True)
            (self.folder / name).write_text(source)
            self._modules.add(Path(name).parts[0].removesuffix(".py"))
        importlib.invalidate_caches()

    def change_files(self, change: Callable[[str], str]) -> None:
        self.write({str(file.relative_to(self.folder)): change(file.read_text()) for file in self.folder.rglob("*.py")})

    def restart(self) -> None:
        """Forget the modules, as a new process does."""
        for name in self._imported():
            del sys.modules[name]

    def reload(self) -> None:
        for name in self._imported():
            importlib.reload(sys.modules[name])

    def move(self) -> None:
        self.folder = Path(shutil.move(self.folder, f"{self.folder}-moved"))
        self._patch.syspath_prepend(self.folder)

    def run_as(self, place: str) -> ModuleType:
        """Run ``lab.py`` anew: as a ``module``, as a ``script``, or as the cell of a ``notebook``."""
        self.restart()
        if place == "module":
            return importlib.import_module("lab")
        main, file = ModuleType("__main__"), self.folder / "lab.py"
        if place == "script":
            main.__file__ = str(file)
        self._patch.setitem(sys.modules, "__main__", main)
        exec(compile(file.read_text(), file if place == "script" else "<cell>", "exec", dont_inherit=True), vars(main))
        return main

    def _imported(self) -> list[str]:
        return [name for name in sys.modules if name.partition(".")[0] in self._modules]


@contextmanager
def project_in(folder: Path) -> Iterator[Project]:
    """Make a project, and work in its parent folder."""
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        project = Project(folder / "code", patch)
        try:
            yield project
        finally:
            project.restart()


def lab_files(form: str, code: str, number: int) -> dict[str, str]:
    """Return the files of a form with a number for ``NUMBER``, and ``code`` at the end of ``lab.py``.

    In a form, ``| name.py:`` begins another file.
    """
    first, *others = form.replace("NUMBER", str(number)).split(" | ")
    files = {name: f"{source.strip()}\n" for name, _, source in (other.partition(":") for other in others)}
    return {"lab.py": f"{HEADER}{first}\n{code}\n", **files}


def write_inputs(folder: Path) -> None:
    """Write the datasets ``features`` and ``clips``, and the ``videos`` of the latter."""
    vectors = {name: noisy_vectors(8, seed=ord(name))[::4] for name in "ab"}
    gb.Dataset.from_arrays(vectors, CLASSES[::4], splits=SPLITS[::4], out=folder / "features")
    rows = ["path,label,split,caption"]
    for at, split in enumerate(["train"] * 4 + ["val"] * 2):
        write_media(
            folder / f"videos/{at}.mkv",
            pts_s=steady(0.4),
            image=lambda _, at=at: gray_level(40 + 30 * at, height=16, width=16),
            waveform=tone(300.0 + 50 * at, seconds=0.4),
        )
        rows.append(f"{at}.mkv,class{at % 2},{split},{'word ' * (at + 1)}")
    (folder / "table.csv").write_text("\n".join(rows))
    manifest = gb.Manifest.from_table(folder / "table.csv", videos=folder / "videos")
    gb.preprocess(manifest, out=folder / "clips", modalities=("rgb", "waveform"), rgb=RgbSpec(short_side_px=16))


SHORT = {"epochs": 1, "min_epoch_steps": 0}


def fit(settings: Mapping[str, object] | None = None, method: str = "equal", **options: object) -> gb.Run:
    config = gb.recipes.features().with_settings({**SHORT, **(settings or {})})
    return gb.fit("features", config, method=method, out="out", **options)


def compare(recipe: str) -> gb.Comparison:
    return gb.compare("features", recipe, methods=["equal"], seeds=[0], out="out")


def tune(space: str) -> gb.SearchResult:
    config = gb.recipes.features().with_settings(SHORT)
    return gb.tune("features", config, space=space, num_samples=1, final_seeds=[1], out="out")


def fit_on_clips(settings: Mapping[str, object], out: str) -> gb.Run:
    config = gb.recipes.features().with_settings({**SHORT, **settings})
    return gb.fit("clips", config, method=f"uni:{config.modalities[0]}", out=out)


def embed_with_run(encoder: str, **options: str) -> gb.Dataset:
    """Add the features of a run that has a custom encoder."""
    if not Path("source").exists():
        window = {"input.frames": 2, "input.crop_px": 16, "input.scale_px": 16}
        fit_on_clips({"modalities": ["rgb"], "model.encoders.rgb": encoder, **window}, "source")
    return gb.Dataset("clips").embed("source", name="mine", **options)


def embed_transcripts(recognizer: str, **options: str) -> gb.Dataset:
    data = gb.Dataset("clips").transcribe(model=recognizer, name="said", **options)
    return data.embed("tests.support.edited_labs:count_letters", text="said", name="mine", **options)


def count_letters(texts: list[str]) -> list[list[int]]:
    return [[len(text)] for text in texts]


def open_predictions(run: str) -> None:
    """Begin or continue the directory of a prediction job, which then has a part."""
    PredictionDirectory("predictions", load_trained(run), Views(), clips=1, max_error_rate=None)
    Path(f"predictions/part-00000-{'0' * 16}.parquet").touch()


def stored_work() -> dict[Path, tuple[int, bytes]]:
    """Return the time and the contents of the models and features below the current folder."""
    files = [*Path().rglob("checkpoint.pt"), *Path().rglob("mine.arrow"), *Path().rglob("said.arrow")]
    return {file: (file.stat().st_mtime_ns, file.read_bytes()) for file in files}


@dataclass(frozen=True)
class ExtensionPoint:
    """A kind of custom code."""

    imported_by: str
    """The file of gblend that imports it."""
    code: str
    """An example, which calls ``value()``."""
    job: Callable[..., object]
    """Stores work with the example. Jobs that add to a dataset take ``on_change``."""


RECORDS = ("config.json", "trial.json", "done.json")
"""Files with checksums of custom code."""


def read_checksums() -> dict[str, object]:
    """Return the checksums in the work below the current folder, by file and key."""
    return {place: holder[key] for place, _, _, holder, key in _checksum_places()}


def write_checksums(checksums: Mapping[str, object]) -> None:
    """Replace all checksums by those that `read_checksums` has returned."""
    for place, file, document, holder, key in _checksum_places():
        holder[key] = checksums[place]
        file.write_text(json.dumps(document))


def _checksum_places() -> Iterator[tuple[str, Path, dict, dict, str]]:
    for file in sorted(Path().rglob("*.json")):
        if file.name not in RECORDS:
            continue
        document = json.loads(file.read_text())
        if document.get("code"):
            yield file.name, file, document, document, "code"
        for name, key in (("mine", "source"), ("said", "speech")):
            holder = document.get("specs", {}).get(name, {})
            if key in holder:
                yield f"{file.name} {name}", file, document, holder, key
