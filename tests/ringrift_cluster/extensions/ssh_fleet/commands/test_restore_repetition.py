"""A repeated `fleet restore` continues wherever it was interrupted, and keeps the restored cluster's writes.

The machines are directories, and the remote requests run in this process. A Raft log is a text file of writes.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from itertools import count
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.client import Client
from ringrift_cluster.extensions.ssh_fleet import maintenance
from ringrift_cluster.extensions.ssh_fleet.maintenance import NodeMaintenanceHandler
from ringrift_cluster.extensions.ssh_fleet.workflows import restore
from ringrift_cluster.fleet import on_machine
from ringrift_cluster.fleet.node_service import NodeService
from statemachine.commands.cluster import ConfigureVoters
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

__all__ = ["listeners", "server", "site"]


class InterruptionError(Exception):
    """Ends the command at a point where it could be killed."""


class Disaster:
    """A site whose nodes are stopped, with a backup to restore."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self._voters = {voter.node: voter for voter in site.voter.machine.state.voters.voters}
        site.run("fleet", "list")
        self.command = ["restore", site.back_up(), "--replace-logs"]
        site.own.root_token_path.write_text(ROOT_TOKEN)
        for name in NAMES:
            (site.folder / name / "releases/1").mkdir(parents=True)
            (site.folder / name / "releases/1/complete").touch()
            (site.folder / name / "current").symlink_to("releases/1")
        #: Called with each step, before and after it. The command is interrupted if it returns True.
        self.interrupts_at: Callable[[str], bool] = lambda step: False

    def reach_step(self, step: str) -> None:
        if self.interrupts_at(step):
            self.interrupts_at = lambda step: True  # Requests to other machines end too.
            raise InterruptionError(step)

    def get_log_path(self, name: str) -> Path:
        return self.site.folder / name / "data/raft/journal.db"

    def add_voter(self, name: str, *, is_first: bool = False) -> None:
        self.get_log_path(name).parent.mkdir()
        self.get_log_path(name).write_text("backup")
        others = () if is_first else self.site.voter.machine.state.voters.voters
        self.site.voter.commit_commands(ConfigureVoters((*others, self._voters[name])))

    def run_until(self, interrupts_at: Callable[[str], bool]) -> bool:
        """Run the command, and return whether it was interrupted. Each running new voter then stores a write."""
        self.interrupts_at = interrupts_at
        result = CliRunner().invoke(app, ["fleet", *self.command])
        self.interrupts_at = lambda step: False
        assert result.exit_code == 0 or isinstance(result.exception, InterruptionError), (
            result.output,
            result.exception,
        )
        for name in self.site.running:
            if self.get_log_path(name).exists():
                self.get_log_path(name).write_text("backup, write")
        return result.exit_code != 0

    def list_logs_with_writes(self) -> set[str]:
        paths = {name: self.get_log_path(name) for name in NAMES}
        return {name for name, path in paths.items() if path.exists() and "write" in path.read_text()}

    def require_repetition_to_finish(self) -> None:
        logs_with_writes = self.list_logs_with_writes()
        self.site.run("fleet", *self.command)
        assert self.list_logs_with_writes() == logs_with_writes
        assert [voter.node for voter in self.site.voter.machine.state.voters.voters] == ["a", "b", "c"]
        assert self.site.running == set(NAMES)
        for name in NAMES:
            assert NodeMaintenanceHandler(str(self.site.folder), name)._read_settings()["cluster"] == self.site.cluster
        assert self.site.own.voter_list_path.read_text().split() == self.site.cluster
        assert not self.site.own.restore_progress_path.exists()


@pytest.fixture
def disaster(site: Site, monkeypatch: pytest.MonkeyPatch) -> Disaster:
    disaster = Disaster(site)
    send_request, save_progress = LocalShell.send_request, restore.save_restore_progress

    async def send_interruptible_request(
        shell: LocalShell, op: str, files: Mapping[str, bytes] = {}, **fields: Any
    ) -> Any:
        disaster.reach_step(f"before {op} on {shell.name}")
        response = await send_request(shell, op, files, **fields)
        disaster.reach_step(f"after {op} on {shell.name}")
        return response

    def promote(client: Client, name: str, request_id: str) -> None:
        disaster.reach_step(f"before promoting {name}")
        disaster.add_voter(name)
        disaster.reach_step(f"after promoting {name}")

    def save_interruptibly(*arguments: Any) -> None:
        disaster.reach_step("before saving")
        save_progress(*arguments)
        disaster.reach_step("after saving")

    monkeypatch.setattr(LocalShell, "send_request", send_interruptible_request)
    monkeypatch.setattr(Client, "add_voter", promote)
    monkeypatch.setattr(restore, "save_restore_progress", save_interruptibly)
    monkeypatch.setattr(maintenance, "run_command", lambda *command: disaster.add_voter("a", is_first=True))
    monkeypatch.setattr(on_machine, "choose_bind_address", lambda host, ports: (host, []))
    monkeypatch.setattr(on_machine, "is_release_intact", lambda release_dir: True)
    monkeypatch.setattr(NodeService, "ensure_survives_logout", lambda service: None)
    monkeypatch.setattr(NodeMaintenanceHandler, "_query_local_node", lambda node, probe: None)
    monkeypatch.setattr(NodeMaintenanceHandler, "_install_wheel_as_release", lambda *arguments: None)
    monkeypatch.setattr(NodeMaintenanceHandler, "_build_wheel_from_installed_release", lambda *arguments: ("", b""))
    monkeypatch.setattr(
        "ringrift_cluster.extensions.ssh_fleet.commands.restore.CliContext",
        lambda api, token: CliContext(site.url, token=token),
    )
    return disaster


@pytest.mark.long("test-fleet-lifecycle")
@pytest.mark.parametrize("fault", ["command killed", "power cut and CA lost"])
def test_a_restore_continues_after_each_step(
    disaster: Disaster, tmp_path_factory: pytest.TempPathFactory, fault: str
) -> None:
    site = disaster.site
    if fault != "command killed":
        shutil.rmtree(site.own.certs_dir)
    original = shutil.copytree(site.folder, tmp_path_factory.mktemp("original") / "site", symlinks=True)
    for last_step in count():
        steps = count()
        if not disaster.run_until(lambda step: next(steps) == last_step):  # noqa: B023 - called in this iteration
            break
        if fault != "command killed":
            site.running.clear()
        disaster.require_repetition_to_finish()
        site.running.clear()
        shutil.rmtree(site.folder)
        shutil.copytree(original, site.folder, symlinks=True)
    assert last_step > 50


@pytest.mark.system
@NEEDS_PROC
def test_a_restored_cluster_is_continued_or_left_alone(disaster: Disaster) -> None:
    site = disaster.site
    assert disaster.run_until("after promoting b".__eq__)
    site.running.clear()
    assert "--start-over" in site.refuses(*disaster.command, "b")
    site.unreachable.add("a")
    site.refuses(*disaster.command)
    site.unreachable.clear()
    log_directory = disaster.get_log_path("a").parent
    log_directory.rename(site.folder / "elsewhere")
    assert "replace-voter a" in site.refuses(*disaster.command)
    (site.folder / "elsewhere").rename(log_directory)
    record = site.own.restore_progress_path.read_bytes()
    site.own.restore_progress_path.write_bytes(record[:-1])
    site.refuses(*disaster.command, code=2)
    site.own.restore_progress_path.write_bytes(record)

    assert disaster.list_logs_with_writes() == {"a", "b"}
    disaster.command.remove("--replace-logs")
    disaster.require_repetition_to_finish()
    site.refuses(*disaster.command, "--replace-logs")


@pytest.mark.system
@NEEDS_PROC
def test_starting_over_has_the_guards_of_a_new_restore(disaster: Disaster) -> None:
    site = disaster.site
    assert disaster.run_until("after switch on a".__eq__)
    site.refuses(*disaster.command, "--start-over")
    site.running.clear()
    assert "--replace-logs" in site.refuses(*disaster.command[:2], "--start-over")
    site.run("fleet", *disaster.command, "--start-over")
    assert not disaster.list_logs_with_writes()


@pytest.mark.long("test-fleet-lifecycle")
def test_a_continued_restore_does_not_touch_a_log_that_it_has_not_seen(disaster: Disaster) -> None:
    site = disaster.site
    site.unreachable.add("c")
    disaster.command.append("a")
    assert disaster.run_until("after switch on a".__eq__)
    site.unreachable.clear()
    assert "add-voter c" in site.refuses(*disaster.command, "b", "c")
    assert "fleet uninstall" in site.run("fleet", *disaster.command)
    assert disaster.get_log_path("c").exists()
    assert "c" not in site.running
