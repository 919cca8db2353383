"""Reverts of the fixes for tests and promotions."""

from __future__ import annotations

from functools import partial
from typing import Any

from msgspec.structs import replace

from ringrift_cluster.controllers import work_items
from ringrift_cluster.controllers.evaluation.verdict_checks import VerdictCheck
from ringrift_cluster.controllers.training.manual_promotions import list_withheld_candidates
from statemachine.champions.periods import record_champion
from statemachine.commands import Command
from statemachine.schema.champions import PeriodCause
from statemachine.txn import Txn
from tests.simulation.cluster.directed import (
    configs,
    dishonest_node,
    matches,
    stops,
)
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import CONTROLLERS, NEVER, Revert


def _record_only_promotions(txn: Txn, config: str, digest: str, cause: PeriodCause, reason: str = "") -> None:
    if cause is not PeriodCause.ROLLBACK:
        record_champion(txn, config, digest, cause, reason)


def _build_item_without_retries(*arguments: Any, **options: Any) -> Command:
    return replace(work_items.build_stage_item(*arguments, **options), max_attempts=1)


REVERTS = {
    "test-follows-selected-code": Revert(
        Rule.CONDITIONS,
        matches.update_code_during_test,
        {f"{CONTROLLERS}.evaluation.pairings.apply_conditions_of_test": lambda state, config, test_name: config},
    ),
    "running-test-loses-its-games": Revert(
        Rule.FILES, matches.outlast_retention_in_test, {"statemachine.state.KEPT_TEST_GAMES": NEVER}
    ),
    "bad-node-decides-test": Revert(
        Rule.VERDICTS,
        matches.play_beside_biased_node,
        {f"{CONTROLLERS}.evaluation.player_tests.check_nodes_of_test": lambda *_: VerdictCheck()},
    ),
    "bad-node-decides-trend": Revert(
        Rule.VERDICTS,
        partial(dishonest_node.measure_rising_trend, add_node=dishonest_node.add_beside_free_nodes),
        {f"{CONTROLLERS}.evaluation.trend_checks.SURPRISING_ELO": NEVER},
    ),
    "bad-node-decides-population-round": Revert(
        Rule.VERDICTS,
        partial(dishonest_node.replace_population_member, add_node=dishonest_node.add_beside_busy_nodes),
        {f"{CONTROLLERS}.experiments.populations.find_nodes_for_second_opinion": lambda *_: set()},
    ),
    "verdict-does-not-wait-for-busy-nodes": Revert(
        Rule.VERDICTS,
        partial(dishonest_node.gate_weaker_model, add_node=dishonest_node.add_beside_busy_nodes),
        {f"{CONTROLLERS}.evaluation.verdict_checks._find_nodes_that_cannot_start": lambda state, _: {*state.peers}},
    ),
    "bad-node-fails-test": Revert(
        Rule.VERDICTS,
        matches.play_beside_node_that_cannot_start_player,
        {
            f"{CONTROLLERS}.evaluation.failed_evaluations._may_other_nodes_succeed": lambda *arguments: False,
            f"{CONTROLLERS}.evaluation.pairings.build_stage_item": _build_item_without_retries,
        },
    ),
    "voided-verdict-stays": Revert(
        Rule.VERDICTS,
        matches.void_games_of_finished_test,
        {"statemachine.evaluation.withdrawals.VERDICT_WITHDRAWAL": NEVER},
    ),
    "rollback-leaves-no-period": Revert(
        Rule.HISTORY,
        configs.roll_back_champion,
        {"statemachine.models.registry.record_champion": _record_only_promotions},
    ),
    "gate-ignores-manual-promotions": Revert(
        Rule.PROMOTIONS,
        stops.promote_manually,
        {f"{CONTROLLERS}.training.promotion.are_promotions_manual": lambda state: False},
    ),
    "passed-candidate-is-skipped": Revert(
        Rule.PROMOTIONS,
        stops.promote_manually,
        {
            f"{CONTROLLERS}.training.promotion.list_overtaken_candidates": (
                lambda state, key, *_: list_withheld_candidates(state, key)
            )
        },
    ),
}
