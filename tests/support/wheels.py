"""Tiny packages and local indexes, so that tests run the real pip and uv without a network."""

from __future__ import annotations

import os
import zipfile
from collections.abc import Sequence
from pathlib import Path

import pytest

#: The build backend of `write_source_package`. It has no dependencies.
_BACKEND = """
import os, tomllib, zipfile

def write_wheel(wheel_directory, files):
    project = tomllib.load(open("pyproject.toml", "rb"))["project"]
    name = project["name"]
    needs = "".join(f"Requires-Dist: {line}\\n" for line in project.get("dependencies", ()))
    info = f"{name}-1.dist-info"
    files[f"{info}/METADATA"] = f"Metadata-Version: 2.1\\nName: {name}\\nVersion: 1\\nProvides-Extra: gpu\\n{needs}"
    files[f"{info}/WHEEL"] = "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n"
    files[f"{info}/entry_points.txt"] = f"[console_scripts]\\n{name} = {name}:main\\n"
    files[f"{info}/RECORD"] = "".join(f"{path},,\\n" for path in [*files, f"{info}/RECORD"])
    with zipfile.ZipFile(os.path.join(wheel_directory, f"{name}-1-py3-none-any.whl"), "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)
    return f"{name}-1-py3-none-any.whl"

def build_editable(wheel_directory, config_settings=None, metadata_directory=None):
    return write_wheel(wheel_directory, {f"{os.listdir('src')[0]}.pth": os.path.abspath("src")})

def build_wheel(wheel_directory, config_settings=None, metadata_directory=None):
    path = f"{os.listdir('src')[0]}/__init__.py"
    return write_wheel(wheel_directory, {path: open(f"src/{path}").read()})
"""
_PYPROJECT = """
[project]
name = "{name}"
version = "1"
requires-python = ">=3.11"
dependencies = {dependencies!r}
scripts = {{ {name} = "{name}:main" }}
optional-dependencies = {{ gpu = [] }}

[build-system]
requires = []
build-backend = "backend"
backend-path = ["."]
"""
_PROGRAM = """
import os
def main():
    print({label!r}, os.path.realpath(__file__))
"""


def write_wheel(
    folder: Path, name: str, version: str, requires: Sequence[str] = (), label: str = "", python: str = ">=3"
) -> Path:
    """Write a wheel whose script prints `label`, or else the version, and the imported file."""
    module = name.replace("-", "_")
    info, label = f"{module}-{version}.dist-info", label or version
    needs = f"Requires-Python: {python}\n" + "".join(f"Requires-Dist: {requirement}\n" for requirement in requires)
    files = {
        f"{module}/__init__.py": _PROGRAM.format(label=label),
        f"{module}-{version}.data/data/share/{module}/notes": label,
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n{needs}",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {module}:main\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{path},,\n" for path in [*files, f"{info}/RECORD"])
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{module}-{version}-py3-none-any.whl"
    with zipfile.ZipFile(path, "w") as wheel:
        for member, text in files.items():
            wheel.writestr(member, text)
    return path


def write_source_package(folder: Path, name: str, label: str, dependencies: Sequence[str] = ()) -> None:
    """Write a package with the `src` layout, whose script prints `label` and the imported file."""
    (folder / "src" / name).mkdir(parents=True, exist_ok=True)
    (folder / "src" / name / "__init__.py").write_text(_PROGRAM.format(label=label))
    (folder / "pyproject.toml").write_text(_PYPROJECT.format(name=name, dependencies=list(dependencies)))
    (folder / "backend.py").write_text(_BACKEND)


def configure_air_gapped_machine(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Make pip's configuration file name a directory of wheels as the only source, and return that directory."""
    for name in [name for name in os.environ if name.startswith(("PIP_", "UV_", "POETRY_"))]:
        monkeypatch.delenv(name)
    wheels = folder / "wheelhouse"
    wheels.mkdir()
    (folder / "pip.conf").write_text(f"[global]\nno-index = true\nfind-links = {wheels}\nextra-index-url =\n")
    monkeypatch.setenv("PIP_CONFIG_FILE", str(folder / "pip.conf"))
    monkeypatch.setenv("PIP_DISABLE_PIP_VERSION_CHECK", "1")
    monkeypatch.setenv("XDG_CACHE_HOME", str(folder / "user-cache"))
    monkeypatch.setenv("XDG_CONFIG_DIRS", str(folder / "no-config"))
    return wheels


def read_files(directory: Path) -> dict[Path, bytes]:
    """Return the contents of a directory's files, without bytecode and links."""
    paths = (Path(root, name) for root, _, names in os.walk(directory) for name in names)
    return {path: path.read_bytes() for path in paths if path.suffix != ".pyc" and not path.is_symlink()}
