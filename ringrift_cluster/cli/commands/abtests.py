"""Commands for A/B tests between two players."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import CliContext, Config, Limit, OfConfig, Reason
from ringrift_cluster.cli.render.format import shorten_digest
from ringrift_cluster.cli.render.output import format_start_result, outcome_renderer
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.protocol.abtests import AbTest, NewAbTest
from ringrift_cluster.protocol.match_plans import PlanFilter

app = Group(help="Compare two models, or one model with two search settings.")

PLAYER = (
    "First player: champion, random, a generation such as g12, or a SHA-256 prefix."
    " Append search settings as in g12@gumbel-mcts:64."
)


@app.command("start")
def start(
    call: CliContext,
    config: Config,
    model_a: Annotated[str, Argument(help=PLAYER, names="model")],
    model_b: Annotated[str, Argument(help="Second player, in the same format.", names="model")],
    games: Annotated[int, Option(help="Maximum number of games.", min=2)] = 1_000,
    fixed: Annotated[bool, Option("--fixed", help="Play all games, even if the result is clear earlier.")] = False,
    elo: Annotated[int, Option(help="Smallest Elo difference to detect.", min=1, max=4_000)] = 35,
    confidence: Annotated[float, Option(help="Required confidence level.", min=0.501, max=0.999)] = 0.95,
    test_id: Annotated[str | None, Option("--id", help="Test ID. Reusing an ID does not start a second test.")] = None,
    description: Annotated[str, Option(help="Purpose of the test.")] = "",
) -> None:
    """Measure the Elo difference between two players."""
    request = NewAbTest(
        test_id=test_id,
        config=config,
        model_a=model_a,
        model_b=model_b,
        target_games=games,
        fixed=fixed,
        elo=elo,
        confidence_threshold=confidence,
        description=description,
    )
    call.emit(call.client.abtest_start(request), _format_test_started)


@app.command("show")
def show(
    call: CliContext,
    test_id: Annotated[str, Argument(help="The A/B test ID. Default: the newest test.", ids="abtest")] = "",
) -> None:
    """Show the current result of an A/B test."""
    call.emit(call.client.abtest(test_id), _format_test_details)


def _format_test_started(value: AbTest) -> Iterable[Printable]:
    details = f" ({value.config}): {value.verdict}"
    yield from format_start_result(value.test_id, value.status, details, f"abtest show {value.test_id}")


def _format_test_details(value: AbTest) -> Iterable[Printable]:
    a, b = (shorten_digest(value.names[player]) for player in (value.a, value.b))
    yield f"{value.test_id} ({value.config}) is {value.status}: {value.verdict}"
    if value.description:
        yield value.description
    yield f"{a} against {b}: {value.wins_a} won, {value.draws} drawn, {value.wins_b} lost"
    if value.games:
        level = f"{100 * value.confidence:.3g} %"
        interval = f"{level} confidence interval {value.elo_low:+.0f} to {value.elo_high:+.0f}"
        yield f"{a} relative to {b}: {value.elo:+.0f} Elo, {interval}"


def _format_elo_difference(value: AbTest) -> str:
    return f"{value.elo:+.0f} ({value.elo_low:+.0f} to {value.elo_high:+.0f})" if value.games else ""


@app.command("list")
def listing(
    call: CliContext,
    config: OfConfig = "",
    status: Annotated[str, Option(help="Filter by status: running, completed, cancelled or abandoned.")] = "",
    limit: Limit = 50,
) -> None:
    """List A/B tests, newest first."""
    page = call.client.abtests(PlanFilter(config=config, status=status, limit=limit))
    columns = "test=test_id config status a b games elo_of_a verdict"
    players = {"a": lambda row: row.names[row.a], "b": lambda row: row.names[row.b]}
    call.emit_list(page, columns, {**players, "elo_of_a": _format_elo_difference}, config=config)


@app.command("cancel")
def cancel(
    call: CliContext,
    test_id: Annotated[str, Argument(help="The A/B test ID, or a unique prefix.", ids="abtest")],
    reason: Reason = "",
) -> None:
    """Cancel an A/B test. Games that were already recorded still count toward the ratings."""
    call.emit(call.client.abtest_cancel(test_id, reason), outcome_renderer(f"{test_id} is cancelled"))
