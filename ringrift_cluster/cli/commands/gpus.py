"""Commands for GPUs: list them, and drain or undrain one."""

from __future__ import annotations

from typing import Annotated

from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import (
    CliCall,
    Node,
    Reason,
)
from ringrift_cluster.cli.render.format import span
from ringrift_cluster.cli.render.output import outcome_line
from ringrift_cluster.cli.render.table import Cells
from ringrift_cluster.protocol.peers import GpuView

gpus_app = Group(help="GPUs, and which are out of placement.")
Uuid = Annotated[str, Argument(help="The GPU's UUID, as `gpus list` shows it.")]


@gpus_app.command("list")
def list_(call: CliCall, node: Annotated[str, Option(help="Only this node's.", names="node")] = "") -> None:
    """List GPUs, as `gpus` alone does. Shows memory, what other programs use of it, jobs, and why one gets none."""
    found = call.client.gpus(node)
    columns = (
        "node=node_id gpu=gpu.uuid name=gpu.name memory=gpu.memory_bytes:bytes "
        "strangers=gpu.foreign_bytes:bytes busy heat jobs note"
    )
    cells: Cells = {
        "busy": lambda row: f"{row.gpu.busy_percent} %",
        "heat": lambda row: f"{row.gpu.temperature_c} C",
        "jobs": lambda row: len(row.jobs),
        "note": _note,
    }
    call.emit_list(found, columns, cells, note=f"{found.offered} offered of {found.total}")


def _note(row: GpuView) -> str:
    left = f" for {span(row.drained_for_ms)}" if row.drained_for_ms else ""
    drained = f"drained{left}: {row.drained}" if row.drained else ""
    return "; ".join(part for part in (drained, row.gpu.fault) if part)


@gpus_app.command("drain")
def drain_gpu(
    call: CliCall,
    node: Node,
    gpu: Uuid,
    reason: Reason = "",
    for_s: Annotated[float, Option(help="Seconds until it gets jobs again; 0: until `gpus undrain`.", min=0)] = 0,
) -> None:
    """Give one GPU no new jobs; the others of its node go on."""
    done = call.client.drain_gpu(node, gpu, reason=reason, for_s=for_s)
    call.emit(done, outcome_line(f"{gpu} of {node} gets no new work"))


@gpus_app.command("undrain")
def undrain_gpu(call: CliCall, node: Node, gpu: Uuid) -> None:
    """Let a GPU get jobs again, also one that its node took out."""
    call.emit(call.client.undrain_gpu(node, gpu), outcome_line(f"{gpu} of {node} takes work again"))
