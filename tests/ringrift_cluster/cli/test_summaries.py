"""The totals, verdicts and exit codes of commands describe the whole cluster, although its lists have ten pages."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from click.testing import Result
from msgspec.structs import replace

from ringrift_cluster.cli.app import app
from statemachine.schema.artifacts import Artifact
from statemachine.schema.models import ModelStatus
from tests.ringrift_cluster.cli.calls import runner
from tests.support.crowded_state import (
    DEAD_NODE,
    JOIN_TOKEN,
    LONG_JOB,
    PREVIOUS_CHAMPION,
    ROWS,
    VOTER,
    build_models,
    build_nodes,
    build_state,
    build_tokens,
    serve_crowded_cluster,
)
from tests.support.fake_voters import FakeVoter
from tests.support.messages import numbers_in
from tests.support.state_machine import CONFIG

RunCommand = Callable[[str], Result]


@pytest.fixture(scope="module")
def run_in_crowded_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunCommand]:
    with serve_crowded_cluster(tmp_path_factory.mktemp("crowded")) as url:
        yield lambda command: runner.invoke(app, command.split(), env={"RINGRIFT_API": url})


@pytest.mark.system
@pytest.mark.parametrize(
    ("command", "total"),
    [
        ("artifacts list --limit 1", ROWS),
        ("artifacts manifest --limit 1", ROWS),
        (f"artifacts manifest {VOTER} --limit 1", ROWS - 1),
        ("jobs list --ended --limit 1", ROWS),
        ("nodes list --limit 1", ROWS),
    ],
)
def test_a_list_ends_with_the_total_of_all_pages(run_in_crowded_cluster: RunCommand, command: str, total: int) -> None:
    assert total in numbers_in(run_in_crowded_cluster(command).stdout.splitlines()[-1])


def test_a_long_job_that_finished_recently_is_found_on_the_last_page(run_in_crowded_cluster: RunCommand) -> None:
    jobs = json.loads(run_in_crowded_cluster("jobs list --since 1h --json").stdout)
    assert ([job["job"] for job in jobs["ended_jobs"]], jobs["next"]) == ([LONG_JOB], "")


def test_more_recent_jobs_than_the_limit_leave_a_cursor(run_in_crowded_cluster: RunCommand) -> None:
    jobs = json.loads(run_in_crowded_cluster("jobs list --since 24h --limit 3 --json").stdout)
    assert (len(jobs["ended_jobs"]), jobs["next"]) == (3, jobs["ended_jobs"][-1]["job"])


@pytest.mark.system
def test_a_prefix_is_compared_with_all_active_jobs(run_in_crowded_cluster: RunCommand) -> None:
    job = json.loads(run_in_crowded_cluster(f"jobs show active-{ROWS - 1:05}. --json").stdout)["job"]
    assert job["work"] == f"active-{ROWS - 1:05}"


@pytest.mark.parametrize(
    "command", ["work list --type training --status pending", f"artifacts list --kind book --node {VOTER}"]
)
def test_a_value_on_the_last_page_is_not_reported_as_unknown(run_in_crowded_cluster: RunCommand, command: str) -> None:
    result = run_in_crowded_cluster(command)
    assert (result.exit_code, result.stderr) == (0, "")


def test_departed_ephemeral_nodes_do_not_hide_a_dead_node(cli: Any, voter: FakeVoter) -> None:
    voter.override_status(voters=(VOTER,), voters_heard=(VOTER,))
    nodes = build_nodes()
    voter.adopt(build_state(peers=[node for node in nodes[:10] if node.peer != DEAD_NODE]))
    cli("configs", "pause", CONFIG)  # No controller runs here, so the config would be stalled.
    cli("status", "--check")
    voter.adopt(build_state(peers=nodes))
    assert f"why {DEAD_NODE}" in cli("status", "--check", code=1)


@pytest.mark.system
def test_revoking_a_join_token_counts_all_nodes_that_used_it(cli: Any, voter: FakeVoter) -> None:
    voter.adopt(build_state(tokens=build_tokens()))
    assert ROWS - 1 in numbers_in(cli("cluster", "tokens", "revoke", JOIN_TOKEN))


def test_a_rollback_restores_the_previous_champion_from_the_last_page(cli: Any, voter: FakeVoter) -> None:
    file = Artifact(PREVIOUS_CHAMPION, 1, "model", CONFIG, 1, 1, holders=(VOTER,))
    voter.adopt(build_state(peers=build_nodes()[:1], models=build_models(), artifacts=[file]))
    cli("models", "rollback", CONFIG)
    assert voter.machine.state.index.champions == {CONFIG: PREVIOUS_CHAMPION}


def test_the_limit_of_a_list_of_models_counts_models(cli: Any, voter: FakeVoter) -> None:
    models = [replace(model, status=ModelStatus.REJECTED, promoted_at_ms=0) for model in build_models()[:100]]
    voter.adopt(build_state(models=models))
    assert len(json.loads(cli("models", "list", "--limit", "10", "--json"))["models"]) == 10
