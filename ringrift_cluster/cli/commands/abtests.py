"""Commands for A/B tests between two players."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from msgspec import UNSET, UnsetType

from executors.text import numbers
from ringrift_cluster.cli.commands.conditions import (
    ConditionParams,
    Referee,
    format_conditions,
    parse_condition_params,
    warn_if_project_file_differs,
)
from ringrift_cluster.cli.commands.downloads import download_ab_test_games
from ringrift_cluster.cli.commands.workload.git_players import upload_git_players
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import EXIT_USAGE, CliContext, Config, Limit, OfConfig, Reason, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.format import escape_to_one_line, format_key_values, shorten_digest
from ringrift_cluster.cli.render.output import format_start_command_result, make_outcome_renderer
from ringrift_cluster.cli.render.reviews import (
    format_crashes,
    format_further_lines_of_reason,
    format_review,
    format_summary_with_notes,
    format_time_losses,
)
from ringrift_cluster.cli.render.sprt import (
    format_elo,
    format_elo_interval,
    format_llr,
    format_sprt_history,
    is_finite_elo,
)
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.protocol.abtests import DEFAULT_ELO, AbTest, NewAbTest
from ringrift_cluster.protocol.match_plans import PlanFilter
from ringrift_cluster.protocol.reviews import FaultCounts
from ringrift_cluster.protocol.sprt import SprtBounds

app = Group(help="Compare two models, code versions or settings.")
app.command("games")(download_ab_test_games)

PLAYER = (
    "First player: champion, random, a generation such as g12, a SHA-256 prefix, or a code version: git:REF or current."
    " Append search settings as in g12@gumbel-mcts:64, a code version as in g12@git:REF, and options as in"
    " current,Hash=64."
)


@app.command("start")
def start_ab_test(
    call: CliContext,
    config: Config,
    model_a: Annotated[str, Argument(help=PLAYER, names="model")],
    model_b: Annotated[str, Argument(help="Second player, in the same format.", names="model")],
    games: Annotated[
        int | None, Option(help="Maximum number of games. Default: 1000, or 1000000 with --sprt.", min=2)
    ] = None,
    fixed: Annotated[bool, Option("--fixed", help="Play all games, even if the result is clear earlier.")] = False,
    elo: Annotated[
        int | None,
        Option(
            help=f"Smallest Elo difference that the two-sided test detects. Default: {DEFAULT_ELO}.", min=1, max=4_000
        ),
    ] = None,
    sprt: Annotated[
        str | None,
        Option(
            help="Run a one-sided SPRT of the first player's Elo advantage: ELO0,ELO1, such as 0,2 or -1.75,0.25. "
            "Append ,ALPHA,BETA to set the two error rates separately."
        ),
    ] = None,
    normalized: Annotated[
        bool, Option("--normalized", help="Read --sprt as normalized Elo instead of logistic Elo.")
    ] = False,
    confidence: Annotated[
        float, Option(help="Required confidence level. The error rates are 1 minus this value.", min=0.501, max=0.999)
    ] = 0.95,
    test_id: Annotated[str | None, Option("--id", help="Test ID. Reusing an ID does not start a second test.")] = None,
    description: Annotated[str, Option(help="Purpose of the test.")] = "",
    param: ConditionParams = None,
    referee: Referee = "",
) -> None:
    """Measure the Elo difference between two players.

    The test keeps the parameters, the book and the referee with which it starts.
    """
    params = parse_condition_params(param)
    if sprt is not None and (fixed or elo is not None):
        raise fail(f"--sprt cannot be combined with {'--fixed' if fixed else '--elo'}; remove one of them.", EXIT_USAGE)
    bounds = _parse_sprt_option(sprt, round(1 - confidence, 3), normalized=normalized)
    players = upload_git_players(call, config, (model_a, model_b))
    if not description and players != [model_a, model_b]:
        description = f"{model_a} against {model_b}"[:4096]  # The cluster knows only the commits, not the branches.
    request = NewAbTest(
        test_id=test_id,
        config=config,
        model_a=players[0],
        model_b=players[1],
        target_games=games or UNSET,
        fixed=fixed,
        elo=elo or DEFAULT_ELO,
        sprt=bounds,
        confidence_threshold=confidence,
        description=description,
        params=params,
        referee=referee or UNSET,
    )
    test = call.client.abtest_start(request)
    call.emit(test, _format_ab_test_start_message)
    warn_if_project_file_differs(call.client, config, test.conditions)


def _parse_sprt_option(text: str | None, error_rate: float, *, normalized: bool) -> SprtBounds | UnsetType:
    """Parse the value of `--sprt`, or exit with a usage error. Brackets, as in `[0, 2]`, are ignored."""
    if text is None:
        if normalized:
            raise fail("--normalized requires SPRT bounds; add --sprt ELO0,ELO1.", EXIT_USAGE)
        return UNSET
    expected = "expected ELO0,ELO1 with ELO0 < ELO1, such as 0,2 or -1.75,0.25, optionally followed by ,ALPHA,BETA"
    try:
        values = [numbers.parse_finite_number(part.strip()) for part in text.strip(" []{}<>()").split(",")]
    except ValueError:
        values = []
    if len(values) not in (2, 4) or values[0] >= values[1]:
        raise fail(f"invalid --sprt {text!r}: {expected}.", EXIT_USAGE)
    alpha, beta = values[2:] or (error_rate, error_rate)
    return SprtBounds(values[0], values[1], normalized, alpha, beta)


@app.command("show")
def show_ab_test(
    call: CliContext,
    test_id: Annotated[str, Argument(help="The A/B test ID. Default: the newest test.", ids="abtest")] = "",
) -> None:
    """Show the current result of an A/B test.

    The output includes crashes and time losses, the results of each node, the pair counts and the log-likelihood ratio
    (LLR) over time.
    """

    def format_test(test: AbTest) -> Iterable[Printable]:
        yield from _format_ab_test_details(test)
        # Nodes of earlier releases report no start time and have no history route.
        if test.started_at_ms:
            yield from format_sprt_history(call.client.abtest_history(test.test_id))

    call.emit(call.client.abtest(test_id), format_test)


def _format_ab_test_start_message(value: AbTest) -> Iterable[Printable]:
    details = f" ({value.config}): {value.verdict}"
    yield from format_start_command_result(value.test_id, value.status, details, f"abtest show {value.test_id}")


def _format_ab_test_details(value: AbTest) -> Iterable[Printable]:
    a, b = (shorten_digest(value.names[player]) for player in (value.a, value.b))
    jobs = f"; running jobs: {value.running_jobs}" if value.running_jobs else ""
    yield f"{value.test_id} ({value.config}) is {value.status}: {escape_to_one_line(value.verdict)}{jobs}"
    yield from format_further_lines_of_reason(value.review)
    if value.review:
        yield from value.review.notes
    if value.description:
        yield value.description
    yield from format_conditions(value.conditions, value.status)
    yield f"{a} against {b}: {value.wins_a} won, {value.draws} drawn, {value.wins_b} lost"
    if value.games:
        level = f"{100 * value.confidence:.3g} %"
        interval = f"{level} confidence interval {format_elo_interval(value.elo_low, value.elo_high)}"
        elo = f"{format_elo(value.elo, value.elo_low, value.elo_high)} Elo"
        estimate = (
            elo if is_finite_elo(value.elo) else f"no finite Elo estimate at a score of {100 * value.score:.0f} %"
        )
        yield f"{a} relative to {b}: {estimate}, {interval}"
    yield from format_review(value.review, a, b)
    shown_counts = FaultCounts.__struct_fields__ if value.review and value.review.faults else ()
    if other_counts := {name: count for name, count in value.counts.items() if name not in shown_counts}:
        yield f"other counts: {format_key_values(other_counts)}"


def _format_elo_difference(value: AbTest) -> str:
    interval = value.elo_low, value.elo_high
    return f"{format_elo(value.elo, *interval)} ({format_elo_interval(*interval)})" if value.games else ""


@app.command("list")
def list_ab_tests(
    call: CliContext,
    config: OfConfig = "",
    status: Annotated[str, Option(help="Filter by status: running, completed, cancelled or abandoned.")] = "",
    limit: Limit = 50,
) -> None:
    """List A/B tests, newest first."""
    page = call.client.abtests(PlanFilter(config=config, status=status, limit=limit))
    columns = "test=test_id config status a b games elo_of_a llr crashes time_losses verdict"
    players = {"a": lambda row: row.names[row.a], "b": lambda row: row.names[row.b]}
    statistics = {"elo_of_a": _format_elo_difference, "llr": lambda row: format_llr(row.sprt) if row.sprt else ""}
    review_cells = {
        "crashes": lambda row: format_crashes(row.review),
        "time_losses": lambda row: format_time_losses(row.review),
        "verdict": lambda row: format_summary_with_notes(row.verdict, row.review),
    }
    call.emit_list(page, columns, {**players, **statistics, **review_cells}, config=config)


@app.command("cancel")
def cancel_ab_test(
    call: CliContext,
    test_id: Annotated[str, Argument(help="The A/B test ID, or a unique prefix.", ids="abtest")],
    reason: Reason = "",
) -> None:
    """Cancel an A/B test. Games that were already recorded still count toward the ratings."""
    call.emit(call.client.abtest_cancel(test_id, reason), make_outcome_renderer(f"{test_id} is cancelled"))
