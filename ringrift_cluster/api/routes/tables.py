"""Routes that filter, search, sort and page the tables of jobs, work items, nodes and models.

A route copies the list of rows on the state machine's thread, and examines the immutable rows in another thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from itertools import islice

from msgspec.structs import replace

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.controllers.evaluation.rating_sources import read_rating_source
from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from ringrift_cluster.monitoring.node_table import build_node_row
from ringrift_cluster.operations.cluster.tables import (
    add_model_rating,
    build_job_row,
    build_work_table,
    compute_idle_capacity,
    list_job_candidates,
    parse_status_filter,
    read_model_candidates,
    select_jobs,
    select_models,
    select_nodes,
)
from ringrift_cluster.operations.models.model_rows import build_model_rows
from ringrift_cluster.operations.work.sweep_views import list_work_types
from ringrift_cluster.protocol.tables import (
    JobSearch,
    JobTable,
    ModelSearch,
    ModelTable,
    NodeRow,
    NodeSearch,
    NodeSummary,
    NodeTable,
    WorkSearch,
    WorkTable,
)
from statemachine.query_results import Ranking
from statemachine.schema.jobs import Actual
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import WorkStatus
from statemachine.state import State

router = Router("searches")


@router.get("/search/jobs", dependencies=[READ])
async def search_jobs(call: RequestContext, query: JobSearch) -> JobTable:
    """Search active and finished jobs.

    `text` is matched against the job's ID, work type, config, node, error class and error message.
    """
    statuses = parse_status_filter(query.status, Actual)
    candidates, items, clock = await read_state(
        call, lambda state: (list_job_candidates(state, statuses), state.work, state.clock), query
    )
    # The thread only looks up whether an item is shared, which never changes.
    page, total = await asyncio.to_thread(select_jobs, candidates, items, query, statuses, clock)
    rows = await read_state(call, lambda state: [build_job_row(state, job) for job in page])
    return JobTable(rows, total, len(candidates), await read_state(call, list_work_types))


@router.get("/search/work", dependencies=[READ])
async def search_work_items(call: RequestContext, query: WorkSearch) -> WorkTable:
    """Search work items of any status.

    `text` is matched against the item's ID, work type, config, template, error class and reason.
    """
    statuses = parse_status_filter(query.status, WorkStatus)
    candidates = await read_state(call, lambda state: list(reversed(state.work.values())), query)
    table = await asyncio.to_thread(build_work_table, candidates, query, statuses)
    return replace(table, work_types=await read_state(call, list_work_types))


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
    page, total = select_nodes(candidates, query)
    if idle_nodes := list(islice((row.node_id for row in page if compute_idle_capacity(row)), query.explain)):
        reasons = await read_state(call, lambda state: cache.idle_reasons(state, idle_nodes))
        page = [replace(row, reason=reasons.get(row.node_id, row.reason)) for row in page]
    return NodeTable(page, total, summary)


@router.get("/search/models", dependencies=[READ])
async def search_models(call: RequestContext, query: ModelSearch) -> ModelTable:
    """Search models, and get their ratings and gating results.

    `text` is matched against the model's generation, such as `g12`. A word of at least six characters also matches a
    part of its digest. Models without a rating have the lowest value of `elo`.
    """
    statuses = parse_status_filter(query.status, ModelStatus)
    candidates = await read_state(call, lambda state: read_model_candidates(state, query), query)
    champions = candidates.champions
    rankings = await _rate_models_of_configs(call, sorted(candidates.configs | {model.config for model in champions}))
    page, match_count = await asyncio.to_thread(select_models, candidates, query, statuses, rankings)
    rows = await read_state(call, lambda state: build_model_rows(state, [*page, *champions], query.config))
    rows = [add_model_rating(row, rankings[row.config].get(row.digest)) for row in rows]
    return ModelTable(rows[: len(page)], match_count + candidates.omitted_count, rows[-1] if champions else None)


async def _rate_models_of_configs(call: RequestContext, configs: Sequence[str]) -> dict[str, Mapping[str, Ranking]]:
    """Return the ranking of each model that has played, by config and digest."""
    sources = await read_state_per_key(call, lambda _: configs, read_rating_source)
    return {source.config: (await call.services.ratings.get_ratings(source)).by_model for source in sources}
