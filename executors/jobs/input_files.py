"""Places a job's inputs in its `inputs/` directory.

This file is also sent to SSH hosts, so it must run on Python 3.8 with only the standard library.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Mapping
from pathlib import Path

from executors.storage import directory_archive
from executors.storage.file_copies import link_or_copy_input
from executors.storage.tar_extraction import TreeArchiveError

#: The directory that `{state}` names, relative to the job directory. The job changes it in place.
STATE_DIR = "inputs/state"
#: Prefix of the inputs that form a training window. Their names sort by age.
_WINDOW_PREFIX = "games-"
_STEP_NS = 10_000_000


def place_inputs_in_job_dir(job_dir: Path, files: Mapping[str, Path], *, state: bool, stored: bool) -> None:
    """Link each file, and unpack each directory, under its name. Raises OSError, and ValueError for a corrupt archive.

    `state` creates the state directory if no input provides it. `stored` means that the files belong to the artifact
    store instead of a user, so that their modification times may be changed.
    """
    for name, source in files.items():
        target = job_dir / "inputs" / name
        target.parent.mkdir(parents=True, exist_ok=True)
        try:
            if not directory_archive.copy_or_unpack_directory(source, target):
                link_or_copy_input(source, target)
        except TreeArchiveError as error:
            raise ValueError(f"cannot unpack the input {name!r}: {error}") from error
    if state:
        (job_dir / STATE_DIR).mkdir(exist_ok=True)
    if stored:
        _set_increasing_modification_times(
            [job_dir / "inputs" / name for name in sorted(files) if name.startswith(_WINDOW_PREFIX)]
        )


def _set_increasing_modification_times(paths: list[Path]) -> None:
    """Give the files increasing modification times, by which shufflers such as KataGo's select the newest games.

    The times end at the present, because a hard link shares them with the store, which reads them as the last use.
    """
    first_ns = time.time_ns() - len(paths) * _STEP_NS
    for number, path in enumerate(paths):
        time_ns = first_ns + number * _STEP_NS
        with contextlib.suppress(PermissionError):  # Some file systems do not allow setting times.
            os.utime(path, ns=(time_ns, time_ns))
