"""Describes the problems that `status` reports and `status --check` counts."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from executors.text.plurals import format_count
from ringrift_cluster.cli.render.format import format_duration
from ringrift_cluster.protocol.status import Status
from statemachine.schema.peers import Peer

#: Maximum number of unreachable nodes that are listed by name.
MAX_LISTED_UNREACHABLE = 5


def list_node_problems(value: Status, unreachable_nodes: Sequence[Peer]) -> list[str]:
    """Return the problems of the quorum and the nodes. `unreachable_nodes` excludes nodes that may be absent."""
    other_nodes = [
        peer for peer in unreachable_nodes if peer.peer in value.voters_heard or peer.peer not in value.voters
    ]
    return [
        *_list_quorum_problems(value),
        *_describe_unreachable_nodes(value, other_nodes),
        *_list_problems_of_queried_node(value),
    ]


def _list_quorum_problems(value: Status) -> Iterator[str]:
    """Yield the problems of the voters. They are known seconds before a voter's node is marked as suspect."""
    if value.leader_id is None:
        yield (
            "this node knows of no leader: a majority of the voters must be running and able to reach each other; "
            "see `ringrift-node cluster voters list`, and use `status --check` in scripts"
        )
    if missing := sorted(set(value.voters) - set(value.voters_heard)):
        spare = len(value.voters_heard) - (len(value.voters) // 2 + 1)
        if spare < 0:
            margin = "the others are not a majority"
        elif spare == 0:
            margin = "one more failure stops the cluster"
        else:
            margin = f"the quorum can tolerate {format_count(spare, 'more failure')}"
        subject = f"voter {missing[0]} is" if len(missing) == 1 else f"voters {', '.join(missing)} are"
        yield f"{subject} unreachable; {margin}"


def _describe_unreachable_nodes(value: Status, unreachable_nodes: Sequence[Peer]) -> Iterator[str]:
    for peer in unreachable_nodes[:MAX_LISTED_UNREACHABLE]:
        since = format_duration(value.clock_ms - peer.heard_at_ms)
        yield f"{peer.peer} has been unreachable for {since}; see `ringrift-node why {peer.peer}`"
    if len(unreachable_nodes) > MAX_LISTED_UNREACHABLE:
        omitted_count = len(unreachable_nodes) - MAX_LISTED_UNREACHABLE
        yield f"{format_count(omitted_count, 'more node')} unreachable; see `ringrift-node nodes`"


def list_work_problems(value: Status) -> Iterator[str]:
    """Yield the pause or the reason that no job runs, and the alerts."""
    if value.paused:
        yield f"the cluster is paused: {value.pause_reason or 'no reason given'}; run `ringrift-node resume`"
    elif value.stalled is not None:
        yield f"no jobs are running: {value.stalled.sentence.splitlines()[0]}"
    for alert in value.alarms:
        yield alert.sentence


def _list_problems_of_queried_node(value: Status) -> Iterator[str]:
    """Yield the problems of the node that responded."""
    complaints = [text for text in value.complaints if not any(text in alert.sentence for alert in value.alarms)]
    yield from filter(None, (value.halted, value.read_only, value.exposure, *complaints, *value.refused.values()))
    agent, files = value.managers.job_manager, value.managers.sync_planner
    if value.leader_id is not None and not value.ready and value.halted is None:
        yield "this node has not caught up with the Raft log yet"
    if not agent.healthy:
        yield f"this node cannot run jobs: {agent.not_ready or 'its agent has not joined the cluster yet'}"
    if files.last_error:
        yield f"node {value.node_id} could not store or copy a file: {files.last_error}"
    for name, loop in sorted(value.loops.items()):
        if loop.enabled and loop.last_error and not loop.done_by:
            yield f"the last run of {name} failed: {loop.last_error}"
