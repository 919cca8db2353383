"""What a node does with jobs whose programs are not on its machine."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from executors.agent.node_programs import RETRY_BACKOFF, ProgramFailureTracker
from executors.engines import learner_libraries
from executors.engines.extras import advise_on_extra
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import Template
from tests.executors.agents import GAMES, build_python_template, run_agent_node
from tests.support.node_failures import count_recorded_failures
from tests.support.waiting import wait_until_async

ABSENT = [
    (Template(argv=("{python}", "-c", "pass"), tree="/no/such/tree"), "/no/such/tree"),
    (Template(argv=("/no/such/program",)), "/no/such/program"),
    (Template(argv=("no-such-program",)), "no-such-program"),
    (Template(argv=("{python}", "-c", "pass"), defaults={"python": "/no/python"}), "/no/python"),
    (Template(argv=("{python}", "-c", "pass"), cwd="/no/such/place"), "/no/such/place"),
]


@pytest.mark.parametrize(("template", "missing"), ABSENT, ids=[missing for _, missing in ABSENT])
async def test_missing_program_costs_no_attempt_and_blocks_similar_work(
    tmp_path: Path, template: Template, missing: str
) -> None:
    async with run_agent_node(tmp_path) as one:
        one.assign_job(template)
        await wait_until_async(lambda: "t" in one.cluster.state.index.lacking)
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.PENDING)
        row = one.cluster.work("w")
        assert (row.attempts, row.failed_on) == (0, ())
        assert missing in row.reason
        assert missing in one.cluster.state.peers["n1"].lacking["t"]
        assert not count_recorded_failures(one.cluster.state.peers["n1"])
        assert "t" in one.agent.runtime.program_failures.list_current_failures(2.0**60), "it is not tried again in vain"
        one.cluster.change_setting("template/t", build_python_template(GAMES))
        await wait_until_async(lambda: not one.cluster.state.index.lacking)


async def test_work_resumes_once_the_source_tree_exists(tmp_path: Path) -> None:
    tree = tmp_path / "project"
    async with run_agent_node(tmp_path / "node") as one:
        one.assign_job(build_python_template(GAMES, tree=str(tree)))
        await wait_until_async(lambda: "t" in one.cluster.state.index.lacking)
        tree.mkdir()
        await wait_until_async(lambda: not one.cluster.state.index.lacking)
        one.cluster.skip_backoff("w")
        one.cluster.place_work("w", "n1")
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)


def test_unverifiable_program_is_retried_with_exponential_backoff() -> None:
    programs = ProgramFailureTracker()
    programs.record_failure("v", "its build failed", 0.0)
    programs.record_failure("v", "duplicate", 1.0)
    assert programs.list_current_failures(RETRY_BACKOFF.first_s - 1) == {"v": "its build failed"}
    assert not programs.list_current_failures(RETRY_BACKOFF.first_s)
    programs.record_failure("v", "again", RETRY_BACKOFF.first_s)
    assert programs.list_current_failures(3 * RETRY_BACKOFF.first_s - 1) == {"v": "again"}
    assert not programs.list_current_failures(3 * RETRY_BACKOFF.first_s)


BUILT_IN_TRAINER = ("{python}", "-m", "executors.workloads.training", "--openspiel", "hex")


async def test_a_node_without_the_extra_names_it_and_uses_no_attempt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(learner_libraries, "find_spec", lambda name: None if name == "open_spiel" else object())
    async with run_agent_node(tmp_path) as one:
        one.assign_job(Template(argv=BUILT_IN_TRAINER))
        await wait_until_async(lambda: "t" in one.cluster.state.index.lacking)
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.PENDING)
        assert one.cluster.work("w").attempts == 0
        assert advise_on_extra("openspiel", "n1") in one.cluster.state.peers["n1"].lacking["t"]
        await one.cluster.advance_until(lambda: one.cluster.state.peers["n1"].missing_libraries == ("open_spiel",))


@pytest.mark.parametrize(
    "template",
    [
        Template(argv=("{python}", "-c", "pass", *BUILT_IN_TRAINER[2:]), env={"PYTHONPATH": "/libraries"}),
        Template(argv=("{python}", "-c", "pass", *BUILT_IN_TRAINER[2:]), defaults={"python": sys.executable}),
    ],
    ids=["path", "interpreter"],
)
async def test_a_job_that_may_have_other_libraries_is_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, template: Template
) -> None:
    monkeypatch.setattr(learner_libraries, "find_spec", lambda name: None)
    async with run_agent_node(tmp_path) as one:
        one.assign_job(template)
        await wait_until_async(lambda: one.agent.runtime.started_jobs)
        assert not one.cluster.state.index.lacking


@pytest.mark.parametrize(("program", "reads_files_on_cpu"), [("selfplay", False), ("training", True)])
def test_only_a_job_that_plays_a_model_on_a_cpu_needs_onnx_runtime(program: str, reads_files_on_cpu: bool) -> None:
    argv = ("{python}", "-m", f"executors.workloads.{program}")
    assert "onnxruntime" not in learner_libraries.list_required_libraries(argv, reads_files_on_cpu=reads_files_on_cpu)
    argv = ("{python}", "-m", "executors.workloads.evaluation")
    assert "onnxruntime" in learner_libraries.list_required_libraries(argv, reads_files_on_cpu=True)
