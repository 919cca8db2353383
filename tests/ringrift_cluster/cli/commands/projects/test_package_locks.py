"""A cluster accepts a lock only when all of its nodes can read the format."""

from __future__ import annotations

import pytest

from ringrift_cluster.cli.app import app
from statemachine.feature_levels import STANDARD_LOCKS, SUPPORTED_FEATURE_LEVEL
from tests.ringrift_cluster.cli.calls import runner
from tests.ringrift_cluster.cli.commands.projects.test_requirements import voter
from tests.ringrift_cluster.projects.test_package_resolution import Checkout
from tests.support.fake_voters import FakeVoter
from tests.support.wheels import configure_air_gapped_machine

__all__ = ["voter"]


@pytest.mark.system
@pytest.mark.parametrize("level", [STANDARD_LOCKS - 1, SUPPORTED_FEATURE_LEVEL])
def test_a_version_with_packages_needs_the_level_of_its_lock(url, server, tmp_path, monkeypatch, level):
    server[0].replica = voter = FakeVoter("a", tmp_path / "voter", level=level)
    checkout = Checkout(tmp_path, configure_air_gapped_machine(tmp_path, monkeypatch))
    checkout.write("requirements.txt", "")
    result = runner.invoke(app, ["projects", "add", str(checkout.path), "--no-try"], env={"RINGRIFT_API": url})
    is_supported = level >= STANDARD_LOCKS
    assert (result.exit_code == 0) == is_supported, result.output
    assert bool(voter.machine.state.stored_configs) == is_supported
    assert is_supported or f"level {STANDARD_LOCKS}" in result.output
