"""Asserts that neither a bad node nor voided games decide a gating match or an A/B test.

An SPRT is sometimes wrong on healthy nodes too, so a wrong verdict alone violates no assertion. A verdict may
rest on the bad node's games only if no healthy node could play, however busy, and a test that has also failed on a
healthy node may be abandoned. The bad node's bias is large, so the rule does not measure error rates.
"""

from __future__ import annotations

import math
from collections.abc import Iterable

from statemachine.commands import Command
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.jobs import FailJob
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.models import RefuseModel
from statemachine.commands.origins import Purpose
from statemachine.commands.plans import AbandonPlan, EndPlan, ForfeitMatch
from statemachine.commands.reviews import ExcludeNode, RecheckVerdict
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.evaluation.abtests import build_sprt_for_plan
from statemachine.evaluation.reviews import TwoPlayerTest, find_two_player_test, get_review, get_test_name
from statemachine.evaluation.sprt import build_gauntlet_sprt
from statemachine.evaluation.verdicts import compute_ab_test_verdict, compute_gauntlet_verdict
from statemachine.origins import get_test_origin
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.matches import Match
from statemachine.schema.plans import Plan
from statemachine.tallies import NodeResults, sum_node_results, swap_player_sides, total_games, wins_draws_losses
from statemachine.types import HoldKind
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import BAD_NODE
from tests.simulation.cluster.oracle.honest_nodes import HonestNodes
from tests.simulation.cluster.programs import START_ERROR, Programs
from tests.simulation.cluster.strengths import compute_expected_score
from tests.simulation.cluster.world import World
from tests.support.extensions import collect_all_alerts

#: The interval of the checks of voided games. An unsupported verdict may survive one check, but not two.
RECHECK_MINUTES = 5
#: A healthy node whose score is this many standard errors from the truth looks like a bad node.
MAX_CHANCE_DEVIATION = 3
#: Only the bad node causes errors that contain these texts.
BAD_NODE_ERRORS = (START_ERROR, "it crashed")


class VerdictOracle:
    def __init__(self, world: World, programs: Programs, honest_nodes: HonestNodes) -> None:
        self._world = world
        self._programs = programs
        self._honest_nodes = honest_nodes
        #: The tests and players of which a job has failed on a healthy node.
        self._failed_on_healthy_node: set[str] = set()
        self._has_voided_games = False
        #: The tests whose remaining games did not support their verdicts at the last check.
        self._unsupported_tests: set[str] = set()
        world.cluster.observers.append(self._observe_command)

    def check_step(self) -> None:
        if self._world.is_due_every(RECHECK_MINUTES) and (self._has_voided_games or self._unsupported_tests):
            self._check_finished_tests()

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case StartGauntlet(gauntlet=name) if name in state.gauntlets:
                self._check_bounds(state.gauntlets[name])
            case FailJob(job=name, error_class="user") if state.jobs[name].peer != BAD_NODE:
                spec = state.work[state.jobs[name].work].spec
                self._failed_on_healthy_node |= {spec.gauntlet, _strip_harness(spec.params.get("participant_a", ""))}
            case ConcludeGauntlet(gauntlet=name, evidence=evidence):
                self._check_reversal(state.gauntlets[name])
                self._check_blame(name, evidence.note)
            case EndPlan(plan=name, reason=reason) | AbandonPlan(plan=name, reason=reason):
                if test := find_two_player_test(state, name):
                    self._check_reversal(test)
                    self._check_blame(name, reason)
            case RefuseModel(model=digest, reason=reason):
                self._check_blame(digest, reason)
            case ForfeitMatch(plan=name) if find_two_player_test(state, name):
                self._report(f"a player forfeited the A/B test {name}")
            case ExcludeNode(test=name, peer=node):
                self._check_exclusion(name, node)
            case VoidNodeMatches() | ExcludeFromSelfplay():
                self._has_voided_games = True
            case RecheckVerdict(test=name, withdraw=True):
                self._world.record_event("withdrawal", name)
                self._check_alert_for_withdrawn_promotion(name)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.VERDICTS, description)

    def _check_bounds(self, test: Gauntlet) -> None:
        """Only a gating test of a mature config may accept less than `gate.elo1`."""
        state, spec = self._world.state, test.spec
        config = state.config(spec.config)
        if config is None or get_test_origin(test).purpose is not Purpose.GATING or spec.elo1 >= config.gate.elo1:
            return
        self._world.record_event("mature gate", spec.gauntlet)
        if not 0 < config.gate.mature_games <= state.totals[spec.config].games:
            self._report(f"{spec.gauntlet} tests for only {spec.elo1} Elo, although {spec.config} is not mature")

    # --- The bad node -------------------------------------------------------------------------------

    def _check_reversal(self, test: TwoPlayerTest) -> None:
        """Report a verdict that contradicts both the real strengths and the games of the healthy nodes."""
        has_first_won = _has_first_player_won(test)
        sprt = build_sprt_for_plan(test) if isinstance(test, Plan) else build_gauntlet_sprt(test)
        matches = [match for match in self._list_matches(test) if not match.voided]
        if has_first_won is None or sprt is None or all(match.peer != BAD_NODE for match in matches):
            return
        elo = self._programs.compute_elo_difference(*_get_players(test))
        is_wrong = elo <= sprt.elo0 if has_first_won else elo >= sprt.elo1
        if not is_wrong:
            return
        description = f"the bad node reversed the verdict of {get_test_name(test)}, whose real difference is {elo} Elo"
        score, games = _compute_score(test, (match for match in matches if match.peer != BAD_NODE))
        if games:
            is_first_leading = score > compute_expected_score((sprt.elo0 + sprt.elo1) / 2)
            if is_first_leading != has_first_won and not self._has_asked_in_vain(test):
                self._report(f"{description}; the first player scored {score:.0%} in {games} games on other nodes")
        elif node := self._honest_nodes.find_available_node():
            self._report(f"{description}, although {node} was available")

    def _has_asked_in_vain(self, test: TwoPlayerTest) -> bool:
        """Return whether the test doubted the bad node's games, but had no healthy node left to ask."""
        hold = get_review(test).hold
        if hold is None or BAD_NODE not in hold.nodes or self._honest_nodes.find_available_node():
            return False
        # A few games of other nodes leave the test in the same position as none.
        return hold.kind in (HoldKind.SINGLE_NODE, HoldKind.SUSPECT_NODE)

    def _check_blame(self, subject: str, reason: str) -> None:
        """Report a test that was abandoned, or a model that was refused, for failures of the bad node alone."""
        if subject in self._failed_on_healthy_node or not any(error in reason for error in BAD_NODE_ERRORS):
            return
        if node := self._honest_nodes.find_available_node():
            self._report(f"{subject} was given up although {node} was available: {reason}")

    def _check_exclusion(self, name: str, node: str) -> None:
        state = self._world.state
        test = state.plans.get(name) or state.gauntlets[name]
        if node != BAD_NODE:
            score, games = _compute_score(test, (match for match in self._list_matches(test) if match.peer == node))
            expected = compute_expected_score(self._programs.compute_elo_difference(*_get_players(test)))
            standard_error = math.sqrt(expected * (1 - expected) / games)
            if abs(score - expected) < MAX_CHANCE_DEVIATION * standard_error:
                self._report(f"the healthy node {node} was excluded from {name}")
        elif not state.peers[node].draining and not self._has_alert("excluded_nodes", node):
            self._report(f"no alert names {node}, which was excluded from {name}")

    def _has_alert(self, kind: str, text: str = "") -> bool:
        return any(alert.kind == kind and text in alert.sentence for alert in collect_all_alerts(self._world.state))

    # --- Voided games -------------------------------------------------------------------------------

    def _check_finished_tests(self) -> None:
        state = self._world.state
        tests = (find_two_player_test(state, name) for name in (*state.plans, *state.gauntlets))
        unsupported = set()
        for test in filter(None, tests):
            if not get_review(test).is_status_withdrawn and not self._is_verdict_supported(test):
                unsupported.add(get_test_name(test))
        for name in sorted(unsupported & self._unsupported_tests):
            self._report(f"{name} keeps a verdict that its remaining games do not support")
        self._unsupported_tests = unsupported
        self._has_voided_games = False

    def _is_verdict_supported(self, test: TwoPlayerTest) -> bool:
        matches = self._list_matches(test)
        if _has_first_player_won(test) is None or not any(match.voided for match in matches):
            return True
        results = _sum_results(test, (match for match in matches if not match.voided))
        if isinstance(test, Gauntlet):
            return compute_gauntlet_verdict(test, None, results) == test.status
        return compute_ab_test_verdict(test, results) == test.winner

    def _check_alert_for_withdrawn_promotion(self, name: str) -> None:
        state = self._world.state
        test = state.gauntlets.get(name)
        if test is None or state.index.champions.get(test.spec.config) != test.spec.candidate:
            return
        evidence = state.models[test.spec.candidate].evidence
        has_promoted = test.status is GauntletStatus.ACCEPTED and evidence is not None and evidence.gauntlet == name
        if has_promoted and not self._has_alert("withdrawn_verdicts"):
            self._report(f"no alert reports that the verdict of {name}, which promoted the champion, is withdrawn")

    def _list_matches(self, test: TwoPlayerTest) -> list[Match]:
        """Return the matches between a test's two players that it has counted, including voided ones."""
        name, players = get_test_name(test), set(map(_strip_harness, _get_players(test)))
        return [
            match
            for match in self._world.state.matches.values()
            if (match.counted.plan if match.counted else match.gauntlet) == name
            and {_strip_harness(match.result.a), _strip_harness(match.result.b)} == players
        ]


def _strip_harness(player: str) -> str:
    return player.partition("@")[0]


def _get_players(test: TwoPlayerTest) -> tuple[str, ...]:
    return test.spec.players if isinstance(test, Plan) else (test.spec.candidate, test.spec.opponent)


def _has_first_player_won(test: TwoPlayerTest) -> bool | None:
    """Return None if the test has no winner."""
    if isinstance(test, Plan):
        return test.winner == test.spec.players[0] if test.winner else None
    return {GauntletStatus.ACCEPTED: True, GauntletStatus.REJECTED: False}.get(test.status)


def _sum_results(test: TwoPlayerTest, matches: Iterable[Match]) -> NodeResults:
    """Return the total of some matches, from the point of view of the test's first player."""
    _, opponent = _get_players(test)
    results = (match.result if match.result.b == opponent else swap_player_sides(match.result) for match in matches)
    return sum_node_results(NodeResults(result.tally, result.histogram) for result in results)


def _compute_score(test: TwoPlayerTest, matches: Iterable[Match]) -> tuple[float, int]:
    """Return the first player's share of the points in some matches, and their number of games."""
    tally = _sum_results(test, matches).tally
    wins, draws, _ = wins_draws_losses(tally)
    games = total_games(tally)
    return (wins + draws / 2) / max(games, 1), games
