"""Routes that filter, search, sort and page the tables of jobs, work items, nodes and models.

A route copies the list of rows on the state machine's thread, and examines the immutable rows in another thread.
"""

from __future__ import annotations

import asyncio
import heapq
import math
from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from itertools import islice
from typing import Any, NamedTuple, get_args

from msgspec.structs import replace

from executors.text.natural_order import natural_sort_key
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.controllers.evaluation.rating_sources import read_rating_source
from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from ringrift_cluster.monitoring.node_table import build_node_row
from ringrift_cluster.operations.evaluation.players import MIN_DIGITS
from ringrift_cluster.operations.lookups import resolve_config_filter, split_commas, validate_status_filter
from ringrift_cluster.operations.models.model_rows import build_model_rows
from ringrift_cluster.protocol.tables import (
    JobRow,
    JobSearch,
    JobTable,
    ModelRating,
    ModelSearch,
    ModelTable,
    NodeRow,
    NodeSearch,
    NodeState,
    NodeSummary,
    NodeTable,
    TableQuery,
    WorkRow,
    WorkSearch,
    WorkTable,
)
from statemachine.cluster.reliability import is_node_reliable
from statemachine.query_results import Ranking
from statemachine.schema.jobs import LIVE_JOB, Actual, Job
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State

router = Router("searches")


#: The maximum length of an error message in a row.
MAX_MESSAGE_CHARS = 200


@router.get("/search/jobs", dependencies=[READ])
async def search_jobs(call: RequestContext, query: JobSearch) -> JobTable:
    """Search active and finished jobs.

    `text` is matched against the job's ID, work type, config, node, error class and error message.
    """
    statuses = _parse_status_filter(query.status, Actual)

    def list_jobs_newest_first(state: State) -> tuple[list[Job], int]:
        if statuses <= LIVE_JOB:
            live_jobs = (state.jobs[name] for names in state.index.live_jobs.values() for name in names)
            return sorted(live_jobs, key=lambda job: -job.fence), state.now_ms
        return list(reversed(state.jobs.values())), state.now_ms

    candidates, now_ms = await read_state(call, list_jobs_newest_first, query)

    def matches_filters(job: Job) -> bool:
        return (
            job.actual in statuses
            and query.node in ("", job.peer)
            and (query.members or not job.rank)
            and query.work_type in ("", job.work_type)
            and query.config in ("", job.config)
        )

    def searchable_text(job: Job) -> str:
        return f"{job.job} {job.work_type} {job.config} {job.peer} {job.error_class} {job.error}"

    sort_keys: Mapping[str, Callable[[Job], Any]] = {
        "job": lambda job: natural_sort_key(job.job),
        "work_type": lambda job: job.work_type,
        "config": lambda job: job.config,
        "node": lambda job: natural_sort_key(job.peer),
        "status": lambda job: job.actual,
        "duration": lambda job: job.measure_run_ms(now_ms),
    }
    page, total = await asyncio.to_thread(
        _filter_sort_and_paginate_rows, candidates, query, matches_filters, searchable_text, sort_keys.get(query.sort)
    )
    live_nodes = await read_state(call, lambda state: {job.peer for job in page if _is_node_alive(state, job.peer)})
    rows = [
        JobRow(
            job=job.job,
            work_id=job.work,
            work_type=job.work_type,
            config=job.config,
            node=job.peer,
            node_alive=job.peer in live_nodes,
            status=job.actual,
            granted_at_ms=job.granted_at_ms,
            duration_ms=job.measure_run_ms(now_ms),
            counts=job.counts,
            total=job.total,
            error=_truncate_to_first_line(job.error),
            replaced=bool(job.replaced),
        )
        for job in page
    ]
    return JobTable(rows, total, len(candidates))


def _is_node_alive(state: State, node: str) -> bool:
    return node in state.peers and is_node_reliable(state.peers[node])


@router.get("/search/work", dependencies=[READ])
async def search_work_items(call: RequestContext, query: WorkSearch) -> WorkTable:
    """Search work items of any status.

    `text` is matched against the item's ID, work type, config, template, error class and reason.
    """
    statuses = _parse_status_filter(query.status, WorkStatus)
    candidates = await read_state(call, lambda state: list(reversed(state.work.values())), query)

    def matches_filters(item: Work) -> bool:
        spec = item.spec
        return (
            item.status in statuses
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
    page, total = await asyncio.to_thread(
        _filter_sort_and_paginate_rows, candidates, query, matches_filters, searchable_text, sort_keys.get(query.sort)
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


def _compute_node_idle_capacity(row: NodeRow) -> int:
    return row.capacity - row.allocated if row.state in ("idle", "partly_idle") else 0


_NODE_SORT_KEYS: Mapping[str, Callable[[NodeRow], Any]] = {
    "state": lambda row: get_args(NodeState).index(row.state),
    "allocated": lambda row: row.allocated,
    # An idle GPU matters more than any number of idle CPU slots.
    "idle": lambda row: (_compute_node_idle_capacity(row) if row.gpus else 0, _compute_node_idle_capacity(row)),
    "utilization": lambda row: -1 if row.utilization is None else row.utilization,
    "hardware": lambda row: natural_sort_key(row.hardware),
    "price": lambda row: -1 if row.price is None else row.price,
    "release": lambda row: natural_sort_key(row.release),
}


@router.get("/search/nodes", dependencies=[READ])
async def search_nodes(call: RequestContext, query: NodeSearch) -> NodeTable:
    """Search nodes, and get the allocation and measured utilization of the cluster.

    `text` is matched against the node's ID, hardware, labels, release and jobs, and the reason why it is unschedulable.
    In a cluster with hundreds of machines, the table may be a few seconds old. The reasons why nodes are idle may be
    up to a minute old.
    """
    cache, voters = call.services.node_table, call.services.replica.status().voters

    def read_rows(state: State) -> tuple[list[NodeRow], NodeSummary]:
        rows, summary = cache.get_table(state, voters)
        if query.node:
            peer = state.peers.get(query.node)
            rows = [] if peer is None else [build_node_row(state, peer, get_fleet_time(state))]
        return rows, summary

    candidates, summary = await read_state(call, read_rows, query)

    def searchable_text(row: NodeRow) -> str:
        kind = "ephemeral" if row.ephemeral else ""
        return " ".join((row.node_id, kind, row.hardware, *row.labels, row.release, *row.jobs, row.reason))

    page, total = _filter_sort_and_paginate_rows(
        candidates,
        query,
        lambda row: query.state in (None, row.state),
        searchable_text,
        _NODE_SORT_KEYS.get(query.sort),
    )
    if idle_nodes := list(islice((row.node_id for row in page if _compute_node_idle_capacity(row)), query.explain)):
        reasons = await read_state(call, lambda state: cache.idle_reasons(state, idle_nodes))
        page = [replace(row, reason=reasons.get(row.node_id, row.reason)) for row in page]
    return NodeTable(page, total, summary)


@router.get("/search/models", dependencies=[READ])
async def search_models(call: RequestContext, query: ModelSearch) -> ModelTable:
    """Search models, and get their ratings and gating results.

    `text` is matched against the model's generation, such as `g12`. A word of at least six characters also matches a
    part of its digest. Models without a rating have the lowest value of `elo`.
    """
    statuses = _parse_status_filter(query.status, ModelStatus)
    candidates = await read_state(call, lambda state: _read_model_candidates(state, query), query)
    champions = candidates.champions
    rankings = await _rate_models_of_configs(call, sorted(candidates.configs | {model.config for model in champions}))
    # Almost every digest contains a short word such as "12".
    searches_digests = any(len(word) >= MIN_DIGITS for word in query.text.split())

    def get_elo(model: Model) -> float:
        ranking = rankings[model.config].get(model.digest)
        return ranking.elo if ranking else -math.inf

    def select_page() -> tuple[list[Model], int]:
        models = (model for model in candidates.models if model.config in candidates.configs)
        return _filter_sort_and_paginate_rows(
            sorted(models, key=lambda model: -model.seq),
            query,
            lambda model: model.status in statuses and (bool(model.kept) or not query.pinned),
            lambda model: f"g{model.generation} {model.digest if searches_digests else ''}",
            get_elo if query.sort == "elo" else None,
        )

    page, match_count = await asyncio.to_thread(select_page)
    total = match_count + candidates.omitted_count
    rows = await read_state(call, lambda state: build_model_rows(state, [*page, *champions], query.config))
    for position, row in enumerate(rows):
        if ranking := rankings[row.config].get(row.digest):
            rating = ModelRating(ranking.elo, ranking.stderr, ranking.games, ranking.anchored)
            rows[position] = replace(row, rating=rating)
    return ModelTable(rows[: len(page)], total, rows[-1] if champions else None)


class _ModelCandidates(NamedTuple):
    #: Only the models of `configs` are searched.
    models: list[Model]
    configs: set[str]
    champions: list[Model]
    #: Number of matching models that are left out, because they follow the requested page.
    omitted_count: int = 0


def _read_model_candidates(state: State, query: ModelSearch) -> _ModelCandidates:
    configs = set(resolve_config_filter(state, query.config)) & state.index.models.keys()
    champion = state.models.get(state.index.champions.get(query.config, ""))
    champions = [champion] if champion else []
    if digests := dict.fromkeys(split_commas(query.models)):
        models = [state.models[digest] for digest in digests if digest in state.models]
        return _ModelCandidates(models, {model.config for model in models}, champions)
    if query.text or query.status or query.pinned or query.descending or query.sort != "age":
        return _ModelCandidates(list(state.models.values()), configs, champions)
    groups = [state.index.models[config] for config in sorted(configs)]
    end = query.offset + query.limit
    models = [state.models[digest] for group in groups for _, digest in islice(reversed(group), end)]
    return _ModelCandidates(models, configs, champions, sum(map(len, groups)) - len(models))


async def _rate_models_of_configs(call: RequestContext, configs: Sequence[str]) -> dict[str, Mapping[str, Ranking]]:
    """Return the ranking of each model that has played, by config and digest."""
    sources = await read_state_per_key(call, lambda _: configs, read_rating_source)
    return {source.config: (await call.services.ratings.get_ratings(source)).by_model for source in sources}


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


def _parse_status_filter(names: str, known: type[StrEnum]) -> frozenset[str]:
    """Return the statuses in a comma-separated list, or all statuses if it is empty. Raises Problem."""
    statuses = split_commas(names)
    for status in statuses:
        validate_status_filter(status, known)
    return frozenset(statuses or known)


def _truncate_to_first_line(message: str) -> str:
    return message.partition("\n")[0][:MAX_MESSAGE_CHARS]
