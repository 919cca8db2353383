"""The whole training pipeline, with the real controllers and state machine and simulated executors."""

from __future__ import annotations

import pytest

from statemachine import queries
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.models import ModelStatus
from statemachine.types import Evidence
from tests.support.fleet import Fleet


def test_a_fresh_cluster_reaches_its_first_promotions_without_help() -> None:
    fleet = Fleet()
    for _ in range(200):
        fleet.run_round()
        if all(t.promotions >= 2 for t in fleet.state.totals.values()) and len(fleet.state.totals) == 3:
            break
    assert sorted(fleet.state.totals) == ["connect4_2p", "hex8_3p", "square8_2p"]
    assert all(t.promotions >= 2 for t in fleet.state.totals.values())
    assert fleet.refused == []


@pytest.mark.system
def test_games_in_the_totals_are_the_games_of_the_counted_files() -> None:
    fleet = Fleet()
    for _ in range(40):
        fleet.run_round()
    for key, totals in fleet.state.totals.items():
        done = [w for w in fleet.state.work.values() if w.spec.config == key and w.spec.work_type == "selfplay"]
        assert totals.games == sum(w.counts.get("games", 0) for w in done)
        assert totals.games > 0


def test_controllers_propose_nothing_when_the_state_is_unchanged() -> None:
    fleet = Fleet()
    for _ in range(10):
        fleet.run_round()
    while fleet.run_policies():
        pass
    assert not any(policy(fleet.state) for policy in fleet.policies.values())


@pytest.mark.system
def test_a_candidate_that_only_draws_level_is_not_promoted() -> None:
    fleet = Fleet(score=lambda work: 2)
    for _ in range(80):
        fleet.run_round()
    assert all(t.promotions == 0 for t in fleet.state.totals.values())
    ended = [g for g in fleet.state.gauntlets.values() if g.status is not GauntletStatus.RUNNING]
    assert ended
    assert all(g.status in (GauntletStatus.REJECTED, GauntletStatus.INCONCLUSIVE) for g in ended)


@pytest.mark.system
def test_training_goes_on_after_a_rejected_candidate() -> None:
    fleet = Fleet(score=lambda work: 1 if "gauntlet" in work else 3)
    for _ in range(80):
        fleet.run_round()
    rejected = [m for m in fleet.state.models.values() if m.status is ModelStatus.REJECTED]
    assert len(rejected) >= 3


@pytest.mark.system
def test_evaluations_that_fail_promote_nobody_and_hold_nothing_up() -> None:
    fleet = Fleet()
    for _ in range(400):
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            if job.work_type == "evaluation" and job.work.startswith("gauntlet-connect4_2p"):
                fleet.apply(
                    ReportJob(job.job, job.fence, "running"),
                    FailJob(job.job, job.fence, "user", "the evaluator crashed", exit_code=1),
                )
            else:
                fleet.finish_job(job)
        fleet.send_heartbeats(step_ms=2_000)
        abandoned = [g for g in fleet.state.gauntlets.values() if g.status is GauntletStatus.ABANDONED]
        if len(abandoned) >= 2:
            break
    assert len(abandoned) >= 2, "a second candidate got its turn after the first gauntlet was given up"
    assert fleet.state.totals["connect4_2p"].promotions == 0


@pytest.mark.system
def test_every_champion_gets_a_rating_against_the_pinned_baseline() -> None:
    # Rating games use only the machine time that gating matches leave, and a gate that always promotes leaves none.
    fleet = Fleet(peers=6, score=lambda work: 2 if work.startswith("gauntlet-") and "-g3-" in work else 3)

    def rated(key: str) -> int:
        """Count the players of a config that have completed their games against the baseline."""
        config = fleet.state.configs()[key]
        rows = [s for s in fleet.state.standings.values() if s.config == key and "random" in (s.a, s.b)]
        return sum(sum(t.games for t in row.tally) >= config.gate.baseline_games for row in rows)

    for _ in range(300):
        fleet.run_round()
        if all(rated(key) >= 2 for key in fleet.state.configs()):
            break
    assert all(rated(key) >= 2 and queries.champion_digest(fleet.state, key) for key in fleet.state.configs())


@pytest.mark.system
def test_a_lost_node_costs_time_but_no_game_is_counted_twice() -> None:
    fleet = Fleet(peers=2)
    held = []
    for _ in range(40):
        fleet.run_policies()
        held = [j for j in fleet.list_live_jobs() if j.peer == "node-0" and j.work_type == "selfplay"]
        if held:
            break
        fleet.run_round()
    assert held
    fleet.apply(ReportJob(held[0].job, held[0].fence, "running"))
    late = fleet.result(held[0])
    fleet.names = ["node-1"]
    fleet.apply(*(AddHolder(digest, "node-1") for digest in fleet.state.artifacts))
    for _ in range(60):
        fleet.run_round()
    before = fleet.state.totals[held[0].config].games
    fleet.apply(late, late)
    assert fleet.state.totals[held[0].config].games == before + late.counts["games"]
    assert fleet.state.work[held[0].work].grants == 1


@pytest.mark.system
def test_training_goes_on_without_the_files_that_died_with_their_node() -> None:
    fleet = Fleet(peers=2)
    while min((t.training_jobs for t in fleet.state.totals.values()), default=0) < 1:
        fleet.run_round()
    lost = [a.digest for a in fleet.state.artifacts.values() if a.kind == "games" and a.holders == ("node-0",)]
    assert lost
    fleet.names = ["node-1"]
    fleet.apply(*(AddHolder(digest, "node-1") for digest in fleet.state.models))
    before = {key: t.training_jobs for key, t in fleet.state.totals.items()}
    for _ in range(400):
        fleet.run_round()
        behind = [key for key, totals in fleet.state.totals.items() if totals.training_jobs <= before[key] + 1]
        if not behind:
            break
    assert behind == []
    trained = [w for w in fleet.state.work.values() if w.spec.work_type == "training" and w.status == "completed"]
    newest = trained[-1]
    assert not {i.digest for i in newest.spec.inputs} & set(lost)


@pytest.mark.system
def test_a_training_that_became_a_dead_letter_is_tried_again_by_itself_after_a_while() -> None:
    fleet = Fleet()
    mended = False
    for _ in range(900):
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            if job.work_type == "training" and not mended:
                fleet.apply(ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, "user", "no CUDA"))
            else:
                fleet.finish_job(job)
        fleet.send_heartbeats(step_ms=2_000)
        dead = [w for w in fleet.state.work.values() if w.spec.work_type == "training" and w.status == "failed"]
        mended = mended or len(dead) >= 3
        if mended and fleet.state.totals["connect4_2p"].training_jobs:
            break
    assert mended
    assert fleet.state.totals["connect4_2p"].training_jobs > 0
    assert fleet.refused == []


def test_a_manual_baseline_gauntlet_does_not_reject_prematurely() -> None:
    fleet = Fleet()
    while not fleet.state.index.champions.get("connect4_2p"):
        fleet.run_round()
    candidate = None
    while candidate is None:
        fleet.run_round()
        candidate = next(
            (m.digest for m in fleet.state.models.values() if m.config == "connect4_2p" and m.generation), None
        )
    spec = StartGauntlet("by-hand", "connect4_2p", candidate, "random", floor_games=100, cap_games=400)
    fleet.apply(spec)
    for _ in range(60):
        fleet.run_round()
        if fleet.state.gauntlets["by-hand"].status is not GauntletStatus.RUNNING:
            break
    ended = fleet.state.gauntlets["by-hand"]
    assert ended.status is GauntletStatus.ACCEPTED
    assert sum(t.games for t in ended.tally) >= 100


def test_a_candidate_whose_champion_changed_under_the_test_is_tested_anew() -> None:
    fleet = Fleet(score=lambda work: 2)
    running = None
    while running is None:
        fleet.run_policies()
        running = next((g for g in fleet.state.gauntlets.values() if g.status is GauntletStatus.RUNNING), None)
        if running is None:
            fleet.run_round()
    spec = running.spec
    fleet.apply(
        ConcludeGauntlet(spec.gauntlet, "superseded", Evidence(kind="gauntlet", note="another champion")),
    )
    fleet.run_policies()
    again = [g for g in fleet.state.gauntlets.values() if g.spec.candidate == spec.candidate]
    assert [g.status for g in again] == [GauntletStatus.SUPERSEDED, GauntletStatus.RUNNING]
