"""The chain from a folder to predictions: from Python, from a Jupyter kernel, and by the commands."""

import logging
import os
import shlex
import subprocess
import sys

import pandas
import pyarrow.parquet as pq
import pytest
import torch

import gblend as gb
from gblend.config.settings import to_flags
from gblend.jobs.cli import main
from tests.support.interrupted_runs import assert_same_run, files_below
from tests.support.paths import ROOT
from tests.support.tone_videos import SETTINGS

CELLS = [
    """
import gblend as gb
from tests.support.tone_videos import RGB, SETTINGS
clips = gb.Manifest.from_folder("videos")
data = gb.preprocess(clips, out="data", modalities=["rgb", "logmel", "waveform"], rgb=RGB)
data = data.extract("examples.custom_extractor:Pitch", name="pitch")
config = gb.recipes.small_cpu().with_settings(SETTINGS)
""",
    """
methods = ["naive", "examples.custom_method:DynamicWeightAverage"]
comparison = gb.compare(data, config, methods=methods, seeds=[0], out="comparison")
comparison
""",
    """
class Mine(gb.Method):
    pass

try:
    gb.fit(data, config, method=Mine, out="mine")
except gb.InputError as error:
    print(error)
print([prediction.label for prediction in gb.load_run("comparison/runs/naive-s0").predict(["videos/test"])])
""",
]

COMMANDS = f"""
manifest folder --videos videos --out clips.parquet
preprocess --manifest clips.parquet --videos videos --out data --modalities rgb logmel waveform --rgb.short-side-px 16
embed --data data --encoder examples.custom_extractor:Pitch --name pitch
compare small-cpu --data data --out comparison --seeds 0 {shlex.join(to_flags(SETTINGS))} \
    --methods naive examples.custom_method:DynamicWeightAverage
"""


@pytest.mark.release
@pytest.mark.report
def test_a_notebook_writes_the_same_files_as_the_commands(tone_videos, tmp_path, monkeypatch):
    nbclient, nbformat = pytest.importorskip("nbclient"), pytest.importorskip("nbformat")
    project = tmp_path / "project"
    project.mkdir()
    (project / "videos").symlink_to(tone_videos)
    monkeypatch.chdir(project)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    monkeypatch.setenv("IPYTHONDIR", str(tmp_path / "ipython"))
    monkeypatch.setenv("PATH", f"{os.path.dirname(sys.executable)}{os.pathsep}{os.environ['PATH']}")
    notebook = nbformat.v4.new_notebook(cells=[*map(nbformat.v4.new_code_cell, CELLS)])
    nbclient.NotebookClient(notebook, timeout=300).execute()
    first, second, third = (cell.outputs for cell in notebook.cells)
    assert any('<progress value="20" max="20">' in each.get("data", {}).get("text/html", "") for each in first)
    assert all(tag in second[-1].data["text/html"] for tag in ("<svg", "<table>", "<td>naive</td>"))
    printed = "".join(each.text for each in third if each.get("name") == "stdout")
    assert "workers cannot import Mine from the running script or notebook" in printed
    assert printed.endswith("['high', 'high', 'low', 'low']\n")

    for name in ("data", "comparison"):
        (project / name).rename(tmp_path / name)
    for line in COMMANDS.strip().splitlines():
        assert main(shlex.split(line)) == 0
    for name in ("data", "comparison"):
        assert files_below(project / name).keys() == files_below(tmp_path / name).keys()
    for name, file in files_below(project / "data").items():
        if file.suffix == ".arrow":
            assert file.read_bytes() == (tmp_path / "data" / name).read_bytes(), name
    for run in (project / "comparison" / "runs").iterdir():
        assert_same_run(run, tmp_path / "comparison" / "runs" / run.name)


@pytest.fixture(scope="module")
def run(tone_data, tmp_path_factory) -> gb.Run:
    config = gb.recipes.small_cpu().with_settings(SETTINGS)
    return gb.fit(tone_data, config, method="equal", out=tmp_path_factory.mktemp("run"))


def test_a_run_has_its_settings_scores_and_history(run):
    assert run.config.epochs == 3
    assert run.scores["test"] == run.evaluate(views=1).scores["accuracy"]
    assert run.history.to_pandas().groupby("head")["epoch"].max().to_dict() == {"rgb": 3, "logmel": 3, "fused": 3}
    assert repr(gb.load_run(run)).startswith(f"Run({run.path!r}, equal seed 0: stack accuracy")


def test_a_file_that_fails_has_an_error_and_costs_no_other(run, tone_videos, tmp_path, caplog):
    good = next((tone_videos / "test" / "high").iterdir())
    predictions = run.predict([good, tmp_path / "gone.mp4"])
    assert predictions[0].top(1) == [(predictions[0].label, predictions[0].probability)]
    assert sum(probability for _, probability in predictions[0].top(by="rgb")) == pytest.approx(1)
    assert predictions.to_pandas()["label"].isna().tolist() == [False, True]
    assert "gone.mp4: there is no file" in caplog.text
    with pytest.raises(gb.JobError, match="none of the 1 files could be predicted"):
        run.predict(tmp_path / "gone.mp4")


@pytest.mark.real_decoders
def test_the_library_prints_nothing_and_leaves_the_process_as_it_was(run, tone_videos, capfd, caplog):
    torch.set_num_threads(3)
    before = (dict(os.environ), torch.get_rng_state().tolist(), list(sys.path))
    with caplog.at_level(logging.INFO, logger="gblend"):
        gb.Manifest.from_folder(tone_videos)
        gb.fit(run._finished.config["data"], run.config, out=run)
        run.evaluate(views=1)
        run.detect_events(tone_videos / "val" / "low")
    assert torch.get_num_threads() == 3
    assert (dict(os.environ), torch.get_rng_state().tolist(), list(sys.path)) == before
    assert "equal seed 0: stack accuracy" in caplog.text
    assert capfd.readouterr() == ("", "")


def test_a_dataframe_gives_the_manifest_of_the_same_table_in_a_file(tone_videos, tmp_path):
    files = sorted(path.relative_to(tone_videos) for path in tone_videos.rglob("*.mkv"))
    frame = pandas.DataFrame(
        {"path": files, "split": [f.parts[0] for f in files], "label": [f.parts[1] for f in files]}
    )
    frame = frame.iloc[::-1].iloc[[0, 1, 5, 9, 10, 19]]
    frame.to_csv(tmp_path / "clips.csv", index=False)
    flags = ["--annotations", f"{tmp_path}/clips.csv", "--videos", str(tone_videos), "--out", f"{tmp_path}/a.parquet"]
    assert main(["manifest", "csv", *flags]) == 0
    clips = gb.Manifest.from_table(frame, videos=tone_videos)
    assert clips.table.equals(pq.read_table(tmp_path / "a.parquet"))
    assert gb.Manifest.load(tmp_path / "a.parquet", videos=tone_videos).to_pandas().equals(clips.to_pandas())
    assert repr(clips).endswith("3 train, 2 val, 1 test; label: 2 classes)")


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda videos: gb.Manifest.from_dataset("kinetic", videos), "choose from folder, csv"),
        (lambda videos: gb.Manifest.from_dataset("kinetics", videos), "kinetics needs annotations="),
        (lambda videos: gb.Manifest.from_dataset("folder", videos, vall=0.2), "has no option 'vall'; it has videos"),
        (lambda videos: gb.Manifest.from_table(pandas.DataFrame({"a": [1]}), videos=videos), "^the table"),
        (lambda videos: gb.preprocess(gb.Manifest.from_folder(videos), out="x", modalities=["audio"]), "got 'audio'"),
        (lambda videos: gb.preprocess("clips.parquet", out="x"), "videos= must name"),
        (lambda videos: gb.Dataset(videos), "dataset.json"),
        (lambda videos: gb.load_run(videos), "result.json"),
        (lambda videos: gb.recipes.small_cpu().with_settings({"epoch": 3}), "did you mean epochs"),
    ],
)
def test_bad_input_is_an_input_error_with_the_remedy(tone_videos, call, message):
    with pytest.raises(gb.InputError, match=message):
        call(tone_videos)


@pytest.mark.slow
def test_manifests_and_the_help_of_the_main_jobs_need_no_pytorch():
    script = """
import sys, gblend
from gblend.jobs.cli import main
gblend.Manifest, gblend.preprocess, gblend.__version__
assert not any(main([job, "--help"]) for job in ("train", "compare", "tune", "embed", "report"))
assert "torch" not in sys.modules
"""
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
