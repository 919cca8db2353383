"""Tests of the status that a node reports for its agent."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from executors.agent.agent import AgentStats
from ringrift_cluster.node.agent_status import build_agent_status, collect_agent_metrics
from ringrift_cluster.node.agent_supervisor import AgentSupervisor

STATUS = AgentStats(
    incarnation=1, joined=True, index=7, preparing=0, running=2, stopping=0, waiting=3, reporting=0,
    started=9, restarted=4, completed=5, failed=1, last_pass_at_ms=1_700_000_000_000, not_ready="",
)  # fmt: skip


@pytest.fixture
def supervisor() -> AgentSupervisor:
    made = AgentSupervisor(cast(Any, None), cast(Any, None))
    made.agent = cast(Any, SimpleNamespace(status=lambda: STATUS, storage=None))
    return made


def test_restarted_programs_and_those_that_wait_for_a_restart_are_counted(supervisor: AgentSupervisor) -> None:
    numbers = collect_agent_metrics(supervisor)
    assert (numbers["agent_restarted_total"], numbers["agent_waiting_for_restart"]) == (4, 3)


def test_a_node_says_when_its_agent_last_looked_at_its_jobs(supervisor: AgentSupervisor) -> None:
    said = build_agent_status(supervisor)
    assert (said.last_pass_at_ms, said.acted_index, said.jobs_active) == (1_700_000_000_000, 7, 5)
