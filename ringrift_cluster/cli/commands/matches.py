"""Commands for the matches that ratings are computed from."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Annotated

from executors.text.plurals import format_count
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.durations import parse_duration_seconds
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.player_names import fetch_player_names
from ringrift_cluster.cli.core.shared_options import DEFAULT_REASON, Limit, OfConfig, Reason
from ringrift_cluster.cli.render.format import Quantity
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.matches import MatchFilter, NodeResults
from statemachine.schema.matches import Match
from statemachine.tallies import wins_draws_losses

app = Group(help="List rated match results, or void incorrect ones.")

RECHECK_NOTE = "verdicts that used voided games are checked again, and withdrawn if the other games do not support them"


@app.command("list")
def list_matches(
    call: CliContext,
    config: OfConfig = "",
    player: Annotated[
        str,
        Option(help="Filter by player: a generation such as g12, champion, a baseline or a SHA-256 prefix."),
    ] = "",
    limit: Limit = 50,
) -> None:
    """List rated matches, newest first. W-D-L is the number of games that the first player won, drew and lost."""
    page = call.client.matches(MatchFilter(config=config, player=player, limit=limit))
    pairings = [] if call.as_json else [(row.config, row.result.a, row.result.b) for row in page.matches]
    labels = _label_pairings(call.client, pairings)
    match_labels = call.label_work((row.match for row in page.matches), with_configs=False)
    cells: Cells = {
        "match": lambda row: match_labels[row.match],
        "players": lambda row: labels[row.config, row.result.a, row.result.b],
        "W-D-L": _format_score,
    }
    config_column = "+config" if config else "config"
    columns = f"match {config_column} players W-D-L when=at_ms:ago +node=peer +gating_test=gauntlet +voided"
    note = _describe_expiry(page.expired) if page.expired and not page.next else ""
    call.emit_list(page, columns, cells, note, config=config, empty="no matches")


def _describe_expiry(count: int) -> str:
    return f"expired matches of any player and node, which stay in the ratings and cannot be voided: {count:,}"


def _label_pairings(client: Client, pairings: Sequence[tuple[str, str, str]]) -> dict[tuple[str, str, str], str]:
    """Return `A vs B` for each (config, a, b). In one cell, the second player can never appear without the first."""
    names = fetch_player_names(client, ((config, player) for config, *players in pairings for player in players))
    return {(config, a, b): f"{names[config, a]} vs {names[config, b]}" for config, a, b in pairings}


def _format_score(match: Match) -> Quantity:
    score = "-".join(map(str, wins_draws_losses(match.result.tally)))
    return Quantity(f"(void) {score}" if match.voided else score)


@app.command("void")
def void_match_results(
    call: CliContext,
    match: Annotated[str, Argument(help="The match ID, from `matches -o wide`.", names="match")] = "",
    node: Annotated[
        str, Option(help="Void all matches that this node reported, instead of a single match.", excludes="MATCH")
    ] = "",
    since: Annotated[
        str, Option(help="With --node, void only matches newer than this age: 90s, 30m, 12h or 7d.", requires="--node")
    ] = "",
    reason: Reason = DEFAULT_REASON,
) -> None:
    """Exclude a match, or a node's matches, from the ratings.

    The verdicts of the affected A/B tests and gating tests are checked again. Voiding a match again has no effect.
    """
    if not (match or node):
        raise fail("specify either a match ID or --node.", EXIT_USAGE)
    if match:
        response = call.client.void_match(match, reason)
        message = f"match {match} is excluded from the ratings"
    else:
        max_age_s = parse_duration_seconds(since, "--since") if since else 0
        response = call.client.void_node_matches(node, reason, max_age_s=max_age_s)
        message = f"{format_count(response.result, 'match', 'matches')} from {node} excluded from the ratings"
        if not call.as_json and (expired_count := call.client.matches(MatchFilter(limit=1)).expired):
            message += f"; {_describe_expiry(expired_count)}"
    call.confirm_write(response, message)
    if not call.as_json and (match or response.result):
        call.emit(RECHECK_NOTE, lambda note: [note])


@app.command("nodes")
def compare_results_by_node(call: CliContext) -> None:
    """Compare each node's results with those of other nodes."""
    call.emit(call.client.node_results(), lambda value: _format_results_by_node(call.client, value))


def _format_results_by_node(client: Client, value: NodeResults) -> Iterable[Printable]:
    if value.audits:
        yield Table.from_objects(value.audits, "match config node=node_id repeated_by result=verdict")
    if not value.nodes:
        yield "not enough data: no pair of players has played enough games on two different nodes"
        return
    labels = _label_pairings(client, [(row.config, row.a, row.b) for row in value.nodes])
    columns = "node=node_id config players +groups score:.1% elsewhere=others_score:.1% +chance:.2g verdict"
    yield Table.from_objects(value.nodes, columns, {"players": lambda row: labels[row.config, row.a, row.b]})
