"""Filters, searches, sorts and pages the tables of jobs, work items, nodes and models."""

from __future__ import annotations

import heapq
import math
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from itertools import islice
from typing import Any, NamedTuple, get_args

from msgspec.structs import replace

from executors.text.natural_order import natural_sort_key
from ringrift_cluster.diagnostics.node_survey import is_job_on_unreachable_node
from ringrift_cluster.operations.evaluation.players import MIN_DIGITS
from ringrift_cluster.operations.lookups import resolve_config_filter, split_commas, validate_status_filter
from ringrift_cluster.operations.work.job_views import is_ended_shared_job
from ringrift_cluster.protocol.tables import (
    JobRow,
    JobSearch,
    ModelRating,
    ModelRow,
    ModelSearch,
    NodeRow,
    NodeSearch,
    NodeState,
    TableQuery,
    WorkRow,
    WorkSearch,
    WorkTable,
)
from statemachine.clock import ClusterClock
from statemachine.cluster.reliability import is_node_reliable
from statemachine.query_results import Ranking
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.models import Model
from statemachine.schema.work import Work
from statemachine.state import State

#: The maximum length of an error message in a row.
MAX_MESSAGE_CHARS = 200


def list_job_candidates(state: State, statuses: frozenset[str]) -> list[Job]:
    """Return the jobs that can have one of the statuses, newest first."""
    if statuses <= LIVE_JOB:
        live_jobs = (state.jobs[name] for names in state.index.live_jobs.values() for name in names)
        return sorted(live_jobs, key=lambda job: -job.fence)
    return list(reversed(state.jobs.values()))


def select_jobs(
    candidates: list[Job], items: Mapping[str, Work], query: JobSearch, statuses: frozenset[str], clock: ClusterClock
) -> tuple[list[Job], int]:
    def matches_filters(job: Job) -> bool:
        return (
            job.actual in statuses
            and query.node in ("", job.peer)
            and (query.members or not job.rank)
            and query.work_type in ("", job.work_type)
            and query.config in ("", job.config)
            and not is_ended_shared_job(items, job)
        )

    def searchable_text(job: Job) -> str:
        return f"{job.job} {job.work_type} {job.config} {job.peer} {job.error_class} {job.error}"

    sort_keys: Mapping[str, Callable[[Job], Any]] = {
        "job": lambda job: natural_sort_key(job.job),
        "work_type": lambda job: job.work_type,
        "config": lambda job: job.config,
        "node": lambda job: natural_sort_key(job.peer),
        "status": lambda job: job.actual,
        "duration": lambda job: job.measure_real_run_ms(clock),
    }
    return _filter_sort_and_paginate_rows(
        candidates, query, matches_filters, searchable_text, sort_keys.get(query.sort)
    )


def build_job_row(state: State, job: Job) -> JobRow:
    node = state.peers.get(job.peer)
    return JobRow(
        job=job.job,
        work_id=job.work,
        work_type=job.work_type,
        config=job.config,
        node=job.peer,
        node_alive=node is not None and is_node_reliable(node),
        status=job.actual,
        granted_at_ms=job.granted_at_ms,
        duration_ms=job.measure_real_run_ms(state.clock),
        counts=job.counts,
        total=job.total,
        error=_truncate_to_first_line(job.error),
        replaced=bool(job.replaced),
        desired=job.desired,
        unreachable=node is not None and is_job_on_unreachable_node(state, job),
    )


def build_work_table(candidates: list[Work], query: WorkSearch, statuses: frozenset[str]) -> WorkTable:
    def matches_filters(item: Work) -> bool:
        spec = item.spec
        return (
            item.status in statuses
            and not item.shares
            and query.work_type in ("", spec.work_type)
            and query.config in ("", spec.config)
            and query.test_id in ("", spec.gauntlet)
        )

    def searchable_text(item: Work) -> str:
        spec = item.spec
        return f"{spec.work} {spec.work_type} {spec.config} {spec.template} {item.error_class} {item.reason}"

    sort_keys: Mapping[str, Callable[[Work], Any]] = {
        "work_id": lambda item: natural_sort_key(item.work),
        "work_type": lambda item: item.spec.work_type,
        "config": lambda item: item.spec.config,
        "status": lambda item: item.status,
        "priority": lambda item: item.spec.priority,
        "attempts": lambda item: item.attempts,
    }
    page, total = _filter_sort_and_paginate_rows(
        candidates, query, matches_filters, searchable_text, sort_keys.get(query.sort)
    )
    rows = [
        WorkRow(
            work_id=item.work,
            work_type=item.spec.work_type,
            config=item.spec.config,
            status=item.status,
            priority=item.spec.priority,
            attempts=item.attempts,
            created_at_ms=item.created_at_ms,
            reason=_truncate_to_first_line(item.reason),
        )
        for item in page
    ]
    return WorkTable(rows, total, len(candidates))


def compute_idle_capacity(row: NodeRow) -> int:
    return row.capacity - row.allocated if row.state in ("idle", "partly_idle") else 0


_NODE_SORT_KEYS: Mapping[str, Callable[[NodeRow], Any]] = {
    "state": lambda row: get_args(NodeState).index(row.state),
    "allocated": lambda row: row.allocated,
    # An idle GPU matters more than any number of idle CPU slots.
    "idle": lambda row: (compute_idle_capacity(row) if row.gpus else 0, compute_idle_capacity(row)),
    "utilization": lambda row: -1 if row.utilization is None else row.utilization,
    "hardware": lambda row: natural_sort_key(row.hardware),
    "price": lambda row: -1 if row.price is None else row.price,
    "release": lambda row: natural_sort_key(row.release),
}


def select_nodes(candidates: list[NodeRow], query: NodeSearch) -> tuple[list[NodeRow], int]:
    def searchable_text(row: NodeRow) -> str:
        kind = "ephemeral" if row.ephemeral else ""
        return " ".join((row.node_id, kind, row.hardware, *row.labels, row.release, *row.jobs, row.reason))

    return _filter_sort_and_paginate_rows(
        candidates,
        query,
        lambda row: query.state in (None, row.state),
        searchable_text,
        _NODE_SORT_KEYS.get(query.sort),
    )


class ModelCandidates(NamedTuple):
    #: Only the models of `configs` are searched.
    models: list[Model]
    configs: set[str]
    champions: list[Model]
    #: Number of matching models that are left out, because they follow the requested page.
    omitted_count: int = 0


def read_model_candidates(state: State, query: ModelSearch) -> ModelCandidates:
    configs = set(resolve_config_filter(state, query.config)) & state.index.models.keys()
    champion = state.models.get(state.index.champions.get(query.config, ""))
    champions = [champion] if champion else []
    if digests := dict.fromkeys(split_commas(query.models)):
        models = [state.models[digest] for digest in digests if digest in state.models]
        return ModelCandidates(models, {model.config for model in models}, champions)
    if query.text or query.status or query.pinned or query.descending or query.sort != "age":
        return ModelCandidates(list(state.models.values()), configs, champions)
    groups = [state.index.models[config] for config in sorted(configs)]
    end = query.offset + query.limit
    models = [state.models[digest] for group in groups for _, digest in islice(reversed(group), end)]
    return ModelCandidates(models, configs, champions, sum(map(len, groups)) - len(models))


def select_models(
    candidates: ModelCandidates,
    query: ModelSearch,
    statuses: frozenset[str],
    rankings: Mapping[str, Mapping[str, Ranking]],
) -> tuple[list[Model], int]:
    # Almost every digest contains a short word such as "12".
    searches_digests = any(len(word) >= MIN_DIGITS for word in query.text.split())

    def get_elo(model: Model) -> float:
        ranking = rankings[model.config].get(model.digest)
        return ranking.elo if ranking else -math.inf

    models = (model for model in candidates.models if model.config in candidates.configs)
    return _filter_sort_and_paginate_rows(
        sorted(models, key=lambda model: -model.seq),
        query,
        lambda model: model.status in statuses and (bool(model.kept) or not query.pinned),
        lambda model: f"g{model.generation} {model.digest if searches_digests else ''}",
        get_elo if query.sort == "elo" else None,
    )


def add_model_rating(row: ModelRow, ranking: Ranking | None) -> ModelRow:
    if ranking is None:
        return row
    return replace(row, rating=ModelRating(ranking.elo, ranking.stderr, ranking.games, ranking.anchored))


def _filter_sort_and_paginate_rows[R](
    rows: Sequence[R],
    query: TableQuery,
    matches_filters: Callable[[R], bool],
    searchable_text: Callable[[R], str],
    sort_key: Callable[[R], Any] | None,
) -> tuple[list[R], int]:
    """Return the requested page and the number of matching rows. Without a sort key, `rows` are already in order."""
    matches = list(filter(matches_filters, rows))
    for word in query.text.casefold().split():
        matches = [row for row in matches if word in searchable_text(row).casefold()]
    total, end = len(matches), query.offset + query.limit
    if sort_key is not None:
        # A full sort of a large table would hold the interpreter lock long enough to delay Raft heartbeats.
        matches = (heapq.nlargest if query.descending else heapq.nsmallest)(end, matches, key=sort_key)
    elif query.descending:
        matches.reverse()
    return matches[query.offset : end], total


def parse_status_filter(names: str, known: type[StrEnum]) -> frozenset[str]:
    """Return the statuses in a comma-separated list, or all statuses if it is empty. Raises Problem."""
    statuses = split_commas(names)
    for status in statuses:
        validate_status_filter(status, known)
    return frozenset(statuses or known)


def _truncate_to_first_line(message: str) -> str:
    return message.partition("\n")[0][:MAX_MESSAGE_CHARS]
