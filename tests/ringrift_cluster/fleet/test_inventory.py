from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.fleet import inventory
from ringrift_cluster.protocol.fleet import MachineView
from statemachine.commands.peers import DrainPeer, LeavePeer
from statemachine.settings import Machine, Rented
from tests.support.state_machine import change_setting, given, join_node


def known(**machines: Machine) -> dict[str, MachineView]:
    return {name: MachineView(name, machine, 3, "", "", "", False) for name, machine in machines.items()}


def test_a_second_import_changes_what_is_different_and_no_more():
    old = Machine(address="x", source="f", host_key="ssh-ed25519 AAAA", folder="/data", cents=12)
    log = known(
        same=old,
        other=old,
        gone=old,
        elsewhere=replace(old, source="g"),
        rented=replace(old, rented=Rented("small")),
    )
    wanted = Machine(address="x", source="f")
    changes = inventory.compute_import_changes(
        log, {"same": wanted, "other": replace(wanted, port=23), "new": wanted}, "f"
    )
    assert [(one.change.name, one.kind, one.change.expected_version) for one in changes] == [
        ("other", "changed", 3),
        ("new", "added", 0),
        ("gone", "removed", 3),
    ]
    assert changes[0].change.machine == replace(old, port=23)
    assert changes[0].fields == {"port": ("22", "23")}


def test_inventory_is_compared_with_running_nodes():
    machines = {
        "up": Machine(),
        "drained": Machine(),
        "away": Machine(),
        "gone": Machine(status="retired"),
        "risen": Machine(takes_part=False),
        "renamed": Machine(address="10.0.0.9"),
        "left": Machine(),
    }
    moved = replace(join_node("by-address"), address="http://10.0.0.9:8770")
    cluster = given(
        *(change_setting(f"machine/{name}", machine) for name, machine in machines.items()),
        *(
            join_node("up"),
            join_node("drained"),
            DrainPeer("drained", True),
            join_node("risen"),
            join_node("left"),
            join_node("stranger"),
            moved,
        ),
        LeavePeer("left", 1, "SIGTERM"),
    )
    found = inventory.build_fleet_view(cluster.state)
    assert {view.name: (view.node_id, view.state) for view in found.machines} == {
        "up": ("up", "up"),
        "drained": ("drained", "up, drained"),
        "away": ("", "no node"),
        "gone": ("", "not expected"),
        "risen": ("risen", "up, not expected"),
        "renamed": ("by-address", "up"),
        "left": ("left", "left: SIGTERM"),
    }
    assert found.unknown == ["stranger"]
