"""The command that shows what is played next, and why."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated

from ringrift_cluster.cli.core.command import Option
from ringrift_cluster.cli.core.context import NO_CONFIGS, CliCall, note_unknown
from ringrift_cluster.cli.render.branch_rows import Branches, beside_parents, called
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.protocol.schedule import NodeRanking, OfWork, RankedNode, Schedule


def schedule(
    call: CliCall,
    nodes_for: Annotated[
        str, Option(help="Instead, the nodes in the order in which they would get work of this type, such as training.")
    ] = "",
    config: Annotated[str, Option(help="The same for this game config.", names="config")] = "",
) -> None:
    """Show what is played, where, and why."""
    if nodes_for or config:
        call.emit(call.client.node_ranking(OfWork(work_type=nodes_for or "selfplay", config=config)), _ranking_lines)
        note_unknown(call.client, config)
        return
    call.emit(call.client.schedule(), lambda value: _lines(value, call.client.status().branches))


def _ranking_lines(value: NodeRanking) -> Iterable[Printable]:
    if not value.nodes:
        yield "no node could run it"
        return
    cells: Cells = {
        "GPUs": lambda row: " + ".join(row.gpus),
        "now": lambda row: (
            row.obstacle or (f"has room after {row.waits_for} of its jobs" if row.waits_for else "has room")
        ),
        "against_it": lambda row: ", ".join(_against(row)),
    }
    yield Table.of(value.nodes, "node GPUs power free_slots against_it now", cells)


def _against(row: RankedNode) -> Iterator[str]:
    """What puts a node behind others."""
    if row.loaded:
        yield "loaded"
    if row.leaves_gpus:
        yield "for work on GPUs"
    if not row.suits:
        yield "for boards of another size"
    if row.failures:
        yield f"{row.failures} failures"


def _lines(value: Schedule, branches: Branches) -> Iterable[Printable]:
    cells: Cells = {"config": lambda row: called(row.config, branches)}
    configs = beside_parents(value.configs, lambda row: row.config, branches)
    if value.disabled and not value.configs:
        first = value.disabled[0]
        how = f"`ringrift-node settings change config/{first} enabled=true` lets {first} play"
        yield f"none of the {len(value.disabled)} game configs is enabled; {how}"
    elif not value.configs:
        yield NO_CONFIGS
    else:
        yield Table.of(
            configs,
            "config wanted:.1% had:.1% running +weight=weight +elo=elo +curriculum=curriculum +boost=boost "
            "+starved=starvation elo/GPU_h=elo_per_gpu_hour +/-=error",
            cells,
        )
    yield from (f"{row.config} is held back: {row.held_back}" for row in configs if row.held_back)
    if value.kinds:
        yield ""
        yield Table.of(value.kinds, "work=work_type on share=wanted:.1% had:.1%")
    yield ""
    yield Table.of(value.nodes, "node target_jobs jobs")
    if value.speeds:
        yield ""
        yield Table.of(
            value.speeds, "speed_of=work_type config on=device sharing=sharers games/h=games_per_hour jobs", cells
        )
    lately = value.lately
    if lately.jobs:
        yield ""
        yield f"the last {lately.jobs} selfplay jobs:"
        for name in ("boards", "players", "engines", "difficulty", "opponents"):
            yield f"  {name}: {_mix(getattr(lately, name))}"


def _mix(found: Mapping[str, float]) -> str:
    return ", ".join(f"{name} {part:.0%}" for name, part in found.items())
