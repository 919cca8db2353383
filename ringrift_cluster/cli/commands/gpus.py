"""Commands to list, drain and undrain GPUs."""

from __future__ import annotations

from typing import Annotated

from msgspec.structs import replace

from executors.text.plurals import format_count
from executors.text.units import format_readable_duration
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.id_prefixes import expand_shortened_id
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.render.format import Abbreviated, Quantity, format_duration
from ringrift_cluster.cli.render.styles import Style, style_text
from ringrift_cluster.cli.render.table import Cells
from ringrift_cluster.protocol.peers import DrainedGpu, GpuView, UndrainedGpu
from statemachine.schema.peers import PeerStatus

gpus_app = Group(help="List GPUs, or drain and undrain a single GPU.")


@gpus_app.command("list")
def list_gpus(
    call: CliContext, node: Annotated[str, Option(help="List only the GPUs of this node.", names="node")] = ""
) -> None:
    """List GPUs (the default subcommand).

    Shows each GPU's load, and its jobs or the reason why it is not schedulable. `-o wide` adds its temperature and the
    memory used by other processes.
    """
    response = call.client.gpus(node)
    columns = (
        "node=node_id gpu=gpu.uuid name memory=gpu.memory_bytes:bytes +other_use=gpu.foreign_bytes:bytes busy +temp "
        "+jobs status"
    )
    cells: Cells = {
        "name": lambda row: Abbreviated(row.gpu.name, row.gpu.name.removeprefix("NVIDIA ").removeprefix("GeForce ")),
        "busy": lambda row: Quantity(f"{row.gpu.busy_percent}%"),
        "temp": lambda row: Quantity(f"{row.gpu.temperature_c} C"),
        "jobs": lambda row: len(row.jobs),
        "status": _describe_gpu_status,
    }
    summary = f"{response.offered} of {response.total} schedulable" if response.total else ""
    call.emit_list(response, columns, cells, note=summary, empty="no GPUs found")


def _describe_gpu_status(row: GpuView) -> str:
    duration = f" for {format_duration(row.drained_for_ms)}" if row.drained_for_ms else ""
    drained = f"drained{duration}: {row.drained}" if row.drained else ""
    absent = "" if row.node_status == PeerStatus.ALIVE else f"node {row.node_status}"
    if problems := "; ".join(filter(None, (drained, row.gpu.fault, absent))):
        return style_text(problems, Style.BAD if row.gpu.fault else Style.WARNING)
    return style_text(format_count(len(row.jobs), "job"), Style.ACTIVE) if row.jobs else "idle"


def _expand_gpu_uuid(call: CliContext, node: str, uuid: str) -> str:
    """Accept a UUID in the shortened form that `nodes gpus list` prints."""
    return expand_shortened_id(uuid, lambda: [(row.gpu.uuid for row in call.client.gpus(node).gpus)])


@gpus_app.command("drain")
def drain_gpu(call: CliContext, request: DrainedGpu) -> None:
    """Stop scheduling jobs on one GPU. The node's other GPUs are not affected."""
    gpu = _expand_gpu_uuid(call, request.node_id, request.gpu)
    period = f" for {format_readable_duration(request.for_seconds * 1000)}" if request.for_seconds else ""
    call.send(replace(request, gpu=gpu), f"{gpu} on {request.node_id} will receive no new jobs{period}")


@gpus_app.command("undrain")
def undrain_gpu(call: CliContext, request: UndrainedGpu) -> None:
    """Resume scheduling jobs on a GPU. This also works for a GPU that its node drained automatically."""
    gpu = _expand_gpu_uuid(call, request.node_id, request.gpu)
    call.send(replace(request, gpu=gpu), f"{gpu} on {request.node_id} accepts jobs again")
