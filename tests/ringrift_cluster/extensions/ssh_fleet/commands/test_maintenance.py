"""Tests the guards of the `fleet` maintenance commands against a served state and machines without SSH or processes.

tests/system/cluster/test_fleet_lifecycle.py runs the commands on real machines.
"""

from __future__ import annotations

import asyncio
import gzip
import json
import platform
import shlex
import socket
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.backup_input import open_backup
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet import maintenance, quorum
from ringrift_cluster.extensions.ssh_fleet.commands.options import SshOptions
from ringrift_cluster.extensions.ssh_fleet.install import InstallSpec
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine, resolve_machine, resolve_machine_arguments
from ringrift_cluster.extensions.ssh_fleet.maintenance import NodeMaintenanceHandler
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.workflows import restore, restore_plan
from ringrift_cluster.extensions.ssh_fleet.workflows.cluster_requests import JoinTokenIssuer
from ringrift_cluster.extensions.ssh_fleet.workflows.uninstall import describe_possible_data_loss
from ringrift_cluster.extensions.ssh_fleet.workflows.voters import (
    fetch_voters_after_election,
    find_voter_change_obstacle,
)
from ringrift_cluster.fleet import saved_inventory
from ringrift_cluster.fleet.certificate_files import create_ca_files, issue_node_certificate
from ringrift_cluster.fleet.node_service import NodeService, ServiceFailed
from ringrift_cluster.fleet.wheel import Wheel
from ringrift_cluster.protocol.fleet import Fleet, MachineView
from ringrift_cluster.protocol.peers import PeerView
from ringrift_cluster.protocol.voters import VoterList, VoterRow
from ringrift_cluster.security.secret_text import hash_secret
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ConfigureVoters
from statemachine.commands.peers import LeavePeer
from statemachine.commands.tokens import CreateToken, RedeemToken, RevokeToken
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.replica import VoterState
from statemachine.settings import Machine, Rented
from statemachine.types import Scope, VoterInfo
from tests.ringrift_cluster.extensions.ssh_fleet.wheels import build_stand_in_wheel
from tests.support import state_machine as steps
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app

MODEL = steps.digest_of("model")
ROOT_TOKEN = "root-token-of-this-cluster"
NAMES = ("a", "b", "c", "gpu-1")
NEEDS_PROC = pytest.mark.skipif(platform.system() != "Linux", reason="the simulated machine reads /proc")


class Site:
    """A cluster with the voters a, b and c and the follower gpu-1, and the directories of their machines."""

    def __init__(self, folder: Path, voter: FakeVoter, url: str, ports: list[int]) -> None:
        self.folder, self.voter, self.url = folder, voter, url
        self.own = SavedClusterDirectory(folder / "operator")
        self.running: set[str] = set()
        self.unreachable: set[str] = set()
        self.requests: list[tuple[str, str]] = []
        self.ports = dict(zip("abc", ports, strict=True))
        self.cluster = [f"{name}=127.0.0.1:{port}/{index}" for index, (name, port) in enumerate(self.ports.items(), 1)]
        create_ca_files(self.own.certs_dir, "test", 3650)
        self.own.operator_token_path.write_text(ROOT_TOKEN)
        self.own.save_api_addresses([url])
        voters = [
            VoterInfo(name, f"127.0.0.1:{index}", f"http://127.0.0.1:{port}")
            for index, (name, port) in enumerate(self.ports.items(), 1)
        ]
        voter.commit_commands(*(steps.join_node(name) for name in NAMES), ConfigureVoters(tuple(voters)))
        voter.commit_commands(CreateToken("node:gpu-1", Scope.NODE, hash_secret("node-secret"), "gpu-1"))
        for name in NAMES:
            voter.commit_commands(steps.change_setting(f"machine/{name}", Machine(address="127.0.0.1", user="me")))
            self.install(name)
        for name in "abc":
            issue_node_certificate(self.own.certs_dir, name, True, ("127.0.0.1",), 10)
            (self.folder / name / "data/raft").mkdir()
            (self.folder / name / "data/raft/journal.db").touch()

    def install(self, name: str) -> None:
        node = NodeMaintenanceHandler(str(self.folder), name)
        (node.folder / "data").mkdir(parents=True)
        (node.folder / "lock").touch()
        files = {"tls_ca": self.own.ca_cert_path.read_bytes()} | (
            {"tls_cert": b"", "tls_key": b""} if name in "abc" else {}
        )
        node._write_settings(files, {"node_id": name, "cluster": self.cluster})

    def make_foreign(self, name: str) -> None:
        NodeMaintenanceHandler(str(self.folder), name)._write_settings(
            {"tls_ca": b"another"}, {"cluster": ["x=127.0.0.1:1"]}
        )

    def run(self, *words: str, code: int = 0) -> str:
        result = CliRunner().invoke(app, list(words))
        assert result.exit_code == code, f"{words}: {result.output} {result.exception!r}"
        return result.output

    def refuses(self, *words: str, code: int = 1) -> str:
        """Run a `fleet` command that must fail without changing a machine or the cluster."""
        self.requests.clear()
        state = self.voter.machine.state
        before = (dict(state.peers), dict(state.settings), dict(state.tokens))
        output = self.run("fleet", *words, code=code)
        assert {op for _, op in self.requests} <= {"inspect", "probe", "ready"}
        assert (dict(state.peers), dict(state.settings), dict(state.tokens)) == before
        return output

    def back_up(self) -> str:
        """Take a backup, after which the operator can no longer reach the cluster."""
        self.run("cluster", "backup", str(self.folder / "backup"))
        self.own.save_api_addresses([f"http://127.0.0.1:{self.ports['a']}"])
        return str(self.folder / "backup")


class LocalShell:
    """Handles the requests for one machine in this process."""

    user = "me"

    def __init__(self, site: Site, name: str) -> None:
        self.site, self.name = site, name

    async def send_request(self, op: str, files: Mapping[str, bytes] = {}, **fields: Any) -> Any:
        self.site.requests.append((self.name, op))
        if op == "ready":
            is_running = self.name in self.site.running
            return {"ready": is_running, "pid": int(is_running)}
        if op == "stop" and self.name in self.site.voter.machine.state.peers:
            self.site.voter.commit_commands(LeavePeer(self.name, 1))
        try:
            response = maintenance.dispatch_request(files, op, str(self.site.folder), self.name, **fields)
        except ServiceFailed as error:
            raise MachineFailed(str(error)) from error
        return json.loads(json.dumps(response))

    async def close(self) -> None:
        pass


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[FakeVoter, str]]:
    """Serve one application for all tests, because creating it is slow."""
    voter = FakeVoter("a", tmp_path_factory.mktemp("voter"))

    async def voter_states() -> list[VoterState]:
        return [VoterState(name, "voter", 0, 0, 0) for name in "abc"]

    voter.voter_states = voter_states  # type: ignore[method-assign]
    with serve_app(create_app(build_services(voter, {}, token=ROOT_TOKEN))) as url:
        yield voter, url


@pytest.fixture
def listeners() -> Iterator[list[socket.socket]]:
    """Reserve the ports of the voters. They refuse connections until a test calls `listen`."""
    with socket.socket() as a, socket.socket() as b, socket.socket() as c:
        for listener in (a, b, c):
            listener.bind(("127.0.0.1", 0))
        yield [a, b, c]


@pytest.fixture
def site(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, server: tuple[FakeVoter, str], listeners: list[socket.socket]
) -> Site:
    voter, url = server
    voter.adopt(FakeVoter("a", tmp_path).machine)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path / "operator"))
    monkeypatch.setattr(NodeService, "_detect_service_manager", staticmethod(lambda: "process"))
    site = Site(tmp_path, voter, url, [listener.getsockname()[1] for listener in listeners])

    async def open_shell(name: str, *arguments: Any) -> LocalShell:
        if name in site.unreachable:
            raise MachineFailed("no route to host")
        return LocalShell(site, name)

    monkeypatch.setattr(SshMachineConnection, "open", open_shell)
    monkeypatch.setattr(NodeService, "get_node_pid", lambda service: int(service.name in site.running))
    monkeypatch.setattr(NodeService, "restart", lambda service: site.running.add(service.name))
    monkeypatch.setattr(NodeService, "stop", lambda service: site.running.discard(service.name))
    monkeypatch.setattr(maintenance, "PROBE_TIMEOUT_S", 0.02)
    monkeypatch.setattr(saved_inventory, "OPTIONAL_RETRY_S", 0.0)
    monkeypatch.setattr(
        "ringrift_cluster.extensions.ssh_fleet.commands.node_options.build_voter_install_spec",
        lambda *options: InstallSpec(Wheel("", b""), (), keeps_release=True),
    )
    return site


def test_restore_refuses_a_release_that_does_not_support_the_backup(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = InstallSpec(build_stand_in_wheel(SUPPORTED_FEATURE_LEVEL - 1), ())
    function = "ringrift_cluster.extensions.ssh_fleet.commands.node_options.build_voter_install_spec"
    monkeypatch.setattr(function, lambda *options: spec)
    assert spec.wheel.version in site.refuses("restore", site.back_up(), "--replace-logs", code=2)


def test_start_uses_the_saved_inventory_and_starts_all_voters_before_it_waits(site: Site) -> None:
    site.run("fleet", "list")
    site.back_up()
    for name in NAMES:
        (site.folder / name / "current").symlink_to("releases/1")
    site.unreachable.add("c")
    site.run("fleet", "start", code=1)
    assert site.running == {"a", "b", "gpu-1"}
    assert site.requests[:3] == [("a", "start"), ("b", "start"), ("a", "ready")]
    site.own.inventory_path.write_text("corrupt")
    site.refuses("start", code=2)
    site.refuses("stop", code=2)
    site.run("fleet", "stop", "a=me@127.0.0.1", "--force")
    assert site.running == {"b", "gpu-1"}


def test_stop_gives_up_the_quorum_only_on_request(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quorum, "QUORUM_WAIT_S", 0.0)
    site.running.update(NAMES)
    assert "--force" in site.refuses("stop", "gpu-1", "b", "c")
    for arguments in (("b", "gpu-1"), ("b", "c", "--force"), ("a", "b", "c"), ("--all",)):
        site.running.update(NAMES)
        site.run("fleet", "stop", *arguments)
        assert "b" not in site.running


def test_a_revocation_list_is_not_distributed_if_that_costs_the_quorum(site: Site) -> None:
    for name in "bc":
        site.run("cluster", "certs", "revoke", name, "--dir", str(site.own.certs_dir))
    assert "renew-certs b c" in site.refuses("renew-certs")
    site.run("fleet", "renew-certs", "a", "--force")
    site.run("fleet", "renew-certs", "b", "c")


@NEEDS_PROC
def test_uninstall_removes_the_node_its_token_and_its_inventory_entry(site: Site) -> None:
    site.run("fleet", "uninstall", "gpu-1")
    state = site.voter.machine.state
    assert "gpu-1" not in {*state.peers, *state.machines()}
    assert state.tokens["node:gpu-1"].ended
    assert (site.folder / "gpu-1/data").is_dir()
    # The name now belongs to another machine, whose node the purge of the old machine must not affect.
    site.voter.commit_commands(steps.join_node("gpu-1"))
    site.run("fleet", "uninstall", "gpu-1=me@127.0.0.1")
    site.voter.commit_commands(steps.change_setting("machine/gpu-1", Machine("127.0.0.2")))
    site.run("fleet", "uninstall", "gpu-1=me@127.0.0.1", "--purge")
    assert not (site.folder / "gpu-1").exists()
    assert not state.peers["gpu-1"].draining
    assert "gpu-1" in state.machines()


@pytest.mark.parametrize("options", [(), ("--drain", "--purge")])
def test_uninstall_refuses_a_voter(site: Site, options: tuple[str, ...]) -> None:
    assert "replace-voter b" in site.refuses("uninstall", "b", *options)


def test_uninstall_refuses_the_holder_of_a_last_copy_even_if_it_is_dead(site: Site) -> None:
    site.voter.commit_commands(RegisterArtifact(MODEL, 1, "model", "square8_2p", "gpu-1"))
    assert MODEL[:12] in site.refuses("uninstall", "gpu-1", "--purge")
    site.voter.commit_commands(LeavePeer("gpu-1", 1))
    assert MODEL[:12] in site.refuses("uninstall", "gpu-1", "--purge")
    site.run("fleet", "uninstall", "gpu-1", "--purge", "--drain", code=1)
    assert ("gpu-1", "uninstall") not in site.requests


def test_uninstall_notices_a_last_copy_that_appears_while_the_node_stops(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.voter.commit_commands(RegisterArtifact(MODEL, 1, "model", "square8_2p", "gpu-1"))
    site.voter.commit_commands(RegisterArtifact(MODEL, 1, "model", "square8_2p", "b"))
    monkeypatch.setattr(NodeService, "stop", lambda service: site.voter.commit_commands(LeavePeer("b", 1)))
    assert MODEL[:12] in site.run("fleet", "uninstall", "gpu-1", "--purge", code=1)
    assert ("gpu-1", "uninstall") not in site.requests


def test_uninstall_refuses_running_jobs_and_an_unknown_number_of_last_copies(site: Site) -> None:
    with CliContext(site.url).connect() as client:
        view = client.peer("gpu-1")
    job: Any = object()
    assert not describe_possible_data_loss("gpu-1", view)
    assert "--drain" in describe_possible_data_loss("gpu-1", replace(view, jobs=[job]))
    assert describe_possible_data_loss("gpu-1", PeerView(view.peer, []))


def test_uninstall_refuses_a_machine_that_the_cluster_cannot_vouch_for(site: Site) -> None:
    site.refuses("uninstall", "gpu-1=me@127.0.0.2")
    site.refuses("uninstall", "missing=me@127.0.0.1")
    site.unreachable.add("gpu-1")
    site.refuses("uninstall", "gpu-1")
    site.unreachable.clear()
    site.make_foreign("gpu-1")
    assert "another cluster" in site.refuses("uninstall", "gpu-1")


def test_uninstall_refuses_a_billed_cloud_machine(site: Site) -> None:
    site.voter.commit_commands(
        steps.change_setting("machine/gpu-1", Machine(address="127.0.0.1", rented=Rented(type="l4")))
    )
    assert "fleet terminate gpu-1" in site.refuses("uninstall", "gpu-1")


@NEEDS_PROC
def test_offline_uninstall_refuses_while_a_voter_runs(site: Site, listeners: list[socket.socket]) -> None:
    site.run("fleet", "list")
    site.running.add("a")
    site.refuses("uninstall", "a", "--offline")
    site.run("fleet", "uninstall", "b", "--offline")
    assert (site.folder / "b/data/raft/journal.db").exists()
    listeners[2].listen()
    site.refuses("uninstall", "gpu-1", "--offline")
    site.refuses("uninstall", "gpu-1", "--offline", "--drain", code=2)


def test_restore_refuses_while_an_old_voter_responds_or_runs(
    site: Site, listeners: list[socket.socket], monkeypatch: pytest.MonkeyPatch
) -> None:
    backup = site.back_up()
    site.running.add("b")
    assert "running: b." in site.refuses("restore", backup, "--replace-logs")
    site.running.clear()
    # A voter that was added after the backup, and that only the other machines can reach.
    monkeypatch.setattr(restore_plan, "find_responding_voters", lambda addresses: [])
    with socket.create_server(("127.0.0.1", 0)) as newer:
        address = f"127.0.0.1:{newer.getsockname()[1]}"
        NodeMaintenanceHandler(str(site.folder), "gpu-1").write_voter_list({}, [f"e={address}"])
        assert address in site.refuses("restore", backup, "--replace-logs")
    monkeypatch.setattr(restore_plan, "find_responding_voters", maintenance.find_responding_voters)
    # A hung voter on machines without SSH access.
    site.unreachable.update(NAMES)
    listeners[2].listen()
    assert f"127.0.0.1:{site.ports['c']}" in site.refuses("restore", backup, "n=me@127.0.0.1", "--replace-logs")


def test_restore_refuses_raft_logs_and_unsuitable_machines(site: Site) -> None:
    backup = site.back_up()
    assert "--replace-logs" in site.refuses("restore", backup)
    assert "--replace-logs" in site.refuses("restore", backup, "n=me@127.0.0.1")
    site.refuses("restore", backup, "a", "b", "--replace-logs", code=2)
    site.refuses("restore", str(site.own.operator_token_path), "--replace-logs", code=2)
    site.refuses("restore", backup, "--replace-logs", "--ca-key", str(site.own.certs_dir / "a.key"), code=2)
    (site.folder / "gpu-1/current").symlink_to("releases/0.3.0-1a2b3c4d")
    assert "--to" in site.refuses("restore", backup, "--replace-logs")
    site.make_foreign("b")
    assert "another cluster" in site.refuses("restore", backup, "--replace-logs")
    site.unreachable.add("a")
    assert "log in to a" in site.refuses("restore", backup, "--replace-logs")


def test_restore_reads_a_compressed_backup_unless_it_is_truncated(site: Site) -> None:
    backup = Path(site.back_up())
    compressed = gzip.compress(backup.read_bytes())
    backup.write_bytes(compressed)
    assert "--replace-logs" in site.refuses("restore", str(backup))  # This check needs the backup's voters.
    backup.write_bytes(compressed[:-1])
    site.refuses("restore", str(backup), "--replace-logs", code=2)


def test_a_restore_leaves_other_clusters_alone_and_names_unchecked_voters(site: Site) -> None:
    file = site.back_up()
    site.make_foreign("gpu-1")
    site.unreachable.add("c")
    runner = SshOptions().build_runner(as_json=False)
    with open_backup(file) as backup:
        contents = backup.contents
    plan = restore_plan.plan_restore(
        runner, site.own, contents.header, contents.machine.state, ["a"], "", {}, replace_logs=True
    )
    assert [(target.name, member.port) for target, member in plan.voters] == [("a", site.ports["a"])]
    assert [target.name for target in plan.followers] == ["b"]
    assert (plan.absent, plan.progress.unchecked_voters) == (["c", "gpu-1"], ["c"])


def test_a_restore_exchanges_the_root_token_only_with_voters(site: Site) -> None:
    file = site.back_up()
    for name in ("b", "gpu-1"):
        NodeMaintenanceHandler(str(site.folder), name)._write_settings(
            {"auth_token_file": f"token-of-{name}".encode()}, {}
        )
    runner = SshOptions().build_runner(as_json=False)
    with open_backup(file) as backup:
        contents = backup.contents
    plan = restore_plan.plan_restore(
        runner, site.own, contents.header, contents.machine.state, ["a"], "", {}, replace_logs=True
    )
    assert [target.name for target in plan.root_token_holders] == ["b"]
    assert restore._find_or_create_root_token(runner, site.own, plan) == "token-of-b"
    assert ("gpu-1", "root_token") not in site.requests


def test_a_follower_at_the_address_of_an_old_voter_is_not_a_voter(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(maintenance, "PROBE_TIMEOUT_S", 30.0)
    port = int(site.url.rpartition(":")[2])
    assert maintenance.may_be_running_voter("127.0.0.1", port)
    monkeypatch.setattr(site.voter, "reported_status", site.voter.reported_status)
    site.voter.override_status(role="follower")
    assert not maintenance.may_be_running_voter("127.0.0.1", port)


@pytest.mark.parametrize(
    ("voters", "old", "new", "is_allowed"),
    [
        ("ABc", "c", "d", True),
        ("ABc", "c", "c", True),
        ("ABC", "", "d", True),
        ("A", "a", "d", True),
        ("ABc", "b", "d", True),
        ("ABcD", "c", "d", True),  # Interrupted after the addition.
        ("AB", "c", "c", True),  # Interrupted after the removal.
        ("ABD", "c", "d", True),  # Repeated after completion.
        ("ABC", "x", "d", False),
        ("ABC", "d", "e", False),
        ("ABC", "c", "b", False),
        ("A", "a", "a", False),
        ("ABc", "b", "b", False),
        ("abc", "c", "d", False),
    ],
)
def test_a_voter_change_is_refused_if_it_is_invalid_or_endangers_the_quorum(
    voters: str, old: str, new: str, is_allowed: bool
) -> None:
    """Capital letters are voters that are up to date. The first voter is the leader if it is up to date."""
    rows = [VoterRow(name.lower(), "", "", "", "", "voter" if name.isupper() else "silent", 0, 0, 0) for name in voters]
    obstacle = find_voter_change_obstacle(VoterList(rows, 1, "a" if voters[0].isupper() else None), old, new, "abcd")
    assert bool(obstacle) != is_allowed


@pytest.mark.parametrize(("times_s", "leader"), [((0, 1, 2), "b"), ((0, 1, 3_600), None)], ids=["elected", "timed out"])
def test_a_voter_change_waits_for_an_election_but_not_indefinitely(
    times_s: tuple[int, ...], leader: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "ringrift_cluster.extensions.ssh_fleet.workflows.voters.time", Mock(monotonic=Mock(side_effect=times_s))
    )
    responses = [VoterList([], 1, leader_id) for leader_id in (None, None, "b")]
    assert fetch_voters_after_election(Mock(voters=Mock(side_effect=responses))).leader_id == leader


def test_a_voter_is_not_removed_before_its_replacement_has_passed_all_checks(site: Site) -> None:
    assert "another machine" in site.refuses("replace-voter", "c", "c=me@127.0.0.2")
    site.refuses("replace-voter", "c", "--address", "192.0.2.1", code=2)
    assert "appears twice" in site.refuses("replace-voter", "c", "d=me@127.0.0.1", code=2)
    site.refuses("replace-voter", "c", "--api", site.url.replace("127.0.0.1", "localhost"), code=2)
    site.unreachable.update("abc")
    site.refuses("replace-voter", "c")
    assert "root token" in site.refuses("replace-voter", "c", "gpu-1", "--address", "127.0.0.2")
    site.make_foreign("gpu-1")
    assert "another cluster" in site.refuses("replace-voter", "c", "gpu-1")
    (site.own.certs_dir / "ca.key").unlink()
    assert "--ca-key" in site.refuses("replace-voter", "c", code=2)


def test_renewal_skips_revoked_and_foreign_nodes_and_copies_the_revocation_list(site: Site) -> None:
    site.refuses("renew-certs", "--days", "4000", code=2)
    site.run("cluster", "certs", "revoke", "b", "--dir", str(site.own.certs_dir))
    site.make_foreign("c")
    site.run("fleet", "renew-certs", code=1)
    assert (site.folder / "a/tls_cert").read_bytes() == (site.own.certs_dir / "a.crt").read_bytes()
    assert [(site.folder / name / "tls_cert").read_bytes() for name in "bc"] == [b"", b""]
    assert (site.folder / "gpu-1/tls_ca.crl").read_bytes() == (site.own.certs_dir / "ca.crl").read_bytes()
    assert site.own.browser_ca_cert_path.exists()
    site.run("fleet", "renew-certs", "b")
    assert (site.folder / "b/tls_key").read_bytes() == (site.own.certs_dir / "b.key").read_bytes()


def test_a_node_gets_a_join_token_only_if_its_own_token_is_rejected(site: Site) -> None:
    call = CliContext(site.url)

    def issue(own_token: str, *, revokes: bool = False) -> str:
        with call.connect() as client:
            return asyncio.run(JoinTokenIssuer(call, client, revokes=revokes).issue_if_needed("gpu-1", own_token))

    assert not issue("node-secret")
    with pytest.raises(MachineFailed, match="tokens revoke node:gpu-1"):
        issue("newer-secret")
    assert issue("")
    assert not site.voter.machine.state.tokens["node:gpu-1"].ended
    assert issue("newer-secret", revokes=True)
    assert site.voter.commit_commands(RevokeToken("node:gpu-1")) == [False], "it has been revoked already"
    assert all(issue(own_token) for own_token in ("node-secret", "newer-secret", "cor\nrupt"))


@pytest.mark.parametrize(("uses", "can_rejoin"), [(1, False), (2, True), (0, True)])
def test_revoking_a_node_names_its_join_token_only_if_it_has_a_use_left(
    site: Site, uses: int, can_rejoin: bool
) -> None:
    site.voter.commit_commands(
        CreateToken("admission", Scope.JOIN, hash_secret("join-secret"), uses=uses),
        RedeemToken("admission", "gpu-2", hash_secret("secret-of-gpu-2")),
    )
    assert ("admission" in site.run("cluster", "tokens", "revoke", "node:gpu-2")) is can_rejoin


def test_the_host_key_of_a_name_applies_only_to_its_old_machine() -> None:
    machine = Machine("127.0.0.1", 2200, user="me", host_key="key", key_file="/my keys/id")
    fleet = Fleet([MachineView("a", machine, 1, "a", "up", "", True)], [])
    argument = NamedMachine("a", machine).format_as_argument()
    assert resolve_machine(shlex.split(argument)[0], fleet).machine == machine
    (same,) = resolve_machine_arguments(["a"], fleet)
    (moved,) = resolve_machine_arguments(["a=me@127.0.0.2"], fleet)
    assert (same.machine.host_key, moved.machine.host_key) == ("key", "")
    (reinstalled,) = SshOptions(forget_host_key=["a"]).build_runner(as_json=False).confirm_unknown_host_keys([same])
    assert reinstalled.machine.host_key == ""
