"""Between a training job and the gating decision, no other work starts on nodes that can run the gating match."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import Pairing, build_check_items, rated_player_name
from ringrift_cluster.scheduler.critical_path import NEXT_STEP_MS, CriticalPathRank, compute_critical_path_rank
from ringrift_cluster.scheduler.placement import place_work
from statemachine import queries
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import ReportJob
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.jobs import Job
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import WorkStatus
from statemachine.settings import Controller
from statemachine.settings import codec as settings_codec
from statemachine.types import Beat, Input
from tests.support.fleet import Fleet
from tests.support.state_machine import change_setting

KEY = "connect4_2p"


def one_config(peers: int = 1, slots: int = 1) -> Fleet:
    """Build a fleet that trains only one game config."""
    fleet = Fleet(peers=peers, slots=slots)
    for key, config in fleet.state.configs().items():
        if key != KEY:
            fleet.apply(ChangeSetting(f"config/{key}", settings_codec.encode(replace(config, enabled=False))))
    return fleet


def settle(fleet: Fleet) -> None:
    """Run the controllers until none proposes a command."""
    while fleet.run_policies(step_ms=0):
        pass


def until_trained(fleet: Fleet) -> str:
    """Run until a training job has just produced a model that must beat the champion."""
    while True:
        settle(fleet)
        for job in fleet.list_live_jobs():
            fleet.finish_job(job)
            if job.work_type == "training":
                return queries.candidate_digests(fleet.state, KEY)[0]
        fleet.send_heartbeats()


def until_tested(fleet: Fleet, step: str = "gauntlet") -> list[Job]:
    """Run until the jobs of a candidate's gating match or baseline check are running, and return those jobs."""
    until_trained(fleet)
    while True:
        settle(fleet)
        if matches := [job for job in fleet.list_live_jobs() if job.work.startswith(step)]:
            return matches
        for job in fleet.list_live_jobs():
            fleet.finish_job(job)


def kinds(jobs: list[Job]) -> set[str]:
    return {job.work.partition("-")[0] for job in jobs}


def test_nothing_but_its_matches_starts_between_a_training_and_its_verdict() -> None:
    fleet = one_config(slots=2)
    candidate = until_trained(fleet)
    before = {job.job for job in fleet.list_live_jobs()}
    fleet.apply(AddWork("mine", "selfplay", KEY, template="selfplay", params={"games": "9"}))
    started: list[Job] = []
    while fleet.state.models[candidate].status is ModelStatus.CANDIDATE:
        settle(fleet)
        jobs = [job for job in fleet.list_live_jobs() if job.job not in before]
        started += jobs
        assert jobs, "the test stands still"
        fleet.finish_job(jobs[0])
    assert kinds(started) == {"validation", "gauntlet"}


def give_all_stages_one_priority(fleet: Fleet) -> None:
    """Use the priorities of a project."""
    config = fleet.state.configs()[KEY]
    stages = {"selfplay": config.selfplay, "training": config.training, "gate": config.gate}
    alike = {name: replace(one, stage=replace(one.stage, priority=50)) for name, one in stages.items()}
    fleet.apply(ChangeSetting(f"config/{KEY}", settings_codec.encode(replace(config, **alike))))


def test_the_baseline_check_of_a_champion_does_not_hide_a_candidate_behind_self_play() -> None:
    """Only the head of a queue competes, and the check of a project's first model outlasts that model's promotion."""
    fleet = one_config()
    give_all_stages_one_priority(fleet)
    candidate = until_trained(fleet)
    config = fleet.state.configs()[KEY]
    champion = rated_player_name(queries.champion_digest(fleet.state, KEY), config)
    pairing = Pairing(KEY, champion, config.gate.baselines[0], 2, is_single_job=True)
    (check,) = build_check_items(fleet.state, pairing, Purpose.BASELINE_CHECK, ["validation-of-champion"])
    fleet.apply(check)
    fleet.apply(AddWork("mine", "selfplay", KEY, template="selfplay", params={"games": "9"}))
    while fleet.state.models[candidate].status is ModelStatus.CANDIDATE:
        settle(fleet)
        (job,) = fleet.list_live_jobs()
        assert job.work_type == "evaluation"
        fleet.finish_job(job)


def test_a_match_that_can_wait_does_not_hide_an_urgent_match_behind_self_play() -> None:
    fleet = one_config()
    give_all_stages_one_priority(fleet)
    candidate = until_trained(fleet)
    fleet.apply(AddWork("match", "evaluation", KEY, 50, "evaluation"))
    fleet.apply(AddWork("games", "selfplay", KEY, 50, "selfplay", params={"games": "9"}))
    while fleet.state.models[candidate].status is ModelStatus.CANDIDATE:
        settle(fleet)
        (job,) = fleet.list_live_jobs()
        assert job.work_type == "evaluation"
        assert job.work != "match"
        fleet.finish_job(job)


def test_no_rating_goes_before_a_test_where_all_stages_have_one_priority() -> None:
    fleet = one_config()
    give_all_stages_one_priority(fleet)
    started = []
    for _ in range(3):  # The second model is a champion that needs a regression check and a rating.
        until_trained(fleet)
        while queries.candidate_digests(fleet.state, KEY):
            settle(fleet)
            (job,) = fleet.list_live_jobs()
            started.append(job)
            fleet.finish_job(job)
    assert "gauntlet" in kinds(started)
    assert kinds(started).isdisjoint({"watch", "rating"})


def test_a_step_that_never_comes_holds_others_up_for_a_moment_only() -> None:
    fleet = one_config()
    fleet.apply(ChangeSetting("controller/validation", settings_codec.encode(Controller(enabled=False))))
    until_trained(fleet)
    assert place_work(fleet.state) == []
    fleet.apply(step_ms=NEXT_STEP_MS)
    assert [type(command) for command in place_work(fleet.state)] == [PlaceWork]


def test_user_work_with_a_higher_priority_runs_before_a_gating_match() -> None:
    fleet = one_config()
    until_trained(fleet)
    fleet.apply(AddWork("mine", "export", KEY, 101, "selfplay"), AddWork("theirs", "export", KEY, 99, "selfplay"))
    settle(fleet)
    assert [job.work for job in fleet.list_live_jobs()] == ["mine"]
    fleet.apply(ReportJob("mine.1", fleet.list_live_jobs()[0].fence, "running"))


def test_matches_that_cannot_change_a_verdict_any_more_end_with_it() -> None:
    fleet = one_config(peers=4)
    first, second = until_tested(fleet)
    fleet.finish_job(first)
    settle(fleet)
    (third,) = (job for job in fleet.list_live_jobs() if job.work.startswith("gauntlet") and job.job != second.job)
    # The games of a single node do not decide the match.
    fleet.finish_job(second)
    settle(fleet)
    test = fleet.state.gauntlets[fleet.state.work[first.work].spec.gauntlet]
    assert test.status is GauntletStatus.ACCEPTED
    assert fleet.state.work[third.work].status is WorkStatus.CANCELLED
    assert fleet.state.jobs[third.job].desired == "stop"


@pytest.mark.parametrize("step", ["validation", "gauntlet"])
def test_a_verdict_does_not_wait_for_a_machine_that_has_fallen_silent(step: str) -> None:
    """Even without the replacement of jobs, another item plays the games."""
    fleet = one_config(peers=4)
    for key, config in fleet.state.configs().items():
        fleet.apply(change_setting(f"config/{key}", replace(config, replace_jobs=False)))
    matches = until_tested(fleet, step)
    silent = matches[0].peer
    other_node = next(name for name in fleet.names if name != silent)
    fleet.apply(*(AddHolder(digest, other_node) for digest in fleet.state.models))
    fleet.apply(*(ReportJob(job.job, job.fence, "running") for job in matches))  # Unstarted jobs would be revoked.
    for _ in range(4):
        fleet.apply(RecordHeartbeats(tuple(Beat(name, 1) for name in fleet.names if name != silent)), step_ms=2_000)
    assert fleet.state.peers[silent].status == "suspect"
    settle(fleet)
    known = {job.work for job in matches}
    for job in fleet.list_live_jobs():
        if job.work not in known and not job.work.startswith(step):
            fleet.finish_job(job)
    settle(fleet)
    (again,) = (job for job in fleet.list_live_jobs() if job.work not in known and job.work.startswith(step))
    assert again.peer != silent
    fleet.finish_job(again)
    settle(fleet)
    # The games of a single node do not decide a gating match.
    for job in fleet.list_live_jobs():
        if job.peer != silent and job.work.startswith(step):
            fleet.finish_job(job)
    settle(fleet)
    assert fleet.state.work[matches[0].work].status is WorkStatus.CANCELLED


def test_dependents_of_an_item_are_derived_from_inputs_and_config() -> None:
    fleet = one_config()
    candidate = until_trained(fleet)
    settle(fleet)
    state = fleet.state
    champion = Input("a", queries.champion_digest(state, KEY))
    fleet.apply(
        AddWork("match", "evaluation", KEY, inputs=(champion, Input("b", candidate))),
        AddWork("rating", "evaluation", KEY, inputs=(champion,)),
        AddWork(f"training-{KEY}-g9-0-export", "export", KEY),
        AddWork("games", "selfplay", KEY),
        AddWork("mine", "export", KEY),
        AddWork("theirs", "selfplay", "unknown"),
    )
    found = {name: compute_critical_path_rank(state, row) for name, row in state.work.items()}
    assert found["match"] is CriticalPathRank.VERDICT
    assert found[f"training-{KEY}-g9-0-export"] is CriticalPathRank.MODEL
    assert found["games"] is CriticalPathRank.TRAINING
    assert found["rating"] is CriticalPathRank.RATING
    assert found["mine"] is found["theirs"] is CriticalPathRank.NOTHING
