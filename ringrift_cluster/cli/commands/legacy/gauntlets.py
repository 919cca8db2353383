"""The hidden `gauntlet` commands, which keep the arguments and the JSON output of earlier releases. See `tests`."""

from __future__ import annotations

from typing import Annotated

from ringrift_cluster.cli.commands.player_tests import emit_test_list, format_test_with_history
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, fail
from ringrift_cluster.cli.core.id_prefixes import expand_id_prefix, fetch_all_pages
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Config, Limit, OfConfig, Reason
from ringrift_cluster.cli.render.output import format_start_command_result, make_outcome_renderer
from ringrift_cluster.protocol.gauntlets import GauntletFilter, GauntletList, GauntletRun, Thoroughness
from ringrift_cluster.protocol.player_tests import convert_gauntlets

app = Group(help="Test candidate models against the champion. `tests` has the same commands for all kinds of test.")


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
    call.emit(response, lambda _: format_start_command_result(name, status, "", f"tests wait {name}"))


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
    emit_test_list(call, page, convert_gauntlets(page), config)


@app.command("show")
def show_gauntlet(
    call: CliContext, gauntlet_id: Annotated[str, Argument(help="The gauntlet ID, or a unique prefix.")]
) -> None:
    """Show the result of one gauntlet."""
    gauntlet_id = expand_id_prefix(call.client, "gauntlet", gauntlet_id)
    for page in fetch_all_pages(call.client.gauntlet_results, GauntletFilter):
        if rows := [row for row in page.gauntlets if row.spec.gauntlet == gauntlet_id]:
            readings = {name: reading for name, reading in page.readings.items() if name == gauntlet_id}
            reviews = {name: review for name, review in page.reviews.items() if name == gauntlet_id}
            conditions = {gauntlet_id: page.conditions.get(gauntlet_id)}
            response = GauntletList(rows, "", readings, page.names, conditions, reviews)
            call.emit(response, lambda value: format_test_with_history(call.client, convert_gauntlets(value)[0]))
            return
    raise fail(f"the gauntlet {gauntlet_id!r} does not exist; see `ringrift-node tests list`.", EXIT_NOT_FOUND)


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
