"""Commands to list, drain and retire nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Annotated

from click.exceptions import Exit

from executors.text.plurals import format_count
from executors.text.units import format_readable_duration
from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.durations import parse_duration_seconds
from ringrift_cluster.cli.core.exit_codes import EXIT_INTERRUPTED, EXIT_REFUSED, fail
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.core.shared_options import Limit, Node, Reason
from ringrift_cluster.cli.render.explanations import format_explanation
from ringrift_cluster.cli.render.format import format_age, format_byte_size, get_first_line
from ringrift_cluster.cli.render.job_details import JobLabeler, build_jobs_table, format_headline
from ringrift_cluster.cli.render.machine_time import format_accounts
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.styles import join_styled, mark_verbatim
from ringrift_cluster.cli.render.table import Cells, Fields, Printable
from ringrift_cluster.client.errors import Conflict
from ringrift_cluster.fleet.drain import DrainProgress, watch_drain
from ringrift_cluster.protocol.peers import PeerFilter, PeerView, Readmission
from statemachine.artifacts import last_copies
from statemachine.clock import ClusterClock
from statemachine.cluster.reliability import describe_node_status
from statemachine.query_results import LastCopySummary
from statemachine.schema.peers import Peer

app = Group(help="List, drain, restart and retire nodes and their GPUs.")


@app.command("list")
def list_nodes(call: CliContext, limit: Limit = 1000) -> None:
    """List all nodes."""
    response = call.client.peers(PeerFilter(limit=limit))
    columns = (
        "node=peer status role +heard=heard_at_ms:ago slots=facts.cpu_slots gpus useful "
        "+memory=facts.ram_bytes:bytes +disk_for_jobs:bytes release=facts.release +address note"
    )
    cells: Cells = {
        "status": describe_node_status,
        "gpus": lambda row: len(row.facts.gpus),
        "useful": lambda row: f"{shares.programs:.0f} %" if (shares := response.machine_time.get(row.peer)) else None,
        "disk_for_jobs": _get_disk_bytes_for_jobs,
        "note": _format_node_conditions,
    }
    call.emit_list(response, columns, cells, note=f"{response.alive} alive of {response.total}")


@app.command("show")
def show_node(call: CliContext, node_id: Node) -> None:
    """Show one node, and why it does or does not receive jobs."""
    view = call.client.peer(node_id)
    call.emit(
        view,
        lambda _: call.name_work_in(_format_node_details(view, fetch_clock(call.client), call.label_work)),
    )


def _format_node_details(view: PeerView, clock: ClusterClock, label_jobs: JobLabeler) -> Iterable[Printable]:
    node, facts = view.peer, view.peer.facts
    yield format_headline(node.peer, describe_node_status(node), f", last heard {format_age(node.heard_at_ms, clock)}")
    activity, *reasons = format_explanation(view.why) if view.why else [""]
    disk_bytes = _get_disk_bytes_for_jobs(node)
    disk_use = f"{node.disk_percent}% used, " if node.disk_percent else ""
    free_memory = f", {format_byte_size(node.load.ram_free_bytes)} free" if node.load else ""
    gpu_counts = Counter(f"{gpu.name} ({format_byte_size(gpu.memory_bytes)})" for gpu in facts.gpus)
    yield Fields(
        {
            "Conditions": _format_node_conditions(node),
            "Activity": activity,
            "Other reasons": "; ".join(reason.strip() for reason in reasons),
            "Time": format_accounts(view.machine_time),
            "Role": node.role,
            "Address": node.address,
            "Release": facts.release,
            "CPU": format_count(facts.cpu_slots, "slot")
            + (f", {node.load.cpu_busy_percent}% busy" if node.load else ""),
            "GPUs": [f"{count} x {model}" for model, count in gpu_counts.items()] or "none",
            "Memory": format_byte_size(facts.ram_bytes) + free_memory,
            "Disk": None if disk_bytes is None else f"{disk_use}{format_byte_size(disk_bytes)} available for jobs",
            "Labels": facts.labels,
            "Joined": format_age(node.joined_at_ms, clock),
            "+Host name": facts.hostname,
            "+Platform": facts.platform,
            "+GPU driver": facts.gpu_driver,
            "+CUDA": facts.cuda,
            "+Feature level": facts.feature_level,
        }
    )
    if view.jobs:
        yield ""
        yield build_jobs_table(view.jobs, clock, label_jobs, view.unreachable_jobs)


def _get_disk_bytes_for_jobs(node: Peer) -> int | None:
    """Return the free space beyond the node's reserve, or None if the node does not report its disk usage."""
    return node.facts.disk_free_bytes if node.facts.disk_bytes else None


def _format_node_conditions(row: Peer) -> str:
    drained = f"draining: {row.drain_reason}".rstrip(": ") if row.draining else ""
    quarantined = f"quarantined: {row.held_reason}" if row.held_until_ms else ""
    left = f"left: {row.left}" if row.left else ""
    failures = format_count(row.failures, "failure") if row.failures else ""
    not_ready = "" if row.left else row.facts.not_ready
    conditions = ("ephemeral" if row.ephemeral else "", left, drained, quarantined, not_ready, failures)
    parts: list[str] = []
    for condition in filter(None, conditions):
        line = get_first_line(condition)
        parts += ["; ", mark_verbatim(line) if condition == drained else line]
    return join_styled(*parts[1:])


def drain_node(
    call: CliContext,
    node_id: Node,
    reason: Reason = "",
    deadline: Annotated[
        str,
        Option(
            help="Stop jobs that are still running after this time, such as 90s, 10m or 2h. Default: let them finish."
        ),
    ] = "0",
    stop_jobs: Annotated[
        bool, Option("--stop-jobs", help="Stop the node's jobs immediately.", excludes="--deadline")
    ] = False,
    monitor: Annotated[
        bool, Option("--monitor", help="Wait until the node's jobs have finished and its files are copied.")
    ] = False,
) -> None:
    """Stop scheduling jobs on a node. Files that are stored only on this node are copied to other nodes.

    With --monitor, exit code 0 means that the node has no jobs and no files without a copy elsewhere. Exit code 1 means
    that the node was undrained, its jobs did not stop, or its files cannot be copied.
    """
    # A deadline of 0 means no deadline, so --stop-jobs uses 1 ms.
    deadline_s = 0.001 if stop_jobs else parse_duration_seconds(deadline)
    result = call.client.drain(node_id, reason=reason, deadline_s=deadline_s)
    message = f"{node_id} will receive no new jobs"
    if stop_jobs:
        message += " and its jobs are being stopped"
    elif deadline_s:
        message += f"; its remaining jobs are stopped in {format_readable_duration(deadline_s * 1000)}"
    if not monitor:
        call.confirm_write(result, message)
        return
    if deadline_s and not stop_jobs and not call.as_json:
        call.confirm_write(result, message)
    progress = DrainProgress(node_id, (), 0)
    try:
        for progress in watch_drain(call.client, node_id, deadline_s):
            call.emit(progress, _format_drain_progress)
    except KeyboardInterrupt:
        undo = f"run `ringrift-node nodes undrain {node_id}` to resume scheduling"
        raise fail(f"{node_id} is still draining; {undo}.", EXIT_INTERRUPTED) from None
    if progress.problem:
        raise Exit(EXIT_REFUSED)


def _format_drain_progress(value: DrainProgress) -> Iterator[str]:
    yield from (f"{job} ended" for job in value.ended)
    if value.last_copies.count:
        limit = last_copies.MAX_LISTED if value.problem else 3
        yield f"{value.node} has the last copy of {last_copies.describe_last_copies(value.last_copies, limit)}"
    if value.problem:
        yield f"! {value.problem}"
    elif value.running:
        yield f"{format_count(value.running, 'job')} still on {value.node}"
    elif not value.last_copies.count:
        yield f"{value.node} is empty"


def undrain_node(call: CliContext, node_id: Node) -> None:
    """Resume scheduling jobs on a node."""
    call.confirm_write(call.client.undrain(node_id), f"{node_id} accepts jobs again")


def readmit_node(call: CliContext, request: Readmission) -> None:
    """Let a node play again after its games deviated.

    Repair the node first. Its excluded games stay out of training, and its new games are compared like any others.
    """
    outcome = call.client.send(request)
    message = f"{request.node_id} runs the jobs of {', '.join(outcome.result['configs'])} again"
    if request.trust:
        message += f"; {format_count(outcome.result['restored_games'], 'game')} returned to training"
    call.confirm_write(outcome, message)


def retire_node(
    call: CliContext,
    node_id: Node,
    reason: Reason = "",
    force: Annotated[bool, Option("--force", help="Retire the node even if it has the last copy of a file.")] = False,
) -> None:
    """Permanently remove a node and its token. The node must be drained or dead, and its process must have exited.

    The command fails if the node has the last copy of a file, unless the node is dead or --force is given.
    """
    view = call.client.peer(node_id)
    copies = view.last_copies or LastCopySummary()
    try:
        result = call.client.remove_peer(node_id, reason, force=force)
    except Conflict as error:
        if not view.peer.draining or (copies.count and not force):
            raise
        hint = f"if its process has exited, try again when `ringrift-node nodes` shows {node_id} as suspect"
        raise fail(f"{error}; {hint}", EXIT_REFUSED) from error
    call.confirm_write(result, f"{node_id} was removed from the cluster")
    if copies.count:
        files = last_copies.describe_last_copies(copies, last_copies.MAX_LISTED)
        print_text(f"! {node_id} had the last copy of {files}; keep its data directory to recover them", err=True)
