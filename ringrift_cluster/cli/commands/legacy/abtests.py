"""The hidden `abtest` commands, which keep the arguments and the JSON output of earlier releases. See `tests`."""

from __future__ import annotations

from typing import Annotated

from ringrift_cluster.cli.commands.ab_test_options import PLAYER_FORMS, AbTestOptions, submit_ab_test
from ringrift_cluster.cli.commands.conditions import warn_if_project_file_differs
from ringrift_cluster.cli.commands.downloads import download_ab_test_games
from ringrift_cluster.cli.commands.player_tests import emit_test_list, format_start_result, format_test_with_history
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Config, Limit, OfConfig, Reason
from ringrift_cluster.cli.render.output import make_outcome_renderer
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.player_tests import convert_ab_test

app = Group(help="Compare two models, code versions or settings. `tests` has the same commands for all kinds of test.")
app.command("games")(download_ab_test_games)


@app.command("start")
def start_ab_test(
    call: CliContext,
    config: Config,
    model_a: Annotated[str, Argument(help=f"First player: {PLAYER_FORMS}", names="model")],
    model_b: Annotated[str, Argument(help="Second player, in the same format.", names="model")],
    options: AbTestOptions,
) -> None:
    """Measure the Elo difference between two players.

    The test keeps the parameters, the book and the referee with which it starts.
    """
    test = submit_ab_test(call, config, model_a, model_b, options)
    call.emit(test, lambda _: format_start_result(convert_ab_test(test)))
    warn_if_project_file_differs(call.client, config, test.conditions)


@app.command("show")
def show_ab_test(
    call: CliContext,
    test_id: Annotated[str, Argument(help="The A/B test ID. Default: the newest test.", ids="abtest")] = "",
) -> None:
    """Show the current result of an A/B test."""
    call.emit(call.client.abtest(test_id), lambda test: format_test_with_history(call.client, convert_ab_test(test)))


@app.command("list")
def list_ab_tests(
    call: CliContext,
    config: OfConfig = "",
    status: Annotated[str, Option(help="Filter by status: running, completed, cancelled or abandoned.")] = "",
    limit: Limit = 50,
) -> None:
    """List A/B tests, newest first."""
    page = call.client.abtests(PlanFilter(config=config, status=status, limit=limit))
    emit_test_list(call, page, [convert_ab_test(test) for test in page.tests], config)


@app.command("cancel")
def cancel_ab_test(
    call: CliContext,
    test_id: Annotated[str, Argument(help="The A/B test ID, or a unique prefix.", ids="abtest")],
    reason: Reason = "",
) -> None:
    """Cancel an A/B test. Games that were already recorded still count toward the ratings."""
    call.emit(call.client.abtest_cancel(test_id, reason), make_outcome_renderer(f"{test_id} is cancelled"))
