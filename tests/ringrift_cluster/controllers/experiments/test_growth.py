"""Network growth with all controllers: the stall, the attempt, the switch and the rollback."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.config.network_sizes import enlarge_network
from ringrift_cluster.controllers.evaluation.audits import queue_evaluation_spot_checks
from ringrift_cluster.controllers.experiments.growth import MAX_MODELS, grow_stalled_networks
from ringrift_cluster.controllers.experiments.growth_rules import (
    build_catch_up_config,
    decide_growth,
    find_network_size,
)
from ringrift_cluster.controllers.training.selfplay import queue_selfplay
from ringrift_cluster.diagnostics.growth import build_network_view
from ringrift_cluster.extensions.autoscaler.demand import group_pending_items_into_demands
from ringrift_cluster.extensions.learner.growth_limits import choose_growth_limit, estimate_training_bytes
from ringrift_cluster.scheduler.fair_share import compute_config_priorities, compute_config_shares
from ringrift_cluster.scheduler.placement import place_work
from statemachine.accounting.pause_limits import measure_total
from statemachine.commands.branches import EndBranch, TakeBackBranch
from statemachine.commands.configs import ChangeConfig, LimitKind, NewLimit, PauseConfig, ResumeConfig
from statemachine.commands.gauntlets import ConcludeGauntlet
from statemachine.commands.growth import NetworkSize
from statemachine.commands.trends import RecordTrend, TrendFinding, TrendVerdict
from statemachine.evaluation.elo import compute_rankings, get_config_match_results
from statemachine.schema.branches import BranchStatus
from statemachine.schema.configs import ConfigControl
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.program_limits import MemoryCapacity, ProgramLimits
from statemachine.settings import Machine
from statemachine.types import Evidence, Needs
from tests.support.growth import ATTEMPT, DRAWS, KEY, LOSES, NETWORK, WINS, GrowingFleet, build_growing_config
from tests.support.state_machine import change_setting

SMALL, LARGE = NetworkSize(4, 0), NetworkSize(16, 2)
GIB = 1 << 30


def list_items(fleet, config=ATTEMPT, work_type=""):
    items = fleet.state.work.values()
    return [item for item in items if item.spec.config == config and work_type in ("", item.spec.work_type)]


def run_until_attempt_has_job(fleet):
    def has_job():
        fleet.run_policies()
        return any(job.config == ATTEMPT for job in fleet.list_live_jobs())

    fleet.run_until(has_job)


def test_a_larger_network_takes_steps_only_for_the_games_that_fit_into_memory():
    fleet = GrowingFleet()
    attempt, state = fleet.run_until_attempt(), fleet.state
    state.timings[KEY] = replace(state.timings[KEY], limits=ProgramLimits(memory=MemoryCapacity(800, 800, 0)))
    config = build_catch_up_config(state, attempt, state.config(attempt.branch))
    assert int(config.training.stage.params["steps"]) == 2 * 85


def test_a_larger_network_catches_up_and_replaces_a_stalled_champion():
    fleet = GrowingFleet()
    fleet.change_config(gate=replace(fleet.config.gate, baselines=("random",), audit_permille=1000))
    fleet.run_until_attempt()
    state, small_champion, setting = fleet.state, fleet.champion, fleet.state.settings[f"config/{KEY}"]
    attempt = fleet.run_until_attempt_ends()

    assert attempt.status is BranchStatus.TAKEN_OVER
    assert find_network_size(state, KEY) == LARGE
    assert state.settings[f"config/{KEY}"] == setting
    initial, training, evaluation, *_ = list_items(fleet)
    assert not list_items(fleet, work_type="selfplay")
    assert (initial.spec.params["channels"], initial.spec.params["blocks"]) == ("16", "2")
    game_files = [state.artifacts[digest] for digest in training.reads if state.artifacts[digest].kind == "games"]
    assert {file.config for file in game_files} == {KEY}
    assert int(training.spec.params["steps"]) == 2 * 50 * len(game_files)
    assert training.spec.params["learning_rate"] == "4e-3"
    assert evaluation.spec.params["engine"] == "equal-time,gumbel-mcts:32"
    assert evaluation.spec.inputs[1].digest == small_champion

    large_champion = fleet.champion
    fleet.run_rounds(8)
    assert fleet.champion == large_champion
    assert not any(name.startswith("watch-") for name in state.gauntlets)
    assert list_items(fleet, KEY, "training")[-1].spec.inputs[-1].digest == large_champion
    rankings = compute_rankings(get_config_match_results(state, KEY))
    assert {row.participant.partition("@")[2] for row in rankings} == {"", "policy-only"}
    assert any(row.model == large_champion and row.anchored for row in rankings)
    fleet.join("auditor", state.peers["node-0"].facts)
    audits = [command.params for command in queue_evaluation_spot_checks(state) if hasattr(command, "params")]
    assert audits
    assert not any("equal-time" in params["participant_a"] for params in audits)
    assert not fleet.refused


@pytest.mark.parametrize(
    "network",
    [None, replace(NETWORK, growth="off"), replace(NETWORK, max_channels=4, max_blocks=0)],
    ids=["existing config", "off", "at the maximum"],
)
def test_a_stalled_config_keeps_its_network_unless_it_may_grow(network):
    fleet = GrowingFleet(network)
    fleet.run_until(lambda: KEY in fleet.state.totals and fleet.state.totals[KEY].generations > 3)
    assert not fleet.state.branches
    fleet.change_config(network=NETWORK)
    assert grow_stalled_networks(fleet.state)


def test_promotions_and_tests_that_could_not_be_played_are_no_stall():
    fleet = GrowingFleet()
    fleet.gating_score = WINS
    fleet.run_until(lambda: KEY in fleet.state.totals and fleet.state.totals[KEY].promotions >= 2)
    for _ in range(3):
        fleet.run_until(lambda: any(name.startswith("gauntlet") for name in fleet.state.index.open_tests.get(KEY, ())))
        names = list(fleet.state.index.open_tests[KEY])
        fleet.apply(*(ConcludeGauntlet(name, "abandoned", Evidence(kind="gauntlet", note="crash")) for name in names))
    fleet.run_round()
    assert not fleet.state.branches


def test_a_network_does_not_outgrow_its_training_window():
    fleet = GrowingFleet()
    fleet.change_config(training=replace(fleet.config.training, window_games=100))
    fleet.run_until(lambda: KEY in fleet.state.totals and fleet.state.totals[KEY].generations > 3)
    assert not fleet.state.branches
    assert "2,000" in build_network_view(fleet.state, KEY).growth
    totals = fleet.state.totals[KEY]
    fleet.state.totals[KEY] = replace(totals, games=totals.games + 10**6, imported_games=10**6)
    assert "2,000" in build_network_view(fleet.state, KEY).growth


def test_a_losing_attempt_learns_from_new_games_then_ends_and_delays_the_next():
    fleet = GrowingFleet()
    fleet.equal_time_score = LOSES
    attempt = fleet.run_until_attempt_ends()
    assert attempt.status is BranchStatus.COMPLETED
    assert find_network_size(fleet.state, KEY) == SMALL
    first, second, _ = trainings = list_items(fleet, work_type="training")
    assert len(trainings) == MAX_MODELS
    assert any(fleet.state.artifacts[digest].seq > first.seq for digest in second.reads[:-1])
    assert second.spec.params["learning_rate"] == "0.001"

    generations = fleet.state.totals[KEY].generations
    assert fleet.run_until_attempt().branch == f"{KEY}.grow2"
    assert fleet.state.totals[KEY].generations >= generations + 2 * NETWORK.stall_candidates


def test_an_attempt_ends_at_its_share_of_machine_time_and_counts_towards_the_cost_limit():
    fleet = GrowingFleet(replace(NETWORK, attempt_percent=10))
    fleet.apply(change_setting("machine/node-0", Machine(cents=100)))
    attempt = fleet.run_until_attempt_ends()
    state = fleet.state
    assert attempt.status is BranchStatus.COMPLETED
    # Only the start includes the parent's running jobs.
    assert attempt.spec.machine_ms == pytest.approx(attempt.start.machine_ms / 10, rel=0.15)
    fleet.apply(PauseConfig(KEY))
    fleet.run_round()
    attempt_cost = state.totals[ATTEMPT].spent.cent_ms - attempt.start.cent_ms
    assert attempt_cost > 0
    total_cost = measure_total(state, ConfigControl(KEY), LimitKind.COST, state.now_ms)
    assert total_cost == state.totals[KEY].spent.cent_ms + attempt_cost


def test_a_rollback_removes_the_descendants_of_the_larger_network_and_is_not_undone():
    fleet = GrowingFleet()
    attempt = fleet.run_until_attempt_ends()
    fleet.gating_score = WINS
    fleet.run_until(lambda: fleet.champion != attempt.taken_over.champion)
    fleet.run_until(lambda: fleet.state.index.candidates.get(KEY))
    fleet.change_config(weight=3)
    fleet.apply(TakeBackBranch(ATTEMPT, "too slow"))
    assert fleet.champion == attempt.taken_over.before

    fleet.run_until(lambda: fleet.champion != attempt.taken_over.before)
    assert find_network_size(fleet.state, KEY) == SMALL
    fleet.gating_score = LOSES
    rolled_back_at_ms = fleet.state.branches[ATTEMPT].finished_at_ms
    fleet.run_until_attempt()
    models = [model for model in fleet.state.models.values() if model.created_at_ms > rolled_back_at_ms]
    assert len(models) >= 2 * NETWORK.stall_candidates


def test_a_pause_holds_an_attempt_and_turning_growth_off_ends_it():
    fleet = GrowingFleet()
    test = fleet.run_until_test()
    fleet.apply(PauseConfig(KEY))
    fleet.run_rounds(4)
    assert fleet.state.gauntlets[test].status is GauntletStatus.RUNNING
    assert not fleet.list_live_jobs()
    fleet.apply(ResumeConfig(KEY))
    assert grow_stalled_networks(fleet.state)

    fleet.apply(ChangeConfig(KEY, "", -1, None, (NewLimit(LimitKind.GENERATIONS, 1),)))
    fleet.change_config(network=replace(NETWORK, growth="off"))
    fleet.run_round()
    assert fleet.state.branches[ATTEMPT].status is BranchStatus.CANCELLED
    assert all(item.finished_at_ms for item in list_items(fleet))


def test_a_new_champion_of_the_parent_must_be_beaten_too():
    fleet = GrowingFleet()
    fleet.equal_time_score = 2
    fleet.change_config(gate=replace(fleet.config.gate, elo1=10))
    test = fleet.run_until_test()
    old_champion, fleet.gating_score = fleet.champion, WINS
    fleet.change_config(gate=replace(fleet.config.gate, elo1=70))
    fleet.run_until(lambda: fleet.champion != old_champion)
    fleet.gating_score, fleet.equal_time_score, rival = LOSES, WINS, fleet.champion
    attempt = fleet.run_until_attempt_ends()
    assert fleet.state.gauntlets[test].status is GauntletStatus.SUPERSEDED
    assert attempt.taken_over.before == rival


def test_an_attempt_survives_a_leader_that_commits_only_one_command_at_a_time():
    fleet = GrowingFleet()
    fleet.policies["growth"] = lambda state: grow_stalled_networks(state)[:1]
    assert fleet.run_until_attempt_ends().status is BranchStatus.TAKEN_OVER


@pytest.mark.system
def test_an_attempt_takes_its_machine_time_from_its_parent_and_not_from_other_configs():
    fleet = GrowingFleet(slots=1)
    fleet.apply(change_setting("config/other", build_growing_config(None)))
    fleet.run_until(lambda: grow_stalled_networks(fleet.state) or fleet.state.branches)
    shares = compute_config_shares(compute_config_priorities(fleet.state))
    fleet.run_until(lambda: ATTEMPT in fleet.state.index.champions)
    assert compute_config_shares(compute_config_priorities(fleet.state)) == pytest.approx(shares, rel=0.01)

    run_until_attempt_has_job(fleet)
    for _ in range(120):
        fleet.send_heartbeats(10_000)
    fleet.finish_job(*fleet.list_live_jobs())
    fleet.keep_policies("population", "growth", "placement")
    fleet.run_policies()
    fleet.run_policies()
    assert [job.config for job in fleet.list_live_jobs()] == ["other"]


def test_an_attempt_adds_no_demand_for_machines():
    def count_demand():
        return sum(demand.items for demand in group_pending_items_into_demands(fleet.state))

    fleet = GrowingFleet(slots=1)
    fleet.run_until_attempt()
    fleet.change_config(selfplay=replace(fleet.config.selfplay, stock=4, ahead_games=0))
    fleet.keep_policies("population", "growth")
    fleet.run_policies()
    assert list_items(fleet)
    pending_items = [item for item in list_items(fleet, KEY) if item.status == "pending"]
    assert count_demand() == len(pending_items)

    fleet.policies = {"population": queue_selfplay, "placement": place_work}
    run_until_attempt_has_job(fleet)
    demand_during_attempt = count_demand()
    fleet.apply(EndBranch(ATTEMPT, "cancelled", "compare"))
    fleet.finish_job(*fleet.list_live_jobs())
    fleet.run_policies()
    assert fleet.list_live_jobs()[0].config == KEY
    assert count_demand() == demand_during_attempt > 0


@pytest.mark.parametrize(
    ("size", "larger"), [((4, 0), (16, 2)), ((32, 3), (48, 4)), ((96, 8), (100, 9)), ((128, 9), (128, 9))]
)
def test_a_step_respects_the_maximum_and_never_shrinks_the_network(size, larger):
    limit = replace(NETWORK, max_channels=100, max_blocks=9)
    assert enlarge_network(NetworkSize(*size), limit) == NetworkSize(*larger)


def test_the_default_maximum_fits_the_reserved_gpu_memory():
    needs = Needs(gpus=1, vram_bytes=4 * GIB)
    small_board, large_board = (choose_growth_limit(NetworkSize(96, 8), cells, 512, needs) for cells in (64, 361))
    assert small_board.max_channels > large_board.max_channels == 96
    assert estimate_training_bytes(NetworkSize(small_board.max_channels, small_board.max_blocks), 64, 512) < 3 * GIB


@pytest.mark.system
@pytest.mark.parametrize("beats_head", [True, False])
def test_a_larger_network_must_also_beat_the_head_of_independent_stages(beats_head: bool) -> None:
    fleet = GrowingFleet()
    fleet.change_config(training=replace(fleet.config.training, pacing="independent"))
    fleet.gating_score = DRAWS
    score_match = fleet.score

    def score_against_head(work: str) -> int:
        test = fleet.state.gauntlets[fleet.state.work[work].spec.gauntlet]
        is_against_head = "equal-time" in work and not test.spec.opponent.startswith(fleet.champion)
        return LOSES if is_against_head and not beats_head else score_match(work)

    fleet.score = score_against_head
    attempt = fleet.run_until_attempt_ends()
    tests = [test for test in fleet.state.gauntlets.values() if test.spec.config == attempt.branch]
    assert [test.status for test in tests[:2]] == ["accepted", "accepted" if beats_head else "rejected"]
    assert tests[0].spec.opponent != tests[1].spec.opponent
    assert (attempt.taken_over is not None) is beats_head
    assert fleet.refused == []


@pytest.mark.parametrize(
    ("verdict", "generation", "stall_candidates", "grows"),
    [
        (TrendVerdict.IMPROVING, 50, 1, False),
        (TrendVerdict.UNKNOWN, 50, 1, True),
        (TrendVerdict.UNKNOWN, 200, 1, False),
        (TrendVerdict.DECLINING, 200, 1, False),
        (TrendVerdict.UNKNOWN, 50, 100, False),
        (TrendVerdict.PLATEAU, 200, 100, True),
        (TrendVerdict.PLATEAU, 200, 500, False),
    ],
)
def test_the_trend_takes_precedence_over_the_gate(
    verdict: TrendVerdict, generation: int, stall_candidates: int, grows: bool
) -> None:
    fleet = GrowingFleet(None)
    fleet.run_rounds(20)
    row = fleet.state.training_lines[KEY]
    fleet.apply(
        RecordTrend(KEY, replace(row.trend, generation=generation, finding=TrendFinding(verdict)), row.trend_seq)
    )
    decision = decide_growth(fleet.state, KEY, fleet.config, replace(NETWORK, stall_candidates=stall_candidates))
    assert (decision.start is not None) is grows
