"""Commands for tournaments of models and baselines."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Annotated

from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import CliCall, Config, Limit, OfConfig, Reason
from ringrift_cluster.cli.render.brackets import draw
from ringrift_cluster.cli.render.format import short
from ringrift_cluster.cli.render.output import outcome_line, start_lines
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.tournaments import MatchView, NewTournament, Tournament, TournamentStarted

app = Group(help="Tournaments of models and baselines.")

#: matches that are listed one by one; of more only the open ones are
MAX_LISTED = 66
#: what is above each part of a bracket
PARTS = {"": "", "upper": "\nUpper bracket", "lower": "\nLower bracket", "final": "\nFinal"}


@app.command("start")
def start(
    call: CliCall,
    config: Config,
    players: Annotated[
        list[str],
        Argument(
            help="Best first: champion, g12, the first digits of a sha256, random; @gumbel-mcts:64 says how.",
            names="model",
        ),
    ],
    form: Annotated[
        str, Option("--format", help="round-robin, single-elimination, double-elimination or swiss.")
    ] = "round-robin",
    games: Annotated[int, Option(help="Games of one match.", min=1)] = 20,
    rounds: Annotated[int, Option(help="Rounds of a Swiss tournament; 0: as many as tell one winner.", min=0)] = 0,
    tournament_id: Annotated[str | None, Option("--id", help="The id. The same id again starts nothing.")] = None,
    description: Annotated[str, Option(help="What it is for.")] = "",
) -> None:
    """Have 2 to 256 players of a config play each other."""
    new = NewTournament(
        tournament_id=tournament_id,
        config=config,
        players=tuple(players),
        format=form,
        games=games,
        rounds=rounds,
        description=description,
    )
    call.emit(call.client.tournament_start(new), _started_lines)


def _started_lines(value: TournamentStarted) -> Iterable[Printable]:
    details = f": {value.format} of {len(value.players)} players"
    yield from start_lines(value.tournament_id, value.status, details, f"tournament show {value.tournament_id}")


@app.command("show")
def show(
    call: CliCall,
    tournament_id: Annotated[
        str, Argument(help="The tournament; the newest one when left out.", ids="tournament")
    ] = "",
) -> None:
    """Show the standings, and the bracket or the matches."""
    call.emit(call.client.tournament(tournament_id), _tournament_lines)


def _tournament_lines(value: Tournament) -> Iterable[Printable]:
    def name(player: str) -> str:
        return short(value.names.get(player, player))

    result = f", {name(value.winner)} won" if value.winner else f": {value.reason}" if value.reason else ""
    done = f"{value.matches_done} of {sum('' not in (one.a, one.b) for one in value.matches)} matches are over"
    yield f"{value.tournament_id} ({value.format}, {value.config}) is {value.status}{result}; {done}"
    if value.description:
        yield value.description
    yield ""
    yield Table.of(
        value.standings,
        "_=place player points won-drawn-lost games_won elo:+.0f +/-=elo_error:.0f note",
        {
            "player": lambda row: name(row.player),
            "won-drawn-lost": lambda row: f"{row.won}-{row.drawn}-{row.lost}",
            "games_won": lambda row: f"{row.game_points:g}/{row.games}",
        },
    )
    for part, title in PARTS.items() if "elimination" in value.format else ():
        if lines := draw(value.matches, part, name):
            yield "\n".join([title, *lines])
    if "elimination" not in value.format:
        shown = [one for one in value.matches if len(value.matches) <= MAX_LISTED or one.status == "open"]
        yield ""
        yield Table(
            ["match", "players", "result", "note"], ([one.match, *_match(one, name), one.note] for one in shown)
        )


def _match(one: MatchView, name: Callable[[str], str]) -> tuple[str, str]:
    """Who plays, and the result."""
    if not one.b:
        return f"{name(one.a or '')} has no opponent", ""
    score = f"{one.points_a:g}-{one.points_b:g}" if one.games else ""
    return f"{name(one.a or '')} - {name(one.b)}", score if one.status == "over" else f"{one.status} {score}".strip()


@app.command("list")
def listing(
    call: CliCall,
    config: OfConfig = "",
    status: Annotated[str, Option(help="running, completed, cancelled or abandoned.")] = "",
    limit: Limit = 50,
) -> None:
    """List tournaments, newest first."""
    found = call.client.tournaments(PlanFilter(config=config, status=status, limit=limit))
    columns = "tournament=tournament_id config format players status winner reason"
    call.emit_list(found, columns, config=config)


@app.command("cancel")
def cancel(
    call: CliCall,
    tournament_id: Annotated[str, Argument(help="The tournament ID, or a unique prefix.", ids="tournament")],
    reason: Reason = "",
) -> None:
    """End a tournament. Games that were counted stay in the ratings."""
    call.emit(call.client.tournament_cancel(tournament_id, reason), outcome_line(f"{tournament_id} is cancelled"))
