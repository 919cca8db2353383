"""Which job and which files a rerun gets."""

from __future__ import annotations

import json

import pytest

from executors.agent.interactive.trial import OriginalJob, Trial
from ringrift_cluster.diagnostics.reruns import build_rerun_spec
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.jobs import FailJob
from tests.support.gangs import add_gang_work, assign_gang, join_gang_node, start_gang
from tests.support.state_machine import (
    add_claimable_work,
    add_work,
    claim_work,
    given,
)


def test_the_member_that_failed_a_gang_is_rerun_as_a_single_node(tmp_path):
    cluster = given(join_gang_node("a"), join_gang_node("b"))
    cluster.apply_steps(add_gang_work("w", max_attempts=1), assign_gang("w", "a", "b"))
    first, second = start_gang(cluster, "w")
    cluster.apply_steps(
        FailJob(second.job, second.fence, "user", "bug"), FailJob(first.job, first.fence, "stopped", "-")
    )
    spec = build_rerun_spec(cluster.state, "w")
    assert spec.job.job == second.job
    trial = Trial(tmp_path, spec.template, {}, {}, original=OriginalJob(spec.job, spec.work, {}, None, False))
    written = json.loads((trial.folder.path / "spec.json").read_text())
    assert (written["nodes"], written["rank"], written["seed"]) == (1, 0, spec.seed)


def test_a_job_that_cannot_be_rerun_is_refused():
    cluster = given(
        add_work("waiting", "report"), add_claimable_work("external"), claim_work("c", work_types=("selfplay",))
    )
    for name, code in (("waiting", "conflict"), ("external", "conflict"), ("typo", "not_found")):
        with pytest.raises(Problem) as refusal:
            build_rerun_spec(cluster.state, name)
        assert refusal.value.code == code
