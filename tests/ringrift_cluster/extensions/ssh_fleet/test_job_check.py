"""The verdict of `fleet create` on the jobs of a carried-over run."""

from __future__ import annotations

import pytest

from ringrift_cluster.client import Client
from ringrift_cluster.extensions.ssh_fleet.workflows.job_check import check_jobs, judge_jobs
from statemachine.commands.configs import PauseConfig
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.types import Needs
from tests.ringrift_cluster.cli.conftest import server, url, voter
from tests.ringrift_cluster.cli.test_readable_names import add_config
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import define_template

__all__ = ["server", "url", "voter"]


def build_job(text: str) -> Job:
    stage, actual = text.split(":")
    return Job(text, "work", stage, "game", "a", 1, 1, Desired.RUN, Actual(actual), 0, 0, 0, Needs(), 0)


@pytest.mark.parametrize(
    ("jobs", "state"),
    [
        ("", "unknown"),
        ("selfplay:running training:running", "unknown"),
        ("selfplay:succeeded", "unknown"),
        ("selfplay:succeeded training:lost", "unknown"),
        ("selfplay:succeeded training:succeeded", "working"),
        ("selfplay:succeeded selfplay:failed training:succeeded evaluation:stopped", "working"),
        ("selfplay:succeeded training:succeeded evaluation:running", "unknown"),
        ("selfplay:succeeded training:failed training:running", "failing"),
        ("initial:failed", "failing"),
    ],
)
def test_a_run_works_only_if_each_stage_has_succeeded(jobs: str, state: str) -> None:
    assert judge_jobs(["game"], map(build_job, jobs.split())).state == state


def test_nothing_is_known_about_an_idle_cluster_and_a_paused_run_is_not_awaited(voter: FakeVoter, url: str) -> None:
    voter.commit_commands(define_template("run"))
    add_config(voter, "game")
    with Client(url) as client:
        assert {stage.state for stage in check_jobs(client, ["a"], wait_s=0).stages} == {"unknown"}
        voter.commit_commands(PauseConfig("game", by="cli"))
        result = check_jobs(client, ["a"])
    assert (result.state, result.stages) == ("unknown", [])
