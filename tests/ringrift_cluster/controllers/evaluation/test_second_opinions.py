"""A verdict that rests on one node waits for any other node that could run the test, however long that takes."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from ringrift_cluster.diagnostics.stages import describe_stages
from ringrift_cluster.diagnostics.waiting_tests import describe_test_progress
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.preemption import preempt_selfplay
from statemachine import queries
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.peers import DrainPeer, JoinPeer, LeavePeer, RecordHeartbeats
from statemachine.commands.work import AddWork, CancelWork, PlaceWork
from statemachine.evaluation.reviews import TwoPlayerTest, get_results_by_node, get_review
from statemachine.schema.jobs import Desired, Job
from statemachine.schema.work import COMMAND_WORK_TYPE
from statemachine.settings import Timing
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import Selfplay
from statemachine.types import Beat, Needs, NotReadyCode, PeerFacts
from tests.support.extensions import ALL_POLICIES
from tests.support.mixed_fleet import (
    ALWAYS_LOSES,
    CANDIDATE,
    CHAMPION,
    CRASHES,
    KEY,
    SPRT,
    STRONGER,
    WEAKER,
    MixedFleet,
    play_games,
)

ALWAYS_WINS = play_games((0, 0, 1))
HOUR_MS = 3_600_000
BOTH_KINDS = pytest.mark.parametrize("kind", ["gating", "A/B"])


class BusyFleet(MixedFleet):
    """The first player wins every game on `bad`. The other node runs one job that does not end."""

    def __init__(self, work_type: str = COMMAND_WORK_TYPE, **gate_settings: object) -> None:
        super().__init__({"bad": ALWAYS_WINS}, **gate_settings)
        self.set_timing()
        self.join("busy", PeerFacts(cpu_slots=1))
        long_item = AddWork("long", work_type, template="referee", timeout_ms=10**10, needs=Needs(peers=("busy",)))
        self.apply(long_item, PlaceWork("long", "busy", 1))

    def set_timing(self, **settings: int) -> None:
        """Long intervals let hours pass in a few steps."""
        timing = Timing(suspect_after_ms=600_000, dead_after_ms=1_200_000, lease_ms={"default": HOUR_MS}, **settings)
        self.apply(ChangeSetting("timing", settings_codec.encode(timing)))

    @property
    def long_job(self) -> Job:
        return self.state.jobs[self.state.work["long"].job]

    @property
    def test(self) -> TwoPlayerTest:
        return next(iter((self.state.plans | self.state.gauntlets).values()))

    def reach_hold(self, kind: str) -> None:
        self.add_models() if kind == "gating" else self.apply(SPRT)
        assert self.run_until(lambda: (self.state.plans or self.state.gauntlets) and get_review(self.test).hold)
        self.run_until(lambda: False, rounds=5)

    def refuse_jobs(self, code: NotReadyCode) -> None:
        beat = Beat("busy", 1, PeerFacts(cpu_slots=1, not_ready="no jobs"), not_ready_code=code)
        self.apply(RecordHeartbeats((beat,)))
        self.run_until(lambda: False, rounds=3)

    def wait(self, duration_ms: int) -> None:
        end_ms = self.state.now_ms + duration_ms
        while self.state.now_ms < end_ms:
            self.send_heartbeats(2_000)
        self.run_until(lambda: False, rounds=3)


@BOTH_KINDS
def test_a_verdict_outwaits_a_command_and_then_takes_the_slot_before_the_next_command(kind):
    fleet = BusyFleet()
    fleet.reach_hold(kind)
    fleet.wait(HOUR_MS + 60_000)
    assert fleet.test.status == "running"
    assert preempt_selfplay(fleet.state) == []
    assert "work cancel" in fleet.get_alerts()["postponed_verdicts"]

    urgent = AddWork("next", COMMAND_WORK_TYPE, template="referee", priority=1_000, needs=Needs(peers=("busy",)))
    fleet.apply(urgent, CompleteJob(fleet.long_job.job, fleet.long_job.fence))
    fleet.apply(*place_work(fleet.state))
    assert [job.work_type for job in fleet.list_live_jobs()] == ["evaluation"]
    fleet.behaviors["busy"] = ALWAYS_WINS
    job = fleet.list_live_jobs()[0]
    fleet.apply(ALWAYS_WINS(job, fleet.state.work[job.work].spec), CancelWork("next"))
    assert fleet.run_until(lambda: fleet.test.status in ("accepted", "completed"), rounds=20)
    assert "postponed_verdicts" not in fleet.get_alerts()


@BOTH_KINDS
def test_a_second_opinion_preempts_selfplay(kind):
    fleet = BusyFleet("selfplay")
    fleet.reach_hold(kind)
    fleet.apply(*preempt_selfplay(fleet.state))
    assert fleet.long_job.desired is Desired.STOP
    assert preempt_selfplay(fleet.state) == []
    fleet.apply(FailJob(fleet.long_job.job, fleet.long_job.fence, "stopped", "stopped"))
    fleet.run_policies()
    fleet.apply(CancelWork("long"))
    fleet.behaviors["busy"] = WEAKER
    assert fleet.run_until(lambda: "busy" in get_results_by_node(fleet.state, fleet.test), rounds=10)
    assert not fleet.run_until(lambda: fleet.test.finished_at_ms, rounds=40)


def test_a_second_opinion_stops_nothing_if_preemption_is_disabled():
    fleet = BusyFleet("selfplay")
    fleet.set_timing(yield_after_ms=0)
    fleet.reach_hold("A/B")
    assert preempt_selfplay(fleet.state) == []


@BOTH_KINDS
@pytest.mark.parametrize("absence", ["silent", "stopped"])
@pytest.mark.parametrize("returns", [False, True])
def test_a_verdict_waits_for_a_restart_but_not_for_a_node_that_is_gone(kind, absence, returns):
    fleet = BusyFleet()
    fleet.apply(ChangeSetting("timing", settings_codec.encode(Timing())))
    fleet.reach_hold(kind)
    fleet.wait(600_000)
    fleet.names.remove("busy")
    if absence == "stopped":
        fleet.refuse_jobs(NotReadyCode.STOPPING)
        fleet.apply(LeavePeer("busy", 1, "shutting down"))
    for _ in range(5):
        fleet.wait(60_000)
    assert fleet.test.status == "running"
    if returns:
        fleet.apply(JoinPeer("busy", 2, "second-boot", "follower", "http://busy", PeerFacts(cpu_slots=1)))
        fleet.run_policies()
        assert [fleet.state.jobs[job].work_type for job in fleet.state.index.live_jobs_of("busy")] == ["evaluation"]
    else:
        fleet.wait(300_000)
        assert fleet.test.status in ("accepted", "completed")


@pytest.mark.parametrize("recovers", [False, True])
def test_a_verdict_waits_a_while_for_a_node_that_has_returned_but_is_not_ready(recovers):
    fleet = BusyFleet()
    fleet.apply(ChangeSetting("timing", settings_codec.encode(Timing())))
    fleet.reach_hold("A/B")
    fleet.wait(600_000)
    fleet.names.remove("busy")
    fleet.wait(200_000)
    fleet.names.append("busy")
    fleet.refuse_jobs(NotReadyCode.OTHER)
    assert fleet.test.status == "running"
    if recovers:
        fleet.apply(RecordHeartbeats((Beat("busy", 1, PeerFacts(cpu_slots=1)),)))
        fleet.apply(CompleteJob(fleet.long_job.job, fleet.long_job.fence))
        fleet.behaviors["busy"] = WEAKER
        assert fleet.run_until(lambda: "busy" in get_results_by_node(fleet.state, fleet.test), rounds=20)
    else:
        fleet.wait(600_000)
        assert fleet.test.status == "completed"


def test_the_overview_says_that_a_gating_test_waits_for_a_node():
    fleet = BusyFleet()
    fleet.reach_hold("gating")
    *_, gating = describe_stages(fleet.state, KEY, PipelineInspector(fleet.state), None)
    assert "another node" in gating.summary


def test_the_remedy_for_a_stopped_node_ends_the_wait():
    fleet = BusyFleet()
    fleet.reach_hold("gating")
    fleet.names.remove("busy")
    fleet.refuse_jobs(NotReadyCode.STOPPING)
    fleet.apply(LeavePeer("busy", 1, "shutting down"))
    fleet.wait(360_000)
    assert "nodes drain busy" in fleet.get_alerts()["postponed_verdicts"]
    assert "nodes drain busy" in describe_test_progress(
        fleet.state, fleet.test, SchedulingExplainer(fleet.state).explain_item
    )
    fleet.apply(DrainPeer("busy", drain=True))
    assert fleet.run_until(lambda: queries.champion_digest(fleet.state, KEY) == CANDIDATE, rounds=10)


@pytest.mark.parametrize("departure", ["drained", "stopped"])
def test_promotions_resume_when_one_of_two_disagreeing_nodes_is_gone(departure):
    fleet = MixedFleet({"good": STRONGER, "bad": ALWAYS_LOSES})
    fleet.add_models()
    assert not fleet.run_until(lambda: queries.champion_digest(fleet.state, KEY) == CANDIDATE, rounds=60)
    (name,) = fleet.state.gauntlets
    assert get_review(fleet.state.gauntlets[name]).hold.nodes == ("bad", "good")
    if departure == "drained":
        fleet.apply(DrainPeer("bad", drain=True))
    else:
        fleet.names.remove("bad")
        fleet.apply(LeavePeer("bad", 1, "shutting down"))
        assert not fleet.run_until(lambda: fleet.state.gauntlets[name].finished_at_ms, rounds=3)
        for _ in range(300):
            fleet.send_heartbeats(2_000)
    assert fleet.run_until(lambda: fleet.state.gauntlets[name].status == "superseded", rounds=3)
    assert fleet.run_until(lambda: queries.champion_digest(fleet.state, KEY) == CANDIDATE, rounds=100)


@BOTH_KINDS
def test_a_verdict_does_not_wait_forever_for_a_node_that_starts_no_job(kind):
    fleet = BusyFleet()
    fleet.reach_hold(kind)
    fleet.apply(CompleteJob(fleet.long_job.job, fleet.long_job.fence))
    end_ms = fleet.state.now_ms + HOUR_MS
    while fleet.test.status == "running" and fleet.state.now_ms < end_ms:
        fleet.run_policies()
        for _ in range(30):
            fleet.send_heartbeats(2_000)
    assert fleet.test.status in ("accepted", "completed")
    assert sum(job.peer == "busy" and job.work_type == "evaluation" for job in fleet.state.jobs.values()) >= 3


def test_a_timeout_does_not_let_one_node_reject_a_model_without_a_gate():
    fleet = BusyFleet(promote="always", baselines=("random",))
    fleet.add_models()
    fleet.behaviors["bad"] = CRASHES
    fleet.run_until(lambda: False, rounds=5)
    fleet.wait(1_000_000)
    assert fleet.state.models[CANDIDATE].status == "candidate"
    fleet.apply(CompleteJob(fleet.long_job.job, fleet.long_job.fence))
    fleet.behaviors["busy"] = STRONGER
    assert fleet.run_until(lambda: queries.champion_digest(fleet.state, KEY) == CANDIDATE, rounds=20)


def test_the_first_jobs_of_a_test_run_on_two_nodes_although_one_has_the_models():
    fleet = MixedFleet({})
    for name in ("holder", "other"):
        fleet.join(name, PeerFacts(cpu_slots=8))
    fleet.add_models()
    assert fleet.run_until(fleet.list_live_jobs)
    assert {job.peer for job in fleet.list_live_jobs()} == {"holder", "other"}


@pytest.mark.parametrize("max_candidates", [1, 2])
def test_training_in_lockstep_continues_beside_a_stalled_gate(max_candidates):
    fleet = BusyFleet()
    config = fleet.state.configs()[KEY]
    training = replace(config.training, pacing="lockstep", max_candidates=max_candidates, games_between=10)
    selfplay = Selfplay(replace(config.selfplay.stage, params={"games": "10"}))
    config = replace(config, training=training, selfplay=selfplay)
    fleet.apply(ChangeSetting(f"config/{KEY}", settings_codec.encode(config)))
    fleet.behaviors["bad"] = lambda job, spec: (
        ALWAYS_WINS(job, spec) if job.work_type == "evaluation" else fleet.result(job)
    )
    fleet.reach_hold("gating")
    fleet.policies |= {name: ALL_POLICIES[name][0] for name in ("population", "training")}
    fleet.run_until(lambda: False, rounds=20)
    assert len(fleet.state.models) == 1 + max_candidates, "an ordinary wait for a second opinion keeps the lockstep"
    fleet.wait(120_000)
    assert fleet.run_until(lambda: len(fleet.state.models) >= 8)
    assert queries.champion_digest(fleet.state, KEY) == CHAMPION
    assert len(queries.candidate_digests(fleet.state, KEY)) <= max_candidates + 2
