"""Commands to list, drain and retire nodes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from typing import Annotated

import msgspec
from click.exceptions import Exit

from ringrift_cluster.cli.commands.gpus import gpus_app
from ringrift_cluster.cli.commands.why import lines_of
from ringrift_cluster.cli.core.command import Group, Option
from ringrift_cluster.cli.core.context import (
    EXIT_INTERRUPTED,
    EXIT_REFUSED,
    CliCall,
    Limit,
    Node,
    Reason,
    fail,
)
from ringrift_cluster.cli.core.durations import seconds
from ringrift_cluster.cli.render.format import many
from ringrift_cluster.cli.render.output import outcome_line, print_text
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.client import Client, Unavailable, Unreachable
from ringrift_cluster.client.errors import Conflict
from ringrift_cluster.protocol.peers import PeerFilter, PeerView
from statemachine.artifacts import last_copies
from statemachine.artifacts.last_copies import LastCopies
from statemachine.schema.peers import Peer

#: how often the jobs of a draining node are checked
LOOK_S = 1.0
#: jobs that still run so long after the deadline ignore it
OVERDUE_S = 300.0
#: monitoring gives up when no last copy was saved for this long
STALLED_S = last_copies.COPY_MS / 1000


app = Group(help="The nodes of the cluster.")


@app.command("list")
def listing(call: CliCall, limit: Limit = 1000) -> None:
    """List all nodes."""
    found = call.client.peers(PeerFilter(limit=limit))
    columns = (
        "node=peer status role heard=heard_at_ms:ago slots=facts.cpu_slots gpus memory=facts.ram_bytes:bytes "
        "free_disk:bytes release=facts.release address note"
    )
    cells: Cells = {
        "gpus": lambda row: len(row.facts.gpus),
        # Above the space that its node keeps free; some say nothing of their disk.
        "free_disk": lambda row: row.facts.disk_free_bytes if row.facts.disk_bytes else None,
        "note": _peer_note,
    }
    call.emit_list(found, columns, cells, note=f"{found.alive} alive of {found.total}")


@app.command("show")
def show(call: CliCall, node_id: Node) -> None:
    """Show one node, and why it does or does not receive jobs."""
    call.emit(call.client.peer(node_id), _node_lines)


def _node_lines(view: PeerView) -> Iterable[Printable]:
    columns = "node=peer status role slots=facts.cpu_slots gpus release=facts.release address note"
    yield Table.of([view.peer], columns, {"gpus": lambda row: len(row.facts.gpus), "note": _peer_note})
    if view.why is not None:
        yield from lines_of(view.why)


def _peer_note(row: Peer) -> str:
    drained = f"draining: {row.drain_reason}".rstrip(": ") if row.draining else ""
    held = f"held back: {row.held_reason}" if row.held_until_ms else ""
    left = f"left: {row.left}" if row.left else ""
    blamed = many(row.failures, "failure") if row.failures else ""
    return "; ".join(part for part in (left, drained, held, row.facts.not_ready, blamed) if part)


class DrainProgress(msgspec.Struct, frozen=True):
    """The jobs of a draining node that ended since the last check, how many still run, and its last copies."""

    node: str
    ended: tuple[str, ...]
    running: int
    problem: str = ""
    last_copies: LastCopies = LastCopies()


def drain(
    call: CliCall,
    node_id: Node,
    reason: Reason = "",
    deadline: Annotated[
        str, Option(help="Stop the jobs that still run after this: 90s, 10m, 2h. Left out: let them finish.")
    ] = "0",
    stop_jobs: Annotated[bool, Option("--stop-jobs", help="Stop its jobs now.")] = False,
    monitor: Annotated[bool, Option("--monitor", help="Wait until its jobs end and its files are copied.")] = False,
) -> None:
    """Give a node no new jobs. Files of which it has the last copy are copied to other nodes.

    With --monitor, exit code 0 means that no job and no last copy is left; 1, that the node was undrained, its jobs do
    not end, or its files cannot be copied.
    """
    # A deadline of 0 is none.
    deadline_s = 0.001 if stop_jobs else seconds(deadline)
    done = call.client.drain(node_id, reason=reason, deadline_s=deadline_s)
    if not monitor:
        call.emit(done, outcome_line(f"{node_id} gets no new work{' and its jobs are stopped' * stop_jobs}"))
        return
    last = DrainProgress(node_id, (), 0)
    try:
        for last in watch_drain(call.client, node_id, deadline_s):
            call.emit(last, _progress_lines)
    except KeyboardInterrupt:
        undo = f"`ringrift-node undrain {node_id}` lets it take work again"
        raise fail(f"{node_id} still gets no new work; {undo}.", EXIT_INTERRUPTED) from None
    if last.problem:
        raise Exit(EXIT_REFUSED)


def watch_drain(
    client: Client,
    node: str,
    deadline_s: float,
    monotonic_s: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> Iterator[DrainProgress]:
    """Yields the progress after each change; the last one has a problem, or neither jobs nor last copies left."""
    began, known = monotonic_s(), None
    known_copies, changed_s = 0, began
    while True:
        try:
            seen = client.peer(node)
        except (Unavailable, Unreachable):
            sleep(LOOK_S)  # there is no leader for a moment; the drain continues without this command
            continue
        live, problem = {job.job for job in seen.jobs}, ""
        copies = seen.last_copies or LastCopies()
        changed, known_copies = copies.count != known_copies, copies.count
        if changed or live:
            changed_s = monotonic_s()
        busy = bool(live or copies.count)
        if busy and not seen.peer.draining:
            problem = f"{node} was put back into placement"
        elif live and deadline_s and monotonic_s() - began > deadline_s + OVERDUE_S:
            problem = f"{many(len(live), 'job')} of {node} still running long after the deadline"
        elif not live and copies.obstacle:
            problem = f"the files cannot be copied: {copies.obstacle}"
        elif copies.count and monotonic_s() - changed_s > STALLED_S:
            problem = f"no file was copied for {STALLED_S / 60:.0f} min; see `ringrift-node artifacts status`"
        ended = () if known is None else tuple(sorted(known - live))
        if known is None or ended or changed or problem or not busy:
            yield DrainProgress(node, ended, len(live), problem, copies)
        if problem or not busy:
            return
        known = live
        sleep(LOOK_S)


def _progress_lines(value: DrainProgress) -> Iterator[str]:
    yield from (f"{job} ended" for job in value.ended)
    if value.last_copies.count:
        most = last_copies.MAX_LISTED if value.problem else 3
        yield f"{value.node} has the last copy of {last_copies.describe(value.last_copies, most)}"
    if value.problem:
        yield f"! {value.problem}"
    elif value.running:
        yield f"{many(value.running, 'job')} still on {value.node}"
    elif not value.last_copies.count:
        yield f"{value.node} is empty"


def undrain(call: CliCall, node_id: Node) -> None:
    """Let a node get jobs again."""
    call.emit(call.client.undrain(node_id), outcome_line(f"{node_id} takes work again"))


def retire(
    call: CliCall,
    node_id: Node,
    reason: Reason = "",
    force: Annotated[bool, Option("--force", help="Retire it even if it has the last copy of a file.")] = False,
) -> None:
    """Remove a node and its token from the cluster. It must be drained or dead, and its process must have ended.

    A node that has the last copy of a file is refused, unless it is dead or --force is given.
    """
    view = call.client.peer(node_id)
    copies = view.last_copies or LastCopies()
    try:
        # Releases before 0.4.0 report no last copies, have no guard, and reject `force`.
        done = call.client.remove_peer(node_id, reason, force=force and view.last_copies is not None)
    except Conflict as error:
        if not view.peer.draining or (copies.count and not force):
            raise
        hint = f"if its process has ended, ask again when `ringrift-node nodes` shows {node_id} as suspect"
        raise fail(f"{error}; {hint}", EXIT_REFUSED) from error
    call.emit(done, outcome_line(f"{node_id} is no node of the cluster any more"))
    if copies.count:
        files = last_copies.describe(copies, last_copies.MAX_LISTED)
        print_text(f"! {node_id} had the last copy of {files}; keep its data directory to recover them", err=True)


gpus_app.alone("list")
