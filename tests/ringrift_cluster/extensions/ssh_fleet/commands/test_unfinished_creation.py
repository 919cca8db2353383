"""An interrupted `fleet create` says that it is unfinished, and so does `status` until the command is repeated."""

from __future__ import annotations

import pytest
from click.testing import CliRunner

from ringrift_cluster.cli.app import app
from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet.workflows import create
from tests.ringrift_cluster.extensions.ssh_fleet.commands.test_forget_host_key import ReinstalledFleet, fleet

__all__ = ["fleet"]


def raise_keyboard_interrupt(*arguments: object, **options: object) -> None:
    raise KeyboardInterrupt


@pytest.mark.system
@pytest.mark.parametrize(
    "step", [(Client, "change_machines"), (create, "save_inventory")], ids=["before the inventory", "after it"]
)
def test_ctrl_c_asks_for_a_repetition(
    fleet: ReinstalledFleet, monkeypatch: pytest.MonkeyPatch, step: tuple[object, str]
) -> None:
    # The simulated voter has no HTTPS address, so the command must keep using the served application.
    monkeypatch.setattr(SavedClusterDirectory, "save_api_addresses", lambda cluster_files, urls: None)
    with monkeypatch.context() as interruption:
        interruption.setattr(*step, raise_keyboard_interrupt)
        assert "unfinished" in fleet.run_command("create", "b=me@127.0.0.1", "--accept-new", code=130)
    assert "fleet create" in CliRunner().invoke(app, ["status"]).output

    fleet.run_command("create", "b=me@127.0.0.1")  # The host key is still accepted.
    result = CliRunner().invoke(app, ["status"])
    assert result.exit_code == 0
    assert "fleet create" not in result.output
