"""Decides whether the checkpoint directory of a job that ended with its machine can still be trusted.

Programs rarely sync their saves. After a power cut, a recent save can therefore be empty or cut off, and only the
archive is known to be complete. An orderly reboot writes everything to the disk, and a save during that reboot exists
only in the directory.

This module is uploaded to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
from pathlib import Path

from executors.jobs import checkpoint_archive
from executors.process import shim_files
from executors.process.log_names import may_be_saved_state

#: A save is taken to be on the disk if the machine kept running for this long. Linux starts to write after 30 seconds.
WRITE_BACK_S = 120.0


def distrust_unsynced_saves(job_dir: Path) -> None:
    """Make the next job restore the archive if an abandoned job's last save may not have reached the disk. Blocks.

    No save is deleted here, so the directory remains available if no archive can be restored.
    """
    link = job_dir / "checkpoint"
    # Files are missing if the program never started. A failing disk also fails the next job, which reports the cause.
    with contextlib.suppress(OSError):
        if not link.is_symlink():
            return
        directory = link.resolve()
        if _may_have_lost_data(job_dir, directory):
            checkpoint_archive.clear_base_digest(directory)
        link.unlink()  # This job says nothing about the saves of later jobs.


def _may_have_lost_data(job_dir: Path, directory: Path) -> bool:
    paths = checkpoint_archive.list_files_and_links(directory)
    saves = [path.stat() for path in paths if not path.is_symlink() and may_be_saved_state(path.name)]
    if shim_files.read_json_record(str(job_dir / "exit.json")) is None:
        last_alive_s = (job_dir / "lease").stat().st_mtime
        return any(save.st_ctime > last_alive_s - WRITE_BACK_S for save in saves)
    # The program had time to end. The exit record is not synced either, so it may have overtaken the save.
    synced_s = checkpoint_archive.get_marker_path(directory).stat().st_mtime
    new_sizes = [save.st_size for save in saves if save.st_ctime > synced_s]
    return bool(new_sizes) and not any(new_sizes)
