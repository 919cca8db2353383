"""Tests how `fleet update` chooses and repeats its procedure. tests/compat/test_upgrade.py uses real releases."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.extensions.ssh_fleet.commands import update
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.workflows import offline_upgrade
from ringrift_cluster.fleet.wheel import build_wheel_from_running_code
from statemachine.commands.cluster import ConfigureVoters, PauseCluster, RaiseFeatureLevel, UpgradeOldCluster
from statemachine.commands.jobs import ReleaseJob
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.replica import NoLeader, VoterState
from statemachine.schema.jobs import LIVE_JOB, Desired
from statemachine.settings import Machine, Rented
from statemachine.state import State
from statemachine.types import VoterInfo
from tests.ringrift_cluster.extensions.ssh_fleet.wheels import build_stand_in_wheel
from tests.support import state_machine as steps
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app

VOTERS, NAMES = {"a", "b", "c"}, {"a", "b", "c", "gpu-1"}
OLD, PREVIOUS, CURRENT = MINIMUM_FEATURE_LEVEL - 1, MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL


class InterruptionError(BaseException):
    """Ends the command without giving it a chance to react."""


class SimulatedFleet:
    """A served state and its machines. The major version of a release is the highest level that it supports."""

    def __init__(self, folder: Path, voter: FakeVoter, url: str) -> None:
        self.folder, self.voter, self.url = folder, voter, url
        self.running = set(NAMES)
        self.releases: dict[str, str] = {}
        self.requests: list[tuple[str, str]] = []
        #: The machines and requests that fail.
        self.failures: set[tuple[str, str]] = set()
        #: The machine and request after which the command is interrupted.
        self.interruption: tuple[str, str] | None = None
        self._is_interrupted = False

    @property
    def state(self) -> State:
        return self.voter.machine.state

    def create(self, level: int, release: int) -> None:
        cluster = steps.given(level=level)
        for name in sorted(NAMES):
            self.releases[name] = f"{release}.0-installed"
            cluster.apply_steps(
                steps.join_node(name, feature_level=release, release=f"{release}.0"),
                steps.change_setting(f"machine/{name}", Machine(address="127.0.0.1", host_key="known")),
            )
        voters = [VoterInfo(name, f"127.0.0.1:{port}", self.url) for port, name in enumerate(sorted(VOTERS), 1)]
        cluster.apply_steps(ConfigureVoters(tuple(voters)), steps.define_template(), steps.define_game_config())
        cluster.apply_steps(steps.add_work("w"), steps.assign_work("w", "gpu-1"))
        cluster.apply_steps(steps.add_claimable_work("external"), steps.claim_work("claim"))
        self.voter.adopt(cluster.machine)
        self.voter.proposal_error = None

    def update(self, *options: str, release: int = CURRENT, code: int = 0) -> str:
        wheel = build_stand_in_wheel(release)
        path = self.folder / wheel.filename
        path.write_bytes(wheel.data)
        self.requests.clear()
        self._is_interrupted = False
        arguments = ["fleet", "update", *options]
        arguments += [] if "--to" in options else ["--to", str(path)]
        arguments += ["--ready-s", "1"] if "--restart" in options else []
        result = CliRunner().invoke(app, arguments, env={"RINGRIFT_API": self.url})
        assert result.exit_code == code, f"{result.output} {result.exception!r}"
        return result.output

    def assert_refused(self, *options: str, release: int = CURRENT, code: int = 1) -> str:
        """Run an update that must change neither the cluster nor a running node."""
        before = (steps.rows_digest(self.state), set(self.running), dict(self.releases))
        output = self.update(*options, release=release, code=code)
        assert (steps.rows_digest(self.state), self.running, self.releases) == before
        return output

    def assert_upgraded(self, names: set[str] = NAMES, *, is_paused: bool = False) -> None:
        assert (self.state.cluster.feature_level, self.state.cluster.paused) == (CURRENT, is_paused)
        assert {name for name in self.running if self.state.peers[name].facts.feature_level == CURRENT} == names
        assert (self.state.work["w"].status, self.state.work["w"].attempts) == ("pending", 0)
        assert self.state.jobs["external.1"].desired is Desired.RUN
        assert not (self.folder / "operator/upgrade.json").exists()

    def end_stopped_jobs(self, seconds: float) -> None:
        for job in list(self.state.jobs.values()):
            if job.desired is Desired.STOP and job.actual in LIVE_JOB:
                self.voter.commit_commands(ReleaseJob(job.job, job.fence, "stopped"))

    def handle_request(self, name: str, op: str, fields: Mapping[str, Any]) -> Any:
        if self._is_interrupted:
            raise InterruptionError
        if (name, op) in self.failures:
            raise MachineFailed("no route to host")
        self.requests.append((name, op))
        previous_release = self.releases[name]
        if op == "stop":
            self.running.discard(name)
        if op == "switch":
            self.releases[name] = fields["release"]
        if op == "start" or (op == "switch" and fields["restart"]):
            self.running.add(name)
        has_leader = self._update_cluster()
        if (name, op) == self.interruption:
            self.interruption, self._is_interrupted = None, True
            raise InterruptionError
        is_running = name in self.running
        status = {"ready": is_running and has_leader, "answers": is_running, "pid": int(is_running), "reason": ""}
        return {**status, "release": self.releases[name], "before": previous_release, "changed": False, "lines": []}

    def _update_cluster(self) -> bool:
        """Upgrade the state and register the nodes, as a majority of the voters would. Return whether one leads."""
        levels = {name: int(self.releases[name].partition(".")[0]) for name in self.running}
        has_leader = len(self.running & VOTERS) > 1
        self.voter.proposal_error = None if has_leader else NoLeader("no leader is known")
        if self.state.needs_upgrade and [levels.get(name) for name in VOTERS].count(CURRENT) > 1:
            self.voter.commit_commands(UpgradeOldCluster(CURRENT))
        for name, level in levels.items():
            peer = self.state.peers[name]
            if has_leader and peer.facts.feature_level != level >= self.state.cluster.feature_level:
                facts = {"feature_level": level, "release": f"{level}.0"}
                self.voter.commit_commands(steps.join_node(name, incarnation=peer.incarnation + 1, **facts))
        return has_leader


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[FakeVoter, str]]:
    voter = FakeVoter("a", tmp_path_factory.mktemp("voter"))

    async def list_voter_states() -> list[VoterState]:
        return [VoterState(name, "voter", 0, 0, 0) for name in sorted(VOTERS)]

    voter.voter_states = list_voter_states  # type: ignore[method-assign]
    with serve_app(create_app(build_services(voter, {}))) as url:
        yield voter, url


@pytest.fixture
def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, server: tuple[FakeVoter, str]) -> SimulatedFleet:
    fleet = SimulatedFleet(tmp_path, *server)

    async def open_shell(name: str, *arguments: Any) -> SimpleNamespace:
        async def send_request(op: str, files: Mapping[str, bytes] = {}, **fields: Any) -> Any:
            return fleet.handle_request(name, op, fields)

        async def close() -> None:
            pass

        return SimpleNamespace(send_request=send_request, close=close)

    def shut_down_node(client: object, *, reason: str, node_id: str) -> None:
        fleet.running.discard(node_id)

    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path / "operator"))
    monkeypatch.setattr(SshMachineConnection, "open", open_shell)
    monkeypatch.setattr("ringrift_cluster.client.Client.shutdown", shut_down_node)
    monkeypatch.setattr(update, "OPTIONAL_RETRY_S", 0.0)
    monkeypatch.setattr("ringrift_cluster.extensions.ssh_fleet.install.POLL_INTERVAL_S", 0.0)
    monkeypatch.setattr(offline_upgrade, "time", SimpleNamespace(monotonic=lambda: 0, sleep=fleet.end_stopped_jobs))
    return fleet


def test_a_wheel_names_its_feature_levels() -> None:
    assert build_wheel_from_running_code().read_feature_levels() == range(PREVIOUS, CURRENT + 1)


def test_a_damaged_wheel_is_refused(fleet: SimulatedFleet, tmp_path: Path) -> None:
    fleet.create(PREVIOUS, PREVIOUS)
    path = tmp_path / "ringrift_cluster-0.9.0-py3-none-any.whl"
    path.write_bytes(b"<html>")
    assert path.name in fleet.assert_refused("--restart", "--to", str(path), code=2)


@pytest.mark.parametrize(
    ("level", "release", "is_offline"), [(OLD, CURRENT, True), (OLD, PREVIOUS, False), (PREVIOUS, CURRENT, False)]
)
def test_the_level_decides_the_procedure(fleet: SimulatedFleet, level: int, release: int, is_offline: bool) -> None:
    fleet.create(level, PREVIOUS)
    plan = json.loads(fleet.assert_refused("--dry-run", "--json", release=release, code=0))
    assert plan["is_offline"] == is_offline
    assert not fleet.requests


@pytest.mark.parametrize("is_paused", [False, True])
def test_an_offline_upgrade_stops_all_nodes_before_it_starts_any(fleet: SimulatedFleet, is_paused: bool) -> None:
    fleet.create(OLD, OLD)
    fleet.voter.commit_commands(PauseCluster(is_paused))
    fleet.update("--restart")
    fleet.assert_upgraded(is_paused=is_paused)
    order = [(op, name in VOTERS) for name, op in fleet.requests if op in ("stop", "start")]
    assert order == [("stop", False), *[("stop", True)] * 3, *[("start", True)] * 3, ("start", False)]


@pytest.mark.parametrize(
    ("options", "code"),
    [((), 2), (("--restart", "--only", "a"), 2), (("--restart", "--skip", "a", "--skip", "b"), 1)],
)
def test_options_that_prevent_an_offline_upgrade_are_refused(
    fleet: SimulatedFleet, options: tuple[str, ...], code: int
) -> None:
    fleet.create(OLD, OLD)
    fleet.assert_refused(*options, code=code)
    assert not fleet.requests


@pytest.mark.parametrize("failure", [("gpu-1", "prepare"), ("b", "prepare"), ("b", "verify")])
def test_a_failed_installation_stops_nothing_until_the_machine_is_skipped(
    fleet: SimulatedFleet, failure: tuple[str, str]
) -> None:
    fleet.create(OLD, OLD)
    fleet.failures.add(failure)
    fleet.assert_refused("--restart")
    fleet.update("--restart", "--skip", failure[0])
    fleet.assert_upgraded(NAMES - {failure[0]})
    assert "b" not in fleet.running or failure[0] != "b", "a voter of the old release could become the leader"


def test_nodes_without_an_installation_are_named(fleet: SimulatedFleet) -> None:
    fleet.create(OLD, OLD)
    machine = Machine(address="127.0.0.1", rented=Rented("small"))
    fleet.voter.commit_commands(
        *map(steps.join_node, ("cloud-1", "pod-1")), steps.change_setting("machine/cloud-1", machine)
    )
    last_line = fleet.update("--restart").splitlines()[-1]
    assert "cloud-1" in last_line
    assert "pod-1" in last_line
    fleet.assert_upgraded()


def test_jobs_that_do_not_stop_keep_the_nodes_running(fleet: SimulatedFleet, monkeypatch: pytest.MonkeyPatch) -> None:
    fleet.create(OLD, OLD)
    with monkeypatch.context() as patch:
        patch.setattr(offline_upgrade.time, "monotonic", iter((0, 2)).__next__)
        assert "w.1" in fleet.update("--restart", code=1)
    assert fleet.running == NAMES
    fleet.update("--restart")
    fleet.assert_upgraded()


@pytest.mark.parametrize("name", ["b", "gpu-1"])
@pytest.mark.parametrize("op", ["prepare", "stop", "switch", "start", "ready"])
def test_an_interrupted_offline_upgrade_is_finished_by_the_same_command(
    fleet: SimulatedFleet, name: str, op: str
) -> None:
    fleet.create(OLD, OLD)
    fleet.interruption = (name, op)
    with pytest.raises(InterruptionError):
        fleet.update("--restart")
    fleet.update("--restart")
    fleet.assert_upgraded()


def test_voters_that_do_not_start_are_not_rolled_back(fleet: SimulatedFleet) -> None:
    fleet.create(OLD, OLD)
    fleet.failures |= {("a", "start"), ("b", "start"), ("c", "ready")}
    fleet.update("--restart", code=1)
    assert fleet.running == {"c"}
    fleet.assert_refused("--restart", release=OLD)
    fleet.failures = {("gpu-1", "start")}
    fleet.update("--restart", code=1)
    fleet.assert_upgraded(VOTERS)


def test_the_record_of_another_cluster_is_kept(fleet: SimulatedFleet, tmp_path: Path) -> None:
    fleet.create(OLD, OLD)
    fleet.failures.add(("gpu-1", "stop"))
    fleet.update("--restart", code=1)
    path = tmp_path / "operator/upgrade.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | {"cluster_id": "other", "api": "https://other"}))
    assert str(path) in fleet.assert_refused("--restart")


def test_a_rolling_update_names_the_hold_only_if_the_level_can_rise(fleet: SimulatedFleet) -> None:
    fleet.create(PREVIOUS, PREVIOUS)
    assert "controller/upgrade enabled=false" in fleet.update("--restart")
    assert fleet.state.controller("upgrade").enabled
    fleet.voter.commit_commands(RaiseFeatureLevel(CURRENT))
    assert "controller/upgrade" not in fleet.update("--restart")


def test_a_downgrade_holds_the_level_before_it_changes_a_machine(fleet: SimulatedFleet) -> None:
    fleet.create(PREVIOUS, CURRENT)
    fleet.assert_refused("--dry-run", release=PREVIOUS, code=0)
    fleet.interruption = ("gpu-1", "prepare")
    with pytest.raises(InterruptionError):
        fleet.update("--restart", release=PREVIOUS)
    assert not fleet.state.controller("upgrade").enabled
    assert "controller/upgrade enabled=true" in fleet.update("--restart")


def test_a_downgrade_is_refused_once_the_level_has_risen(
    fleet: SimulatedFleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    def raise_level_meanwhile(*arguments: object) -> bool:
        fleet.voter.commit_commands(RaiseFeatureLevel(CURRENT))
        return True

    fleet.create(PREVIOUS, CURRENT)
    monkeypatch.setattr(update, "needs_hold", raise_level_meanwhile)
    fleet.update("--restart", release=PREVIOUS, code=1)
    assert not fleet.requests
    fleet.assert_refused("--restart", release=PREVIOUS)
