"""An error that looks like a fault of the node consumes attempts once it keeps recurring there."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.agent.runner.steps import recurring_errors
from statemachine.schema.jobs import Actual
from statemachine.settings.templates import Template
from tests.executors.agents import run_agent_node
from tests.support.waiting import wait_until_async


@pytest.mark.system
@pytest.mark.parametrize(
    ("error", "final_class"),
    [
        ("CUDA error: CUDA-capable device(s) is/are busy or unavailable", "cuda"),
        ("OSError: No space left on device", "storage"),
    ],
)
async def test_recurring_error_consumes_an_attempt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: str, final_class: str
) -> None:
    monkeypatch.setattr(recurring_errors, "FREE_FAILURES", 1)
    async with run_agent_node(tmp_path) as node:
        cluster = node.cluster
        node.assign_job(Template(("sh", "-c", f"echo '{error}' >&2; exit 1")))
        await wait_until_async(lambda: cluster.state.jobs["w.1"].actual is Actual.FAILED)
        assert (cluster.work("w").error_class, cluster.work("w").attempts) == ("infrastructure", 0)
        cluster.skip_backoff("w")
        cluster.place_work("w", "n1")
        await wait_until_async(lambda: cluster.state.jobs["w.2"].actual is Actual.FAILED)
        assert (cluster.work("w").error_class, cluster.work("w").attempts) == (final_class, 1)
