"""The guards of the commands that start a growth attempt, switch to its network and roll the switch back."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.experiments.growth import grow_stalled_networks
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.commands.growth import GrowthStep, NetworkSize, StartGrowth, SwitchNetwork
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.models import PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.commands.orphans import Origin, RegisterOrphan3
from statemachine.deletion.config_rows import collect_config_rows
from statemachine.deletion.configs import plan_config_deletion
from statemachine.errors import Code, Rejected
from statemachine.evaluation.elo import get_config_match_results
from statemachine.models.registry import list_deletable_models
from statemachine.models.training_line import find_head
from statemachine.origins import build_pipeline_origin
from statemachine.schema.branches import BranchStatus
from statemachine.settings import Retention
from statemachine.types import Evidence
from tests.support.deletions import confirm_deletion, list_rows_that_mention
from tests.support.growth import ATTEMPT, KEY, LOSES, NETWORK, WINS, GrowingFleet
from tests.support.state_machine import change_setting, digest_of

STEP = GrowthStep(NetworkSize(4, 0), NetworkSize(16, 2))


def find_refusal(fleet, command):
    (result,) = fleet.apply(command)
    return result.code if isinstance(result, Rejected) else None


def start_attempt(fleet, name=ATTEMPT):
    fleet.run_until(lambda: KEY in fleet.state.index.champions and fleet.state.totals[KEY].games)
    return StartGrowth(name, KEY, fleet.champion, STEP, 10**9)


def test_an_attempt_starts_only_for_the_state_that_the_leader_saw():
    fleet = GrowingFleet()
    start = start_attempt(fleet)
    assert find_refusal(fleet, replace(start, champion=digest_of("earlier"))) == Code.CONFLICT
    assert find_refusal(fleet, replace(start, parent="deleted")) == Code.CONFLICT
    fleet.change_config(network=replace(NETWORK, growth="off"))
    assert find_refusal(fleet, start) == Code.CONFLICT
    fleet.change_config(network=NETWORK)
    fleet.apply(StartBranches((BranchSpec("tiny.mine", KEY, "mine", machine_ms=start.machine_ms, anew=True),)))
    assert find_refusal(fleet, replace(start, branch="tiny.mine")) == Code.CONFLICT

    assert find_refusal(fleet, start) is None
    assert find_refusal(fleet, replace(start, branch="tiny.grow2")) == Code.CONFLICT
    assert find_refusal(fleet, TakeOverBranch(ATTEMPT, "untrained")) == Code.CONFLICT
    fleet.apply(EndBranch(ATTEMPT, "cancelled", "test"), EndBranch("tiny.mine", "cancelled", "test"))
    assert find_refusal(fleet, start) == Code.CONFLICT
    assert find_refusal(fleet, replace(start, branch="tiny.grow2")) is None
    assert not plan_config_deletion(fleet.state, collect_config_rows(fleet.state, KEY), stop=True, at_ms=0).obstacles


@pytest.mark.parametrize("is_paused", [False, True])
def test_deleting_a_config_removes_the_settings_of_its_running_attempt(is_paused):
    fleet = GrowingFleet()
    fleet.apply(start_attempt(fleet))
    if is_paused:
        fleet.apply(PauseConfig(KEY))
    assert ATTEMPT in fleet.state.configs()

    assert find_refusal(fleet, confirm_deletion(fleet.state, f"config/{KEY}", stop=True)) is None
    assert not fleet.state.configs()
    assert not fleet.state.paused_configs
    fleet.run_round()
    assert not list_rows_that_mention(fleet.state, KEY)


def test_a_switch_is_noted_in_an_experiment_and_an_attempt_records_no_changes():
    fleet = GrowingFleet()
    fleet.apply(start_attempt(fleet), StartBranches((BranchSpec("tiny.mine", KEY, "mine"),)))
    fleet.change_config(weight=7)
    attempt = fleet.run_until_attempt_ends()
    experiment = fleet.state.branches["tiny.mine"]
    assert (bool(attempt.taken_over), bool(attempt.outside_changes)) == (True, False)
    assert (len(experiment.outside_changes), experiment.is_spoiled) == (2, False)


def test_games_at_equal_time_are_not_rated():
    fleet = GrowingFleet()
    fleet.run_until_attempt_ends()
    played = [(row.a, row.b) for row in fleet.state.index.standings[KEY].values()]
    rated = [(row.a, row.b) for row in get_config_match_results(fleet.state, KEY).standings]
    assert any("equal-time" in a + b for a, b in played)
    assert rated
    assert not any("equal-time" in a + b for a, b in rated)


def test_a_switch_needs_an_undisputed_win_of_a_running_attempt():
    def grow_without_switching(state):
        return [command for command in grow_stalled_networks(state) if not isinstance(command, SwitchNetwork)]

    fleet = GrowingFleet()
    fleet.policies["growth"] = grow_without_switching
    fleet.apply(start_attempt(fleet))
    switch = SwitchNetwork(fleet.run_until_test())
    assert find_refusal(fleet, switch) == Code.EVIDENCE
    fleet.run_until(lambda: fleet.state.gauntlets[switch.gauntlet].finished_at_ms)
    fleet.apply(PauseConfig(KEY))
    assert find_refusal(fleet, switch) == Code.CONFLICT
    fleet.apply(ResumeConfig(KEY), EndBranch(ATTEMPT, "cancelled", "test"))
    assert find_refusal(fleet, switch) == Code.CONFLICT
    fleet.apply(VoidNodeMatches("node-0", "broken", 0))
    assert find_refusal(fleet, switch) == Code.EVIDENCE


def test_switches_are_rolled_back_newest_first_and_keep_the_champions_that_this_needs():
    fleet = GrowingFleet(replace(NETWORK, stall_candidates=100))
    fleet.apply(change_setting("retention", Retention(former_models=1)), start_attempt(fleet))
    first = fleet.run_until_attempt_ends()
    fleet.apply(start_attempt(fleet, "tiny.grow2"))
    second = fleet.run_until_attempt_ends()
    fleet.gating_score = WINS
    fleet.run_until(lambda: fleet.state.totals[KEY].promotions >= 4)
    fleet.gating_score = LOSES
    deletable = {model.digest for model in list_deletable_models(fleet.state, KEY)}
    assert deletable.isdisjoint({first.taken_over.before, second.taken_over.before})

    assert find_refusal(fleet, TakeBackBranch(first.branch, "undo")) == Code.CONFLICT
    for attempt in (second, first):
        assert find_refusal(fleet, TakeBackBranch(attempt.branch, "undo")) is None
        assert fleet.champion == attempt.taken_over.before
        assert fleet.state.branches[attempt.branch].status is BranchStatus.COMPLETED


def test_a_rollback_also_leaves_a_network_whose_attempt_was_lost_in_a_restore():
    fleet = GrowingFleet(replace(NETWORK, stall_candidates=100))
    fleet.apply(start_attempt(fleet))
    attempt = fleet.run_until_attempt_ends()
    recovered, origin = digest_of("of a later attempt"), Origin(fleet.state.cluster.seq + 1_000)
    row_origin = build_pipeline_origin(Purpose.TRAINING)
    registration = RegisterOrphan3(recovered, 10, "model", ("node-0",), KEY, origin=origin, row_origin=row_origin)
    promotion = PromoteModel(KEY, recovered, fleet.champion, Evidence("operator", note="stronger"))
    for command in (registration, promotion, TakeBackBranch(attempt.branch, "undo")):
        assert find_refusal(fleet, command) is None
    assert fleet.champion == attempt.taken_over.before
    assert find_head(fleet.state, KEY).model == fleet.champion
