"""Commands for tests of two players."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import CliCall, Config, Limit, OfConfig, Reason
from ringrift_cluster.cli.render.format import short
from ringrift_cluster.cli.render.output import outcome_line, start_lines
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.protocol.abtests import AbTest, NewAbTest
from ringrift_cluster.protocol.match_plans import PlanFilter

app = Group(help="Tests of two models, or of one model with two settings.")

PLAYER = "champion, g12, the first digits of a sha256, random; g12@gumbel-mcts:64 says how it is played."


@app.command("start")
def start(
    call: CliCall,
    config: Config,
    model_a: Annotated[str, Argument(help=PLAYER, names="model")],
    model_b: Annotated[str, Argument(help="The other one.", names="model")],
    games: Annotated[int, Option(help="Games at most.", min=2)] = 1_000,
    fixed: Annotated[bool, Option("--fixed", help="Play all games, also when the answer is known before.")] = False,
    elo: Annotated[int, Option(help="The difference that matters.", min=1, max=4_000)] = 35,
    confidence: Annotated[float, Option(help="How sure the answer is to be.", min=0.501, max=0.999)] = 0.95,
    test_id: Annotated[str | None, Option("--id", help="The id. The same id again starts nothing.")] = None,
    description: Annotated[str, Option(help="What it is for.")] = "",
) -> None:
    """Find out which of two players is stronger, and by how much."""
    new = NewAbTest(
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
    call.emit(call.client.abtest_start(new), _started_lines)


@app.command("show")
def show(
    call: CliCall, test_id: Annotated[str, Argument(help="The test; the newest one when left out.", ids="abtest")] = ""
) -> None:
    """Show how much stronger the first player is, by now."""
    call.emit(call.client.abtest(test_id), _test_lines)


def _started_lines(value: AbTest) -> Iterable[Printable]:
    details = f" ({value.config}): {value.verdict}"
    yield from start_lines(value.test_id, value.status, details, f"abtest show {value.test_id}")


def _test_lines(value: AbTest) -> Iterable[Printable]:
    a, b = (short(value.names[player]) for player in (value.a, value.b))
    yield f"{value.test_id} ({value.config}) is {value.status}: {value.verdict}"
    if value.description:
        yield value.description
    yield f"{a} against {b}: {value.wins_a} won, {value.draws} drawn, {value.wins_b} lost"
    if value.games:
        sure = f"{100 * value.confidence:.3g} %"
        yield f"{a} beside {b}: {value.elo:+.0f} Elo, {sure} interval {value.elo_low:+.0f} to {value.elo_high:+.0f}"


def _difference(value: AbTest) -> str:
    return f"{value.elo:+.0f} ({value.elo_low:+.0f} to {value.elo_high:+.0f})" if value.games else ""


@app.command("list")
def listing(
    call: CliCall,
    config: OfConfig = "",
    status: Annotated[str, Option(help="running, completed, cancelled or abandoned.")] = "",
    limit: Limit = 50,
) -> None:
    """List tests, newest first."""
    found = call.client.abtests(PlanFilter(config=config, status=status, limit=limit))
    columns = "test=test_id config status a b games elo_of_a verdict"
    players = {"a": lambda row: row.names[row.a], "b": lambda row: row.names[row.b]}
    call.emit_list(found, columns, {**players, "elo_of_a": _difference}, config=config)


@app.command("cancel")
def cancel(
    call: CliCall,
    test_id: Annotated[str, Argument(help="The A/B test ID, or a unique prefix.", ids="abtest")],
    reason: Reason = "",
) -> None:
    """End a test. Games that were counted stay in the ratings."""
    call.emit(call.client.abtest_cancel(test_id, reason), outcome_line(f"{test_id} is cancelled"))
