"""Experiment branches in the pipeline: their machine share, matches against the parent, and termination."""

from __future__ import annotations

from collections import Counter

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import get_evaluation_settings_change_time_ms
from ringrift_cluster.controllers.experiments.branches import explain_why_branch_is_stalled
from ringrift_cluster.controllers.work_items import ItemSeries, choose_next_item_name
from ringrift_cluster.diagnostics.pipeline import find_stage_obstacle
from ringrift_cluster.scheduler.selfplay_failures import find_selfplay_failures
from statemachine import queries
from statemachine.accounting import spending
from statemachine.commands.branches import BranchSpec, EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.conditions import Wait
from statemachine.models.registry import participant_model_digest
from statemachine.schema.branches import BranchStatus
from tests.statemachine.experiments import test_branches as branch_tests
from tests.statemachine.experiments import test_populations as populations
from tests.support.fleet import Fleet
from tests.support.messages import numbers_in
from tests.support.state_machine import CONFIG, add_work, change_setting, claim_work, fail_job

GAME = "connect4_2p"
SLOW = f"{GAME}.slow"
CHANGES = {"training.stage.params.learning_rate": '"3e-4"'}


def learning(*specs, peers=4, slots=1):
    """Build a fleet whose game configs have champions, and start branches of one config."""
    fleet = Fleet(peers=peers, slots=slots)
    while len(fleet.state.index.champions) < 3 or fleet.state.totals[GAME].games == 0:
        fleet.run_round()
    (done,) = fleet.apply(StartBranches(specs))
    assert type(done).__name__ == "Done"
    return fleet


@pytest.mark.system
def test_a_branch_learns_beside_its_parent_on_as_much_machine_time():
    # On several nodes, the counts would also depend on which gating matches wait for a second node.
    fleet = learning(BranchSpec(SLOW, GAME, "slow", CHANGES), peers=1, slots=4)
    begin = {key: fleet.state.totals[key] for key in (GAME, SLOW)}
    jobs = Counter()
    for _ in range(300):
        fleet.run_policies()
        jobs.update(job.config for job in fleet.list_live_jobs())
        fleet.run_round()
    ours, theirs = (fleet.state.totals[key].promotions - begin[key].promotions for key in (SLOW, GAME))
    assert ours >= 2
    assert theirs >= 2
    assert 0.7 < jobs[SLOW] / jobs[GAME] < 1.4
    assert jobs[SLOW] + jobs[GAME] < jobs["square8_2p"] + jobs["hex8_3p"], "others pay for the branch"
    assert fleet.refused == []


def test_the_champions_of_a_branch_meet_those_of_its_parent():
    fleet = learning(BranchSpec(SLOW, GAME, "slow", CHANGES), peers=8)

    def met():
        """Return the pairs that played each other outside gating matches."""
        ours, theirs = (set(queries.champion_history(fleet.state, key)) for key in (SLOW, GAME))
        tested = {(g.spec.candidate, participant_model_digest(g.spec.opponent)) for g in fleet.state.gauntlets.values()}
        pairs = [
            (participant_model_digest(row.a), participant_model_digest(row.b)) for row in fleet.state.standings.values()
        ]
        found = [(a, b) if a in ours else (b, a) for a, b in pairs if {a, b} & ours and {a, b} & theirs]
        return set(found) - tested

    for _ in range(300):
        fleet.run_round()
        if met():
            break
    assert met()


def test_a_branch_that_ends_with_the_champion_of_its_parent_needs_no_test():
    fleet = learning(BranchSpec(SLOW, GAME, "slow", CHANGES))
    fleet.apply(EndBranch(SLOW, "cancelled", "a mistake"))
    fleet.run_policies(names=["branches"])
    assert not fleet.state.branches[SLOW].is_comparison_due
    assert (fleet.state.plans, fleet.refused) == ({}, [])


@pytest.mark.system
def test_a_branch_ends_when_its_machine_time_is_used():
    fleet = learning(BranchSpec(SLOW, GAME, "slow", CHANGES, machine_ms=20_000))
    for _ in range(400):
        fleet.run_round()
        if (row := fleet.state.branches[SLOW]).finished_at_ms:
            break
    assert row.status is BranchStatus.COMPLETED
    assert (
        20_000
        <= spending.compute_spending_by_config(fleet.state, [SLOW])[SLOW].machine_ms - row.start.machine_ms
        < 30_000
    )
    assert not [job for job in fleet.list_live_jobs() if job.config == SLOW]
    fleet.run_round()
    assert not any(SLOW in configs for configs in fleet.state.index.classes.values())


def fail(fleet, *configs):
    """Run one turn in which self-play fails for the given configs."""
    fleet.run_policies()
    for job in fleet.list_live_jobs():
        if job.config in configs and job.work_type == "selfplay":
            fleet.apply(ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, "user", "no such rate"))
        else:
            fleet.finish_job(job)
    fleet.send_heartbeats(step_ms=2_000)


@pytest.mark.system
def test_a_branch_that_is_broken_ends_and_says_why():
    fleet = learning(BranchSpec(SLOW, GAME, "slow", CHANGES))
    for _ in range(200):
        fail(fleet, SLOW)
        if (row := fleet.state.branches[SLOW]).finished_at_ms:
            break
    assert row.status is BranchStatus.FAILED
    assert "no such rate" in row.reason


@pytest.mark.system
def test_a_branch_goes_on_while_its_parent_has_the_same_trouble():
    fleet = learning(BranchSpec(SLOW, GAME, "slow", CHANGES))
    for _ in range(120):
        fail(fleet, SLOW, GAME)
    assert fleet.state.branches[SLOW].status is BranchStatus.RUNNING


def test_a_restarted_branch_trains_without_the_failure_backoff():
    cluster = populations.population()
    cluster.advance_time(5)
    keys = (populations.WEAK, populations.STRONG)
    cluster.apply_steps(add_work(f"{keys[1]}-0", "training", keys[1], max_attempts=1))
    cluster.apply_steps(claim_work("c", work_types=("training",)), fail_job(f"{keys[1]}-0"))
    cluster.apply_steps(add_work(f"{keys[0]}-0", "training", keys[0]))
    assert [choose_next_item_name(cluster.state, ItemSeries(key)).code for key in keys] == [Wait.WORK, Wait.RETRY]
    cluster.apply_steps(populations.restart())
    assert choose_next_item_name(cluster.state, ItemSeries(keys[0])) == f"{keys[0]}-1"
    assert choose_next_item_name(cluster.state, ItemSeries(keys[1])).code is Wait.RETRY
    cluster.apply_steps(TakeOverBranch(keys[1], "it won"), TakeBackBranch(keys[1], "it was chance"))
    assert choose_next_item_name(cluster.state, ItemSeries(keys[1])) == f"{keys[1]}-1"


def test_old_failures_are_ignored_after_a_restart_or_parent_change():
    for mends in ((populations.restart(),), (change_setting(f"config/{CONFIG}", branch_tests.config(weight=5)),)):
        cluster = populations.population()
        cluster.advance_time(5)
        for n in range(3):
            name = f"selfplay-{populations.WEAK}-{n}"
            cluster.apply_steps(
                add_work(name, "selfplay", populations.WEAK, max_attempts=1), claim_work(name), fail_job(name)
            )
        assert find_selfplay_failures(cluster.state, populations.WEAK)
        cluster.advance_time(5)
        cluster.apply_steps(*mends)
        assert find_selfplay_failures(cluster.state, populations.WEAK) is None
    config = cluster.state.config(populations.WEAK)
    assert get_evaluation_settings_change_time_ms(cluster.state, populations.WEAK, config) == cluster.state.now_ms


def test_a_branch_says_why_it_learns_nothing():
    fleet = learning(BranchSpec(SLOW, GAME, "slow", {"selfplay.ahead_games": "2000"}))
    row = fleet.state.branches[SLOW]
    assert explain_why_branch_is_stalled(fleet.state, row) == ""
    for enabled in (False, True):
        fleet.apply(change_setting(f"config/{GAME}", replace(fleet.state.configs()[GAME], enabled=enabled)))
        reason = explain_why_branch_is_stalled(fleet.state, row)
        assert (reason == "") if enabled else (f"config/{GAME}" in reason)
    while not fleet.state.index.failed.get(("selfplay", SLOW)):
        fail(fleet, SLOW)
    assert any(
        work in explain_why_branch_is_stalled(fleet.state, row)
        for _, work in fleet.state.index.failed["selfplay", SLOW]
    )
    assert "no such rate" in explain_why_branch_is_stalled(fleet.state, row)
    config = fleet.state.config(GAME)
    slower = replace(config.training, games_between=3_000)
    fleet.apply(
        change_setting(
            f"config/{GAME}",
            replace(config, selfplay=replace(config.selfplay, ahead_games=9_000), training=slower),
        )
    )
    assert all(name in explain_why_branch_is_stalled(fleet.state, row) for name in (f"config/{GAME}", "ahead_games"))
    assert find_stage_obstacle(fleet.state, SLOW, "selfplay").cause == explain_why_branch_is_stalled(fleet.state, row)
    fleet.apply(EndBranch(SLOW, "cancelled", "enough"))
    assert explain_why_branch_is_stalled(fleet.state, fleet.state.branches[SLOW]) == ""


def test_a_branch_waits_for_its_parent_to_be_enabled_and_names_the_setting_that_there_is():
    cluster = populations.population()
    cluster.apply_steps(change_setting(f"config/{CONFIG}", branch_tests.config(enabled=False)))
    said = find_stage_obstacle(cluster.state, populations.WEAK, "training").sentence
    assert f"config/{CONFIG}" in said
    assert populations.WEAK not in said


@pytest.mark.system
def test_a_branch_whose_machine_time_is_used_says_also_what_failed():
    fleet = learning(BranchSpec(SLOW, GAME, "slow", CHANGES, machine_ms=28_000))
    for _ in range(60):
        fleet.run_policies()
        fleet.send_heartbeats(step_ms=2_000)
        fail(fleet, SLOW, GAME)
        if (row := fleet.state.branches[SLOW]).finished_at_ms:
            break
    assert row.status is BranchStatus.COMPLETED
    assert "no such rate" in row.reason
    assert pytest.approx(28_000 / 3_600_000, rel=0.01) in list(numbers_in(row.reason))
