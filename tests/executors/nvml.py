"""A fake NVML library, compiled for the tests and loaded in this process through the real binding."""

from __future__ import annotations

import ctypes
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pynvml
import pytest

COMPILER = shutil.which("cc")


def compile_fake_library(folder: Path) -> Path:
    """Compile the library into a folder; returns its path."""
    if COMPILER is None:
        pytest.skip("the stand-in for the driver needs a C compiler")
    target = folder / "libnvidia-ml.so.1"
    source = Path(__file__).with_name("fake_nvml.c")
    subprocess.run([COMPILER, "-shared", "-fPIC", "-O0", "-o", str(target), str(source)], check=True, timeout=60)
    return target


class Driver:
    """The simulated GPUs, described by the script that fake_nvml.c executes."""

    def __init__(self, script: Path, library: ctypes.CDLL) -> None:
        self._script = script
        self._library = library

    def plays(self, *lines: str) -> None:
        beside = self._script.with_suffix(".new")
        beside.write_text("".join(f"{line}\n" for line in lines))
        beside.replace(self._script)  # an agent may read it at any time

    def sessions(self) -> int:
        """Return the number of NVML sessions started."""
        return ctypes.c_int.in_dll(self._library, "fake_sessions").value


def driver(library: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Driver]:
    loaded = ctypes.CDLL(str(library))
    loaded.fake_forget()
    monkeypatch.setattr(pynvml, "nvmlLib", loaded)
    monkeypatch.setattr(pynvml, "_nvmlGetFunctionPointer_cache", {})
    monkeypatch.setenv("FAKE_NVML", str(tmp_path / "nvml-script"))
    yield Driver(tmp_path / "nvml-script", loaded)
