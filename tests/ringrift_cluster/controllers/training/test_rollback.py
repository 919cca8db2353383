"""The regression check rolls back a new champion once if it loses to the previous champion."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import rated_player_name
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine import queries
from statemachine.commands.branches import BranchSpec, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.models import RollbackModel
from statemachine.schema.cluster import Event
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.models import ModelStatus
from statemachine.settings import codec as settings_codec
from statemachine.tallies import total_games
from tests.support.fleet import Fleet
from tests.support.messages import numbers_in

pytestmark = pytest.mark.system

KEY = "connect4_2p"
#: Regression checks use only the capacity left over by the self-play that training needs.
WIDE = 8


def rollbacks(fleet: Fleet) -> list[Event]:
    return [event for event in fleet.state.events.values() if event.kind == "PromotionRolledBack"]


def watches(fleet: Fleet) -> list[str]:
    return [str(test.status) for name, test in fleet.state.gauntlets.items() if name.startswith("watch-")]


def weak_once(fleet: Fleet) -> str:
    """Run until the first promoted model is rolled back to the untrained model, and return the model that lost."""
    # A second promotion would make the regression check unnecessary.
    score = fleet.score
    fleet.score = lambda work: 2 if work.startswith("gauntlet-") and "-g1-" not in work else score(work)
    run_until(fleet, lambda: rollbacks(fleet))
    fleet.score = score
    return rollbacks(fleet)[0].detail["previous"]


def test_a_champion_that_loses_to_its_predecessor_is_rolled_back_once() -> None:
    fleet = Fleet(peers=WIDE, score=lambda work: 1 if work.startswith(f"watch-{KEY}-g1-") else 3)
    loser = weak_once(fleet)
    (event,) = rollbacks(fleet)
    (check,) = (test for name, test in fleet.state.gauntlets.items() if name.startswith(f"watch-{KEY}-g1-"))
    games = total_games(check.tally)
    assert {games / 4, games} <= numbers_in(event.detail["reason"])
    assert f"watch-{KEY}-g1-" in event.detail["reason"]
    assert fleet.state.models[loser].status is ModelStatus.FORMER
    assert "rolled_back" in [alarm.kind for alarm in find_state_alerts(fleet.state)]
    for _ in range(60):
        fleet.run_round()
    assert fleet.state.models[loser].status is ModelStatus.FORMER
    assert len(rollbacks(fleet)) == 1
    assert fleet.state.totals[KEY].promotions > 1, "later models are promoted"
    # The two models had a different result earlier on other nodes, so those nodes may appear to deviate.
    assert {alarm.kind for alarm in find_state_alerts(fleet.state)} <= {"deviating_nodes"}
    assert fleet.refused == []


@pytest.mark.smoke
def test_an_operator_who_brings_the_loser_back_is_not_overruled() -> None:
    fleet = Fleet(
        peers=WIDE, score=lambda work: 1 if work.startswith(f"watch-{KEY}-g1-") else 2 if "gauntlet" in work else 3
    )
    fleet.score = lambda work: 1 if work.startswith(f"watch-{KEY}-g1-") else 3
    loser = weak_once(fleet)
    fleet.score = lambda work: 2
    fleet.apply(RollbackModel(KEY, loser, queries.champion_digest(fleet.state, KEY), "it is better at long games"))
    for _ in range(20):
        fleet.run_round()
    assert queries.champion_digest(fleet.state, KEY) == loser


def run_until(fleet: Fleet, condition: Callable[[], object]) -> None:
    for _ in range(100):
        if condition():
            return
        fleet.run_round()
    pytest.fail("the situation was not reached in 100 rounds")


def list_running_checks(fleet: Fleet) -> list[str]:
    names = fleet.state.index.open_tests.get(KEY, ())
    return [name for name in names if name.startswith("watch-")]


def roll_back_during_check(fleet: Fleet) -> str:
    run_until(fleet, lambda: list_running_checks(fleet))
    (check,) = list_running_checks(fleet)
    champion, predecessor, *_ = queries.champion_history(fleet.state, KEY)
    fleet.apply(RollbackModel(KEY, predecessor, champion, "it plays strange openings"))
    return check


def take_back_branch_during_check(fleet: Fleet) -> str:
    """Only the branch's candidates win, so the parent's champion remains the opponent of the check."""
    branch = f"{KEY}.trial"
    fleet.score = lambda work: 3 if branch in work or work.startswith("watch-") else 1
    run_until(fleet, lambda: queries.champion_digest(fleet.state, KEY))
    fleet.apply(StartBranches((BranchSpec(branch, KEY, "trial"),)))
    run_until(fleet, lambda: fleet.state.totals.get(branch) and fleet.state.totals[branch].promotions)
    fleet.apply(TakeOverBranch(branch, "it is stronger"))
    run_until(fleet, lambda: list_running_checks(fleet))
    (check,) = list_running_checks(fleet)
    fleet.apply(TakeBackBranch(branch, "it is slower"))
    return check


@pytest.mark.parametrize("restore_predecessor", [roll_back_during_check, take_back_branch_during_check])
def test_a_check_ends_when_an_operator_restores_the_predecessor(restore_predecessor: Callable[[Fleet], str]) -> None:
    fleet = Fleet(peers=WIDE, score=lambda work: 3)
    check = restore_predecessor(fleet)
    fleet.run_policies()
    assert fleet.state.gauntlets[check].status is GauntletStatus.SUPERSEDED
    assert fleet.refused == []


def test_a_former_champion_can_be_tested_but_is_not_promoted() -> None:
    fleet = Fleet(peers=WIDE, score=lambda work: 3)
    former_champion = fleet.state.gauntlets[roll_back_during_check(fleet)].spec.candidate
    fleet.score = lambda work: 3 if work.startswith("rematch") else 1
    champion = queries.champion_digest(fleet.state, KEY)
    opponent = rated_player_name(champion, fleet.state.configs()[KEY])
    fleet.apply(StartGauntlet("rematch", KEY, former_champion, opponent))
    run_until(fleet, lambda: fleet.state.gauntlets["rematch"].finished_at_ms)
    assert fleet.state.gauntlets["rematch"].status is GauntletStatus.ACCEPTED
    assert queries.champion_digest(fleet.state, KEY) == champion
    assert fleet.refused == []


def test_a_champion_as_strong_as_the_one_before_it_stays() -> None:
    fleet = Fleet(peers=WIDE, score=lambda work: 2 if work.startswith("watch-") else 3)
    while "accepted" not in watches(fleet):
        fleet.run_round()
    assert rollbacks(fleet) == []


def test_no_regression_check_runs_with_a_budget_of_zero() -> None:
    fleet = Fleet()
    for key, config in fleet.state.configs().items():
        off = replace(config, gate=replace(config.gate, watch_games=0))
        fleet.apply(ChangeSetting(f"config/{key}", settings_codec.encode(off)))
    while min((t.promotions for t in fleet.state.totals.values()), default=0) < 2:
        fleet.run_round()
    assert watches(fleet) == []
