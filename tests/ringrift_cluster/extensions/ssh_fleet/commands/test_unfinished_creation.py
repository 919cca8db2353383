"""An interrupted `fleet create` says that it is unfinished, and so does `status` until the command is repeated."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import SavedClusterDirectory
from tests.ringrift_cluster.extensions.ssh_fleet.commands.test_forget_host_key import ReinstalledFleet, fleet

__all__ = ["fleet"]


def raise_keyboard_interrupt(*arguments: object, **options: object) -> None:
    raise KeyboardInterrupt


@pytest.mark.system
def test_ctrl_c_during_a_request_asks_for_a_repetition(
    fleet: ReinstalledFleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The simulated voter has no HTTPS address, so the command must keep using the served application.
    monkeypatch.setattr(SavedClusterDirectory, "save_api_addresses", lambda cluster_files, urls: None)
    with monkeypatch.context() as interruption:
        interruption.setattr(Client, "change_machines", raise_keyboard_interrupt)
        assert "unfinished" in fleet.run_command("create", "b=me@127.0.0.1", "--accept-new", code=130)
    assert "fleet create" in CliRunner().invoke(app, ["status"]).output

    fleet.run_command("create", "b=me@127.0.0.1")  # The host key is still accepted.
    result = CliRunner().invoke(app, ["status"])
    assert result.exit_code == 0
    assert "fleet create" not in result.output
