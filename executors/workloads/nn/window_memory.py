"""Fits a training window into the main memory that the job reserves, by omitting its oldest files."""

from __future__ import annotations

import json
import math
import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from executors.workloads.games.base import AnyGame

GIB = 1 << 30
#: An estimate of the memory that a training process needs for torch, CUDA and the one file that it is reading.
PROCESS_BYTES = 3 * GIB
#: The window gets at least this fraction of a reservation, so that a small reservation still allows training.
MIN_WINDOW_FRACTION = 0.25
#: The shuffled row orders of two epochs exist for a moment at the same time.
SHUFFLE_BYTES_PER_POSITION = 16
#: Each position of an OpenSpiel game refers to a position at the end of its game.
FINAL_ROW_BYTES = 2


@dataclass(frozen=True, slots=True)
class PartSize:
    """The size of some of a window's positions, such as those of one file."""

    training_rows: int = 0
    validation_rows: int = 0
    #: The number of entries in a policy target. For an OpenSpiel game, it differs between files.
    policy_width: int = 0

    def __add__(self, other: PartSize) -> PartSize:
        return PartSize(
            self.training_rows + other.training_rows,
            self.validation_rows + other.validation_rows,
            max(self.policy_width, other.policy_width),
        )

    def count_bytes(self, observation_bytes: int, game: AnyGame) -> int:
        """Return the memory that these training positions take in a window."""
        policy_bytes = self.policy_width * (8 if game.openspiel else 4)  # A sparse policy also lists its actions.
        score_bytes = 4 * game.players
        index_bytes = SHUFFLE_BYTES_PER_POSITION + (FINAL_ROW_BYTES if game.openspiel else 0)
        return self.training_rows * (observation_bytes + policy_bytes + score_bytes + index_bytes)


@dataclass(frozen=True, slots=True)
class Omission:
    """The oldest part of a window, which does not fit into memory."""

    files: int
    training_rows: int
    #: The memory that the window would take with these files.
    whole_window_bytes: int


@dataclass(frozen=True, slots=True)
class Reservation:
    """The main memory that a job reserves on each node, and the number of training processes that share it."""

    ram_bytes: int
    processes: int

    @classmethod
    def read_from_job(cls) -> Reservation | None:
        """Return the reservation in the job's spec.json, or None if there is none.

        The machine's own memory is not considered, because all nodes of a gang, and all attempts that share a
        checkpoint, must load the same positions.
        """
        spec_path = os.environ.get("RINGRIFT_SPEC")
        spec = json.loads(Path(spec_path).read_bytes()) if spec_path else {}
        return cls(spec["ram_bytes"], spec["nproc"]) if spec.get("ram_bytes") else None

    @property
    def window_bytes(self) -> int:
        """The memory in which each process may hold its copy of the window."""
        process_share = self.ram_bytes // self.processes
        return max(process_share - PROCESS_BYTES, int(process_share * MIN_WINDOW_FRACTION))

    def list_warnings(self, omission: Omission | None, kept_rows: int) -> list[str]:
        """Return the lines for the job's log about a reservation that is too small."""
        warnings = [self._describe_omission(omission, kept_rows)] if omission else []
        if self.processes > 1 and self.processes * (self.window_bytes + PROCESS_BYTES) > self.ram_bytes:
            needed_bytes = self.processes * math.ceil(PROCESS_BYTES / (1 - MIN_WINDOW_FRACTION))
            warnings.append(
                f"Warning: {self.processes} training processes may use more than the {self.ram_bytes / GIB:.2f} GiB of "
                f"RAM that the job reserves. Set training.stage.needs.ram_bytes to at least {needed_bytes} "
                f"({needed_bytes / GIB:.2f} GiB)."
            )
        return warnings

    def _describe_omission(self, omission: Omission, kept_rows: int) -> str:
        """Return the warning for the job's log, with the reservation that would hold the whole window."""
        window_bytes = omission.whole_window_bytes
        needed_bytes = self.processes * min(window_bytes + PROCESS_BYTES, math.ceil(window_bytes / MIN_WINDOW_FRACTION))
        sharing = f" for {self.processes} processes" if self.processes > 1 else ""
        return (
            f"Warning: training uses only the newest {kept_rows:,} of {kept_rows + omission.training_rows:,} "
            f"positions, because the job reserves {self.ram_bytes / GIB:.2f} GiB of RAM{sharing} (oldest files "
            f"omitted: {omission.files:,}). To use the whole window, set training.stage.needs.ram_bytes to at least "
            f"{needed_bytes} ({needed_bytes / GIB:.2f} GiB). Otherwise reduce training.window_games or "
            "training.window_growth_percent."
        )


def find_omission(game: AnyGame, sizes: Sequence[PartSize], observation_bytes: int, most_bytes: int) -> Omission | None:
    """Return the first files to omit so that the others fit into `most_bytes`, or None if all fit.

    The last file with training positions is kept even if it does not fit.
    """
    kept = PartSize()
    for index in reversed(range(len(sizes))):
        larger = kept + sizes[index]
        if kept.training_rows and larger.count_bytes(observation_bytes, game) > most_bytes:
            whole = sum(sizes, PartSize())
            omitted_rows = whole.training_rows - kept.training_rows
            return Omission(index + 1, omitted_rows, whole.count_bytes(observation_bytes, game))
        kept = larger
    return None
