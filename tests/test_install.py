"""scripts/install.py takes packages from where pip would, and repairs an earlier installation."""

import importlib.util
import os
import subprocess
import sys
import venv
import zipfile

import pytest

from scripts import install
from tests.support.paths import ROOT


@pytest.fixture
def pip_config(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
    return tmp_path / "pip.conf"


def test_settings_have_the_precedence_that_pip_gives_them(pip_config, monkeypatch):
    pip_config.write_text(
        "[global]\nquiet = 1\ncert = a\nindex-url = a\n[install]\nindex-url = b\n[download]\nindex-url = c\n"
    )
    monkeypatch.setenv("PIP_CERT", "my certificates.pem")
    settings = install.pip_settings()
    _, variables = install.translate({name: settings[name] for name in ("quiet", "cert", "index-url")})
    assert variables == {"SSL_CERT_FILE": "my certificates.pem", "UV_INDEX_URL": "b"}


def test_of_two_files_the_one_that_pip_prefers_names_the_index(pip_config, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / ".config"))
    for folder, index in ((".pip", "legacy"), (".config/pip", "current")):
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / "pip.conf").write_text(f"[global]\nindex-url = {index}\n")
    assert install.pip_settings()["index-url"] == "current"


def test_uv_takes_the_best_version_of_all_indexes_that_a_constraint_allows(pip_config, tmp_path):
    pytest.importorskip("uv")
    for version in (1, 2, 3):
        folder, name = tmp_path / f"{version}/tiny", f"tiny-{version}-py3-none-any.whl"
        folder.mkdir(parents=True)
        (folder / "index.html").write_text(f'<a href="{name}">{name}</a>')
        with zipfile.ZipFile(folder / name, "w") as wheel:
            metadata = f"Metadata-Version: 2.1\nName: tiny\nVersion: {version}\n"
            for file, text in {"METADATA": metadata, "WHEEL": "Wheel-Version: 1.0\n", "RECORD": ""}.items():
                wheel.writestr(f"tiny-{version}.dist-info/{file}", text)
    (tmp_path / "limits.txt").write_text("tiny<3")
    root = tmp_path.as_uri()
    indexes = {"index-url": f"{root}/2", "extra-index-url": f"{root}/1\n{root}/3"}
    flags, variables = install.translate({**indexes, "constraint": "limits.txt", "no-cache-dir": "1"})
    line = [*install.UV_INSTALL, *flags, "--offline", "--target", "target", "tiny"]
    subprocess.run(line, env={**os.environ, **variables}, cwd=tmp_path, check=True)
    assert (tmp_path / "target/tiny-2.dist-info").is_dir()


@pytest.mark.parametrize(
    ("settings", "uv_fails", "installer"), [({}, False, "uv"), ({}, True, "pip"), ({"no-index": "1"}, False, "pip")]
)
def test_pip_installs_if_uv_fails_or_would_ignore_a_setting(settings, uv_fails, installer, monkeypatch, capfd):
    def program(name: str, status: int) -> tuple[str, ...]:
        return sys.executable, "-Sc", f"import sys; print({name!r}, sys.argv[-1]); sys.exit({status})"

    monkeypatch.setattr(install, "pip_settings", lambda: settings)
    monkeypatch.setattr(install, "PIP", program("pip", 0))
    monkeypatch.setattr(install, "UV_INSTALL", program("uv", int(uv_fails)))
    install.install_packages(".[demo]")
    assert [line for line in capfd.readouterr().out.splitlines() if ".[demo]" in line] == [f"{installer} .[demo]"]


@pytest.mark.parametrize(("source", "stays"), [("", True), ("raise OSError('no libsndfile')", False), (None, False)])
def test_only_a_soundfile_that_cannot_be_imported_is_removed(source, stays, tmp_path):
    venv.create(tmp_path)
    (packages,) = tmp_path.glob("lib/*/site-packages")
    (packages / "pip").symlink_to(importlib.util.find_spec("pip").submodule_search_locations[0])
    if source is not None:
        (packages / "soundfile.py").write_text(source)
        metadata = packages / "soundfile-1.dist-info"
        metadata.mkdir()
        (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: soundfile\nVersion: 1\n")
        (metadata / "RECORD").write_text(
            "".join(f"{path},,\n" for path in ("soundfile.py", *metadata.iterdir(), metadata / "RECORD"))
        )
    program = "from scripts.install import remove_broken_soundfile; remove_broken_soundfile()"
    logged = subprocess.check_output([tmp_path / "bin/python", "-c", program], cwd=ROOT, text=True)
    assert len([*packages.glob("soundfile*")]) == (2 if stays else 0)
    assert ("removing soundfile" in logged) == bool(source)
