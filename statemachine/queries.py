"""Read-only queries on the state, such as a node's assigned jobs, status counters and events.

Queries run between entries on the thread that applies them, so they must be fast. Status queries read counters from the
indexes and never scan a table.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice
from typing import Any

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from statemachine.accounting import speeds
from statemachine.cluster.control import OPERATOR_ACTED
from statemachine.commands.origins import Purpose
from statemachine.feature_levels import OPTIONAL_RESULTS
from statemachine.indexes import deadlines
from statemachine.origins import has_purpose
from statemachine.schema.branches import Branch
from statemachine.schema.cluster import Cluster, Event
from statemachine.schema.figures import Totals
from statemachine.schema.jobs import Job
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import TYPES_WITH_RESULTS, Work, WorkStatus
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Input
from statemachine.work import checkpoints, project_versions
from statemachine.work.availability import find_object_store_proxy_nodes, is_artifact_unavailable, reachable_holders
from statemachine.work.project_versions import list_unchecked_versions
from statemachine.work.window import all_item_inputs

#: The audit action with which a new leader records its term.
ELECTED = "leader.elected"


class ResolvedInput(Struct, frozen=True):
    """An input file, with the live nodes that store it and their addresses."""

    name: str
    digest: str
    size_bytes: int
    holders: tuple[tuple[str, str], ...]
    #: Nodes that can fetch the file from an object store if no holder serves it.
    store_nodes: tuple[tuple[str, str], ...] = ()


class Assignment(Struct, frozen=True):
    """An active job of a node, with everything that the agent needs to run it."""

    job: Job
    work: Work
    template: Template | None
    inputs: tuple[ResolvedInput, ...]
    lease_end_ms: int
    #: The checkpoint from an earlier job of the same item, from which this job resumes.
    checkpoint: ResolvedInput | None = None
    #: The code version that the job runs, and the archive of that version.
    version: ProjectVersion | None = None
    packed: ResolvedInput | None = None
    #: Whether exit code 0 completes the job even if the program reports no result.
    is_result_optional: bool = False
    #: The shell code of each line of a sweep that the job runs, by the ID of its work item.
    lines: dict[str, str] = {}


def is_result_optional(state: State, item: Work) -> bool:
    """Return whether an item is one-off work whose template declares no output.

    Agents of earlier releases fail such a job. The feature level keeps the outcome independent of the job's node.
    """
    spec = item.spec
    if not state.cluster.supports(OPTIONAL_RESULTS) or spec.work_type in TYPES_WITH_RESULTS:
        return False
    config = state.config(spec.config)
    is_pipeline_stage = config is not None and spec.work_type in config.stages
    if is_pipeline_stage or spec.gauntlet or has_purpose(item, Purpose.SEARCH):
        return False
    template = state.template(spec.template)
    return template is not None and not (
        template.outputs
        or template.summary
        or template.result
        or template.require_outputs
        or template.require_counts
        or template.state
    )


def node_job_assignments(state: State, peer: str) -> list[Assignment]:
    """Return the active jobs of a node's agent, oldest assignment first, including jobs that should be stopped."""
    result = []
    for name in state.index.live_jobs_of(peer):
        job = state.jobs[name]
        if job.claim:
            continue
        work = speeds.copy_item_with_job_params(state.work[job.work], job)
        template = state.template(work.spec.template)
        inputs = tuple(_resolve_inputs(state, all_item_inputs(state.artifacts, work)))
        latest_checkpoint = checkpoints.latest_checkpoint(state, work)
        checkpoint = None
        if latest_checkpoint is not None:
            checkpoint = resolve_input(state, latest_checkpoint.path, latest_checkpoint.digest)
        lease_end_ms = deadlines.lease_end_ms(job, state.peers)
        version = project_versions.find_project_version_of_job(state, template, job.version)
        archive = resolve_input(state, "project", version.digest) if version is not None else None
        optional = is_result_optional(state, work)
        line_items = filter(None, map(state.work.get, work.shares.names)) if work.shares else (work,)
        lines = {item.work: item.line for item in line_items if item.line}
        result.append(
            Assignment(job, work, template, inputs, lease_end_ms, checkpoint, version, archive, optional, lines)
        )
    return result


def resolve_input(state: State, name: str, digest: str) -> ResolvedInput:
    artifact = state.artifacts.get(digest)
    size = artifact.size_bytes if artifact else 0
    return ResolvedInput(
        name, digest, size, reachable_holders(state, artifact), find_object_store_proxy_nodes(state, artifact)
    )


def _resolve_inputs(state: State, inputs: Iterable[Input]) -> Iterator[ResolvedInput]:
    """Resolve inputs, looking up each set of holders once, because a training window has thousands of files."""
    by_holders: dict[object, ResolvedInput] = {}
    for file in inputs:
        row = state.artifacts.get(file.digest)
        key = (row.holders, row.doubted) if row else None
        resolved = by_holders.get(key)
        if resolved is None:
            resolved = by_holders[key] = resolve_input(state, file.name, file.digest)
        size_bytes = row.size_bytes if row else 0
        yield ResolvedInput(file.name, file.digest, size_bytes, resolved.holders, resolved.store_nodes)


class ClusterOverview(Struct, frozen=True):
    """Counters for a status page, all from the indexes."""

    cluster: Cluster
    peers_total: int
    peers_reliable: int
    peers_departed: int
    peers_by_status: dict[str, int]
    work_by_status: dict[str, int]
    work_by_type: dict[str, dict[str, int]]
    live_jobs_by_type: dict[str, int]
    totals: dict[str, Totals]
    champions: dict[str, str]
    artifacts: int
    models: int
    matches: int
    branches: tuple[Branch, ...]
    #: The generation name of each config's champion, such as `g12`.
    champion_names: dict[str, str]
    evaluation_only_configs: tuple[str, ...]
    unchecked_versions: dict[str, list[str]]


def cluster_overview(state: State) -> ClusterOverview:
    """Return the status counters. Runs in O(work types + configs)."""
    by_type: dict[str, dict[str, int]] = {}
    for work_type in state.index.classes:
        for status in (WorkStatus.PENDING, WorkStatus.CLAIMED, WorkStatus.RUNNING):
            if count := state.index.work_by_type_and_status.get((work_type, status)):
                by_type.setdefault(work_type, {})[str(status)] = count
    return ClusterOverview(
        cluster=state.cluster,
        peers_total=len(state.peers),
        peers_reliable=count_reliable_nodes(state),
        peers_departed=len(state.index.departed),
        peers_by_status={str(k): v for k, v in state.index.peers_by_status.items()},
        work_by_status={str(k): v for k, v in state.index.work_by_status.items()},
        work_by_type=by_type,
        live_jobs_by_type=state.index.count_live_jobs_by_type(),
        totals=dict(state.totals),
        champions=dict(state.index.champions),
        artifacts=len(state.artifacts),
        models=len(state.models),
        matches=len(state.matches),
        branches=tuple(state.branches.values()),
        champion_names={key: f"g{state.models[digest].generation}" for key, digest in state.index.champions.items()},
        evaluation_only_configs=tuple(key for key, config in state.configs().items() if config.evaluation_only),
        unchecked_versions={key: found for key in state.configs() if (found := list_unchecked_versions(state, key))},
    )


def pending_work_items(state: State, work_type: str = "", limit: int = 100) -> list[Work]:
    """Return the pending items, highest priority first."""
    queues = [group.queue for kind, _, group in state.index.groups() if work_type in ("", kind)]
    return [state.work[name] for _, _, name in islice(merge(*queues), limit)]


def events_after(state: State, seq: int, limit: int = 1_000) -> list[Event]:
    """Return the events with a sequence number greater than `seq`, oldest first."""
    last = state.cluster.event_seq
    first = max(seq + 1, last - len(state.events) + 1)
    end = min(last + 1, first + limit)
    events = (state.events.get(str(n)) for n in range(first, end))
    return [_convert_to_leader_elected_event(event) for event in events if event is not None]


def newest_events(state: State) -> Iterator[Event]:
    """Yield all retained events, newest first."""
    last = state.cluster.event_seq
    return (_convert_to_leader_elected_event(state.events[str(n)]) for n in range(last, last - len(state.events), -1))


def _convert_to_leader_elected_event(event: Event) -> Event:
    """Present an election as `LeaderElected`. It is stored as an operator action, which all releases can decode."""
    if event.kind != OPERATOR_ACTED or event.detail.get("act") != ELECTED:
        return event
    return replace(event, kind="LeaderElected", detail={"term": event.detail["target"]})


def champion_digest(state: State, config: str) -> str:
    """Return the digest of the config's champion, or an empty string."""
    return state.index.champions.get(config, "")


def champion_history(state: State, *configs: str, limit: int | None = None) -> list[str]:
    """Return the digests of the current and former champions of these configs, newest first."""
    histories = (reversed(state.index.promoted_models.get(config, ())) for config in configs)
    return [digest for _, _, digest in islice(merge(*histories, reverse=True), limit)]


def candidate_digests(state: State, config: str) -> list[str]:
    """Return the digests of the models that await a gating decision, oldest first."""
    return [digest for _, digest in state.index.candidates.get(config, ())]


def is_model_available(state: State, digest: str) -> bool:
    """Return whether a model's file is available, regardless of the model's status."""
    return digest in state.models and digest in state.artifacts and not is_artifact_unavailable(state, digest)


def dump_tables(state: State, table: str = "") -> dict[str, Any]:
    """Return the rows as plain data, by table and key. Raises KeyError for an unknown table."""
    names = [table] if table else list(state.tables)
    return {name: {key: msgspec.to_builtins(row) for key, row in state.tables[name].items()} for name in names}


def count_reliable_nodes(state: State) -> int:
    """Count the nodes that satisfy `is_node_reliable`, without scanning all nodes."""
    disconnected_count = sum(state.peers[name].status is PeerStatus.ALIVE for name in state.index.disconnected)
    return state.index.peers_by_status[PeerStatus.ALIVE] - disconnected_count
