"""Indexes of the queue and of the jobs that are not over."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import UNSET

from statemachine.commands.work import AddWork
from statemachine.indexes.deadline_queue import DeadlineQueue
from statemachine.indexes.groups import count, update_members, update_sorted
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.schema.jobs import LIVE_JOB, Desired, Job
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.types import Needs

_OPEN = tuple(status for status in WorkStatus if status in OPEN_WORK)
#: looking a member up on its class costs a Python call, and these are asked for with every row
_PENDING = WorkStatus.PENDING
_COMPLETED, _FAILED = WorkStatus.COMPLETED, WorkStatus.FAILED
_STOP = Desired.STOP


class WorkClass:
    """Open items and live jobs of one work type and config."""

    __slots__ = ("asks", "counts", "live", "made", "queue", "stem")

    def __init__(self, work_type: str, config: str) -> None:
        #: how the items begin that the leader's policies make
        self.stem = f"{work_type}-{config}-"
        #: how many of the pending items do
        self.made = 0
        #: open items by status
        self.counts: dict[WorkStatus | None, int] = dict.fromkeys(_OPEN, 0)
        #: pending items, best first: (-priority, seq, work id)
        self.queue: SortedTuples[tuple[int, int, str]] = SortedTuples()
        #: how many pending items have which template and needs
        self.asks: dict[tuple[str, Needs | None], int] = {}
        #: jobs that are not over
        self.live = 0


class WorkIndexes(DeadlineQueue):
    """What is open, what it needs, and what waits for it."""

    def __init__(self) -> None:
        super().__init__()
        self.work_by_status: dict[WorkStatus, int] = dict.fromkeys(WorkStatus, 0)
        #: by work type and config, those of which something is open
        self.classes: dict[str, dict[str, WorkClass]] = {}
        #: open items by their unique name
        self.unique: dict[str, str] = {}
        #: items that failed for good, by work type and config: (finished_at_ms, work id)
        self.failed: dict[tuple[str, str], SortedTuples[tuple[int, str]]] = {}
        #: the open items of each gauntlet or plan
        self.gauntlet_work: dict[str, dict[str, None]] = {}
        #: items that have not completed, by what they depend on; those that were opened last are the last ones
        self.dependents: dict[str, dict[str, None]] = {}
        #: how many open items read an artifact
        self.readers: dict[str, int] = {}
        #: files that items need which are kept for their models, and how many of these do
        self.kept: dict[str, int] = {}
        #: jobs that are not over by peer, oldest grant first
        self.live_jobs: dict[str, dict[str, None]] = {}
        self.claims: dict[str, dict[str, None]] = {}
        #: how many of a peer's jobs that are not over have been told to stop
        self.stopping: dict[str, int] = {}

    def groups(self) -> Iterator[tuple[str, str, WorkClass]]:
        """(work type, config, what is open of them)."""
        for work_type, configs in self.classes.items():
            for config, group in configs.items():
                yield work_type, config, group

    def group(self, work_type: str, config: str) -> WorkClass | None:
        configs = self.classes.get(work_type)
        return configs.get(config) if configs is not None else None

    def open_items(self, work_type: str, config: str, status: WorkStatus) -> int:
        """Items of a class that are pending, claimed or running."""
        group = self.group(work_type, config)
        return group.counts[status] if group is not None else 0

    def live(self, work_type: str, config: str) -> int:
        """Jobs of a class that are not over."""
        group = self.group(work_type, config)
        return group.live if group is not None else 0

    @property
    def live_total(self) -> int:
        """Jobs that are not over."""
        return sum(group.live for _, _, group in self.groups())

    def live_by_type(self) -> dict[str, int]:
        """Jobs that are not over by work type."""
        counts = {kind: sum(group.live for group in configs.values()) for kind, configs in self.classes.items()}
        return {kind: count for kind, count in counts.items() if count}

    def live_jobs_of(self, peer: str) -> list[str]:
        """Ids of the peer's jobs that are not over, oldest grant first."""
        return list(self.live_jobs.get(peer, ()))

    def _work(self, key: str, old: Work | None, new: Work | None) -> bool:
        row = new or old
        assert row is not None
        spec = row.spec
        if row.kept is not UNSET:
            self._keep(old, new)
        was = old.status if old is not None else None
        now = new.status if new is not None else None
        if was is now:
            if old is not None and new is not None and old.spec is not new.spec and now in OPEN_WORK:
                # It has got files that it waited for.
                for made in new.spec.inputs[len(old.spec.inputs) :]:
                    count(self.readers, made.digest, 1)
            return row.kept is not UNSET
        if was is not None:
            self.work_by_status[was] -= 1
        if now is not None:
            self.work_by_status[now] += 1
        if now is _FAILED or was is _FAILED:
            ended = new if new is not None and now is _FAILED else old
            assert ended is not None
            entry = (ended.finished_at_ms, key)
            update_sorted(self.failed, (spec.work_type, spec.config), entry, 1 if now is _FAILED else -1)
        if spec.depends_on:
            self._depend(key, spec, may_run=now is not None and now is not _COMPLETED)
        was_open, is_open = was in OPEN_WORK, now in OPEN_WORK
        if not was_open and not is_open:
            return True
        group = self._group(spec.work_type, spec.config)
        counts = group.counts
        if was_open:
            counts[was] -= 1
            if was is _PENDING:
                group.queue.discard((-spec.priority, row.seq, key))
                group.made -= key.startswith(group.stem)
                count(group.asks, (spec.template, spec.needs), -1)
        if is_open:
            counts[now] += 1
            if now is _PENDING:
                group.queue.add((-spec.priority, row.seq, key))
                group.made += key.startswith(group.stem)
                count(group.asks, (spec.template, spec.needs), 1)
        if was_open != is_open:
            if spec.inputs or row.window or spec.unique or spec.gauntlet:
                self._opened(key, row, 1 if is_open else -1)
            if was_open:
                self._forget_empty(spec.work_type, spec.config, group)
        return True

    def _keep(self, old: Work | None, new: Work | None) -> None:
        """Count the files that an item needs while it is kept."""
        for row, by in ((new, 1), (old, -1)):
            if row is not None and row.kept:
                for digest in dict.fromkeys((*row.kept, *row.reads)):
                    count(self.kept, digest, by)

    def _depend(self, key: str, spec: AddWork, *, may_run: bool) -> None:
        """An item that depends on others may run now or after a retry, or not any more."""
        for name in dict.fromkeys(spec.depends_on):
            waiting = self.dependents.setdefault(name, {})
            waiting.pop(key, None)
            if may_run:
                waiting[key] = None
            elif not waiting:
                del self.dependents[name]
                # It may have been kept for this one alone.
                self.schedule("work", name, 1)

    def _opened(self, key: str, row: Work, by: int) -> None:
        """An item became open, or is open no longer (-1)."""
        spec = row.spec
        for digest in row.reads:
            count(self.readers, digest, by)
        if spec.unique:
            if by > 0:
                self.unique[spec.unique] = key
            else:
                del self.unique[spec.unique]
        if spec.gauntlet:
            update_members(self.gauntlet_work, spec.gauntlet, key, by)

    def _group(self, work_type: str, config: str) -> WorkClass:
        try:
            return self.classes[work_type][config]
        except KeyError:
            group = self.classes.setdefault(work_type, {})[config] = WorkClass(work_type, config)
            return group

    def _forget_empty(self, work_type: str, config: str, group: WorkClass) -> None:
        if group.live or any(group.counts.values()):
            return
        configs = self.classes[work_type]
        del configs[config]
        if not configs:
            del self.classes[work_type]

    def _job(self, key: str, old: Job | None, new: Job | None) -> bool:
        if old is not None and new is not None and old.actual is new.actual:
            if old.desired is not new.desired:
                self._stop(old, new)
            return False
        row = new or old
        assert row is not None
        was = old is not None and old.actual in LIVE_JOB
        now = new is not None and new.actual in LIVE_JOB
        if was != now:
            live = new if now else old
            if live is not None and live.desired is _STOP:
                self._stop(old, new)
            group = self._group(row.work_type, row.config)
            if now:
                group.live += 1
                update_members(self.live_jobs, row.peer, key, 1)
            else:
                group.live -= 1
                update_members(self.live_jobs, row.peer, key, -1)
                self._forget_empty(row.work_type, row.config, group)
        if row.claim and (old is None or new is None):
            update_members(self.claims, row.claim, key, 1 if old is None else -1)
        return now

    def _stop(self, old: Job | None, new: Job | None) -> None:
        """A job was told to stop, or one that had been is over."""
        for row, by in ((old, -1), (new, 1)):
            if row is not None and row.desired is _STOP and row.actual in LIVE_JOB:
                count(self.stopping, row.peer, by)
