"""Ext4 file systems on loop devices."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.support.waiting import wait_until

_MKFS = shutil.which("mkfs.ext4", path=f"{os.environ.get('PATH', '')}:/usr/sbin:/sbin")


def find_missing_requirement() -> str:
    is_supported = os.geteuid() == 0 and _MKFS and Path("/dev/loop-control").exists()
    return "" if is_supported else "needs root, loop devices and mkfs.ext4"


def mount_temporary_disk(folder: Path, size_bytes: int) -> None:
    """Mount a file system that never waits for the host's disk, and whose contents vanish when it is unmounted."""
    folder.mkdir(parents=True)
    with tempfile.NamedTemporaryFile(suffix=".img") as image:
        image.truncate(size_bytes)
        subprocess.run([str(_MKFS), "-q", "-m", "0", "-N", "200000", "-O", "^has_journal", image.name], check=True)
        subprocess.run(["mount", "-o", "loop,nobarrier", image.name, folder], check=True)
    (folder / "lost+found").rmdir()
    folder.chmod(0o700)


class LoopDisk:
    """A sparse disk image that is mounted at `path`, and can lose everything that is only in the page cache."""

    def __init__(self, folder: Path) -> None:
        self.path = folder / "disk"
        self._image = folder / "disk.img"
        self.path.mkdir()
        with self._image.open("wb") as image:
            image.truncate(2 * 1024**3)
        subprocess.run([str(_MKFS), "-q", self._image], check=True)
        self._mount()

    def cut_power(self) -> None:
        """Cut the power at the worst moment, and mount the disk again. End the processes that use the disk first."""
        # This sync commits the journal, as ext4 does every five seconds: all names are on the disk, but no contents.
        with (self.path / "journal-commit").open("ab", buffering=0) as file:
            file.write(b".")
            os.fsync(file.fileno())
        surviving_image = self._image.with_name("cut.img")
        subprocess.run(["cp", "--sparse=always", self._image, surviving_image], check=True)
        self._unmount()
        surviving_image.replace(self._image)
        self._mount()

    def reboot(self) -> None:
        self._unmount()
        self._mount()

    def delete(self) -> None:
        subprocess.run(["umount", "--lazy", self.path], check=True)
        self._image.unlink()

    def _mount(self) -> None:
        subprocess.run(["mount", "-o", "loop", self._image, self.path], check=True)

    def _unmount(self) -> None:
        command = ["umount", str(self.path)]
        wait_until(lambda: subprocess.run(command, capture_output=True).returncode == 0, "the disk to become unused")
