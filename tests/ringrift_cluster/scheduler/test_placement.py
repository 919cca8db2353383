"""Placement decisions: which node gets which work item, and why."""

from __future__ import annotations

import pytest

from ringrift_cluster.controllers.health.suspect_probes import select_suspects_to_probe
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.scheduler import node_selection, offer_cache, placement
from ringrift_cluster.scheduler.gpu_performance import estimate_relative_gpu_power
from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.queue_scan import split_scan_budget_among_queues
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.peers import DrainPeer, JoinPeer, RecordHeartbeats, VouchForPeer
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.schema.peers import Peer
from statemachine.types import Beat, Gpu, Needs, PeerFacts
from statemachine.work.eligibility import find_placement_obstacle
from tests.support.fleet import Fleet

GIB = 1 << 30


@pytest.fixture
def fleet() -> Fleet:
    """Build a fleet without nodes and without configs that would queue work."""
    return Fleet(peers=0)


def join(fleet: Fleet, name: str, **facts: object) -> None:
    fleet.apply(JoinPeer(name, 1, f"boot-{name}", "follower", f"http://{name}", PeerFacts(**facts)))  # type: ignore[arg-type]


def placements(fleet: Fleet) -> list[tuple[str, str]]:
    commands = place_work(fleet.state)
    assert all(isinstance(c, PlaceWork) for c in commands)
    return [(c.work, c.peer) for c in commands if isinstance(c, PlaceWork)]


def add(fleet: Fleet, name: str, **fields: object) -> None:
    fields = {"template": "selfplay", "work_type": "selfplay", **fields}
    (answer,) = fleet.apply(AddWork(work=name, **fields))  # type: ignore[arg-type]
    assert type(answer).__name__ == "Done"


def test_the_higher_priority_goes_first_when_there_is_one_slot(fleet: Fleet) -> None:
    join(fleet, "a", cpu_slots=1)
    add(fleet, "low", priority=10)
    add(fleet, "high", priority=90)
    assert placements(fleet) == [("high", "a")]


@pytest.mark.system
@pytest.mark.parametrize("backlog", [1, 50])
def test_an_item_that_waits_long_has_its_turn_before_more_urgent_ones_of_its_class(fleet: Fleet, backlog: int) -> None:
    """Gating matches are always pending. Rating items, whether 1 or 50, still run, and gating gets most turns."""
    fleet.join("a", PeerFacts(cpu_slots=2))
    add(fleet, "huge", work_type="match", priority=50, needs=Needs(cpu_slots=64))
    for n in range(backlog):
        add(fleet, f"rating{n}", work_type="match", priority=50)
    placed = []
    for n in range(60):
        add(fleet, f"test{2 * n}", work_type="match", priority=85)
        add(fleet, f"test{2 * n + 1}", work_type="match", priority=85)
        fleet.apply(*place_work(fleet.state))
        jobs = fleet.list_live_jobs()
        placed += [job.work for job in jobs]
        fleet.apply(*(ReportJob(job.job, job.fence, "running") for job in jobs))
        for _ in range(120):
            fleet.send_heartbeats(step_ms=2_000)
        fleet.apply(*(CompleteJob(job.job, job.fence, {"games": 5}) for job in jobs))
    ratings = [work for work in placed if work.startswith("rating")]
    assert placed[:10] == [f"test{n}" for n in range(10)]
    assert min(backlog, 10) <= len(ratings) <= 0.3 * len(placed)
    assert ratings == [f"rating{n}" for n in range(len(ratings))]


def test_work_over_its_fair_share_waits_regardless_of_priority(fleet: Fleet) -> None:
    join(fleet, "a", cpu_slots=3)
    for n in range(3):
        add(fleet, f"old{n}", config="connect4_2p")
    fleet.apply(*place_work(fleet.state))
    jobs = list(fleet.state.jobs.values())
    fleet.apply(*(ReportJob(job.job, job.fence, "running") for job in jobs))
    for _ in range(1_000):
        fleet.apply(RecordHeartbeats((Beat("a", 1),)), step_ms=1_900)
    fleet.apply(CompleteJob(jobs[0].job, jobs[0].fence, {"games": 5}))
    add(fleet, "urgent", config="connect4_2p", priority=100)
    add(fleet, "other", config="square8_2p", priority=10)
    assert placements(fleet) == [("other", "a")]


def test_configs_share_the_slots_by_their_weights(fleet: Fleet) -> None:
    join(fleet, "a", cpu_slots=13)
    for n in range(15):
        add(fleet, f"c{n}", config="connect4_2p")
        add(fleet, f"s{n}", config="square8_2p")
    placed = [work[0] for work, _ in placements(fleet)]
    assert (placed.count("c"), placed.count("s")) == (8, 5)


def test_a_pass_never_gives_a_peer_more_than_its_slots(fleet: Fleet) -> None:
    join(fleet, "a", cpu_slots=2)
    join(fleet, "b", cpu_slots=1)
    for n in range(6):
        add(fleet, f"w{n}")
    assert sorted(peer for _, peer in placements(fleet)) == ["a", "a", "b"]


@pytest.mark.parametrize(
    ("facts", "placed"),
    [
        ({"cpu_slots": 0}, False),
        ({"cpu_slots": 1, "not_ready": "disk below its floor"}, False),
        ({"cpu_slots": 1}, True),
    ],
)
def test_a_peer_takes_work_only_with_a_slot_and_while_it_is_ready(
    fleet: Fleet, facts: dict[str, object], placed: bool
) -> None:
    join(fleet, "a", **facts)
    add(fleet, "w")
    assert bool(placements(fleet)) is placed


def test_a_drained_peer_gets_nothing(fleet: Fleet) -> None:
    join(fleet, "a", cpu_slots=1)
    fleet.apply(DrainPeer(peer="a", drain=True, reason="new disk"))
    add(fleet, "w")
    assert placements(fleet) == []


def test_a_suspect_gets_nothing(fleet: Fleet) -> None:
    join(fleet, "a", cpu_slots=1)
    for _ in range(5):
        fleet.apply(step_ms=2_000)
    assert fleet.state.peers["a"].status == "suspect"
    add(fleet, "w")
    assert placements(fleet) == []


def test_an_item_that_failed_on_a_peer_goes_to_another_one_first(fleet: Fleet) -> None:
    join(fleet, "a", cpu_slots=1)
    add(fleet, "w")
    fleet.apply(*place_work(fleet.state))
    (job,) = fleet.state.jobs.values()
    fleet.apply(ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, "user", "it crashed"))
    fleet.apply(step_ms=2_000)
    join(fleet, "b", cpu_slots=1)
    assert placements(fleet) == [("w", "b")]


def test_a_gpu_job_gets_the_strongest_free_gpu_by_uuid_and_never_a_faulty_one(fleet: Fleet) -> None:
    slow = Gpu("GPU-slow", "NVIDIA GeForce RTX 3060", 12 * GIB)
    fast = Gpu("GPU-fast", "NVIDIA H100 80GB HBM3", 80 * GIB)
    broken = Gpu("GPU-bad", "NVIDIA H100 80GB HBM3", 80 * GIB, "XID 79: fell off the bus")
    join(fleet, "a", gpus=(slow,))
    join(fleet, "b", gpus=(broken, fast))
    add(fleet, "t", needs=Needs(gpus=1))
    (command,) = place_work(fleet.state)
    assert isinstance(command, PlaceWork)
    assert (command.peer, command.gpus) == ("b", ("GPU-fast",))


@pytest.mark.parametrize("work_type", ["selfplay", "training"])
def test_a_job_for_two_gpus_gets_no_mig_instances(fleet: Fleet, work_type: str) -> None:
    """CUDA exposes only one MIG instance to a process, and no other GPU with it."""
    parts = [Gpu(f"MIG-{n}", "NVIDIA H100 MIG 3g.40gb", 40 * GIB, part_of="GPU-0") for n in range(2)]
    whole = [Gpu(f"GPU-{n}", "NVIDIA GeForce RTX 3060", 12 * GIB) for n in (1, 2)]
    join(fleet, "a", gpus=(*parts, whole[0]))
    add(fleet, "two", work_type=work_type, needs=Needs(gpus=2))
    assert placements(fleet) == []
    (reason,) = SchedulingExplainer(fleet.state).explain_item(fleet.state.work["two"]).reasons
    assert (reason.code, "MIG" in reason.detail) == ("gpu", True)
    join(fleet, "b", gpus=(*parts, *whole))
    (command,) = place_work(fleet.state)
    assert isinstance(command, PlaceWork)
    assert (command.peer, sorted(command.gpus)) == ("b", ["GPU-1", "GPU-2"])
    add(fleet, "one", work_type=work_type, config="x", needs=Needs(gpus=1))
    assert ("one", "a") in placements(fleet)


def test_an_idle_gpu_comes_before_a_second_job_on_a_stronger_one(fleet: Fleet) -> None:
    slow = Gpu("GPU-slow", "NVIDIA GeForce RTX 3060", 12 * GIB)
    fast = Gpu("GPU-fast", "NVIDIA H100 80GB HBM3", 80 * GIB)
    join(fleet, "a", gpus=(slow, fast), ram_bytes=64 * GIB)
    join(fleet, "b", gpus=(Gpu("GPU-old", "NVIDIA GeForce RTX 2080", 8 * GIB),), ram_bytes=64 * GIB)
    for n in range(5):
        add(fleet, f"w{n}", needs=Needs(gpus=1, vram_bytes=4 * GIB))
    placed = [command.gpus[0] for command in place_work(fleet.state) if isinstance(command, PlaceWork)]
    assert placed == ["GPU-fast", "GPU-old", "GPU-slow", "GPU-fast", "GPU-old"]


def test_selfplay_shares_a_gpu_by_its_memory_and_training_takes_one_whole(fleet: Fleet) -> None:
    join(fleet, "a", gpus=(Gpu("GPU-1", "NVIDIA A100", 10 * GIB),), ram_bytes=64 * GIB)
    for n in range(4):
        add(fleet, f"w{n}", needs=Needs(gpus=1, vram_bytes=4 * GIB))
    assert len(placements(fleet)) == 2
    fleet.apply(*place_work(fleet.state))
    add(fleet, "t", needs=Needs(gpus=1), priority=100)
    assert placements(fleet) == []


def test_ordinary_work_stays_away_from_hosts_for_tournaments(fleet: Fleet) -> None:
    facts = PeerFacts(cpu_slots=8, labels=("ssh", "tournament"))
    fleet.apply(JoinPeer("h1", 1, "boot-h1", "ssh", "http://a", facts))
    add(fleet, "w")
    assert placements(fleet) == []
    add(fleet, "t", needs=Needs(labels=("ssh",)))
    assert placements(fleet) == [("t", "h1")]
    join(fleet, "a", cpu_slots=1)
    assert sorted(placements(fleet)) == [("t", "h1"), ("w", "a")]


def test_an_item_without_a_template_is_left_for_a_worker_that_claims_it(fleet: Fleet) -> None:
    join(fleet, "a", cpu_slots=1)
    add(fleet, "w", template="")
    assert placements(fleet) == []


@pytest.mark.parametrize(
    ("name", "power"),
    [("NVIDIA GH200 480GB", 2000), ("NVIDIA H200", 2500), ("NVIDIA GeForce RTX 4090", 330), ("something", 10)],
)
def test_a_gh200_is_not_taken_for_an_h200(name: str, power: int) -> None:
    assert estimate_relative_gpu_power(name) == power


def test_a_suspect_that_answers_a_probe_is_vouched_for_and_does_not_die(fleet: Fleet) -> None:
    join(fleet, "a", cpu_slots=1)
    seen = False
    for _ in range(40):
        fleet.apply(step_ms=2_000)
        found = select_suspects_to_probe(fleet.state, "leader")
        seen = seen or bool(found)
        fleet.apply(*(VouchForPeer(one.peer, one.incarnation, "leader") for one in found))
    assert seen
    assert fleet.state.peers["a"].status == "suspect"
    fleet.apply(RecordHeartbeats((Beat("a", 1),)))
    assert fleet.state.peers["a"].status == "alive"


def test_an_item_goes_to_another_of_its_nodes_after_one_has_failed_it(fleet: Fleet) -> None:
    for name in ("a", "b", "c"):
        join(fleet, name, cpu_slots=4)
    add(fleet, "w", needs=Needs(peers=("b", "c")))
    assert placements(fleet) == [("w", "b")]
    fleet.apply(*place_work(fleet.state), FailJob("w.1", fleet.state.cluster.fence + 1, "user", "broken"))
    while fleet.state.work["w"].ready_at_ms > fleet.state.now_ms:
        fleet.apply(step_ms=2_000)
    fleet.apply(*(RecordHeartbeats((Beat(name, 1),)) for name in ("a", "b", "c")))
    assert placements(fleet) == [("w", "c")]


def test_a_thousand_unschedulable_items_do_not_block_later_items(fleet: Fleet) -> None:
    for n in range(600):
        add(fleet, f"blocked{n}", priority=90, needs=Needs(labels=("moon",)))
    add(fleet, "runnable", priority=10)
    join(fleet, "a", cpu_slots=1)
    assert placements(fleet) == [("runnable", "a")]


def test_unsatisfiable_requirements_are_checked_once_per_pass(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    for n in range(300):
        add(fleet, f"w{n}", config="connect4_2p")
        add(fleet, f"v{n}", config="square8_2p")
    join(fleet, "a", cpu_slots=0)
    asked = 0

    def counted(*arguments: object) -> object:
        nonlocal asked
        asked += 1
        return find_placement_obstacle(*arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(node_selection, "find_placement_obstacle", counted)
    assert placements(fleet) == []
    assert asked <= 2, "600 waiting items must not cost 600 looks at every peer on the consensus thread"


def test_a_pass_looks_only_at_nodes_that_have_changed_since_the_last_one(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This must hold at any cluster size, because hundreds of nodes are full at any time."""
    names = [f"n{n:03d}" for n in range(200)]
    for name in names:
        fleet.join(name, PeerFacts(cpu_slots=1))
    for n in range(260):
        add(fleet, f"w{n}", config="connect4_2p")
    fleet.send_heartbeats()
    while commands := place_work(fleet.state):
        fleet.apply(*commands)
    asked: list[str] = []

    def counted(peer: Peer, *arguments: object) -> object:
        asked.append(peer.peer)
        return find_placement_obstacle(peer, *arguments)  # type: ignore[arg-type]

    monkeypatch.setattr(node_selection, "find_placement_obstacle", counted)
    fleet.send_heartbeats()
    assert placements(fleet) == []
    assert asked == []
    (name,) = fleet.state.index.live_jobs["n007"]
    job = fleet.state.jobs[name]
    fleet.apply(ReportJob(job.job, job.fence, "running"), CompleteJob(job.job, job.fence, {"games": 5}))
    assert [peer for _, peer in placements(fleet)] == [job.peer]
    assert set(asked) == {job.peer}


def test_a_new_leader_gets_to_know_a_large_fleet_in_several_passes(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(offer_cache, "MAX_NODE_EVALUATIONS", 10)
    for n in range(35):
        fleet.join(f"n{n}", PeerFacts(cpu_slots=1))
        add(fleet, f"w{n}")
    fleet.send_heartbeats()
    found = []
    for _ in range(16):
        commands = place_work(fleet.state)
        found.append(len(commands))
        fleet.apply(*commands)
    assert max(found) <= 10
    assert sum(found) == 35


def join_with_gpus(fleet: Fleet, name: str, gpu_count: int) -> None:
    gpus = tuple(Gpu(f"GPU-{name}-{k}", "NVIDIA GeForce RTX 4090", 24 * GIB) for k in range(gpu_count))
    fleet.join(name, PeerFacts(cpu_slots=32, gpus=gpus))


@pytest.mark.system
@pytest.mark.parametrize("demand_count", [1, 2, 6])
@pytest.mark.parametrize("gpus_per_node", [1, 4])
def test_no_gpu_is_shared_while_the_idle_gpus_of_a_large_fleet_await_evaluation(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, demand_count: int, gpus_per_node: int
) -> None:
    monkeypatch.setattr(offer_cache, "MAX_NODE_EVALUATIONS", 10)
    monkeypatch.setattr(placement, "MAX_PLACEMENTS", 5)
    gpu_count = 40 * gpus_per_node
    for n in range(40):
        join_with_gpus(fleet, f"n{n}", gpus_per_node)
    for n in range(gpu_count):
        kind = n % demand_count
        add(fleet, f"w{n}", work_type=f"kind{kind}", needs=Needs(gpus=1, vram_bytes=GIB + kind))
    fleet.send_heartbeats()
    for _ in range(2 * gpu_count):
        fleet.apply(*place_work(fleet.state), step_ms=0)
    used_gpus = [uuid for job in fleet.list_live_jobs() for uuid in job.gpus]
    assert len(set(used_gpus)) == len(used_gpus) == gpu_count


def test_many_requirements_that_no_node_meets_do_not_block_a_later_item(fleet: Fleet) -> None:
    for n in range(50):
        fleet.join(f"n{n}", PeerFacts(cpu_slots=1))
    for n in range(2 * offer_cache.MAX_DEMANDS):
        add(fleet, f"blocked{n}", priority=90, needs=Needs(labels=(f"label{n}",)))
    add(fleet, "runnable", priority=10)
    fleet.send_heartbeats()
    assert [work for work, _ in placements(fleet)] == ["runnable"]


def test_idle_gpus_that_an_item_cannot_use_only_delay_gpu_sharing(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(offer_cache, "MAX_NODE_EVALUATIONS", 10)
    join_with_gpus(fleet, "large", 1)
    for n in range(25):
        fleet.join(f"small{n}", PeerFacts(cpu_slots=4, gpus=(Gpu(f"GPU-small{n}", "NVIDIA T400", 2 * GIB),)))
    for name in ("first", "second"):
        add(fleet, name, work_type="match", needs=Needs(gpus=1, vram_bytes=4 * GIB))
    for _ in range(8):
        fleet.apply(*place_work(fleet.state))
    assert [job.peer for job in fleet.list_live_jobs()] == ["large", "large"]


@pytest.mark.parametrize(
    ("sizes", "budget", "given"),
    [
        ([], 10, []),
        ([4], 10, [4]),
        ([40], 10, [10]),
        ([1_000, 1_000, 3], 103, [50, 50, 3]),
        ([1_000, 0, 1_000], 10, [5, 0, 5]),
        ([9, 9, 9], 2, [1, 1, 1]),
    ],
)
def test_the_scan_budget_of_a_pass_is_shared_by_all_classes(sizes: list[int], budget: int, given: list[int]) -> None:
    assert split_scan_budget_among_queues(sizes, budget) == given


def test_classes_that_cannot_run_now_do_not_keep_a_pass_from_looking_at_the_others(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(placement, "MAX_EXAMINED", 12)
    join(fleet, "a", cpu_slots=4)
    add(fleet, "first", config="connect4_2p")
    for config in ("hex8_2p", "hex8_3p", "square8_2p"):
        for n in range(10):
            add(fleet, f"{config}-{n}", config=config, depends_on=("first",))
    assert placements(fleet) == [("first", "a")]


def test_idle_gpus_do_not_draw_cpu_items_away_from_cpu_nodes(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(offer_cache, "MAX_NODE_EVALUATIONS", 10)
    fleet.join("a-cpu", PeerFacts(cpu_slots=64))
    for n in range(25):
        join_with_gpus(fleet, f"gpu{n}", 1)
    add(fleet, "w", work_type="match", needs=Needs(cpu_slots=1))
    for _ in range(3):
        fleet.apply(*place_work(fleet.state))
    assert [job.peer for job in fleet.list_live_jobs()] == ["a-cpu"]
