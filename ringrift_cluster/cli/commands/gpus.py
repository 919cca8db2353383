"""Commands to list, drain and undrain GPUs."""

from __future__ import annotations

from typing import Annotated

from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import (
    CliContext,
    Node,
    Reason,
)
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.format import format_duration
from ringrift_cluster.cli.render.output import make_outcome_renderer
from ringrift_cluster.cli.render.table import Cells
from ringrift_cluster.protocol.peers import GpuView

gpus_app = Group(help="List GPUs, or drain and undrain a single GPU.")
Uuid = Annotated[str, Argument(help="The GPU's UUID, as shown by `gpus list`.")]


@gpus_app.command("list")
def list_gpus(
    call: CliContext, node: Annotated[str, Option(help="List only the GPUs of this node.", names="node")] = ""
) -> None:
    """List GPUs (the default subcommand).

    Shows each GPU's memory, the memory used by other processes, its jobs, and any reason why it is not schedulable.
    """
    response = call.client.gpus(node)
    columns = (
        "node=node_id gpu=gpu.uuid name=gpu.name memory=gpu.memory_bytes:bytes "
        "other_use=gpu.foreign_bytes:bytes busy temp jobs note"
    )
    cells: Cells = {
        "busy": lambda row: f"{row.gpu.busy_percent} %",
        "temp": lambda row: f"{row.gpu.temperature_c} C",
        "jobs": lambda row: len(row.jobs),
        "note": _format_gpu_drain_and_fault_note,
    }
    call.emit_list(response, columns, cells, note=f"{response.offered} of {response.total} schedulable")


def _format_gpu_drain_and_fault_note(row: GpuView) -> str:
    duration = f" for {format_duration(row.drained_for_ms)}" if row.drained_for_ms else ""
    drained = f"drained{duration}: {row.drained}" if row.drained else ""
    return "; ".join(part for part in (drained, row.gpu.fault) if part)


@gpus_app.command("drain")
def drain_gpu(
    call: CliContext,
    node: Node,
    gpu: Uuid,
    reason: Reason = "",
    for_s: Annotated[float, Option(help="Drain duration in seconds. Use 0 to drain until `gpus undrain`.", min=0)] = 0,
) -> None:
    """Stop scheduling jobs on one GPU. The node's other GPUs are not affected."""
    result = call.client.drain_gpu(node, gpu, reason=reason, for_s=for_s)
    call.emit(result, make_outcome_renderer(f"{gpu} on {node} will receive no new jobs"))


@gpus_app.command("undrain")
def undrain_gpu(call: CliContext, node: Node, gpu: Uuid) -> None:
    """Resume scheduling jobs on a GPU. This also works for a GPU that its node drained automatically."""
    call.emit(call.client.undrain_gpu(node, gpu), make_outcome_renderer(f"{gpu} on {node} accepts jobs again"))
