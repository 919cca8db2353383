"""Commands for gauntlets, the matches that test a candidate model against the champion."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Annotated

from ringrift_cluster.cli.commands.conditions import format_conditions
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import EXIT_NOT_FOUND, CliContext, Config, Limit, OfConfig, Reason, fail
from ringrift_cluster.cli.core.id_prefixes import expand_id_prefix, fetch_all_pages
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.output import format_start_command_result, make_outcome_renderer
from ringrift_cluster.cli.render.reviews import (
    format_crashes,
    format_further_lines_of_reason,
    format_review,
    format_summary_with_notes,
    format_time_losses,
)
from ringrift_cluster.cli.render.sprt import format_elo, format_elo_interval, format_sprt_history
from ringrift_cluster.cli.render.table import Cells
from ringrift_cluster.client.errors import NotFound
from ringrift_cluster.protocol.gauntlets import GauntletFilter, GauntletList, GauntletRun, Statistic, Thoroughness
from statemachine.schema.gauntlets import Gauntlet
from statemachine.tallies import total_games, wins_draws_losses

app = Group(help="Test candidate models against the champion.")

COLUMNS = (
    "gauntlet=spec.gauntlet config=spec.config status when:ago candidate opponent games won-drawn-lost elo 95%_CI "
    "crashes time_losses note"
)


@app.command("start")
def start_gauntlet(
    call: CliContext,
    config: Config,
    mode: Annotated[
        Thoroughness,
        Option(help="Match length: 40, 50 or 100 games. Short matches detect only large Elo differences."),
    ] = Thoroughness.STANDARD,
    model: Annotated[
        str | None, Option(help="The candidate model, such as g12. Default: the newest candidate.", names="model")
    ] = None,
    opponent: Annotated[
        str | None, Option(help="The opponent, such as g5 or random. Default: the champion.", names="model")
    ] = None,
    games: Annotated[int | None, Option(help="Maximum number of games. Overrides --mode.", min=2, max=10**6)] = None,
    gauntlet_id: Annotated[
        str | None, Option("--id", help="Gauntlet ID. Reusing an ID does not start a second gauntlet.")
    ] = None,
) -> None:
    """Test a model against the champion or another opponent.

    The result promotes or rejects the model only if the opponent is the champion and the gauntlet has at least
    `gate.floor_games` games.
    """
    request = GauntletRun(
        config=config, mode=mode, model=model, opponent=opponent, cap_games=games, gauntlet_id=gauntlet_id
    )
    response = call.client.gauntlet_run(request)
    name, status = response.result["gauntlet"], response.result["status"]
    call.emit(response, lambda _: format_start_command_result(name, status, "", f"gauntlet show {name}"))


@app.command("list")
def list_gauntlets(
    call: CliContext,
    config: OfConfig = "",
    status: Annotated[
        str, Option(help="Filter by status: running, accepted, rejected, inconclusive, superseded or abandoned.")
    ] = "",
    limit: Limit = 50,
) -> None:
    """List gauntlets, newest first."""
    page = call.client.gauntlet_results(GauntletFilter(config=config, status=status, limit=limit))
    call.emit_list(page, COLUMNS, _build_table_cell_formatters(page), config=config)


@app.command("show")
def show_gauntlet(
    call: CliContext, gauntlet_id: Annotated[str, Argument(help="The gauntlet ID, or a unique prefix.")]
) -> None:
    """Show the result of one gauntlet.

    The output includes crashes and time losses, the results of each node, the pair counts and the log-likelihood ratio
    (LLR) over time.
    """
    gauntlet_id = expand_id_prefix(call.client, "gauntlet", gauntlet_id)
    for page in fetch_all_pages(call.client.gauntlet_results, GauntletFilter):
        if rows := [row for row in page.gauntlets if row.spec.gauntlet == gauntlet_id]:
            readings = {name: reading for name, reading in page.readings.items() if name == gauntlet_id}
            conditions = page.conditions.get(gauntlet_id)
            review = page.reviews.get(gauntlet_id)
            reviews = {gauntlet_id: review} if review else {}
            response = GauntletList(rows, "", readings, page.names, {gauntlet_id: conditions}, reviews)
            call.emit_list(response, COLUMNS, _build_table_cell_formatters(page))
            if not call.as_json:
                call.emit(review, format_further_lines_of_reason)
                call.emit(conditions, partial(format_conditions, status=rows[0].status))
                call.emit(review, partial(format_review, name_a="the candidate", name_b="the opponent"))
            # Nodes of earlier releases have no history route.
            with suppress(NotFound):
                if not call.as_json:
                    call.emit(call.client.gauntlet_history(gauntlet_id), format_sprt_history)
            return
    raise fail(f"the gauntlet {gauntlet_id!r} does not exist; see `ringrift-node gauntlet list`.", EXIT_NOT_FOUND)


@app.command("cancel")
def cancel_gauntlet(
    call: CliContext,
    gauntlet_id: Annotated[str, Argument(help="The gauntlet ID, or a unique prefix.", ids="gauntlet")],
    reason: Reason = "",
) -> None:
    """Cancel a running gauntlet.

    The candidate is neither promoted nor rejected. If the opponent was the champion, the candidate is tested again
    later.
    """
    call.emit(call.client.gauntlet_cancel(gauntlet_id, reason), make_outcome_renderer(f"{gauntlet_id} is cancelled"))


def _build_table_cell_formatters(page: GauntletList) -> Cells:
    def reading(row: Gauntlet) -> Statistic | None:
        """Return the candidate's Elo advantage with its confidence interval, or None if there are no results."""
        return page.readings.get(row.spec.gauntlet) if row.tally else None

    def format_status(row: Gauntlet) -> str:
        return f"{row.status} (withdrawn)" if row.review and row.review.is_status_withdrawn else row.status

    def format_note(row: Gauntlet) -> str:
        review = page.reviews.get(row.spec.gauntlet)
        if review is None:
            # Nodes of earlier releases send no reviews.
            return row.evidence.note if row.evidence else ""
        return format_summary_with_notes(review.reason, review)

    return {
        "status": format_status,
        "candidate": lambda row: page.names.get(row.spec.candidate, row.spec.candidate),
        "opponent": lambda row: page.names.get(row.spec.opponent, row.spec.opponent),
        "when": lambda row: row.finished_at_ms or row.started_at_ms,
        "games": lambda row: total_games(row.tally),
        "won-drawn-lost": lambda row: "-".join(map(str, wins_draws_losses(row.tally))),
        "elo": lambda row: (
            format_elo(estimate.elo, estimate.elo_low, estimate.elo_high) if (estimate := reading(row)) else ""
        ),
        "95%_CI": lambda row: (
            format_elo_interval(estimate.elo_low, estimate.elo_high) if (estimate := reading(row)) else ""
        ),
        "crashes": lambda row: format_crashes(page.reviews.get(row.spec.gauntlet)),
        "time_losses": lambda row: format_time_losses(page.reviews.get(row.spec.gauntlet)),
        "note": format_note,
    }
