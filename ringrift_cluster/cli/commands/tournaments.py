"""Commands for tournaments of models and baselines."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Annotated

from msgspec import UNSET

from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.ab_test_options import MatchPriority
from ringrift_cluster.cli.commands.conditions import (
    ConditionParams,
    Referee,
    format_conditions,
    parse_condition_params,
    warn_if_project_file_differs,
)
from ringrift_cluster.cli.commands.projects.git_players import upload_git_players
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.config_inference import MODEL, infer_config, list_root_configs
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Config, Limit, OfConfig, Reason
from ringrift_cluster.cli.render.brackets import draw_bracket
from ringrift_cluster.cli.render.format import Quantity, shorten_digest
from ringrift_cluster.cli.render.output import format_start_command_result
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.tournaments import MatchView, NewTournament, Tournament, TournamentStarted

app = Group(help="Run tournaments between models and baselines.")

#: If a tournament has more matches than this, only the open matches are listed.
MAX_LISTED = 66
#: The heading of each part of a bracket.
BRACKET_HEADINGS = {"": "", "upper": "\nUpper bracket", "lower": "\nLower bracket", "final": "\nFinal"}


@app.command("start")
def start_tournament(
    call: CliContext,
    config: Config,
    players: Annotated[
        list[str],
        Argument(
            help="Players, strongest first: champion, a generation such as g12, a digest prefix, or random. "
            "A suffix such as @gumbel-mcts:64 selects the search settings. A code version is git:REF or current, "
            "and options follow a comma, as in current,Hash=64.",
            names="model",
        ),
    ],
    form: Annotated[
        str, Option("--format", help="round-robin, single-elimination, double-elimination or swiss.")
    ] = "round-robin",
    games: Annotated[int, Option(help="Games per match.", min=1)] = 20,
    rounds: Annotated[
        int, Option(help="Rounds of a Swiss tournament. 0 plays enough rounds to determine a winner.", min=0)
    ] = 0,
    tournament_id: Annotated[
        str | None, Option("--id", help="Tournament ID. Repeating an ID does not start another tournament.")
    ] = None,
    description: Annotated[str, Option(help="Description of the tournament.")] = "",
    param: ConditionParams = None,
    referee: Referee = "",
    priority: MatchPriority = None,
) -> None:
    """Start a tournament of 2 to 256 players.

    The tournament keeps the parameters, the book and the referee with which it starts. If the first player is a model
    such as g12, and only one config has all the models, you can omit CONFIG.
    """
    params = parse_condition_params(param)
    if MODEL.fullmatch(config) and config not in (configs := list_root_configs(call.client)):
        players = [config, *players]
        config = infer_config(call.client, configs, players)
    request = NewTournament(
        tournament_id=tournament_id,
        config=config,
        players=tuple(upload_git_players(call, config, players)),
        format=form,
        games=games,
        rounds=rounds,
        description=description,
        params=params,
        referee=referee or UNSET,
        priority=priority,
    )
    tournament = call.client.tournament_start(request)
    call.emit(tournament, _format_tournament_start_message)
    warn_if_project_file_differs(call.client, config, tournament.conditions)


def _format_tournament_start_message(value: TournamentStarted) -> Iterable[Printable]:
    details = f": {value.format} of {len(value.players)} players"
    yield from format_start_command_result(
        value.tournament_id, value.status, details, f"tournament show {value.tournament_id}"
    )


@app.command("show")
def show_tournament(
    call: CliContext,
    tournament_id: Annotated[
        str, Argument(help="The tournament ID. Default: the newest tournament.", ids="tournament")
    ] = "",
) -> None:
    """Show a tournament's standings and matches."""
    call.emit(call.client.tournament(tournament_id), _format_tournament_details)


def _format_tournament_details(value: Tournament) -> Iterable[Printable]:
    def name(player: str) -> str:
        return shorten_digest(value.names.get(player, player))

    result = ""
    if value.winner:
        result = f", {name(value.winner)} won"
    elif value.reason:
        result = f": {value.reason}"
    match_count = sum("" not in (row.a, row.b) for row in value.matches)
    progress = f"{value.matches_done} of {format_count(match_count, 'match', 'matches')} finished"
    yield f"{value.tournament_id} ({value.format}, {value.config}) is {value.status}{result}; {progress}"
    if value.description:
        yield value.description
    yield from format_conditions(value.conditions, value.status)
    yield ""
    has_fault_counts = any(row.crashes is not None for row in value.standings)
    fault_columns = "crashes time_losses" if has_fault_counts else ""
    yield Table.from_objects(
        value.standings,
        f"_=place player points W-D-L games_won elo:+.0f 95%_CI {fault_columns} note",
        {
            "player": lambda row: name(row.player),
            "95%_CI": lambda row: Quantity("" if row.elo_error is None else f"+/-{row.elo_error:.0f}"),
            "W-D-L": lambda row: Quantity(f"{row.won}-{row.drawn}-{row.lost}"),
            "games_won": lambda row: f"{row.game_points:g}/{row.games}",
        },
    )
    if "elimination" in value.format:
        for part, title in BRACKET_HEADINGS.items():
            if lines := draw_bracket(value.matches, part, name):
                yield "\n".join([title, *lines])
    else:
        listed_matches = [
            match_view
            for match_view in value.matches
            if len(value.matches) <= MAX_LISTED or match_view.status == "open"
        ]
        yield ""
        yield Table(
            ["match", "players", "result", "note"],
            (
                [match_view.match, *_format_match_players_and_result(match_view, name), match_view.note]
                for match_view in listed_matches
            ),
        )


def _format_match_players_and_result(match_view: MatchView, name: Callable[[str], str]) -> tuple[str, str]:
    """Return the `players` and `result` cells of a match."""
    if not match_view.b:
        return f"{name(match_view.a or '')} has no opponent", ""
    score = f"{match_view.points_a:g}-{match_view.points_b:g}" if match_view.games else ""
    return (
        f"{name(match_view.a or '')} vs {name(match_view.b)}",
        score if match_view.status == "over" else f"{match_view.status} {score}".strip(),
    )


@app.command("list")
def list_tournaments(
    call: CliContext,
    config: OfConfig = "",
    status: Annotated[str, Option(help="running, completed, cancelled or abandoned.")] = "",
    limit: Limit = 50,
) -> None:
    """List tournaments, newest first."""
    response = call.client.tournaments(PlanFilter(config=config, status=status, limit=limit))
    columns = "tournament=tournament_id config +format players status winner +reason"
    cells = {"winner": lambda row: row.winner_name or row.winner}
    call.emit_list(response, columns, cells, config=config, empty="no tournaments")


@app.command("cancel")
def cancel_tournament(
    call: CliContext,
    tournament_id: Annotated[str, Argument(help="The tournament ID, or a unique prefix.", ids="tournament")],
    reason: Reason = "",
) -> None:
    """Cancel a tournament.

    Games that were already recorded still count toward the ratings.
    """
    call.confirm_write(call.client.tournament_cancel(tournament_id, reason), f"{tournament_id} is cancelled")
