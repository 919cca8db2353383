"""Names and maintains the directories in which a node keeps the curves of its training jobs.

    <data>/losses/<config>/<run>/events.out.tfevents.<seconds>.<job directory>

Each work item has one run directory, and each start of its program adds an event file.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path

from executors.jobs.job_dir import id_to_file_name
from executors.storage.file_copies import remove_tree
from executors.tracking import tensorboard
from statemachine.generated_ids import shorten_training_id

#: The number of training runs whose losses a node retains.
MAX_RUNS = 200
#: An event file that has not changed for this long is assumed to have no writer.
IDLE_S = 3600.0
#: The subdirectory of the node's data directory that holds the event files.
FOLDER = "losses"


def derive_training_run_name(config: str, work: str) -> str:
    """Return a work item's run name, such as g12 for the pipeline's item training-hex8_2p-g12-0."""
    return _escape_directory_name(shorten_training_id(config, work))


def get_run_directory(losses: Path, config: str, work: str) -> Path:
    """Return a work item's run directory under the `losses` directory."""
    return losses / _escape_directory_name(config or "other") / derive_training_run_name(config, work)


def _escape_directory_name(name: str) -> str:
    """Escape a name for use as a single path component. A leading dot is escaped so that `..` is safe."""
    return id_to_file_name(name).replace(".", "%2E", 1) if name.startswith(".") else id_to_file_name(name)


def delete_oldest_runs(folder: Path, most: int = MAX_RUNS) -> None:
    """Delete the least recently modified runs until at most `most` remain."""
    runs = sorted((path.stat().st_mtime, path) for path in folder.glob("*/*") if path.is_dir())
    for _, path in runs[:-most]:
        remove_tree(path)


def repair_idle_event_files(folder: Path, wall_ms: Callable[[], int]) -> Iterator[None]:
    """Repair idle event files in an endless loop, checking one file per iteration of this generator. Blocks."""
    while True:
        yield
        for path in folder.glob("*/*/*tfevents*"):
            with contextlib.suppress(OSError):
                if wall_ms() / 1000 - path.stat().st_mtime > IDLE_S:
                    tensorboard.repair_event_file(path)
            yield
