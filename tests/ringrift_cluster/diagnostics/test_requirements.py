"""For an item that cannot run, `why` gives both amounts and a command that changes the outcome."""

from __future__ import annotations

import random
import re
import shlex

import msgspec
import pytest
from msgspec.structs import replace

from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.configs.config_changes import prepare_change
from ringrift_cluster.protocol import setting_fields
from ringrift_cluster.protocol.configs import ConfigChange
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.branches import BranchSpec, StartBranches
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import RecordHeartbeats
from statemachine.settings import Limits
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.types import Beat, Gpu, GpuSharing, Needs, PeerFacts
from statemachine.work.gang_members import NETWORK_LABEL
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    StateMachineCluster,
    add_work,
    assign_work,
    change_setting,
    define_template,
    given,
    join_node,
)

MIB = 1 << 20
GIB = 1 << 30
RTX_4090 = Gpu("gpu0", "RTX 4090", 24_564 * MIB)
WORKSTATION = PeerFacts(
    cpu_slots=8, ram_bytes=15_693 * MIB, disk_bytes=200 * GIB, disk_free_bytes=90 * GIB, gpus=(RTX_4090,)
)


def build_cluster(*nodes: PeerFacts, sharing: GpuSharing | None = None) -> StateMachineCluster:
    """Return a cluster with a small voter and these nodes, the first of which is `n0`."""
    cluster = given(define_template(), join_node("voter"), change_setting("limits", Limits()))
    for number, facts in enumerate(nodes):
        beat = Beat(f"n{number}", 1, facts, gpu_sharing={"gpu0": sharing} if sharing else {})
        cluster.when(join_node(f"n{number}"), RecordHeartbeats((beat,)))
    return cluster


def queue_stage_item(cluster: StateMachineCluster, needs: Needs, work_type: str = "training") -> None:
    stage = Stage(TEMPLATE, needs=needs)
    config = GameConfig(
        stage,
        Selfplay(stage),
        Training(stage),
        Gate(stage),
        steps=(Step("shuffle", stage),),
        after_training=(Step("export", stage),),
    )
    cluster.when(change_setting(f"config/{CONFIG}", config), add_work("w", work_type, needs=needs))


def explain(cluster: StateMachineCluster) -> str:
    return SchedulingExplainer(cluster.state).explain_item(cluster.state.work["w"]).sentence


def run_advised_command(cluster: StateMachineCluster) -> None:
    (command,) = re.findall(r"`ringrift-node ((?:settings change|configs set) [^`]+)`", explain(cluster))
    group, _, name, assignment = shlex.split(command)
    if group == "configs":
        path, text = assignment.split("=")
        cluster.when(prepare_change(cluster.state, ConfigChange(config=name, values={path: text})).command)
        return
    assert not name.startswith("config/"), "this command would detach a config from its project"
    value = msgspec.json.decode(cluster.state.settings[name].value)
    setting_fields.change_field(name, value, *assignment.split("="))
    cluster.when(ChangeSetting(name, msgspec.json.encode(value).decode()))


@pytest.mark.parametrize(
    ("needs", "amounts"),
    [
        (Needs(gpus=1, vram_bytes=24 * GIB), ("24,576", "24,564")),
        (Needs(gpus=1, vram_bytes=24_564 * MIB + 1), ("24,565", "24,564")),
        (Needs(gpus=1, ram_bytes=16 * GIB), ("16,384", "15,693")),
        (Needs(disk_bytes=91 * GIB), ("93,184", "92,160")),
        (Needs(disk_bytes=201 * GIB), ("205,824", "92,160")),
        (Needs(nodes=2), (2, "gang_network")),
        (Needs(cpu_slots=9), (9, 8)),
        (Needs(gpus=2), (2, 1)),
        (Needs(gpus=1, labels=("big",)), ("big",)),
        (Needs(peers=("gone",)), ("gone",)),
    ],
)
def test_the_closest_node_is_compared_and_the_advised_command_starts_the_item(
    needs: Needs, amounts: tuple[str | int, ...]
) -> None:
    smaller_node = replace(WORKSTATION, cpu_slots=2, gpus=(Gpu("gpu0", "T4", 15_360 * MIB),))
    cluster = build_cluster(smaller_node, WORKSTATION, smaller_node)
    queue_stage_item(cluster, needs)
    assert mentions(explain(cluster), *amounts)
    assert not place_work(cluster.state)
    run_advised_command(cluster)
    assert place_work(cluster.state)


@pytest.mark.parametrize("work_type", ["initial", "selfplay", "shuffle", "training", "export", "evaluation"])
def test_the_advice_finds_every_stage_and_deducts_the_desktop(work_type: str) -> None:
    desktop_node = replace(WORKSTATION, gpus=(replace(RTX_4090, foreign_bytes=2 * GIB),))
    cluster = build_cluster(desktop_node, sharing=GpuSharing(2 * GIB))
    queue_stage_item(cluster, Needs(gpus=1, vram_bytes=23 * GIB), work_type)
    assert mentions(explain(cluster), "23,552", "22,516", "24,564", "2,048")
    run_advised_command(cluster)
    assert cluster.state.work["w"].spec.needs == Needs(gpus=1, vram_bytes=22_516 * MIB)
    assert place_work(cluster.state)


@pytest.mark.parametrize("gpu", [replace(RTX_4090, memory_bytes=GIB), replace(RTX_4090, part_of="card")])
def test_the_advice_does_not_give_up_a_small_gpu_or_a_mig_instance(gpu: Gpu) -> None:
    cluster = build_cluster(replace(WORKSTATION, gpus=(gpu,)))
    queue_stage_item(cluster, Needs(gpus=2, vram_bytes=2 * GIB))
    run_advised_command(cluster)
    assert cluster.state.work["w"].spec.needs == Needs(gpus=1, vram_bytes=2 * GIB)


def test_the_advice_keeps_the_labels_that_the_closest_node_has() -> None:
    cluster = build_cluster(WORKSTATION, replace(WORKSTATION, labels=("fast", "other")))
    queue_stage_item(cluster, Needs(labels=("big", "fast")))
    run_advised_command(cluster)
    assert cluster.state.work["w"].spec.needs == Needs(labels=("fast",))
    assert place_work(cluster.state)


@pytest.mark.parametrize(
    ("needs", "amounts", "lowered_needs"),
    [
        (Needs(nodes=4, gpus=1), (4, 3), Needs(nodes=3, gpus=1)),
        (Needs(nodes=2, gpus=1, ram_bytes=4 * GIB), ("4,096", "2,048"), Needs(nodes=2, gpus=1, ram_bytes=2 * GIB)),
    ],
)
def test_the_advice_for_a_gang_fits_its_weakest_member(
    needs: Needs, amounts: tuple[str | int, ...], lowered_needs: Needs
) -> None:
    member = replace(WORKSTATION, labels=(NETWORK_LABEL + "east",))
    cluster = build_cluster(replace(member, gpus=()), *(replace(member, ram_bytes=size * GIB) for size in (1, 2, 3)))
    queue_stage_item(cluster, needs)
    assert mentions(explain(cluster), *amounts)
    run_advised_command(cluster)
    assert cluster.state.work["w"].spec.needs == lowered_needs
    assert place_work(cluster.state)


def test_the_advice_names_the_template_from_which_an_item_has_its_needs() -> None:
    cluster = build_cluster(WORKSTATION)
    cluster.when(define_template(needs=Needs(gpus=1, vram_bytes=24 * GIB)), add_work("w", "training", config=""))
    run_advised_command(cluster)
    assert place_work(cluster.state)


@pytest.mark.parametrize(
    ("changes", "follows_parent"),
    [
        ({"weight": "3"}, True),
        ({"training.stage.needs.cpu_slots": "9"}, False),
        ({"training.stage.template": '"other"'}, False),
        ({"training.stage": '{"template": "other", "needs": {"cpu_slots": 9}}'}, False),
    ],
)
def test_a_change_of_the_parent_is_advised_only_if_the_branch_follows_it(
    changes: dict[str, str], follows_parent: bool
) -> None:
    cluster, needs, branch = build_cluster(WORKSTATION), Needs(cpu_slots=9), f"{CONFIG}.b"
    stage = Stage(TEMPLATE, needs=needs)
    cluster.when(
        define_template("other"),
        change_setting(f"config/{CONFIG}", GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage))),
        StartBranches((BranchSpec(branch, CONFIG, "b", changes=changes, anew=True),)),
    )
    template = cluster.state.configs()[branch].training.stage.template
    cluster.when(replace(add_work("w", "training", config=branch, needs=needs), template=template))
    assert mentions(explain(cluster), "training.stage.needs.cpu_slots=8")
    assert mentions(explain(cluster), "configs", CONFIG) is follows_parent
    if follows_parent:
        run_advised_command(cluster)
        assert place_work(cluster.state)


def test_no_setting_is_advised_for_an_item_with_needs_of_its_own() -> None:
    cluster = build_cluster(WORKSTATION).when(add_work("w", needs=Needs(gpus=1, vram_bytes=24 * GIB)))
    assert mentions(explain(cluster), "--needs", "vram_bytes=24564MiB")
    assert not mentions(explain(cluster), "settings")


def test_the_advised_tolerance_starts_training_beside_another_program() -> None:
    shared_node = replace(WORKSTATION, gpus=(replace(RTX_4090, foreign_bytes=3 * GIB),))
    cluster = build_cluster(shared_node, sharing=GpuSharing(GIB))
    queue_stage_item(cluster, Needs(gpus=1))
    assert not place_work(cluster.state)
    run_advised_command(cluster)
    assert cluster.state.limits.tolerated_gpu_bytes == 2 * GIB
    assert place_work(cluster.state)


@pytest.mark.parametrize("sharing", [None, GpuSharing(single_process=True)])
def test_the_job_or_the_memory_that_occupies_a_gpu_is_named(sharing: GpuSharing | None) -> None:
    needs = Needs(gpus=1, vram_bytes=13 * GIB)
    cluster = build_cluster(WORKSTATION, sharing=sharing)
    cluster.when(add_work("first", needs=needs), assign_work("first", "n0", ("gpu0",)), add_work("w", needs=needs))
    expected = ("first.1",) if sharing else ("13,312", "11,252")
    assert mentions(explain(cluster), *expected)


@pytest.mark.system
def test_following_the_advice_ends_with_a_running_item_on_any_fleet() -> None:
    rng = random.Random(1)
    for _ in range(60):
        nodes = []
        for _ in range(rng.randint(1, 3)):
            gpus = tuple(Gpu(f"gpu{n}", "card", rng.randrange(GIB, 30 * GIB)) for n in range(rng.randint(0, 3)))
            sizes = {name: rng.randrange(GIB, 30 * GIB) for name in ("ram_bytes", "disk_free_bytes")}
            nodes.append(replace(WORKSTATION, gpus=gpus, labels=(NETWORK_LABEL + rng.choice("ab"),), **sizes))
        cluster = build_cluster(*nodes)
        sizes = {name: rng.randrange(40 * GIB) for name in ("vram_bytes", "ram_bytes", "disk_bytes")}
        counts = {"cpu_slots": rng.randint(1, 12), "gpus": rng.randint(0, 4), "nodes": rng.choice((1, 1, 2, 3))}
        queue_stage_item(cluster, Needs(**counts, **sizes))
        for _ in range(len(Needs.__struct_fields__)):
            if not place_work(cluster.state):
                run_advised_command(cluster)
        assert place_work(cluster.state)
