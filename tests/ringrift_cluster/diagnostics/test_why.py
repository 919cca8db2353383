"""The reported reasons why an item waits or a node is idle must agree with the next placement."""

from __future__ import annotations

import json

import msgspec
import pytest
from hypothesis import HealthCheck, settings
from hypothesis import given as drawn
from hypothesis import strategies as st
from hypothesis.stateful import invariant
from msgspec.structs import replace

from ringrift_cluster.config.settings_profiles import Profile
from ringrift_cluster.diagnostics import node_survey
from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.pipeline import find_stage_obstacle
from ringrift_cluster.diagnostics.waits import explain_stalled_queue
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.cluster import ChangeSetting, PauseCluster, RaiseFeatureLevel
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.commands.jobs import StopJob
from statemachine.commands.peers import DrainGpu, DrainPeer, RecordHeartbeats
from statemachine.commands.work import AddWork, CancelWork, PlaceWork
from statemachine.feature_levels import STRICT_DEPENDENCIES, SUPPORTED_FEATURE_LEVEL
from statemachine.query_results import Why
from statemachine.settings import Controller
from statemachine.state import State
from statemachine.types import Beat, Gpu, Needs, PeerFacts
from tests.statemachine.test_random_histories import Histories
from tests.support.fleet import Fleet
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    fail_job,
    given,
    join_node,
    start_job,
    train_candidate,
)

GIB = 1 << 30


def why(cluster: StateMachineCluster | Fleet, work: str = "w1") -> Why:
    return SchedulingExplainer(cluster.state).explain_item(cluster.state.work[work])


def idle(cluster: StateMachineCluster | Fleet, name: str = "a") -> Why:
    return explain_node(SchedulingExplainer(cluster.state), cluster.state.peers[name])


def reason(cluster: StateMachineCluster, work: str = "w1") -> tuple[str, str]:
    """Return the message and code of the first reason."""
    found = why(cluster, work)
    return found.sentence, found.reasons[0].code if found.reasons else ""


def placed(*steps: object, **more: object) -> StateMachineCluster:
    return given(define_template(), *steps, add_work("w1", template="run", **more))  # type: ignore[arg-type]


def test_work_goes_to_the_nodes_that_have_its_program() -> None:
    lacks = RecordHeartbeats((Beat("a", 1, programs={"run": "/opt/tree"}),))
    cluster = placed(join_node("a"), lacks, add_work("t1", "training", template="run"))
    for work in ("w1", "t1"):
        sentence, code = reason(cluster, work)
        assert code == "program"
        assert "/opt/tree" in sentence
    assert not place_work(cluster.state)
    assert cluster.when(PlaceWork("w1", "a", 1)).last.code == "ineligible"
    assert {one.peer for one in place_work(cluster.when(join_node("b")).state)} == {"b"}


# Properties of any state


def check(state: State) -> None:
    """Check that exactly the items without a reason are placed next, and that a node without a reason gets work."""
    is_placing = state.controller("placement").enabled and not state.is_paused
    commands = [one for one in place_work(state) if isinstance(one, PlaceWork)] if is_placing else []
    told = SchedulingExplainer(state)
    for row in state.work.values():
        found = told.explain_item(row)
        assert found.sentence
        if row.status == "pending":
            assert bool(found.reasons) != (row.work in {command.work for command in commands}), (row, found)
    for peer in state.peers.values():
        found = explain_node(told, peer)
        assert bool(found.reasons) != (peer.peer in {command.peer for command in commands}), (peer, found)


class Told(Histories):
    """Random state machine histories that check the reported reasons in every state."""

    @invariant()
    def the_reasons_are_what_placement_does(self) -> None:
        check(self.cluster.state)


TestTold = Told.TestCase
TestTold.settings = settings(
    max_examples=12, stateful_step_count=30, derandomize=True, suppress_health_check=list(HealthCheck)
)

CARDS = ("NVIDIA H100", "NVIDIA GeForce RTX 3060", "NVIDIA GeForce RTX 4090")
machines = st.lists(
    st.builds(
        lambda slots, cards: (slots, cards),
        st.integers(0, 3),
        st.lists(st.sampled_from(CARDS), max_size=2),
    ),
    min_size=1,
    max_size=4,
)
work = st.lists(
    st.tuples(
        st.sampled_from(("selfplay", "training", "evaluation", "export")),
        st.sampled_from(("hex8_2p", "hexagonal_4p", "square8_2p", "")),
        st.sampled_from((Needs(), Needs(cpu_slots=2), Needs(gpus=1), Needs(gpus=1, vram_bytes=6 * GIB), Needs(gpus=2))),
        st.sampled_from((10, 50)),
    ),
    max_size=10,
)


@pytest.mark.system
@settings(max_examples=40, derandomize=True, deadline=None)
@drawn(machines, work, work, st.integers(0, 700))
def test_the_reasons_of_a_fleet_are_what_placement_does(
    there: list[tuple[int, list[str]]],
    first: list[tuple[str, str, Needs, int]],
    later: list[tuple[str, str, Needs, int]],
    waited_s: int,
) -> None:
    fleet = Fleet(peers=0, profile=Profile.FLEET)
    for n, (slots, cards) in enumerate(there):
        gpus = tuple(Gpu(f"GPU-{n}-{k}", card, 16 * GIB) for k, card in enumerate(cards))
        fleet.join(f"n{n}", PeerFacts(cpu_slots=slots, ram_bytes=64 * GIB, gpus=gpus))
    for batch, items in enumerate((first, later)):
        for n, (kind, config, needs, priority) in enumerate(items):
            fleet.apply(AddWork(f"w{batch}-{n}", kind, config, template="selfplay", needs=needs, priority=priority))
        check(fleet.state)
        fleet.apply(*place_work(fleet.state))
        check(fleet.state)
        for _ in range(waited_s // 20):
            fleet.apply(step_ms=2_000)
            fleet.send_heartbeats(step_ms=2_000)
    check(fleet.state)


# --- items ------------------------------------------------------------------------------------------


def test_nodes_that_never_take_such_work_are_no_reason() -> None:
    voters = [join_node(name, slots=0) for name in ("v1", "v2", "v3", "v4", "v5")]
    cluster = placed(
        *voters, join_node("a", slots=1), join_node("b", slots=1), add_work("x"), add_work("y"), assign_work("x", "a")
    )
    cluster.apply_steps(assign_work("y", "b"))
    found = why(cluster)
    assert [(one.code, one.count) for one in found.reasons] == [("slots", 2)]


def test_every_waiting_item_can_say_why() -> None:
    assert reason(placed())[1] == "no_peers"
    sentence, code = reason(placed(join_node("a"), PauseCluster(True, "new racks")))
    assert code == "paused"
    assert all(value in sentence for value in ("new racks", "ringrift-node resume"))
    assert reason(given(add_claimable_work("w1")))[1] == "unclaimed"
    without_dependency = given(add_work("w1", depends_on=("w0",)), level=STRICT_DEPENDENCIES - 1)
    without_dependency.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert reason(without_dependency)[1] == "dependency_missing"
    assert reason(placed(add_work("w0"), depends_on=("w0",)))[1] == "dependency"
    training = given(
        add_work("t1", "training"), add_work("w1", "training", ""), add_work("w0", "training", ""), claim_work("c1")
    )
    training.apply_steps(claim_work("c2"))
    assert reason(training, "w0")[1] == "exclusive"
    assert reason(given(add_work("w1"), claim_work("c1"), fail_job("w1")))[1] == "backoff"
    off = placed(join_node("a"), change_setting("controller/placement", Controller(enabled=False)))
    assert reason(off)[1] == "placement_off"


@pytest.mark.parametrize(
    ("peer", "needs", "code"),
    [
        (join_node("a", slots=0), Needs(), "slots"),
        (join_node("a"), Needs(labels=("x",)), "label"),
        (join_node("a"), Needs(gpus=1), "gpu"),
        (join_node("a"), Needs(ram_bytes=2**50), "ram"),
        (join_node("a", disk_bytes=2**30), Needs(disk_bytes=2**31), "disk"),
    ],
)
def test_what_no_node_could_ever_run_says_so(peer: object, needs: Needs, code: str) -> None:
    found = why(placed(peer, needs=needs))
    (first,) = found.reasons
    assert first.code == code
    never = why(placed(join_node("a", slots=0)))
    assert found.sentence.partition(first.detail)[0] == never.sentence.partition(never.reasons[0].detail)[0]
    later = why(placed(join_node("a", not_ready="no shim")))
    assert found.sentence.partition(first.detail)[0] != later.sentence.partition(later.reasons[0].detail)[0]


def test_temporary_reason_reports_when_it_clears() -> None:
    assert "no shim" in why(placed(join_node("a", not_ready="no shim"))).sentence
    drained = placed(join_node("a", slots=0), join_node("b", slots=0), join_node("c"), DrainPeer("c", True))
    found = why(drained)
    assert [(one.code, one.count) for one in found.reasons] == [("draining", 1)]
    assert "ringrift-node nodes undrain c" in found.sentence
    full = placed(join_node("a", disk_bytes=2**40, disk_free_bytes=2**30), needs=Needs(disk_bytes=2**31))
    assert reason(full)[1] == "disk"
    assert reason(placed(join_node("a")).advance_time(46_000))[1] == "peer_suspect"


def test_a_host_for_tournaments_gets_other_work_only_when_the_item_asks_for_it() -> None:
    def host(**needs: tuple[str, ...]) -> str:
        joins = replace(join_node("h1", labels=("ssh", "tournament")), role="ssh")
        return reason(placed(joins, needs=Needs(**needs)))[1]

    assert host() == "tournament_host"
    assert [host(peers=("h1",)), host(labels=("ssh",)), host(labels=("tournament",))] == ["", "", ""]
    assert reason(placed(join_node("a", labels=("tournament",))))[1] == ""
    assert reason(placed(replace(join_node("h1", labels=("ssh",)), role="ssh")))[1] == ""


def test_a_host_that_its_gateway_never_reached_is_named() -> None:
    def host(name: str, **more: object) -> ChangeSetting:
        value = {"gateway": "a", "address": "10.0.0.9", "user": "u", **more}
        return ChangeSetting(f"host/{name}", json.dumps(value))

    hosts = (host("far"), host("off", enabled=False), host("labelled", labels=["x"]), host("there"))
    there = join_node("there", labels=("ssh",), slots=0)
    tournament = placed(join_node("a"), there, *hosts, needs=Needs(labels=("ssh",)))
    sentence, code = reason(tournament)
    assert code == "host_absent"
    assert "far" in sentence
    assert why(tournament).reasons[0].count == 2
    assert reason(placed(join_node("a"), *hosts, needs=Needs(peers=("labelled",))))[1] == "host_absent"
    assert reason(placed(join_node("a"), *hosts, needs=Needs(peers=("b",))))[1] == "not_chosen"
    assert reason(placed(join_node("a", slots=0), *hosts))[1] == "slots"


def test_item_ahead_in_the_queue_is_named() -> None:
    cluster = placed(join_node("gpu-1", slots=1), add_work("urgent", priority=90), priority=10)
    sentence, code = reason(cluster, "urgent")
    assert (code, "gpu-1" in sentence) == ("", True)
    sentence, code = reason(cluster)
    assert code == "turn"
    assert all(name in sentence for name in ("urgent", "gpu-1"))


def test_the_next_match_of_a_new_model_is_awaited() -> None:
    cluster = given(define_template(), join_node("a"), *train_candidate("m"), add_work("w1"))
    assert reason(cluster)[1] == "verdict"
    assert idle(cluster).reasons[0].code == "verdict"
    assert why(cluster.advance_time(5_000, beating=("a",))).reasons == ()


def test_a_training_names_the_jobs_that_end_before_it_and_others_name_the_training() -> None:
    fleet = Fleet(peers=0, profile=Profile.FLEET)
    fleet.join("a", PeerFacts(cpu_slots=0, ram_bytes=64 * GIB, gpus=(Gpu("GPU-0", "NVIDIA H100", 80 * GIB),)))
    small = Needs(gpus=1, vram_bytes=GIB)
    fleet.apply(AddWork("play", "selfplay", template="selfplay", needs=small))
    fleet.apply(*place_work(fleet.state))
    fleet.apply(AddWork("train", "training", template="training", needs=Needs(gpus=1)))
    fleet.apply(AddWork("more", "selfplay", template="selfplay", needs=small, priority=90))
    training, other, idle_node = why(fleet, "train"), why(fleet, "more"), idle(fleet)
    assert [found.reasons[0].code for found in (training, other, idle_node)] == ["room_kept"] * 3
    assert all(name in training.sentence for name in ("GPU-0", "play.1"))
    assert "train" in other.sentence
    assert "train" in idle_node.sentence


def test_a_gpu_that_gains_nothing_by_another_job_is_a_reason() -> None:
    fleet = Fleet(peers=0, profile=Profile.FLEET)
    fleet.join("a", PeerFacts(cpu_slots=0, ram_bytes=64 * GIB, gpus=(Gpu("GPU-0", "NVIDIA H100", 80 * GIB),)))
    for name in ("one", "two"):
        fleet.apply(AddWork(name, "selfplay", "hex8_2p", template="selfplay", needs=Needs(gpus=1, vram_bytes=GIB)))
        fleet.apply(*place_work(fleet.state))
    assert [one.code for one in why(fleet, "two").reasons] == ["sharing"]


def test_items_that_run_or_are_over_say_so_too() -> None:
    cluster = given(join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"))
    assert (why(cluster).status, "w1.1" in why(cluster).sentence) == ("running", True)
    cluster.apply_steps(StopJob("w1.1", 1, "preempted"))
    assert "preempted" in why(cluster).sentence
    cluster.apply_steps(complete_job("w1"))
    assert (why(cluster).status, why(cluster).reasons) == ("completed", ())
    assert reason(given(add_work("w1"), CancelWork("w1", "typo")))[0] == "typo"


def test_an_item_that_waits_for_workers_says_what_is_misspelt_in_it() -> None:
    fleet = Fleet(peers=0, profile=Profile.FLEET)
    fleet.apply(add_claimable_work("w1", config="hex_2p"), add_claimable_work("w2", "selfpaly", "hex8_2p"))
    assert all(name in why(fleet).sentence for name in ("hex_2p", "hex8_2p"))
    assert all(name in why(fleet, "w2").sentence for name in ("selfpaly", "selfplay"))


def test_many_waiting_and_none_running_is_told_with_its_reason() -> None:
    cluster = given()
    assert explain_stalled_queue(cluster.state) is None
    cluster.apply_steps(add_claimable_work("w1"))
    found = explain_stalled_queue(cluster.state)
    assert found is not None
    assert (found.reasons[0].code, "w1" in found.sentence) == ("unclaimed", True)
    cluster.apply_steps(add_work("w2"), claim_work("c1"))
    assert explain_stalled_queue(cluster.state) is None
    for before in ((), (add_claimable_work("w0"),)):
        assert explain_stalled_queue(placed(join_node("a"), *before).state) is None, "one starts in a moment"


def test_large_fleet_is_sampled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(node_survey, "MAX_SAMPLE_SIZE", 100)
    cluster = given(define_template(), add_work("w1"))
    row = join_node("p", slots=0)
    for number in range(250):
        cluster.apply_steps(msgspec.structs.replace(row, peer=f"p{number}"))
    assert [one.count for one in why(cluster).reasons] == [84]


# --- nodes ------------------------------------------------------------------------------------------


def test_an_idle_node_says_why_no_game_gives_it_work() -> None:
    cluster = given(define_template(), define_game_config(), join_node("a"))
    found = idle(cluster)
    assert [one.code for one in found.reasons] == ["no_work"]
    assert CONFIG in found.sentence
    assert find_stage_obstacle(cluster.state, CONFIG, "selfplay").cause in found.sentence


def test_an_idle_node_says_what_it_lacks() -> None:
    assert "ringrift-node configs show" in idle(given(join_node("a"))).sentence
    without = idle(given(join_node("a", slots=0)))
    assert without.reasons[0].code == "no_offer"
    assert "--cpu-slots" in without.sentence
    assert idle(placed(join_node("a"), PauseCluster(True, "new racks"))).reasons[0].code == "paused"
    assert "undrain a" in idle(placed(join_node("a"), DrainPeer("a", True, "a new disk"))).sentence
    starting = idle(placed(join_node("a")))
    assert (starting.reasons, "w1" in starting.sentence) == ((), True)
    lacking = idle(placed(join_node("a"), needs=Needs(gpus=1)))
    assert (lacking.reasons[0].code, "w1" in lacking.sentence) == ("gpu", True)
    busy = idle(placed(join_node("a", slots=1), add_work("w0"), assign_work("w0", "a")))
    assert (busy.reasons[0].code, "w1" in busy.sentence) == ("slots", True)


def test_a_drained_gpu_is_told_by_its_node() -> None:
    fleet = Fleet(peers=0)
    fleet.join("a", PeerFacts(cpu_slots=0, gpus=(Gpu("GPU-0", "NVIDIA H100", 80 * GIB),)))
    fleet.apply(DrainGpu("a", "GPU-0", True, "a reset"))
    fleet.apply(AddWork("w", "export", template="selfplay", needs=Needs(gpus=1)), RecordHeartbeats((Beat("a", 1),)))
    assert all(value in idle(fleet).sentence for value in ("a reset", "ringrift-node nodes gpus undrain a GPU-0"))


def test_an_item_of_a_paused_branch_names_the_config_that_can_be_resumed() -> None:
    branch = f"{CONFIG}.b"
    work = f"selfplay-{branch}-1"
    start_branch = StartBranches((BranchSpec(branch, CONFIG, "b", anew=True),))
    cluster = given(join_node("a"), define_game_config(), start_branch, add_work(work, config=branch))
    cluster.apply_steps(PauseConfig(CONFIG))
    sentence, code = reason(cluster, work)
    assert code == "config_paused"
    config_to_resume = sentence.split("`")[1].split()[-1]
    cluster.apply_steps(ResumeConfig(config_to_resume))
    assert reason(cluster, work)[1] != "config_paused"
