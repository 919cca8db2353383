"""The report of `doctor` on a machine that runs no node."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.node.doctor import reports
from ringrift_cluster.protocol.doctor import CheckStatus
from tests.support.messages import mentions


@pytest.mark.parametrize("has_saved_cluster", [False, True])
async def test_a_saved_cluster_is_reported_as_not_checked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_saved_cluster: bool
) -> None:
    monkeypatch.setenv("RINGRIFT_HOME", str(tmp_path))
    monkeypatch.setattr(reports, "_check_machine_can_run_jobs", AsyncMock(return_value=[]))
    if has_saved_cluster:
        SavedClusterDirectory(tmp_path).api_addresses_path.write_text("https://voter.invalid:9001")
    report = await reports.run_local_machine_diagnostics({"data_dir": tmp_path / "data"})
    checks = [check for check in report.checks if check.name == "cluster"]
    assert [check.status for check in checks] == ([CheckStatus.SKIPPED] if has_saved_cluster else [])
    assert all(mentions(check.detail, tmp_path, "status") for check in checks)
