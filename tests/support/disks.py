"""Small disks that tests fill and make read-only."""

from __future__ import annotations

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest


@contextlib.contextmanager
def small_disk(folder: Path, mebibytes: int) -> Iterator[Path]:
    """Mount a small file system at `folder`. Skip the test if mounting is not possible."""
    folder.mkdir(parents=True, exist_ok=True)
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={mebibytes}m", "test", str(folder)], capture_output=True, check=False
    )
    if mounted.returncode:
        pytest.skip("unsupported here: mounting a disk takes root")
    try:
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)


@dataclass
class SimulatedDisk:
    """Makes `shutil.disk_usage` report a small disk that holds the files below `folder`. It needs no root."""

    folder: Path
    total_bytes: int
    #: The space that other programs take.
    other_bytes: int = 0

    def install(self, monkeypatch: pytest.MonkeyPatch) -> SimulatedDisk:
        measure_real_disk = shutil.disk_usage

        def measure(path: Path) -> object:
            if not Path(path).is_relative_to(self.folder):
                return measure_real_disk(path)
            free_bytes = self.measure_free_bytes()
            return SimpleNamespace(free=free_bytes, total=self.total_bytes, used=self.total_bytes - free_bytes)

        monkeypatch.setattr(shutil, "disk_usage", measure)
        return self

    def measure_free_bytes(self) -> int:
        used_bytes = self.other_bytes
        for path in self.folder.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                used_bytes += path.stat().st_size if path.is_file() else 0
        return max(self.total_bytes - used_bytes, 0)


def make_read_only(folder: Path, *, read_only: bool = True) -> None:
    subprocess.run(["mount", "-o", f"remount,{'ro' if read_only else 'rw'}", str(folder)], check=True)


def fill(path: Path, left: int = 0) -> None:
    """Fill the disk until `left` bytes remain, even if a node writes or deletes files concurrently."""
    chunk = bytes(1 << 20)
    with path.open("wb", buffering=0) as out:
        while shutil.disk_usage(path.parent).free > left:
            try:
                out.write(chunk)
            except OSError:
                if len(chunk) == 1:
                    return
                chunk = chunk[: len(chunk) // 2]
