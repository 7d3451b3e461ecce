"""The README and the files for clusters state the modalities and the budgets of the commands that they have."""

import re

import pytest
import yaml

from tests.support.commands import assert_taken, commands_in
from tests.support.paths import ROOT
from tests.test_guides import sections, with_flags

README = (ROOT / "README.md").read_text()
KINETICS = sections("guides/kinetics.md")
RAYJOBS = {path.stem: path.read_text() for path in sorted((ROOT / "jobs/cluster").glob("rayjob-*.yaml"))}
MODALITIES = {"frames": "rgb", "flow": "flow", "audio": "logmel"}


def in_one_line(text):
    """Join the lines of a page, or of the comments of a YAML file."""
    return " ".join(text.replace("\n#", " ").split())


def entrypoints(*names):
    return commands_in("\n".join(yaml.safe_load(RAYJOBS[name])["spec"]["entrypoint"] for name in names))


def modalities_in(phrase):
    return {modality for word, modality in MODALITIES.items() if word in phrase}


def modalities_of(commands, monkeypatch, capsys):
    """Return what each of the commands stores or trains on, with its recipe."""
    chosen = [command for command in commands if command[0] in ("preprocess", "train", "tune")]
    taken = assert_taken(chosen, monkeypatch, capsys)
    return [set(each["config"].modalities if "config" in each else each["modalities"]) for each in taken]


def without_places(command):
    """Leave out what changes no budget."""
    return with_flags(command, "--data DATA --out OUT --max-concurrent 1")


def search_of(text):
    (command,) = (each for each in commands_in(text) if each[0] == "tune")
    return without_places(command)


@pytest.mark.parametrize(("section", "jobs"), [("aws", 2), ("kubernetes", 3)])
def test_the_page_of_clusters_names_the_modalities_of_its_commands(section, jobs, monkeypatch, capsys):
    text = sections("clusters.md")[section]
    (claim,) = re.findall(r"store and train (.*?)(?:\.|, with)", in_one_line(text))
    commands = entrypoints(*RAYJOBS) if section == "kubernetes" else commands_in(text)
    assert modalities_of(commands, monkeypatch, capsys) == [modalities_in(claim)] * jobs


def test_the_rayjob_of_a_search_names_the_modalities_of_its_command(monkeypatch, capsys):
    (claim,) = re.findall(r"It is the search of docs/guides/kinetics.md(.*?)\.", in_one_line(RAYJOBS["rayjob-tune"]))
    assert modalities_of(entrypoints("rayjob-tune"), monkeypatch, capsys) == [modalities_in(claim)]


def test_the_readme_and_the_rayjob_have_the_search_of_the_guide_and_its_budget():
    guide = KINETICS["6.-search-for-a-schedule"]
    assert search_of(README) == without_places(*entrypoints("rayjob-tune")) == search_of(guide)
    hours = re.findall(r"the trials take from about (\d+) .*? to about (\d+) if none does", in_one_line(guide))
    runs = re.findall(r"as ([\d.]+ to [\d.]+) runs of `online`", in_one_line(guide))
    assert len(hours) == len(runs) == 1
    for text in (README, RAYJOBS["rayjob-tune"]):
        assert re.findall(r"([\d,]+) to ([\d,]+) \w+ hours", in_one_line(text)) == hours
    assert f"or {runs[0]} runs" in in_one_line(RAYJOBS["rayjob-tune"])


def test_the_readme_and_the_clusters_train_the_run_whose_budget_they_take_from_the_guide(monkeypatch, capsys):
    guide = KINETICS["4.-train"]
    (hours,) = re.findall(r"`online` takes about (\d+)", in_one_line(guide))
    assert f"[{hours} H200 hours](docs/guides/kinetics.md#4-train) for `train`" in in_one_line(README)
    pages = commands_in(README + sections("clusters.md")["aws"])
    trainings = [each for each in pages if each[0] == "train" and "--schedule" not in each]
    commands = [commands_in(guide)[-1], *trainings, *entrypoints("rayjob-train")]
    comparison, *runs = assert_taken(commands, monkeypatch, capsys)
    assert [run["config"] for run in runs] == [comparison["config"]] * 3
    assert not any(run["method"] for run in runs)  # That of the recipe is `online`.


@pytest.mark.parametrize("guide", ["kinetics", "audioset", "epic-kitchens"])
def test_the_readme_has_the_budget_of_the_comparison_of_each_guide(guide):
    (step,) = (text for anchor, text in sections(f"guides/{guide}.md").items() if anchor.startswith("4."))
    (hours,) = re.findall(r"\*\*Budget:\*\* an estimated ([\d,]+) \[GPU hours\]", in_one_line(step))
    assert f"](docs/guides/{guide}.md): {hours} H200 hours\n" in README


def test_the_readme_has_the_storage_and_the_cpu_hours_of_kinetics():
    sizing = sections("clusters.md")["sizing"]
    (size,) = re.findall(r"^\| storage to allow \| (.*?) \|", sizing, flags=re.MULTILINE)
    (hours,) = re.findall(r"CPU hours for sources of 256p \| (\d+) \|", sizing)
    assert f"[{size} and {hours} CPU hours]" in README
