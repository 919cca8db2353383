"""The invariants of the training scenario, judged from the trainer's own records and from the nodes' disks."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from tests.system.chaos.training.project import Record

Disks = Mapping[str, Mapping[str, Record]]


@dataclass(frozen=True)
class Start:
    """What a training job observed when it started."""

    job: int
    pid: int
    #: The number of training jobs behind the state that the job received.
    continued: int
    #: The same number for the newest state on any disk, including the disks of nodes that were down.
    newest_stored: int


def find_setbacks(starts: Iterable[Start]) -> list[str]:
    """Report the training jobs that started from less than the newest state that existed."""
    return [
        f"training restarted from a state of {start.continued} jobs, although a disk had one of {start.newest_stored}"
        for start in starts
        if start.continued < start.newest_stored
    ]


def _is_model_of_state(model: Record, state: Record) -> bool:
    """A stopped job leaves no state, so its partial model belongs to the state from which the job started."""
    return model.job == state.job or (model.verdict == "partial" and model.trainings == state.trainings + 1)


@dataclass
class DiskOracle:
    """Remembers the files that the disks have had, and reports needed files that disappear.

    The scenario destroys a disk only while the storage node has every needed file, so no loss is excused.
    """

    storage_node: str
    window_games: int
    #: Every file that a disk has had, by digest.
    seen: dict[str, Record] = field(default_factory=dict)
    #: The jobs that a restored cluster does not know. It refuses their outputs, and repeats their work.
    forgotten_jobs: set[int] = field(default_factory=set)
    _seen_on_storage: set[str] = field(default_factory=set)

    def select_needed_files(self, champion: str) -> dict[str, str]:
        """Return the role of each needed file by digest. `champion` is a digest. A games file has one game."""
        needed = dict.fromkeys(self._list_files("games")[-self.window_games :], "a game of the training window")
        if states := self._list_files("state"):
            state_digest = max(reversed(states), key=lambda digest: self.seen[digest].trainings)
            state = self.seen[state_digest]
            needed[state_digest] = f"the newest state (of {state.trainings} jobs)"
            models = [digest for digest in self._list_files("model") if _is_model_of_state(self.seen[digest], state)]
            models = [digest for digest in models if self.seen[digest].job not in self.forgotten_jobs]
            needed |= dict.fromkeys(models[-1:], "the model of the newest state")
        if champion in self.seen:
            needed[champion] = "the champion"
        return needed

    def _list_files(self, kind: str) -> list[str]:
        """Return the digests of the files of one kind, oldest first."""
        digests = (digest for digest, record in self.seen.items() if record.kind == kind)
        return sorted(digests, key=lambda digest: self.seen[digest].job)

    def find_losses(self, disks: Disks, champion: str) -> list[str]:
        """Record the current files. Report needed files that have left the storage node, or all nodes."""
        on_storage = disks.get(self.storage_node, {})
        self._seen_on_storage.update(on_storage)
        for files in disks.values():
            self.seen.update(files)
        losses = []
        for digest, role in self.select_needed_files(champion).items():
            if not any(digest in files for files in disks.values()):
                losses.append(f"{digest[:12]}, {role}, is on no disk any more")
            elif digest in self._seen_on_storage and digest not in on_storage:
                losses.append(f"{digest[:12]}, {role}, has left the disk of {self.storage_node}")
        return losses
