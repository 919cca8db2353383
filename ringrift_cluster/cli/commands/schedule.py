"""The `configs schedule` command, which shows how work is divided among game configs and nodes."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.core.unknown_names import NO_CONFIGS, exit_if_config_is_unknown
from ringrift_cluster.cli.render.branch_rows import Branches, format_config_label, group_branches_under_parents
from ringrift_cluster.cli.render.intervals import format_margin_of_error
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.protocol.schedule import NodeRanking, OfWork, RankedNode, Schedule


def show_work_distribution(
    call: CliContext,
    nodes_for: Annotated[
        str, Option(help="Rank the nodes for this work type, such as training, instead of showing the schedule.")
    ] = "",
    config: Annotated[
        str, Option(help="Rank the nodes for this config instead of showing the schedule.", names="config")
    ] = "",
) -> None:
    """Show how work is divided among configs and nodes."""
    if nodes_for or config:
        call.emit(
            call.client.node_ranking(OfWork(work_type=nodes_for or "selfplay", config=config)), _format_node_ranking
        )
        exit_if_config_is_unknown(call.client, config)
        return
    call.emit(call.client.schedule(), lambda value: _format_schedule(value, call.client.status().branches))


def _format_node_ranking(value: NodeRanking) -> Iterable[Printable]:
    if not value.nodes:
        yield "no node can run this work"
        return
    cells: Cells = {
        "GPUs": lambda row: " + ".join(row.gpus),
        "now": lambda row: (
            row.obstacle
            or (f"has capacity once {row.waits_for} of its jobs finish" if row.waits_for else "has capacity")
        ),
        "penalties": lambda row: ", ".join(_list_ranking_penalties(row)),
    }
    yield Table.from_objects(value.nodes, "node GPUs +power free_slots penalties now", cells)


def _list_ranking_penalties(row: RankedNode) -> Iterator[str]:
    """Yield the reasons why a node is ranked below other nodes."""
    if row.loaded:
        yield "high load"
    if row.leaves_gpus:
        yield "preferred for GPU work"
    if not row.suits:
        yield "preferred for another board size"
    if row.failures:
        yield f"failures: {row.failures}"


def _format_schedule(value: Schedule, branches: Branches) -> Iterable[Printable]:
    cells: Cells = {"config": lambda row: format_config_label(row.config, branches)}
    configs = group_branches_under_parents(value.configs, lambda row: row.config, branches)
    if value.disabled and not value.configs:
        first = value.disabled[0]
        if first in branches:
            first = branches[first].parent
        advice = f"to continue {first}, run `ringrift-node resume {first}`"
        yield f"every config is paused or disabled; {advice}"
    elif not value.configs:
        yield NO_CONFIGS
    else:
        yield Table.from_objects(
            configs,
            "config wanted:.1% had:.1% running +weight=weight +elo=elo +curriculum=curriculum +boost=boost "
            "+starved=starvation elo/GPU_h=elo_per_gpu_hour 95%_CI",
            {
                **cells,
                "95%_CI": lambda row: format_margin_of_error(None if row.elo_per_gpu_hour is None else row.error, 1),
            },
        )
    yield from (f"{row.config} is throttled: {row.held_back}" for row in configs if row.held_back)
    if value.kinds:
        yield ""
        yield Table.from_objects(value.kinds, "work=work_type on share=wanted:.1% had:.1%")
    yield ""
    yield Table.from_objects(value.nodes, "node target_jobs jobs")
    if value.speeds:
        yield ""
        yield Table.from_objects(
            value.speeds, "speed_of=work_type config on=device sharing=sharers games/h=games_per_hour:,.0f jobs", cells
        )
    recent = value.lately
    if recent.jobs:
        yield ""
        yield f"recent self-play jobs ({recent.jobs}):"
        for name in ("boards", "players", "engines", "difficulty", "opponents"):
            shares = getattr(recent, name)
            # Most projects have no boards, engines or difficulty levels.
            if set(shares) != {"none"}:
                yield f"  {name}: {_format_shares_as_percentages(shares)}"


def _format_shares_as_percentages(shares: Mapping[str, float]) -> str:
    return ", ".join(f"{name} {share:.0%}" for name, share in shares.items())
