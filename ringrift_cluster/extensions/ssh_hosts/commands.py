"""The `tournament ssh` commands, which run tournaments on hosts that have only an SSH server."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from executors.text.plurals import format_count
from executors.text.units import format_readable_duration
from ringrift_cluster.cli.core.argument_values import parse_name_value_pairs
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Limit, Params, Reason
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.ssh_tournaments import (
    SshTournament,
    SshTournamentCancelled,
    SshTournamentQuery,
    SshTournamentRun,
    SshTournamentStarted,
)
from ringrift_cluster.protocol.unit_fields import add_units_to_unusual_numbers
from statemachine.quantities import TIME_LIMIT_IN_SECONDS

app = Group(help="Run tournaments on hosts that have only an SSH server.")


@app.command("start")
def start_ssh_tournament(
    call: CliContext,
    run_id: Annotated[str, Argument(help="The tournament ID. Repeating the same tournament has no effect.")],
    board: Annotated[str, Option(help="The board, such as square8.")],
    tiers: Annotated[str, Option(help="Participants: a range of tiers such as D1-D6, or comma-separated names.")],
    num_players: Annotated[int, Option(help="Number of players per game.", min=2, max=8)] = 2,
    hosts: Annotated[str, Option(help="Comma-separated SSH hosts. Default: all hosts.")] = "",
    games_per_matchup: Annotated[int, Option(help="Games per pair of participants.", min=1)] = 50,
    games_per_shard: Annotated[int, Option(help="Games per work item. 0 creates one item per pair.", min=0)] = 0,
    seed: Annotated[int, Option(help="Random seed of the first work item. Each item gets its own seed.", min=0)] = 1,
    job_timeout_sec: Annotated[
        float, Option(help="Time limit for each attempt, in seconds.", quantity=TIME_LIMIT_IN_SECONDS)
    ] = 21_600.0,
    retries: Annotated[int, Option(help="Number of retries after a failed attempt.", min=0, max=99)] = 3,
    template: Annotated[str, Option(help="Job template that plays the games on a host.")] = "tournament",
    param: Params = None,
    dry_run: Annotated[bool, Option("--dry-run", help="Show the work items without queuing them.")] = False,
) -> None:
    """Start a round-robin tournament on SSH hosts."""
    request = SshTournamentRun(
        run_id=run_id,
        board=board,
        num_players=num_players,
        tiers=tiers,
        hosts=tuple(name.strip() for name in hosts.split(",") if name.strip()),
        games_per_matchup=games_per_matchup,
        games_per_shard=games_per_shard,
        seed=seed,
        job_timeout_sec=job_timeout_sec,
        retries=retries,
        template=template,
        params={**parse_name_value_pairs(param, "--param")},
        dry_run=dry_run,
    )
    result = call.client.ssh_tournament_run(add_units_to_unusual_numbers(request, SshTournamentRun))
    call.emit(result, lambda _: _format_tournament_start_message(result, job_timeout_sec))


def _format_tournament_start_message(value: SshTournamentStarted, timeout_s: float) -> Iterable[Printable]:
    games = sum(item.games for item in value.items)
    items = format_count(len(value.items), "item")
    yield (
        f"{value.run_id} {value.status}: {format_count(value.matchups, 'pair')}, "
        f"{format_count(games, 'game')} in {items}"
    )
    yield f"hosts: {', '.join(value.hosts)}"
    yield f"time limit of each attempt: {format_readable_duration(timeout_s * 1000)}"
    if value.status == "planned":
        yield Table.from_objects(value.items, "item=work_id a b games")


@app.command("show")
def show_ssh_tournament(
    call: CliContext,
    run_id: Annotated[str, Argument(help="The tournament ID. If omitted, all are listed.", ids="ssh-tournament")] = "",
) -> None:
    """Show a tournament's standings and work items."""
    if run_id:
        call.emit(call.client.ssh_tournament_status(run_id), _format_tournament_details)
    else:
        list_ssh_tournaments(call)


@app.command("list")
def list_ssh_tournaments(call: CliContext, limit: Limit = 100) -> None:
    """List SSH tournaments, newest first."""
    runs = call.client.ssh_tournaments(SshTournamentQuery(limit=limit))
    call.emit_list(runs, "run=run_id status items_done items_total")


def _format_tournament_details(value: SshTournament) -> Iterable[Printable]:
    yield (
        f"{value.run_id} is {value.status}: {value.items_done} of {value.items_total} items, "
        f"{value.games_done} of {value.games_total} games"
    )
    yield Table.from_objects(value.standings, "participant points won=wins drawn=draws lost=losses games")
    yield Table.from_objects(
        value.items, "item=work_id pair status host tries=attempts reason", {"pair": lambda row: f"{row.a} {row.b}"}
    )


@app.command("cancel")
def cancel_ssh_tournament(
    call: CliContext,
    run_id: Annotated[str, Argument(help="The tournament ID, or a unique prefix.", ids="ssh-tournament")],
    reason: Reason = "",
) -> None:
    """Cancel an SSH tournament.

    Running games are stopped. Recorded results are kept.
    """
    call.emit(call.client.ssh_tournament_cancel(run_id, reason), _format_cancellation_message)


def _format_cancellation_message(value: SshTournamentCancelled) -> Iterable[Printable]:
    summary = f"{format_count(value.cancelled, 'item')} cancelled, {value.stopping} still stopping on a host"
    yield f"{value.run_id} is {value.status}: {summary}"
