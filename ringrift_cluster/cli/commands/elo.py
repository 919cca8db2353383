"""The `elo` command, which lists ratings."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Annotated

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.player_names import fetch_rated_player_names
from ringrift_cluster.cli.render.branch_rows import format_config_label, group_branches_under_parents
from ringrift_cluster.cli.render.format import Quantity
from ringrift_cluster.cli.render.intervals import format_margin_of_error
from ringrift_cluster.cli.render.output import print_notice
from ringrift_cluster.cli.render.styles import Style, style_text
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.client import Client, Unreachable
from ringrift_cluster.protocol.elo import EloHistory, Generation, RankingQuery, RankingTable
from ringrift_cluster.protocol.reviews import describe_unchecked_versions
from statemachine.query_results import Ranking

MAX_RETRIES = 10
PROBE_TIMEOUT_S = 5.0
OUTDATED_NOTE = "these ratings and statuses lack the latest results; `ringrift-node status` shows the current champion"


def list_elo_ratings(
    call: CliContext,
    config: Annotated[str, Argument(help="The config. Default: all configs.", names="config")] = "",
    history: Annotated[bool, Option("--history", help="List only models, ordered by generation.")] = False,
) -> None:
    """List Elo ratings, best first, with their 95 % confidence intervals (CI)."""
    client, query = call.client, RankingQuery(config=config)
    ratings = _fetch_after_first_fit(client, lambda: client.elo_history(query) if history else client.elo(query))
    call.emit(ratings, lambda value: _format_ratings(call.client, value, "" if history else "W-D-L"))


def _fetch_after_first_fit(client: Client, fetch: Callable[[], RankingTable | EloHistory]) -> RankingTable | EloHistory:
    """A node's first fit of a long history can outlast the timeout of a request."""
    for _ in range(MAX_RETRIES):
        try:
            return fetch()
        except Unreachable:
            with client.session.without_retries(PROBE_TIMEOUT_S):
                client.status()  # Raises the same error if the node is really down.
            print_notice("waiting for the node to compute the ratings")
    return fetch()


def _format_ratings(client: Client, ratings: RankingTable | EloHistory, score_column: str) -> Iterator[Printable]:
    """Yield a heading and a table for each config."""
    configs = ratings.configs
    if not configs:
        yield "no configs exist yet"
    status = client.status()
    branches = status.branches
    for position, config in enumerate(group_branches_under_parents(sorted(configs), str, branches)):
        if position:
            yield ""
        yield style_text(format_config_label(config, branches), Style.BOLD)
        if config in ratings.outdated:
            yield OUTDATED_NOTE
        yield _build_rating_table(client, config, configs[config], score_column)
        if versions := status.unchecked_versions.get(config):
            yield f"warning: {describe_unchecked_versions(versions)}"


def _build_rating_table(client: Client, config: str, rows: Sequence[Ranking | Generation], score_column: str) -> Table:
    def get_player(row: Ranking | Generation) -> str:
        return row.participant if isinstance(row, Ranking) else row.model

    names = fetch_rated_player_names(client, config, {get_player(row): row.generation for row in rows})
    cells: Cells = {
        "player": lambda row: names[get_player(row)],
        "95%_CI": lambda row: format_margin_of_error(row.stderr),
        "W-D-L": lambda row: Quantity(f"{row.wins}-{row.draws}-{row.losses}"),
        "status": lambda row: row.status if row.anchored else f"{row.status} not comparable".strip(),
    }
    columns = f"player elo:z,.0f 95%_CI games:, {score_column} status +digest=model"
    return Table.from_objects(rows, columns, cells, empty="no rated games yet")
