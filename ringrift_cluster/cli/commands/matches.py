"""Commands for counted matches."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import DEFAULT_REASON, EXIT_USAGE, CliCall, Limit, OfConfig, Reason, fail
from ringrift_cluster.cli.core.durations import seconds
from ringrift_cluster.cli.render.format import many
from ringrift_cluster.cli.render.output import outcome_line
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.matches import MatchFilter, NodeResults
from statemachine.tallies import score_of

app = Group(help="Counted matches.")


@app.command("list")
def matches(
    call: CliCall,
    config: OfConfig = "",
    player: Annotated[str, Option(help="A baseline, the first digits of a sha256, or with --config also g12.")] = "",
    limit: Limit = 50,
) -> None:
    """List matches, newest first: what ratings rest on."""
    found = call.client.matches(MatchFilter(config=config, player=player, limit=limit))
    columns = "match config when=at_ms:ago a=result.a b=result.b won-drawn-lost gauntlet void=voided"
    score = {"won-drawn-lost": lambda row: "-".join(map(str, score_of(row.result.tally)))}
    call.emit_list(found, columns, score, config=config)


@app.command("void")
def void(
    call: CliCall,
    match: Annotated[str, Argument(help="The match's id.")] = "",
    node: Annotated[str, Option(help="Instead of one match, all that this node reported.")] = "",
    since: Annotated[str, Option(help="Of these only the ones counted since then: 90s, 30m, 12h or 7d ago.")] = "",
    reason: Reason = DEFAULT_REASON,
) -> None:
    """Take a match, or those of a node, out of the ratings. Voiding them again changes nothing."""
    if bool(match) == bool(node) or (since and not node):
        raise fail("matches void takes a match, or --node with or without --since.", EXIT_USAGE)
    if match:
        call.emit(call.client.void_match(match, reason), outcome_line(f"match {match} is out of the ratings"))
        return
    done = call.client.void_node_matches(node, reason, max_age_s=seconds(since, "--since") if since else 0)
    call.emit(done, outcome_line(f"{many(done.result, 'match', 'matches')} of {node} taken out of the ratings"))


@app.command("nodes")
def nodes(call: CliCall) -> None:
    """Compare the results of each node with those of the others."""
    call.emit(call.client.node_results(), _node_lines)


def _node_lines(value: NodeResults) -> Iterable[Printable]:
    if value.audits:
        yield Table.of(value.audits, "match config node=node_id repeated_by result=verdict")
    if not value.nodes:
        yield "no two players have met often enough on two nodes"
        return
    yield Table.of(
        value.nodes, "node=node_id config a b groups score:.1% elsewhere=others_score:.1% chance:.2g verdict"
    )
