"""Tests of which machines receive a release, in which order, and how failures are handled."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

import pytest

from ringrift_cluster.extensions.ssh_fleet import update, update_order
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed
from ringrift_cluster.extensions.ssh_fleet.update import RollingUpdater, UpdateOutcome
from ringrift_cluster.fleet.wheel import Wheel
from ringrift_cluster.protocol.fleet import Fleet, MachineView
from ringrift_cluster.protocol.voters import VoterList, VoterRow
from statemachine.settings import Machine, Rented

NEW = Wheel("ringrift_cluster-9.0-py3-none-any.whl", b"")


def view(name: str, *, votes: bool = False, **fields: Any) -> MachineView:
    return MachineView(name, Machine(**{"address": "10.0.0.1", **fields}), 1, name, "up", "0.2.0", votes)


FLEET = Fleet(
    [
        *(view(name, votes=True) for name in ("v1", "v2", "v3")),
        *(view(name) for name in ("f1", "f2")),
        view("mac", role="coordinator"),
        view("old", status="retired"),
        view("proxy", takes_part=False),
        view("lost", address=""),
        view("auto", rented=Rented("small", ending="idle")),
    ],
    ["stranger"],
)


def test_followers_go_first_the_leader_last_and_each_that_is_left_out_has_a_reason():
    found = update_order.plan_rolling_update(FLEET, leader="v1", skip=["f2"])
    assert (found.followers, found.voters) == (("f1",), ("v2", "v3", "v1"))
    assert set(found.skipped) == {"f2", "mac", "old", "proxy", "lost", "auto", "stranger"}
    assert len(set(found.skipped.values())) == len(found.skipped), "each has a reason of its own"
    for name, value in (("f2", "--skip"), ("mac", "coordinator"), ("old", "retired")):
        assert value in found.skipped[name]
    only = update_order.plan_rolling_update(FLEET, leader="v1", only=["f1", "old"])
    assert (only.followers, only.voters, set(only.skipped)) == (("f1",), (), {"old"})
    assert update_order.find_unknown_machine_names(FLEET, ["f1", "f9"]) == ["f9"]


class Site:
    """Simulated machines and the cluster formed by their nodes."""

    def __init__(self, **faults: str) -> None:
        #: Fault by machine: unreachable, bad (the new release does not run) or broken (no release runs).
        self.faults = faults
        self.running = dict.fromkeys(("v1", "v2", "v3", "f1", "f2"), "0.2.0-x")
        #: The last release with which each node became ready.
        self.proven = dict(self.running)
        self.installed: set[str] = set()
        #: Files delivered with the release, by machine.
        self.files: dict[str, set[str]] = {}
        #: Machines whose node has not loaded its new settings yet.
        self.changed: set[str] = set()
        self.down: set[str] = set()
        self.restarts: list[str] = []

    async def connect(self, name: str) -> Connection:
        if self.faults.get(name) == "unreachable":
            raise MachineFailed("Connection failed: timeout")
        return Connection(self, name)

    async def fetch_voter_states(self) -> Mapping[str, str]:
        return {name: "silent" if name in self.down else "voter" for name in ("v1", "v2", "v3")}

    async def fetch_voters(self) -> VoterList:
        states = await self.fetch_voter_states()
        rows = [VoterRow(name, "", "", "", "voter", state, 0, 0, 0) for name, state in states.items()]
        running = [name for name in states if name not in self.down]
        return VoterList(rows, 1, running[0] if len(running) > 1 else None)

    async def fetch_node_release(self, node: str) -> str:
        return self.running[node].partition("-")[0]


class Connection:
    def __init__(self, site: Site, name: str) -> None:
        self.site, self.name = site, name

    async def send_request(self, op: str, files: Mapping[str, bytes] = {}, **fields: Any) -> Any:
        site, name = self.site, self.name
        await asyncio.sleep(0)
        if op == "prepare":
            site.installed.add(name)
            site.files[name] = {*files} - {NEW.filename}
            assert ("settings" in fields) == bool(site.files[name])
        if op == "switch":
            before = site.proven[name] if name in site.down else site.running[name]
            site.running[name] = fields["release"]
            if fields["restart"]:
                site.changed.discard(name)
                site.restarts.append(name)
                fault = site.faults.get(name)
                works = fault != "broken" and not (fault == "bad" and site.running[name] == NEW.release)
                (site.down.discard if works else site.down.add)(name)
                if works:
                    site.proven[name] = site.running[name]
            return {"before": before}
        if op == "ready":
            works = name not in site.down
            reason = "" if works else "no module"
            settings = {"release": site.running[name], "changed": name in site.changed}
            return {"ready": works, "reason": reason, "pid": int(works), "answers": works, **settings}
        return {"lines": ["ModuleNotFoundError"]}

    async def close(self) -> None:
        pass


def updated(site: Site, **options: Any) -> dict[str, UpdateOutcome]:
    nodes = {name: name for name in site.running}
    updater = RollingUpdater(NEW, nodes, site, site.connect, ready_s=0.0, **options)
    order = update_order.plan_rolling_update(FLEET, leader="v1")
    done = asyncio.run(updater.run(update_order.RolloutOrder(order.followers, order.voters)))
    assert update.count_outcomes(done)
    return {one.name: one.outcome for one in done}


def test_files_of_settings_come_with_a_release():
    site = Site()
    updated(site, files={"f1": {"program_env_file": b"KEY=secret"}})
    assert {name for name, files in site.files.items() if files} == {"f1"}


def test_followers_then_voters_one_at_a_time():
    site = Site()
    assert set(updated(site).values()) == {UpdateOutcome.UPDATED}
    assert set(site.restarts[:2]) == {"f1", "f2"}
    assert site.restarts[2:] == ["v2", "v3", "v1"]
    assert set(updated(site).values()) == {UpdateOutcome.UNCHANGED}


def test_a_machine_that_is_not_reached_keeps_no_other_from_its_release():
    found = updated(Site(f1="unreachable"))
    assert found.pop("f1") is UpdateOutcome.FAILED
    assert set(found.values()) == {UpdateOutcome.UPDATED}


@pytest.mark.parametrize(("fault", "outcome"), [("bad", UpdateOutcome.ROLLED_BACK), ("broken", UpdateOutcome.DOWN)])
def test_a_release_that_fails_on_a_follower_never_reaches_a_voter(fault, outcome):
    site = Site(f1=fault)
    found = updated(site)
    assert (found["f1"], found["f2"]) == (outcome, UpdateOutcome.UPDATED)
    assert {found[name] for name in ("v1", "v2", "v3")} == {UpdateOutcome.SKIPPED}
    assert site.running["f1"] == site.running["v1"] == "0.2.0-x"


def test_a_node_does_not_roll_back_to_a_release_that_the_cluster_rejects():
    site = Site(f1="bad")
    assert updated(site, outdated_nodes={"f1"})["f1"] is UpdateOutcome.DOWN
    assert site.running["f1"] == NEW.release


def test_rollout_stops_at_the_first_failed_voter():
    site = Site(v2="bad")
    found = updated(site)
    assert (found["v2"], found["v3"], found["v1"]) == (
        UpdateOutcome.ROLLED_BACK,
        UpdateOutcome.SKIPPED,
        UpdateOutcome.SKIPPED,
    )
    assert not site.down


def test_what_an_interrupted_update_has_left_is_done_by_the_next_one():
    site = Site()
    for name in ("f1", "v3"):
        # The release was selected, and then the node exited.
        site.running[name] = NEW.release
        site.down.add(name)
    assert set(updated(site).values()) == {UpdateOutcome.UPDATED}
    assert not site.down


@pytest.mark.parametrize("voter", ["f1", "v3"])
def test_a_release_that_does_not_start_is_found_out_again_after_an_interruption(voter):
    site = Site(**{voter: "bad"})
    site.running[voter] = NEW.release
    site.down.add(voter)
    assert updated(site)[voter] is UpdateOutcome.ROLLED_BACK
    assert (site.running[voter], site.down) == ("0.2.0-x", set())


def test_a_node_that_was_shut_down_is_started_or_called_down_and_never_unchanged():
    site = Site()
    updated(site)
    site.down |= {"f1", "v2", "v3"}
    found = updated(site, restart=False)
    assert {name for name, outcome in found.items() if outcome is UpdateOutcome.DOWN} == site.down
    assert UpdateOutcome.DOWN not in update.SUCCESSFUL_OUTCOMES
    # Stopped voters are restarted even though there is no quorum.
    found = updated(site)
    assert {name for name, outcome in found.items() if outcome is UpdateOutcome.STARTED} == {"f1", "v2", "v3"}
    assert {found["f2"], found["v1"]} == {UpdateOutcome.UNCHANGED}
    site.faults["f1"] = "broken"
    site.down.add("f1")
    assert updated(site)["f1"] is UpdateOutcome.DOWN


def test_a_node_that_has_not_taken_its_settings_is_restarted():
    site = Site()
    updated(site)
    site.changed.add("f1")
    assert set(updated(site, restart=False).values()) == {UpdateOutcome.UNCHANGED}
    assert updated(site)["f1"] is UpdateOutcome.STARTED
    assert not site.changed


def test_no_voter_is_restarted_while_another_one_is_silent():
    site = Site(v3="unreachable")
    site.down.add("v3")
    found = updated(site)
    assert {found[name] for name in ("v1", "v2", "v3")} == {UpdateOutcome.FAILED}
    assert set(site.restarts) == {"f1", "f2"}


def test_without_a_restart_the_release_waits_for_the_next_one():
    site = Site()
    assert set(updated(site, restart=False).values()) == {UpdateOutcome.INSTALLED}
    assert not site.restarts
