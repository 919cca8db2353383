"""Alerts about gating tests and A/B tests whose nodes, games or verdicts need an operator's attention."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice, pairwise

from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.scheduler.second_opinions import describe_absent_nodes, is_test_stalled
from statemachine.champions.periods import iter_stored_periods_newest_first
from statemachine.evaluation import reviews
from statemachine.evaluation.node_comparison import count_faults
from statemachine.evaluation.reviews import TwoPlayerTest, get_review, get_test_name, is_test_running
from statemachine.models.names import format_model_name
from statemachine.models.registry import find_gauntlet_that_promoted_model
from statemachine.origins import is_pipeline_test
from statemachine.reasons import get_test_reason, get_test_reason_code
from statemachine.schema.champions import PeriodCause
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.state import State
from statemachine.tallies import sum_node_results, total_games
from statemachine.types import AB_TEST_FORMATS, HoldKind, ReasonCode

#: How long an alert outlasts its test. A gating test can end before anyone has seen the alert.
RECENT_MS = 86_400_000
#: Crashes are usually the fault of the patch that was tested, so their alert ends sooner.
RECENT_FAULTS_MS = 3_600_000
#: Number of the newest gating tests that are examined.
MAX_GAUNTLETS = 200
#: A verdict that has waited this long for other nodes raises an alert.
LONG_HOLD_MS = 300_000
#: Crashes and time losses raise an alert if there are this many, and they occur in at least one game in a hundred.
MIN_FAULTS, GAMES_PER_FAULT = 3, 100
#: Number of consecutive failed jobs of a test after which a node raises an alert.
MIN_FAILURES = 2


def find_doubtful_verdicts(state: State) -> Iterator[AlertCondition]:
    tests = _list_running_and_recent_tests(state)
    yield from _find_excluded_nodes(state, tests)
    yield from _find_failing_nodes(state, tests)
    yield from _find_postponed_verdicts(state, tests)
    yield from _find_crashing_players(state, tests)
    yield from _find_exhausted_books(tests)
    yield from _find_withdrawn_verdicts(state)


def _list_running_and_recent_tests(state: State) -> list[TwoPlayerTest]:
    """Return the tests that are running or ended recently, newest first."""
    tests: list[TwoPlayerTest] = [plan for plan in state.plans.values() if plan.spec.format in AB_TEST_FORMATS]
    tests += _list_newest_gauntlets(state)
    recent = [test for test in tests if is_test_running(test) or test.finished_at_ms > state.now_ms - RECENT_MS]
    return sorted(recent, key=lambda test: -test.seq)


def _list_newest_gauntlets(state: State) -> list[Gauntlet]:
    return [state.gauntlets[name] for name in islice(reversed(state.gauntlets), MAX_GAUNTLETS)]


def _is_node_in_service(state: State, node: str) -> bool:
    peer = state.peers.get(node)
    return peer is not None and not peer.left and not peer.draining


EXCLUDED_NODES = AlertKind(
    "excluded_nodes", "A node was excluded from a test, because its results or crashes deviate from other nodes."
)


def _find_excluded_nodes(state: State, tests: list[TwoPlayerTest]) -> Iterator[AlertCondition]:
    """Report the latest exclusion of each node."""
    reported_nodes = set()
    for test in tests:
        for entry in get_review(test).excluded:
            node = entry.node
            is_external_worker = node not in state.peers and is_test_running(test)
            if node not in reported_nodes and (is_external_worker or _is_node_in_service(state, node)):
                reported_nodes.add(node)
                yield AlertCondition(
                    EXCLUDED_NODES.name,
                    f"{node} is excluded from test {get_test_name(test)}, and its games there are void: {entry.reason}",
                    f"check the node, or run `ringrift-node nodes drain {node}`; to discard its other games too, run "
                    f"`ringrift-node matches void --node {node} --reason TEXT`",
                    subject=node,
                )


NODES_FAILING_TESTS = AlertKind(
    "nodes_failing_tests", "The jobs of a test keep failing on a node, but succeed on other nodes."
)


def _find_failing_nodes(state: State, tests: list[TwoPlayerTest]) -> Iterator[AlertCondition]:
    """Report the nodes on which a test's jobs keep failing, although another node has played for that test."""
    reported_nodes = set()
    for test in tests:
        failing = {entry.node: entry for entry in get_review(test).failing}
        if not failing or reviews.get_results_by_node(state, test).keys() <= {"", *failing}:
            continue
        for node, entry in failing.items():
            if node not in reported_nodes and entry.count >= MIN_FAILURES and _is_node_in_service(state, node):
                reported_nodes.add(node)
                yield AlertCondition(
                    NODES_FAILING_TESTS.name,
                    f"jobs of test {get_test_name(test)} succeed on other nodes, but the last {entry.count} "
                    f"on {node} failed",
                    f"check the node, or run `ringrift-node nodes drain {node}`",
                    entry.error,
                    subject=node,
                )


POSTPONED_VERDICTS = AlertKind(
    "postponed_verdicts", "A test needs games from another node, or two nodes disagree and cannot be told apart."
)


def _find_postponed_verdicts(state: State, tests: list[TwoPlayerTest]) -> Iterator[AlertCondition]:
    for test in filter(is_test_running, tests):
        hold = get_review(test).hold
        is_paused = test.spec.config in state.paused_configs and is_pipeline_test(test)
        if hold is None or is_paused:
            continue
        cause = f"test {get_test_name(test)} waits for games from another node: {hold.reason}"
        if hold.kind is HoldKind.CONFLICTING_NODES:
            yield AlertCondition(
                POSTPONED_VERDICTS.name,
                f"{' and '.join(hold.nodes)} cannot be told apart, so {cause}",
                "add a third node, or find the faulty node and run `ringrift-node nodes drain NODE` and "
                "`ringrift-node matches void --node NODE`",
            )
        elif is_test_stalled(state, test, LONG_HOLD_MS):
            remedy = (
                "add a node, or free a slot on another node: see `ringrift-node jobs list`, and stop a command with "
                "`ringrift-node work cancel ID`"
            )
            absence = describe_absent_nodes(state, test)
            yield AlertCondition(POSTPONED_VERDICTS.name, cause, absence.sentence if absence else remedy)


CRASHING_PLAYERS = AlertKind(
    "crashing_players", "Players crash or lose on time in at least 1 % of the games of a test."
)


def _find_crashing_players(state: State, tests: list[TwoPlayerTest]) -> Iterator[AlertCondition]:
    for test in tests:
        if not is_test_running(test) and test.finished_at_ms <= state.now_ms - RECENT_FAULTS_MS:
            continue
        node_results = reviews.get_results_by_node(state, test).values()
        fault_count = sum(count_faults(results.faults) for results in node_results)
        if fault_count < MIN_FAULTS:
            continue
        games = total_games(sum_node_results(node_results).tally)
        if fault_count * GAMES_PER_FAULT >= games:
            name = get_test_name(test)
            cause = f"test {name} has {fault_count} crashes and time losses in {games} games"
            yield AlertCondition(CRASHING_PLAYERS.name, cause, f"see `ringrift-node tests show {name}`")


EXHAUSTED_BOOKS = AlertKind(
    "exhausted_books", "A gating test ended undecided, because its deterministic games had used every opening."
)


def _find_exhausted_books(tests: list[TwoPlayerTest]) -> Iterator[AlertCondition]:
    """Report configs whose latest gating test ran out of openings, which the next test will probably do too."""
    latest_by_config: dict[str, Gauntlet] = {}
    for test in tests:
        if isinstance(test, Gauntlet) and not is_test_running(test):
            latest_by_config.setdefault(test.spec.config, test)
    for config, test in latest_by_config.items():
        if test.status is GauntletStatus.INCONCLUSIVE and get_test_reason_code(test) is ReasonCode.BOOK_EXHAUSTED:
            cause = f"gating test {test.spec.gauntlet} of {config} is {get_test_reason(test)}"
            yield AlertCondition(EXHAUSTED_BOOKS.name, cause, subject=config)


WITHDRAWN_VERDICTS = AlertKind(
    "withdrawn_verdicts", "A promotion or rollback was based on games that have since been voided."
)


def _find_withdrawn_verdicts(state: State) -> Iterator[AlertCondition]:
    """Report withdrawn verdicts that promoted a model or rolled it back. For a champion, the alert does not expire."""
    gauntlets = {}
    for digest in state.index.champions.values():
        gauntlet = find_gauntlet_that_promoted_model(state, state.models[digest])
        if gauntlet is not None and _has_changed_champion(state, gauntlet):
            gauntlets[gauntlet.spec.gauntlet] = gauntlet
    for gauntlet in _list_newest_gauntlets(state):
        withdrawn_at_ms = get_review(gauntlet).withdrawn_at_ms
        if withdrawn_at_ms > max(state.now_ms - RECENT_MS, 0) and _has_changed_champion(state, gauntlet):
            gauntlets[gauntlet.spec.gauntlet] = gauntlet
    for name, gauntlet in gauntlets.items():
        key, model = gauntlet.spec.config, state.models[gauntlet.spec.candidate]
        action = "promoted" if gauntlet.status is GauntletStatus.ACCEPTED else "rolled back"
        digests = (model.digest, gauntlet.spec.opponent.partition("@")[0])
        players = " ".join(format_model_name(state, key, digest) for digest in digests)
        yield AlertCondition(
            WITHDRAWN_VERDICTS.name,
            f"the verdict of {name}, which {action} g{model.generation} of {key}, is withdrawn, because its games "
            "were voided",
            f"the champion was not changed; test the model again with `ringrift-node tests start {key} {players}`, "
            "and use `ringrift-node models rollback` if needed",
            subject=key,
        )


def _has_changed_champion(state: State, gauntlet: Gauntlet) -> bool:
    """Return whether a gating test has a withdrawn verdict on which a promotion or a rollback was based."""
    if not get_review(gauntlet).is_status_withdrawn:
        return False
    model = state.models[gauntlet.spec.candidate]
    if gauntlet.status is GauntletStatus.ACCEPTED:
        return find_gauntlet_that_promoted_model(state, model) is gauntlet
    return any(
        period.model == model.digest
        and period.started_at_ms <= gauntlet.started_at_ms
        and next_period.cause is PeriodCause.ROLLBACK
        and next_period.started_at_ms >= gauntlet.finished_at_ms
        for next_period, period in pairwise(iter_stored_periods_newest_first(state, gauntlet.spec.config))
    )
