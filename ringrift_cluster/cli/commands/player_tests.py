"""The `tests` commands for gating tests, regression tests and A/B tests."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, NoReturn

from ringrift_cluster.cli.commands.ab_test_options import PLAYER_FORMS, AbTestOptions, submit_ab_test
from ringrift_cluster.cli.commands.conditions import format_conditions, warn_if_project_file_differs
from ringrift_cluster.cli.commands.downloads import GamesOut, Newest, save_games
from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.config_inference import infer_config, list_root_configs
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Limit, OfConfig, Reason
from ringrift_cluster.cli.core.verdicts import TIMEOUT_HELP, exit_with_verdict, parse_timeout_seconds
from ringrift_cluster.cli.render.format import format_key_values, shorten_digest
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.player_tests import (
    KIND_LABELS,
    format_test_headline,
    format_test_progress,
    format_test_result,
    format_test_table,
)
from ringrift_cluster.cli.render.reviews import format_review
from ringrift_cluster.cli.render.sprt import format_sprt_history
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.gauntlets import GauntletRun, Thoroughness
from ringrift_cluster.protocol.player_tests import (
    PlayerTest,
    PlayerTestFilter,
    PlayerTestKind,
    PlayerTestResult,
)
from ringrift_cluster.protocol.reviews import FaultCounts
from statemachine.clock import ClusterClock

app = Group(help="Compare two players: gating tests, regression tests and A/B tests.")

TestName = Annotated[str, Argument(help="The name or ID of the test.", metavar="TEST", names="test", ids="test")]


@app.command("list")
def list_tests(
    call: CliContext,
    config: OfConfig = "",
    kind: Annotated[PlayerTestKind | None, Option(help="Show only this kind of test.")] = None,
    result: Annotated[
        PlayerTestResult | None, Option("--result", "--status", help="Show only tests with this result.")
    ] = None,
    limit: Limit = 20,
) -> None:
    """List tests, newest first.

    W-D-L (won, drawn, lost), the Elo difference and the result are those of the first player. A sequential test ends
    when its log-likelihood ratio (LLR) reaches a bound.
    """
    page = call.client.tests(PlayerTestFilter(config=config, kind=kind or "", result=result or "", limit=limit))
    clock = fetch_clock(call.client) if call.wide else ClusterClock()
    call.emit(page, lambda _: format_test_table(page.tests, clock, has_more=bool(page.next), wide=call.wide))


@app.command("show")
def show_test(call: CliContext, test: TestName = "") -> None:
    """Show the result of a test. Default: the newest test.

    The output includes crashes and time losses, the results of each node, the pair counts and the log-likelihood ratio
    (LLR) over time.
    """
    value = call.client.test(test or _find_newest_test_id(call.client))
    call.emit(value, lambda _: _format_test_with_history(call.client, value))


def _find_newest_test_id(client: Client) -> str:
    tests = client.tests(PlayerTestFilter(limit=1)).tests
    if not tests:
        raise fail("no test has been started yet; see `ringrift-node tests start --help`.", EXIT_NOT_FOUND)
    return tests[0].test_id


def _format_test_with_history(client: Client, test: PlayerTest) -> Iterator[Printable]:
    """Yield everything about a test: the result, the conditions, the nodes and the course of its SPRT."""
    is_ab_test = test.kind is PlayerTestKind.AB
    counts = client.abtest(test.test_id).counts if is_ab_test else {}
    yield from format_test_result(test)
    yield ""
    yield f"{KIND_LABELS[test.kind]} test of {test.config}, ID {test.test_id}"
    if test.description:
        yield test.description
    yield from format_conditions(test.conditions, test.status)
    yield from format_review(test.review, shorten_digest(test.name_a), shorten_digest(test.name_b))
    shown_counts = FaultCounts.__struct_fields__ if test.review and test.review.faults else ()
    if other_counts := {name: count for name, count in counts.items() if name not in shown_counts}:
        yield f"other counts: {format_key_values(other_counts)}"
    history = client.abtest_history(test.test_id) if is_ab_test else client.gauntlet_history(test.test_id)
    yield from format_sprt_history(history)


@app.command("start")
def start_test(
    call: CliContext,
    options: AbTestOptions,
    players: Annotated[
        list[str] | None,
        Argument(
            metavar="[CONFIG] PLAYER [OPPONENT]",
            help=f"The opponent defaults to the champion. A player is {PLAYER_FORMS}",
            names="model",
        ),
    ] = None,
    config: Annotated[
        str, Option(help="The config. Default: the only one that has these models.", names="config")
    ] = "",
    gating: Annotated[
        bool,
        Option(
            "--gating",
            help="Start a gating test, which can promote PLAYER. Default: the newest candidate.",
            excludes="--fixed --elo --sprt --normalized --confidence --description --param --referee --priority",
        ),
    ] = False,
    mode: Annotated[
        Thoroughness | None,
        Option(
            help="Length of a gating test: 40, 50 or 100 games. Default: standard.",
            requires="--gating",
            excludes="--games",
        ),
    ] = None,
    wait: Annotated[bool, Option("--wait", help="Wait for the verdict, with the exit codes of `tests wait`.")] = False,
    timeout: Annotated[str | None, Option(help=TIMEOUT_HELP, requires="--wait")] = None,
) -> None:
    """Start an A/B test of two players, or a gating test.

    An A/B test measures the Elo difference and promotes nothing. A gating test promotes or rejects a candidate if the
    opponent is the champion and the test has at least `gate.floor_games` games. A test keeps the parameters, the book
    and the referee with which it starts.
    """
    timeout_s = parse_timeout_seconds(timeout)
    config, names = _split_config_from_players(call.client, config, players or [], needs_player=not gating)
    player, opponent, *_ = *names, None, None
    if gating:
        request = GauntletRun(
            config=config,
            mode=mode or Thoroughness.STANDARD,
            model=player,
            opponent=opponent,
            cap_games=options.games,
            gauntlet_id=options.test_id,
        )
        test = call.client.test(call.client.gauntlet_run(request).result["gauntlet"])
    else:
        test = call.client.test(submit_ab_test(call, config, names[0], opponent or "champion", options).test_id)
        warn_if_project_file_differs(call.client, config, test.conditions)
    if wait:
        _wait_for_verdict(call, test, timeout_s)
    else:
        call.emit(test, _format_start_result)


def _split_config_from_players(
    client: Client, config: str, words: list[str], *, needs_player: bool
) -> tuple[str, list[str]]:
    """Return the config and at most two players. Exit if the config is ambiguous or the players are missing."""
    configs = [] if config or len(words) > 2 else list_root_configs(client)
    if not config and words and (len(words) > 2 or words[0] in configs):
        config, *words = words
    if len(words) > 2 or (needs_player and not words):
        raise fail(f"expected one or two players, as in `tests start g3 g2`, but got {len(words)}.", EXIT_USAGE)
    return config or infer_config(client, configs, words), words


def _format_start_result(test: PlayerTest) -> Iterator[Printable]:
    """Confirm the start of a test. Starting a test again with the same ID has no effect."""
    if test.result is not PlayerTestResult.RUNNING:
        yield format_test_headline(test)
        yield "this ID was used before, so nothing new was started; pass a different --id to run it again"
        return
    yield f"started the {KIND_LABELS[test.kind]} test {test.name}: {test.name_a} against {test.name_b}"
    yield f"to wait for the verdict, run `ringrift-node tests wait {test.name}`"


@app.command("wait")
def wait_for_test(
    call: CliContext, test: TestName, timeout: Annotated[str | None, Option(help=TIMEOUT_HELP)] = None
) -> None:
    """Wait for the verdict of a test.

    The wait continues through a failover or an outage. The exit code is 0 if the first player passed, 10 if it failed,
    11 if the test is inconclusive, 12 if it was cancelled, 13 if its games could not be played, and 124 after
    --timeout.
    """
    timeout_s = parse_timeout_seconds(timeout)
    _wait_for_verdict(call, call.client.test(test), timeout_s)


def _wait_for_verdict(call: CliContext, test: PlayerTest, timeout_s: float) -> NoReturn:
    if test.progress:
        print_text(f"waiting for {test.name}: {test.progress}", err=True)
    exit_with_verdict(
        call,
        test,
        lambda client, show: client.test_wait(test.test_id, timeout_s=timeout_s, on_update=show),
        format_test_progress,
        format_test_result,
    )


@app.command("cancel")
def cancel_test(call: CliContext, test: TestName, reason: Reason = "") -> None:
    """Cancel a running test. Its games still count toward the ratings.

    Cancelling a gating or regression test requires the admin scope. The candidate of a gating test is neither promoted
    nor rejected, and is tested again later if its opponent was the champion.
    """
    call.confirm_write(call.client.test_cancel(test, reason), f"{test} is cancelled")


@app.command("games")
def download_test_games(call: CliContext, test: TestName, out: GamesOut = "", newest: Newest = 0) -> None:
    """Download the games of a test.

    Games are stored only if the evaluation program writes them to an output of kind `records`.
    """
    save_games(call, out, "", call.client.test(test).test_id, None, newest)
