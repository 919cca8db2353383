"""Deletes a sweep with its lines, their jobs and their results. Nothing else ends the life of a finished line.

Deleting a large sweep in one command would block the Raft log, so its items are deleted in batches. The sweep has a
tombstone only until the last batch, which keeps its remaining lines from being retried or extended meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain, islice

from statemachine.artifacts import result_archives
from statemachine.cluster.tombstones import SWEEP_RESOURCE_PREFIX
from statemachine.commands.deletions import PurgeSweep
from statemachine.deletion import plans
from statemachine.deletion.plans import DeletedContents, DeletionPlan, Dependency, DependencyKind
from statemachine.errors import Code, Refused
from statemachine.indexes.work import UNFINISHED_MS
from statemachine.schema.deletions import Tombstone
from statemachine.schema.work import OPEN_WORK, Work
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work import retention

#: Maximum number of work items that one command deletes, apart from those whose lost jobs are awaited.
PURGE_BATCH_ITEMS = 1_000


def plan_sweep_deletion(state: State, sweep: str, at_ms: int) -> DeletionPlan:
    """Return the plan to delete a sweep. Other items that have the sweep's work type remain."""
    resource, lines = SWEEP_RESOURCE_PREFIX + sweep, state.index.line_ends.get(sweep)
    if lines is None:
        raise Refused(Code.NOT_FOUND, f"no sweep {sweep!r} is known")
    # Reading every job would block the Raft log. The batches decide by the jobs which archives they delete.
    job_counts = {digest: count for (digest, _), count in state.index.archives_by_type.get(sweep, {}).items()}
    archives = result_archives.list_archives_to_delete(state, job_counts)
    contents = DeletedContents(
        work_items=len(lines),
        files=len(archives),
        size_bytes=sum(archive.size_bytes for archive in archives),
        kept_files=sum(digest in state.artifacts for digest in job_counts) - len(archives),
    )
    if obstacles := (*_find_unfinished_work(state, sweep), *_find_dependents(state, sweep)):
        return DeletionPlan(resource, contents, obstacles)
    # A line that was added or retried since the listing has ended later than all others.
    identity = len(lines), next(reversed(lines)), len(job_counts)
    return DeletionPlan(resource, contents, (), confirmation=plans.build_confirmation(state, resource, identity, at_ms))


def _belongs_to_sweep(item: Work, sweep: str) -> bool:
    return item.is_of_sweep and item.spec.work_type == sweep


def _find_unfinished_work(state: State, sweep: str) -> Iterator[Dependency]:
    last_end_ms, _ = next(reversed(state.index.line_ends[sweep]))
    if last_end_ms == UNFINISHED_MS:
        yield plans.describe_unfinished_sweep(sweep)
        return
    live_jobs = (state.jobs[name] for name in sorted(chain.from_iterable(state.index.live_jobs.values())))
    if job := next((job for job in live_jobs if _belongs_to_sweep(state.work[job.work], sweep)), None):
        reason = f"a line of the sweep is still stopping on {job.peer}"
        yield Dependency(DependencyKind.ITEM, sweep, reason, f"ringrift-node jobs list --type {sweep}")


def _find_dependents(state: State, sweep: str) -> Iterator[Dependency]:
    """Yield the unfinished items and sweeps that would never start without one of the sweep's lines."""
    dependent_ids: set[str] = set()
    for name, dependents in state.index.dependents.items():
        if name in state.work and _belongs_to_sweep(state.work[name], sweep):
            dependent_ids.update(dependents)
    items = [item for item in map(state.work.__getitem__, sorted(dependent_ids)) if item.status in OPEN_WORK]
    for name in sorted({item.spec.work_type for item in items if item.line} - {sweep}):
        command = f"ringrift-node jobs cancel --type {name}"
        yield Dependency(DependencyKind.ITEM, name, f"the unfinished sweep {name} depends on it", command)
    for name in (item.work for item in items if not item.line):
        reason = f"the unfinished work item {name} depends on it"
        yield Dependency(DependencyKind.ITEM, name, reason, f"ringrift-node jobs cancel {name}")


def start_sweep_deletion(txn: Txn, sweep: str) -> bool:
    """Delete the first batch of a sweep whose plan has no obstacles. Return whether `PurgeSweep` must follow."""
    resource = SWEEP_RESOURCE_PREFIX + sweep
    txn.tombstones.put(resource, Tombstone(resource, count=1, seq=txn.next_seq(), fence=txn.fence, is_purging=True))
    return purge_deleted_sweep(txn, PurgeSweep(sweep))


@handles(PurgeSweep)
def purge_deleted_sweep(txn: Txn, cmd: PurgeSweep) -> bool:
    """Delete a batch of a deleted sweep's items, and the archives that only they list. Return whether any remain."""
    state, resource = txn.state, SWEEP_RESOURCE_PREFIX + cmd.sweep
    if resource not in state.tombstones:
        return False
    # The lines go last, so that the sweep is known for as long as any of its rows remains.
    entries = chain(state.index.shared_items.get(cmd.sweep, ()), state.index.line_ends[cmd.sweep])
    names = {name for _, name in islice(entries, PURGE_BATCH_ITEMS)}
    # A lost job would become live again if its node returned before its item is deleted.
    awaited_items = (
        state.work[state.jobs[name].work] for jobs in state.index.awaited_jobs.values() for _, name in jobs
    )
    names.update(item.work for item in awaited_items if _belongs_to_sweep(item, cmd.sweep))
    items = [state.work[name] for name in sorted(names)]
    deleted_jobs = [job for item in items for job in retention.delete_finished_item(txn, item)]
    result_archives.delete_archives_of_jobs(txn, deleted_jobs)
    is_purging = sum(bool(item.line) for item in items) < len(state.index.line_ends[cmd.sweep])
    if not is_purging:
        txn.tombstones.delete(resource)
    return is_purging


def list_sweeps_being_purged(state: State) -> list[str]:
    resources = sorted(resource for resource in state.tombstones if resource.startswith(SWEEP_RESOURCE_PREFIX))
    return [resource.removeprefix(SWEEP_RESOURCE_PREFIX) for resource in resources]
