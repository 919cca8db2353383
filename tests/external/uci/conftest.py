from __future__ import annotations

import importlib
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

import pytest

from tests.external.uci.example import EXAMPLE, STOCKFISH


@pytest.fixture(scope="session")
def library_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the example's requirements, which the project's own environment must not have."""
    assert STOCKFISH.exists(), "install Stockfish with `apt-get install stockfish`"
    environment = tmp_path_factory.mktemp("venv")
    subprocess.run([sys.executable, "-m", "venv", environment], check=True)
    subprocess.run([environment / "bin/pip", "install", "-q", "-r", EXAMPLE / "requirements.txt"], check=True)
    return next(environment.glob("lib/python*/site-packages"))


@pytest.fixture
def import_example(library_dir: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], ModuleType]:
    """Imports a module of the example."""
    monkeypatch.setattr(sys, "path", [str(EXAMPLE), *sys.path, str(library_dir)])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    return importlib.import_module
