"""Finds the rows that belong to a config and its branches, and deletes them.

Deleting every row of a large config in one command would block the Raft log for longer than an election timeout. The
first command therefore deletes everything that makes the config visible or active. Its finished work items and the
files that they produced follow in batches.

Rows are deleted in sorted order, because the order of a table can differ between replicas.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from itertools import islice
from operator import attrgetter
from typing import Any

from msgspec.structs import replace

from statemachine.artifacts import needs
from statemachine.commands.origins import Purpose, RowOrigin
from statemachine.origins import is_item_of_search
from statemachine.schema.artifacts import HEURISTIC, TRAINING_STATE, Artifact
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK, Work
from statemachine.state import State
from statemachine.txn import TransactionTable, Txn
from statemachine.work import checkpoints, gang_members

#: Maximum number of finished work items, and of artifacts, that one command deletes.
PURGE_BATCH_ROWS = 2_000
#: The artifacts that are deleted by the first command, because other rows must exist as long as they do.
_KINDS_DELETED_FIRST = frozenset({"model", HEURISTIC, TRAINING_STATE, checkpoints.KIND})


@dataclass(frozen=True, slots=True)
class ConfigRows:
    """The rows of a config and its branches."""

    #: The name of the config, followed by those of its branches.
    names: tuple[str, ...]
    items: dict[str, Work]
    open_items: list[Work]
    active_jobs: list[Job]
    #: The artifacts that nothing else refers to, and those that are kept.
    files: list[Artifact]
    kept_files: list[Artifact]
    models: list[str]
    matches: list[str]
    gauntlets: list[str]
    plans: list[str]
    searches: list[str]


def collect_config_rows(state: State, config: str) -> ConfigRows:
    names = (config, *sorted(state.index.branches.get(config, ())))
    family = frozenset(names)
    searches = [
        name for name, row in state.searches.items() if row.spec.evaluation and row.spec.evaluation.config in family
    ]
    # The items of a search's optimizer have no config.
    items = {
        name: item
        for name, item in state.work.items()
        if item.spec.config in family
        or (not item.spec.config and any(is_item_of_search(item, search) for search in searches))
    }
    active_jobs = (state.jobs[name] for job_ids in state.index.live_jobs.values() for name in job_ids)
    referenced = needs.collect_files_needed_outside_configs(state, family, items)
    files = [state.artifacts[digest] for digest in _iterate_indexed_digests(state, family)]
    return ConfigRows(
        names=names,
        items=items,
        open_items=[item for item in items.values() if item.status in OPEN_WORK],
        active_jobs=[job for job in active_jobs if job.work in items],
        files=[file for file in files if file.digest not in referenced],
        kept_files=[file for file in files if file.digest in referenced],
        models=[digest for name in names for _, digest in state.index.models.get(name, ())],
        matches=[name for name, match in state.matches.items() if match.config in family],
        gauntlets=[name for name, gauntlet in state.gauntlets.items() if gauntlet.spec.config in family],
        plans=[name for name, plan in state.plans.items() if plan.spec.config in family],
        searches=searches,
    )


def _iterate_indexed_digests(state: State, configs: Collection[str]) -> Iterable[str]:
    """Return the digests of the artifacts that these configs had before the current command, in a stable order."""
    groups = sorted(group for group in state.index.artifacts if group[1] in configs)
    return (digest for group in groups for _, digest in state.index.artifacts[group])


def delete_config_rows(txn: Txn, rows: ConfigRows) -> None:
    """Delete all rows except those that `purge_next_batch` deletes."""
    _detach_files(txn, rows.kept_files)
    _delete_rows(txn.artifacts, (file.digest for file in rows.files if file.kind in _KINDS_DELETED_FIRST))
    item_ids = {item.work for item in rows.open_items} | {job.work for job in rows.active_jobs}
    item_ids.update(name for name, item in rows.items.items() if not item.spec.config)
    # A lost job would become live again if its node returned before its item is purged.
    awaited_jobs = (txn.jobs.rows[name] for jobs in txn.state.index.awaited_jobs.values() for _, name in jobs)
    item_ids.update(job.work for job in awaited_jobs if job.work in rows.items)
    _delete_items(txn, sorted(item_ids))
    _delete_rows(txn.matches, rows.matches)
    _delete_rows(txn.gauntlets, rows.gauntlets)
    _delete_rows(txn.plans, rows.plans)
    _delete_rows(txn.searches, rows.searches)
    _delete_rows(txn.option_searches, txn.option_searches.rows.keys() & rows.searches)
    _delete_rows(txn.derivations, txn.derivations.rows.keys() & rows.models)
    _delete_rows(txn.models, rows.models)
    tables: tuple[TransactionTable[Any], ...] = (
        txn.standings,
        txn.champion_periods,
        txn.config_controls,
        txn.training_lines,
        txn.timings,
        txn.sizes,
        txn.game_statistics,
        txn.selfplay_samples,
        txn.selfplay_verdicts,
        txn.totals,
        txn.paces,
        txn.speeds,
        txn.usage,
        txn.job_times,
    )
    for table in tables:
        _delete_rows(table, (key for key, row in table.rows.items() if row.config in rows.names))
    _delete_rows(txn.populations, (key for key, row in txn.populations.rows.items() if row.spec.parent in rows.names))
    _delete_rows(txn.branches, rows.names[1:])


def purge_next_batch(txn: Txn, configs: Collection[str]) -> bool:
    """Delete some finished items and artifacts of deleted configs. Return whether any remain."""
    state = txn.state
    items = sorted((item for item in state.work.values() if item.spec.config in configs), key=attrgetter("seq"))
    _delete_items(txn, [item.work for item in items[:PURGE_BATCH_ROWS]])
    indexed_files = map(state.artifacts.get, _iterate_indexed_digests(state, configs))
    remaining_digests = (file.digest for file in indexed_files if file is not None and file.config in configs)
    digests = list(islice(remaining_digests, PURGE_BATCH_ROWS + 1))
    _delete_rows(txn.artifacts, digests[:PURGE_BATCH_ROWS])
    return max(len(items), len(digests)) > PURGE_BATCH_ROWS


def detach_files_that_came_into_use(txn: Txn, configs: Collection[str]) -> None:
    """Keep the remaining files of deleted configs that a work item or project has started to use since the deletion."""
    used_files = map(txn.artifacts.get, needs.collect_files_of_open_items_and_projects(txn.state))
    _detach_files(txn, (file for file in used_files if file is not None and file.config in configs))


def _detach_files(txn: Txn, files: Iterable[Artifact]) -> None:
    """Turn artifacts into uploads without a config, which never expire."""
    for file in sorted(files, key=attrgetter("digest")):
        # The indexes do not allow the config of an existing row to change.
        txn.artifacts.delete(file.digest)
        origin = file.origin and RowOrigin(file.origin.creator, Purpose.IMPORT)
        txn.artifacts.put(file.digest, replace(file, config="", job="", fence=0, parent="", origin=origin))


def _delete_items(txn: Txn, names: Iterable[str]) -> None:
    """Delete work items and their jobs. An agent kills a job that it no longer finds in the cluster state."""
    for name in names:
        for number in range(1, txn.work.rows[name].grants + 1):
            for job in gang_members.list_gang_members(txn.jobs.rows, txn.jobs.rows[f"{name}.{number}"]):
                txn.jobs.delete(job.job)
        txn.work.delete(name)


def _delete_rows(table: TransactionTable[Any], keys: Iterable[str]) -> None:
    for key in sorted(keys):
        table.delete(key)
