from __future__ import annotations

import pytest


@pytest.fixture(autouse=True)
def _skip_port_check_of_restore(monkeypatch: pytest.MonkeyPatch) -> None:
    """The machines of these tests are directories, which have no network."""
    function = "ringrift_cluster.extensions.ssh_fleet.commands.restore.check_voter_ports"
    monkeypatch.setattr(function, lambda *arguments, **options: None)
