"""The progress of a recording, which is saved in the job directory so that recording resumes after a node restart."""

from __future__ import annotations

import contextlib
from pathlib import Path

import msgspec
from msgspec import Struct

from executors.process import shim_files
from executors.tracking.steps import StepCounter
from statemachine.errors import UNDECODABLE

#: The file in the job directory that stores the read offsets.
STATE = "losses.json"


class RecordingState(Struct):
    """The contents of `losses.json`."""

    file: str = ""
    polled_at_s: float = msgspec.field(default=0.0, name="looked_at_s")
    read_to: dict[str, int] = {}
    steps: dict[str, StepCounter] = {}
    #: The counters of the latest heading, such as `step 100`, in each stream of the output.
    headings: dict[str, dict[str, int]] = {}
    #: The streams that print counters beside their losses, so that their headings are ignored.
    counted_streams: set[str] = set()
    #: The source chosen for each canonical curve key, so that a loss is not recorded from two sources.
    sources: dict[str, str] = {}
    #: The keys of the curves that are recorded from the output, and whose names have only been guessed.
    guessed: set[str] = set()
    #: The number of values seen for each curve that is recorded.
    value_counts: dict[str, int] = {}
    #: The description of the omitted curves and files that was last recorded.
    omitted: str = ""
    #: The header line of each table when it was last read.
    headers: dict[str, str] = {}
    #: The number of times that the event file was replaced.
    revision: int = 0
    #: The size and checksum of each metrics file that existed before the program started, until it is first read.
    inherited: dict[str, tuple[int, int]] = {}

    def save(self, job_dir: Path) -> None:
        shim_files.write_atomically(str(job_dir / STATE), msgspec.json.encode(self).decode())

    def restore(self, job_dir: Path) -> None:
        """Load the saved fields in place, because the parts of a recorder share this object."""
        with contextlib.suppress(OSError, *UNDECODABLE):
            saved_state = msgspec.json.decode((job_dir / STATE).read_bytes(), type=RecordingState)
            for name in self.__struct_fields__:
                setattr(self, name, getattr(saved_state, name))
