"""Indexes of the work queue and of live jobs."""

from __future__ import annotations

from collections.abc import Iterator
from operator import itemgetter

from msgspec import UNSET

from statemachine.commands.origins import ROUTINE_PURPOSES, Creator, Purpose
from statemachine.commands.work import AddWork
from statemachine.indexes.deadline_queue import DeadlineQueue
from statemachine.indexes.groups import add_or_remove_group_member, add_or_remove_sorted_entry, adjust_count
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.origins import get_item_origin, has_purpose
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.schema.work import OPEN_WORK, URGENT_COMMAND_PRIORITY, Work, WorkStatus
from statemachine.types import Needs

_OPEN = tuple(status for status in WorkStatus if status in OPEN_WORK)
#: Aliases for speed: these are used for every row, and each lookup of an enum member on its class costs a Python call.
_PENDING = WorkStatus.PENDING
_COMPLETED, _FAILED = WorkStatus.COMPLETED, WorkStatus.FAILED
_STOP, _LOST = Desired.STOP, Actual.LOST
_SELFPLAY = Purpose.SELFPLAY
_PIPELINE = Creator.PIPELINE
#: Later than any time on the cluster clock.
UNFINISHED_MS = 2**63


class WorkGroup:
    """The unfinished work items and live jobs of one work type and config."""

    __slots__ = ("counts", "live", "pending_by_requirements", "pending_pipeline_items", "queue")

    def __init__(self) -> None:
        #: In a group of self-play items, the number of pending items that the pipeline has queued.
        self.pending_pipeline_items = 0
        #: Number of unfinished items in each status.
        self.counts: dict[WorkStatus | None, int] = dict.fromkeys(_OPEN, 0)
        #: Pending items as (-priority, seq, work ID), most urgent first.
        self.queue: SortedTuples[tuple[int, int, str]] = SortedTuples()
        #: Number of pending items for each combination of job template, resource requirements and fixed code version.
        self.pending_by_requirements: dict[tuple[str, Needs | None, str], int] = {}
        #: Number of live jobs that have not been replaced.
        self.live = 0


class WorkIndexes(DeadlineQueue):
    """Indexes of unfinished work items, their inputs, their dependents and their jobs."""

    def __init__(self) -> None:
        super().__init__()
        self.work_by_status: dict[WorkStatus, int] = dict.fromkeys(WorkStatus, 0)
        #: Number of items of each work type and status, without the items of shared jobs.
        self.work_by_type_and_status: dict[tuple[str, WorkStatus], int] = {}
        #: (finished_at_ms, work ID) of the lines of each sweep. Unfinished lines are last, at `UNFINISHED_MS`.
        self.line_ends: dict[str, SortedTuples[tuple[int, str]]] = {}
        #: (seq, work ID) of the items that own the shared jobs of each sweep.
        self.shared_items: dict[str, SortedTuples[tuple[int, str]]] = {}
        #: Work classes with unfinished items or live jobs, by work type and then by config.
        self.classes: dict[str, dict[str, WorkGroup]] = {}
        #: The ID of the unfinished item that holds each unique name.
        self.unique: dict[str, str] = {}
        #: The unfinished commands that have `URGENT_COMMAND_PRIORITY`.
        self.urgent_commands: dict[str, int] = {}
        #: (finished_at_ms, work ID) of the permanently failed items of each (work type, config).
        self.failed: dict[tuple[str, str], SortedTuples[tuple[int, str]]] = {}
        #: The entries of `failed` whose failure has not been cleared. `run` reports a failed command itself.
        self.open_failures: dict[tuple[str, str], SortedTuples[tuple[int, str]]] = {}
        #: The entries of `failed` that have a `suspected_node`, by (work type, config, node).
        self.suspicious_failures: dict[tuple[str, str, str], SortedTuples[tuple[int, str]]] = {}
        #: (finished_at_ms, work ID) of the pipeline's finished items that have one of the `ROUTINE_PURPOSES`. Failed
        #: items are left out, because alerts and retry delays depend on them.
        self.finished_routine_items: SortedTuples[tuple[int, str]] = SortedTuples()
        #: The pending items that a node's time limit has stopped since their last progress.
        self.stopped_by_time_limits: set[str] = set()
        #: The unfinished items of each gauntlet or plan.
        self.gauntlet_work: dict[str, dict[str, None]] = {}
        #: (number, work ID) of the items of gauntlets and plans, by the group of their origin, until they expire.
        self.numbered_evaluations: dict[str, SortedTuples[tuple[int, str]]] = {}
        #: The items that depend on each item and have not completed. The most recently queued items are last.
        self.dependents: dict[str, dict[str, None]] = {}
        #: Number of items of each work type and fixed code version, without the items of shared jobs.
        self.item_versions: dict[tuple[str, str], int] = {}
        #: Number of unfinished items that have each fixed code version.
        self.open_item_versions: dict[str, int] = {}
        #: Number of unfinished items that read each artifact.
        self.readers: dict[str, int] = {}
        #: Reference counts of the artifacts that are retained so that kept models can be reproduced.
        self.kept: dict[str, int] = {}
        #: The live jobs of each node and their fences, in the order in which they were assigned.
        self.live_jobs: dict[str, dict[str, int]] = {}
        #: (fence, job ID) of the lost jobs that are taken up again if their node returns.
        self.awaited_jobs: dict[str, SortedTuples[tuple[int, str]]] = {}
        #: The total weight of the jobs among which each machine's price is divided.
        self.price_weights: dict[str, int] = {}
        #: (finished_at_ms, job ID) of the finished jobs of agents.
        self.finished_jobs: SortedTuples[tuple[int, str]] = SortedTuples()
        #: The jobs whose results omit files.
        self.jobs_with_omitted_files: set[str] = set()
        #: The live jobs that have been replaced.
        self.replaced_jobs: set[str] = set()
        self.claims: dict[str, dict[str, None]] = {}
        #: Number of live jobs on each node that have been asked to stop.
        self.stopping: dict[str, int] = {}

    def groups(self) -> Iterator[tuple[str, str, WorkGroup]]:
        """Yield (work type, config, work class) for each class with unfinished items or live jobs."""
        for work_type, configs in self.classes.items():
            for config, group in configs.items():
                yield work_type, config, group

    def group(self, work_type: str, config: str) -> WorkGroup | None:
        configs = self.classes.get(work_type)
        return configs.get(config) if configs is not None else None

    def count_open_items(self, work_type: str, config: str, status: WorkStatus) -> int:
        """Return the number of items of a work type and config that have `status` (pending, claimed or running)."""
        group = self.group(work_type, config)
        return group.counts[status] if group is not None else 0

    def count_live_jobs(self, work_type: str, config: str) -> int:
        """Return the number of live jobs of a work type and config."""
        group = self.group(work_type, config)
        return group.live if group is not None else 0

    @property
    def total_live_jobs(self) -> int:
        """The total number of live jobs."""
        return sum(map(len, self.live_jobs.values()))

    def count_live_jobs_by_type(self) -> dict[str, int]:
        """Return the number of live jobs of each work type."""
        counts = {kind: sum(group.live for group in configs.values()) for kind, configs in self.classes.items()}
        return {kind: count for kind, count in counts.items() if count}

    def live_jobs_of(self, peer: str) -> list[str]:
        """Return the IDs of a node's live jobs, in the order in which they were assigned."""
        return list(self.live_jobs.get(peer, ()))

    def _index_work_item(self, key: str, old: Work | None, new: Work | None) -> bool:
        item = new or old
        assert item is not None
        spec = item.spec
        if item.kept is not UNSET:
            self._update_refcounts_of_kept_artifacts(old, new)
        if (spec.version or (old is not None and old.spec.version)) and not item.shares:
            self._update_item_versions(old, new)
        old_status = old.status if old is not None else None
        new_status = new.status if new is not None else None
        if new_status is _PENDING and item.time_limit_stops is not UNSET:
            self.stopped_by_time_limits.add(key)
        elif old_status is _PENDING:
            self.stopped_by_time_limits.discard(key)
        if new_status is _FAILED or old_status is _FAILED:
            self._update_failed_items(key, old, new)
        if item.origin and item.origin.creator is _PIPELINE and item.origin.purpose in ROUTINE_PURPOSES:
            self._update_finished_routine_items(key, old, new)
        if old_status is new_status:
            if old is not None and new is not None and old.spec is not new.spec and new_status in OPEN_WORK:
                # The item received input files from a completed dependency.
                for new_input in new.spec.inputs[len(old.spec.inputs) :]:
                    adjust_count(self.readers, new_input.digest, 1)
                if new_status is _PENDING and (old.spec.needs, old.spec.version) != (spec.needs, spec.version):
                    requirement_counts = self.classes[spec.work_type][spec.config].pending_by_requirements
                    adjust_count(requirement_counts, (spec.template, old.spec.needs, old.spec.version), -1)
                    adjust_count(requirement_counts, (spec.template, spec.needs, spec.version), 1)
            return item.kept is not UNSET
        if spec.gauntlet and (old is None or new is None):
            origin = get_item_origin(item)
            if origin.group:
                delta = 1 if old is None else -1
                add_or_remove_sorted_entry(self.numbered_evaluations, origin.group, (origin.number, key), delta)
        if item.line and (old_status not in OPEN_WORK or new_status not in OPEN_WORK):
            self._update_line_ends(key, old, new)
        if item.shares and (old is None or new is None):
            add_or_remove_sorted_entry(self.shared_items, spec.work_type, (item.seq, key), 1 if old is None else -1)
        if not item.shares:
            # Every change of an item's status comes through here, so the calls of `adjust_count` are avoided.
            totals = self.work_by_type_and_status
            if old_status is not None:
                self.work_by_status[old_status] -= 1
                if remaining := totals[spec.work_type, old_status] - 1:
                    totals[spec.work_type, old_status] = remaining
                else:
                    del totals[spec.work_type, old_status]
            if new_status is not None:
                self.work_by_status[new_status] += 1
                totals[spec.work_type, new_status] = totals.get((spec.work_type, new_status), 0) + 1
        if spec.depends_on:
            self._update_dependents(key, spec, may_run=new_status is not None and new_status is not _COMPLETED)
        was_open, is_open = old_status in OPEN_WORK, new_status in OPEN_WORK
        if not was_open and not is_open:
            return True
        group = self._get_or_create_group(spec.work_type, spec.config)
        counts = group.counts
        if was_open:
            counts[old_status] -= 1
            if old_status is _PENDING:
                group.queue.discard((-spec.priority, item.seq, key))
                group.pending_pipeline_items -= spec.work_type == "selfplay" and has_purpose(item, _SELFPLAY)
                adjust_count(group.pending_by_requirements, (spec.template, spec.needs, spec.version), -1)
        if is_open:
            counts[new_status] += 1
            if new_status is _PENDING:
                group.queue.add((-spec.priority, item.seq, key))
                group.pending_pipeline_items += spec.work_type == "selfplay" and has_purpose(item, _SELFPLAY)
                adjust_count(group.pending_by_requirements, (spec.template, spec.needs, spec.version), 1)
        if was_open != is_open:
            if item.command and spec.priority == URGENT_COMMAND_PRIORITY:
                adjust_count(self.urgent_commands, key, 1 if is_open else -1)
            if spec.inputs or item.window or spec.unique or spec.gauntlet:
                self._update_unfinished_item_indexes(key, item, 1 if is_open else -1)
            if was_open:
                self._remove_group_if_empty(spec.work_type, spec.config, group)
        return True

    def _update_item_versions(self, old: Work | None, new: Work | None) -> None:
        for item, delta in ((new, 1), (old, -1)):
            if item is not None and item.spec.version:
                adjust_count(self.item_versions, (item.spec.work_type, item.spec.version), delta)
                if item.status in OPEN_WORK:
                    adjust_count(self.open_item_versions, item.spec.version, delta)

    def _update_line_ends(self, key: str, old: Work | None, new: Work | None) -> None:
        if new is None:
            self.unschedule("work", key)
        for line, delta in ((old, -1), (new, 1)):
            if line is not None:
                end_ms = UNFINISHED_MS if line.status in OPEN_WORK else line.finished_at_ms
                add_or_remove_sorted_entry(self.line_ends, line.spec.work_type, (end_ms, key), delta)

    def _update_failed_items(self, key: str, old: Work | None, new: Work | None) -> None:
        for item, delta in ((old, -1), (new, 1)):
            if item is not None and item.status is _FAILED:
                stage, entry = (item.spec.work_type, item.spec.config), (item.finished_at_ms, key)
                add_or_remove_sorted_entry(self.failed, stage, entry, delta)
                if not item.cleared and not item.command:
                    add_or_remove_sorted_entry(self.open_failures, stage, entry, delta)
                if node := item.suspected_node:
                    add_or_remove_sorted_entry(self.suspicious_failures, (*stage, node), entry, delta)

    def _update_finished_routine_items(self, key: str, old: Work | None, new: Work | None) -> None:
        if old is not None and old.status not in OPEN_WORK:
            self.finished_routine_items.discard((old.finished_at_ms, key))
        if new is None:
            self.unschedule("work", key)
        elif new.status not in OPEN_WORK and new.status is not _FAILED:
            self.finished_routine_items.add((new.finished_at_ms, key))

    def _update_refcounts_of_kept_artifacts(self, old: Work | None, new: Work | None) -> None:
        """Update the reference counts of the artifacts that a retained work item needs."""
        for item, delta in ((new, 1), (old, -1)):
            if item is not None and item.kept:
                for digest in dict.fromkeys((*item.kept, *item.reads)):
                    adjust_count(self.kept, digest, delta)

    def _update_dependents(self, key: str, spec: AddWork, *, may_run: bool) -> None:
        """Update the dependents index. `may_run` is whether the item can still run, either now or after a retry."""
        for name in dict.fromkeys(spec.depends_on):
            waiting = self.dependents.setdefault(name, {})
            waiting.pop(key, None)
            if may_run:
                waiting[key] = None
            elif not waiting:
                del self.dependents[name]
                # The dependency may have been retained only for this item, so check whether it can now be deleted.
                self.schedule("work", name, 1)

    def _update_unfinished_item_indexes(self, key: str, item: Work, delta: int) -> None:
        """Update the indexes for an item that was queued (1) or has finished (-1)."""
        spec = item.spec
        for digest in item.reads:
            adjust_count(self.readers, digest, delta)
        if spec.unique:
            if delta > 0:
                self.unique[spec.unique] = key
            else:
                del self.unique[spec.unique]
        if spec.gauntlet:
            add_or_remove_group_member(self.gauntlet_work, spec.gauntlet, key, delta)

    def _get_or_create_group(self, work_type: str, config: str) -> WorkGroup:
        try:
            return self.classes[work_type][config]
        except KeyError:
            group = self.classes.setdefault(work_type, {})[config] = WorkGroup()
            return group

    def _remove_group_if_empty(self, work_type: str, config: str, group: WorkGroup) -> None:
        if group.live or any(group.counts.values()):
            return
        configs = self.classes[work_type]
        del configs[config]
        if not configs:
            del self.classes[work_type]

    def _index_job(self, key: str, old: Job | None, new: Job | None) -> bool:
        if old is not None and old.desired_on_return and not old.claim:
            add_or_remove_sorted_entry(self.awaited_jobs, old.peer, (old.fence, key), -1)
        if new is not None and new.desired_on_return and not new.claim:
            add_or_remove_sorted_entry(self.awaited_jobs, new.peer, (new.fence, key), 1)
        job = new or old
        assert job is not None
        if job.price_share and not job.shared:
            is_kept = old and new and old.price_share is new.price_share and _LOST not in (old.actual, new.actual)
            if not is_kept and (weight_change := _get_price_weight(new) - _get_price_weight(old)):
                adjust_count(self.price_weights, job.peer, weight_change)
        if new is not None and new.outputs and new.outputs[0].omitted:
            self.jobs_with_omitted_files.add(key)
        elif old is not None and old.outputs:
            self.jobs_with_omitted_files.discard(key)
        if old is not None and new is not None and old.actual is new.actual and old.replaced is new.replaced:
            if old.desired is not new.desired:
                self._update_stopping_job_count(old, new)
            return False
        if job.shared:
            return False
        was_live = old is not None and old.actual in LIVE_JOB
        is_live = new is not None and new.actual in LIVE_JOB
        if job.desired is _STOP:
            self._update_stopping_job_count(old, new)
        if was_live != is_live:
            self._update_live_jobs(job, is_member=is_live)
        if not job.claim:
            self._update_finished_jobs(key, old, new)
        if job.replaced is not UNSET:
            self._update_replaced_jobs(job, is_member=is_live and job.replaced)
        was_counted = was_live and old is not None and not old.replaced
        if change := (is_live and not job.replaced) - was_counted:
            group = self._get_or_create_group(job.work_type, job.config)
            group.live += change
            self._remove_group_if_empty(job.work_type, job.config, group)
        if job.claim and (old is None or new is None):
            add_or_remove_group_member(self.claims, job.claim, key, 1 if old is None else -1)
        return is_live or (new is not None and bool(new.awaited_until_ms))

    def _update_live_jobs(self, job: Job, *, is_member: bool) -> None:
        fences = self.live_jobs.setdefault(job.peer, {})
        if is_member:
            fences[job.job] = job.fence
            if job.returned_at_ms:
                # Transitions depend on this order, which must be the same after a snapshot is loaded.
                self.live_jobs[job.peer] = dict(sorted(fences.items(), key=itemgetter(1)))
            return
        del fences[job.job]
        if not fences:
            del self.live_jobs[job.peer]

    def _update_finished_jobs(self, key: str, old: Job | None, new: Job | None) -> None:
        if old is not None and old.actual not in LIVE_JOB:
            self.finished_jobs.discard((old.finished_at_ms, key))
        if new is not None and new.actual not in LIVE_JOB:
            self.finished_jobs.add((new.finished_at_ms, key))

    def _update_replaced_jobs(self, job: Job, *, is_member: bool) -> None:
        if is_member:
            self.replaced_jobs.add(job.job)
        else:
            self.replaced_jobs.discard(job.job)

    def _update_stopping_job_count(self, old: Job | None, new: Job | None) -> None:
        """Update the count of stopping jobs after a job is asked to stop or a stopping job finishes."""
        for job, delta in ((old, -1), (new, 1)):
            if job is not None and job.desired is _STOP and job.actual in LIVE_JOB:
                adjust_count(self.stopping, job.peer, delta)


def _get_price_weight(job: Job | None) -> int:
    """Return a job's weight in the division of its machine's price. A job that reports its end gives up its weight."""
    if job is None or not job.price_share or (job.actual is _LOST and not job.desired_on_return):
        return 0
    return job.price_share.weight
