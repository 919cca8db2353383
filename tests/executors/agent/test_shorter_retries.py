"""The retry of an evaluation that timed out without a result plays fewer games."""

from __future__ import annotations

import pytest

from executors.agent.reconcile import build_agent_cluster_view
from statemachine.commands.jobs import FailJob, ReportJob
from tests.support.state_machine import add_work, assign_work, define_game_config, given, join_node


@pytest.mark.parametrize(
    ("name", "error_class", "games", "sizes"),
    [
        ("e", "timeout", "200", [("100", "200"), ("10", "20"), ("1", "2")]),
        ("e", "timeout", "600", [("100", "600"), ("10", "60"), ("1", "6")]),
        ("e", "user", "200", [("100", "200")] * 3),
        ("e", "timeout", "30", [("100", "30")] * 3),
        ("search/s/1/0", "timeout", "200", [("100", "200")] * 3),
    ],
    ids=["timeout", "three players", "crash", "fixed games", "search"],
)
def test_the_size_of_each_attempt(name: str, error_class: str, games: str, sizes: list[tuple[str, str]]) -> None:
    item = add_work(name, "evaluation", config="game", params={"groups": "100", "games": games})
    cluster = given(join_node("a"), define_game_config(), item)
    for size in sizes:
        cluster.apply_steps(assign_work(name, "a"))
        (assignment,) = build_agent_cluster_view(cluster.state, "a").assignments
        job, params = assignment.job, assignment.work.spec.params
        assert (params["groups"], params["games"]) == size
        cluster.apply_steps(ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, error_class, "no"))
        cluster.advance_time(120_000, beating=("a",))
