"""`ringrift-node status`: whether all is well, what wants attention, and what the cluster does."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.core.command import Option
from ringrift_cluster.cli.core.context import CliCall
from ringrift_cluster.cli.render.branch_rows import beside_parents, called
from ringrift_cluster.cli.render.format import many, pairs, span
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.peers import PeerFilter
from ringrift_cluster.protocol.status import Status
from statemachine.replica import NEVER_MS
from statemachine.schema.peers import Peer

#: how long `status` lets a node become ready; what keeps it from that for longer is an answer
STARTS_S = 5.0
#: of `status --check` while something wants attention
EXIT_ATTENTION = 1
#: silent nodes that `status` names
MAX_SILENT = 5


def status(
    call: CliCall,
    check: Annotated[bool, Option("--check", help="End with exit code 1 while something wants attention.")] = False,
) -> None:
    """Say whether all is well, what wants attention, and what the cluster does, as the asked node sees it."""
    with call.connect(retry_s=STARTS_S) as client:
        value, silent = client.status(), list[Peer]()
        if value.alive_peers < value.total_peers and (check or not call.as_json):
            found = [*client.peers(PeerFilter(status="dead")).peers, *client.peers(PeerFilter(status="suspect")).peers]
            silent = [peer for peer in found if not peer.left]
        call.emit(value, lambda _: status_lines(value, silent))
    if check and worries_of(value, silent):
        raise Exit(EXIT_ATTENTION)


def status_lines(value: Status, silent: Sequence[Peer] = ()) -> Iterable[Printable]:
    """The answer in a sentence, and its details; `silent` are nodes that are expected and not heard."""
    worries = worries_of(value, silent)
    attention = f"{many(len(worries), 'thing wants', 'things want')} attention" if worries else "all is well"
    yield attention if value.leader_id else "the cluster stands still, as far as this node knows"
    queue = value.work_queue.by_status
    yield f"node {value.node_id} ({value.role}) of cluster {value.cluster_id or '?'}, release {value.version}"
    leader = f"{value.leader_id} at {value.leader_address or '?'}" if value.leader_id else "none known"
    yield f"leader {leader}, term {value.term}; voters heard {len(value.voters_heard)} of {len(value.voters)}"
    behind = f", {value.lag} behind" if value.lag else ""
    contact = f"last contact {span(value.contact_age_ms)} ago" if value.contact_age_ms < NEVER_MS else "no contact yet"
    yield f"applied {value.applied}{behind}, {contact}, digest {value.digest[:16]}"
    yield f"peers {value.alive_peers} alive of {value.total_peers}; jobs {pairs(value.jobs) or 'none'}"
    yield f"work {pairs(queue) or 'none'}"
    for sentence in worries:
        yield f"! {sentence}"
    if value.totals:
        yield ""
        yield Table(
            ["config", "games", "positions", "trained", "generations", "promotions", "champion"],
            (
                (
                    *(called(key, value.branches), t.games, t.positions, t.training_jobs),
                    *(t.generations, t.promotions, value.champions.get(key, "-")),
                )
                for key, t in beside_parents(sorted(value.totals.items()), lambda row: row[0], value.branches)
                if key  # Work items without a config are counted under the empty name.
            ),
        )


def worries_of(value: Status, silent: Sequence[Peer]) -> list[str]:
    """What wants attention, a sentence each."""
    return [*_silence(value, silent), *_cluster_problems(value), *_node_problems(value)]


def _silence(value: Status, silent: Sequence[Peer]) -> Iterator[str]:
    for peer in silent[:MAX_SILENT]:
        since = span(value.clock_ms - peer.heard_at_ms)
        yield f"{peer.peer} has been silent for {since}; see `ringrift-node why {peer.peer}`"
    if len(silent) > MAX_SILENT:
        yield f"{len(silent) - MAX_SILENT} more nodes are silent; `ringrift-node nodes` lists them"


def _cluster_problems(value: Status) -> Iterator[str]:
    yield from filter(None, (value.halted, value.read_only, value.exposure, *value.complaints, *value.refused.values()))
    if value.paused:
        yield f"paused: {value.pause_reason or 'no reason given'}"
    if value.stalled is not None:
        yield f"nothing runs: {value.stalled.sentence}"
    for alarm in value.alarms:
        yield alarm.sentence


def _node_problems(value: Status) -> Iterator[str]:
    """What does not work on the asked node."""
    agent, files = value.managers.job_manager, value.managers.sync_planner
    if value.leader_id is None:
        yield "no leader is known here: a majority of the voters must run and hear each other (GET /raft/state on each)"
    elif not value.ready and value.halted is None:
        yield "this node has still to catch up with the log"
    if not agent.healthy:
        yield f"this node runs no jobs: {agent.not_ready or 'its agent has not joined the cluster yet'}"
    if files.last_error:
        yield f"the last look at this node's files failed: {files.last_error}"
    for name, loop in sorted(value.loops.items()):
        if loop.enabled and loop.last_error and not loop.done_by:
            yield f"the last run of {name} failed: {loop.last_error}"
