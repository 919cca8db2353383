"""The guards of `fleet uninstall --all` and of a voter's new address, on machines without SSH or processes."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core import confirmation
from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import find_saved_cluster
from ringrift_cluster.extensions.ssh_fleet.commands import maintenance_commands
from ringrift_cluster.extensions.ssh_fleet.maintenance import UNINSTALLED, NodeMaintenanceHandler
from ringrift_cluster.extensions.ssh_fleet.workflows import uninstall_all
from ringrift_cluster.fleet.node_service import ServiceFailed
from statemachine.replica import VoterState
from statemachine.settings import Autoscaling, Machine, Rented
from tests.ringrift_cluster.extensions.ssh_fleet.commands.test_maintenance import (
    NAMES,
    NEEDS_PROC,
    ROOT_TOKEN,
    LocalShell,
    Site,
    listeners,
    server,
    site,
)
from tests.support import state_machine as steps
from tests.support.messages import mentions

__all__ = ["listeners", "server", "site"]

pytestmark = NEEDS_PROC

UNINSTALL = ("fleet", "uninstall", "--all", "--yes")


@pytest.fixture(autouse=True)
def no_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uninstall_all, "OPTIONAL_RETRY_S", 0.0)


def stop_cluster(site: Site) -> None:
    site.run("fleet", "list")
    site.own.save_api_addresses([f"http://127.0.0.1:{site.ports['a']}"])


def list_installed(site: Site) -> set[str]:
    return {name for name in NAMES if (site.folder / name / "node.toml").exists()}


def read_files(folder: Path) -> dict[Path, bytes]:
    return {path.relative_to(folder): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_without_a_terminal_the_losses_are_listed_and_nothing_changes(site: Site) -> None:
    site.voter.commit_commands(steps.define_template(), steps.define_game_config(), steps.join_node("by-hand"))
    site.voter.commit_commands(steps.change_setting("machine/cloud-1", Machine(rented=Rented(type="l4"))))
    output = site.refuses("uninstall", "--all", "--purge", code=2)
    assert mentions(output, steps.CONFIG, "by-hand", "cloud-1", "cluster backup", "--yes")
    assert not site.own.uninstall_progress_path.exists()


@pytest.mark.parametrize(("answer", "remaining"), [("n", NAMES), ("", NAMES), ("y", ())])
def test_a_terminal_is_asked(
    site: Site, monkeypatch: pytest.MonkeyPatch, answer: str, remaining: tuple[str, ...]
) -> None:
    monkeypatch.setattr(confirmation, "sys", Mock())
    CliRunner().invoke(app, ["fleet", "uninstall", "--all"], input=f"{answer}\n")
    assert list_installed(site) == set(remaining)


@pytest.mark.parametrize("has_launched", [False, True])
def test_the_autoscaler_rents_no_machine_unnoticed(
    site: Site, monkeypatch: pytest.MonkeyPatch, has_launched: bool
) -> None:
    site.voter.commit_commands(steps.change_setting("autoscaling", Autoscaling(enabled=True, provider=("true",))))

    def confirm_slowly(*_: object, **__: object) -> None:
        if has_launched:
            site.voter.commit_commands(steps.change_setting("machine/cloud-1", Machine(rented=Rented(type="l4"))))

    monkeypatch.setattr(maintenance_commands, "require_confirmation", confirm_slowly)
    site.run(*UNINSTALL, "--purge", code=int(has_launched))
    assert site.voter.machine.state.cluster.paused
    assert list_installed(site) == (set(NAMES) if has_launched else set())


@pytest.mark.parametrize("words", [(), ("a", "--all"), ("--all", "--drain"), ("--all", "--offline")])
def test_conflicting_arguments_are_refused(site: Site, words: tuple[str, ...]) -> None:
    site.refuses("uninstall", *words, "--yes", code=2)


@pytest.mark.parametrize("is_stopped", [False, True])
@pytest.mark.parametrize("purge", [False, True])
def test_the_cluster_is_forgotten_and_no_file_of_the_workstation_is_lost(
    site: Site, is_stopped: bool, purge: bool
) -> None:
    if is_stopped:
        stop_cluster(site)
    own_files = [site.own.folder / "cluster.backup", site.own.folder / "notes", site.folder / "a/notes"]
    for path in own_files:
        path.write_text("mine")
    certificates = read_files(site.own.certs_dir)
    site.run(*UNINSTALL, *["--purge"] * purge)
    assert not list_installed(site)
    assert all((site.folder / name / "data").exists() != purge for name in NAMES)
    assert find_saved_cluster() is None
    assert all(path.read_text() == "mine" for path in own_files)
    (archive,) = site.own.folder.glob("uninstalled-*")
    assert read_files(archive / "certs") == certificates
    assert {path.name for path in site.own.folder.iterdir()} == {"cluster.backup", "notes", archive.name}


def test_running_nodes_are_asked_to_stop_their_jobs_followers_first(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    stopped = []

    def shut_down(client: Client, *, reason: str, stop_jobs: bool, node_id: str) -> None:
        assert stop_jobs
        stopped.append(node_id)
        site.running.discard(node_id)

    monkeypatch.setattr(Client, "shutdown", shut_down)
    site.running |= set(NAMES)
    site.run(*UNINSTALL)
    assert stopped == ["gpu-1", "b", "c", "a"]


@pytest.mark.system
def test_an_unreachable_machine_keeps_the_cluster_saved_until_a_repetition_reaches_it(site: Site) -> None:
    site.unreachable.add("b")
    site.run(*UNINSTALL, "--purge", code=1)
    assert list_installed(site) == {"b"}
    stop_cluster(site)
    site.unreachable.clear()
    site.run(*UNINSTALL, "--purge")
    assert not list_installed(site)
    assert find_saved_cluster() is None


def test_an_interrupted_deletion_is_finished_although_the_node_has_lost_its_ca(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    send_request = LocalShell.send_request

    async def interrupt(shell: LocalShell, op: str, files: Mapping[str, bytes] = {}, **fields: Any) -> Any:
        if op == "uninstall":
            (site.folder / shell.name / UNINSTALLED).touch()
            (site.folder / shell.name / "tls_ca").unlink()
            raise KeyboardInterrupt
        return await send_request(shell, op, files, **fields)

    stop_cluster(site)
    with monkeypatch.context() as patch:
        patch.setattr(LocalShell, "send_request", interrupt)
        site.run(*UNINSTALL, code=130)
    site.run(*UNINSTALL)
    assert not list_installed(site)


def test_a_failed_deletion_keeps_the_cluster_saved(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(NodeMaintenanceHandler, "_require_node_and_jobs_stopped", Mock(side_effect=ServiceFailed("")))
    site.run(*UNINSTALL, code=1)
    assert find_saved_cluster()


@pytest.mark.system
def test_a_later_cluster_on_the_same_machine_is_neither_stopped_nor_deleted(site: Site) -> None:
    site.unreachable.add("c")
    site.run(*UNINSTALL, code=1)
    stop_cluster(site)
    site.unreachable.clear()
    (site.folder / "b/lock").touch()
    NodeMaintenanceHandler(str(site.folder), "b")._write_settings({"tls_ca": b"another"}, {"cluster": site.cluster})
    site.running.add("b")
    site.run(*UNINSTALL, "--purge", code=1)
    assert list_installed(site) == site.running == {"b"}
    assert (site.folder / "b/data/raft").exists()
    assert find_saved_cluster()


def test_data_that_an_earlier_node_has_left_is_not_purged(site: Site) -> None:
    stop_cluster(site)
    site.run("fleet", "uninstall", "gpu-1", "--offline")
    site.run(*UNINSTALL, "--purge")
    assert (site.folder / "gpu-1/data").exists()


@pytest.mark.parametrize("obstacle", ["joined by hand", "other directory", "rented", "unrecorded voter"])
def test_the_cluster_stays_saved_while_a_node_or_a_rented_machine_remains(site: Site, obstacle: str) -> None:
    if obstacle == "joined by hand":
        site.voter.commit_commands(steps.join_node("by-hand"))
    elif obstacle == "other directory":
        shutil.move(site.folder / "gpu-1", site.folder / "elsewhere")
    elif obstacle == "rented":
        machine = Machine(address="127.0.0.1", rented=Rented(type="l4"))
        site.voter.commit_commands(steps.change_setting("machine/gpu-1", machine))
    else:
        site.own.voter_list_path.write_text("d=127.0.0.1:1/2")
    stop_cluster(site)
    site.run(*UNINSTALL, code=1)
    assert list_installed(site) == ({"gpu-1"} if obstacle == "rented" else set())
    assert find_saved_cluster()
    assert (site.own.certs_dir / "ca.key").exists()


def test_uninstalling_another_cluster_leaves_the_saved_cluster_alone(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.own.save_api_addresses(["https://127.0.0.1:1"])
    saved_files = read_files(site.own.folder)
    monkeypatch.setenv("RINGRIFT_AUTH_TOKEN", ROOT_TOKEN)
    site.make_foreign("gpu-1")
    site.run(*UNINSTALL, "--api", site.url, code=1)
    assert list_installed(site) == {"gpu-1"}
    assert read_files(site.own.folder) == saved_files


def test_a_stopped_cluster_without_an_inventory_is_not_forgotten(site: Site) -> None:
    site.back_up()
    site.refuses("uninstall", "--all", "--yes", code=2)
    assert find_saved_cluster()


@pytest.mark.parametrize("problem", ["no Raft log", "other cluster", "invalid address"])
def test_only_the_machine_with_a_voters_log_gets_its_new_address(site: Site, problem: str) -> None:
    saved_certificates = read_files(site.own.certs_dir)
    if problem == "no Raft log":
        shutil.rmtree(site.folder / "b/data/raft")
    elif problem == "other cluster":
        site.make_foreign("b")
    if problem == "invalid address":
        site.refuses("add-voter", "b", "--address", "no address", code=2)
    else:
        assert "replace-voter b" in site.refuses("add-voter", "b=me@127.0.0.12")
    assert read_files(site.own.certs_dir) == saved_certificates


def test_a_voter_that_the_quorum_needs_is_not_restarted_at_a_new_address(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    states = [VoterState(name, "silent" if name == "c" else "voter", 0, 0, 0) for name in "abc"]
    monkeypatch.setattr(site.voter, "voter_states", AsyncMock(return_value=states))
    site.refuses("add-voter", "b=me@127.0.0.12")
