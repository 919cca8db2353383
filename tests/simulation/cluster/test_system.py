"""The whole-system simulation is reproducible, covers the features, and detects faults."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.simulation.cluster.__main__ import main
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts import REVERTS, find_failing_seed, revert_fix
from tests.simulation.cluster.run import simulate

LONG = pytest.mark.long("simulate-cluster")
#: The faults, commands and alerts that a few seeds must include, or a feature has dropped out of the simulation.
COVERAGE = {
    *("outage", "lost disk", "failover", "restore", "reclaim", "handover", "pod lost", "launch", "termination"),
    *("PlaceGang", "SaveCheckpoint2", "ReleaseHolder", "ForgetArtifact", "RedeemToken", "RegisterOrphan2", "AddWork3"),
    *("DrainPeer", "RetryWork", "refused RetryWork", "refused RemoveArtifacts", "RollbackModel", "PromoteModel"),
    *("StartBranches", "TakeOverBranch", "TakeBackBranch", "EndRound", "StartPlan2", "EndPlan"),
    *("alert training_state_unavailable", "alert unknown_machines", "alert jobs_not_starting"),
    *("DeleteResource", "refused DeleteResource", "PurgeConfig"),
    *("torn checkpoint", "ReportResume", "DismissFailures"),
    *("PauseConfig", "PauseConfigAtLimit", "ResumeConfig"),
    *("StartGrowth", "SwitchNetwork", "prefetch"),
    *("VoidNodeMatches", "withdrawal", "ExcludeNode", "HoldVerdict", "alert nodes_failing_tests"),
}


def test_a_short_run_violates_no_assertion():
    outcome = simulate(seed=1, hours=1)
    assert outcome.findings == []
    assert outcome.counts["PlaceGang"] > 0


@pytest.mark.parametrize("fault", REVERTS)
def test_every_revert_patches_something_that_exists(fault):
    with revert_fix(fault):
        assert REVERTS[fault].patches


def test_reverts_cover_every_assertion_about_a_feature():
    assert {revert.rule for revert in REVERTS.values()} == set(Rule) - {Rule.CONSISTENCY}


@pytest.mark.parametrize("arguments", [["--seeds", "0"], ["--revert", "nothing"], ["--proof", "--seed", "1"]])
def test_invalid_options_are_refused(arguments):
    with pytest.raises(SystemExit, match="2"):
        main(arguments)


@LONG
def test_a_seed_reproduces_its_run_in_another_process():
    program = "from tests.simulation.cluster.run import simulate; print(simulate(3, 12).chain)"
    simulate(seed=2, hours=1)  # An earlier run in the same process must leave nothing behind.
    chain = simulate(seed=3, hours=12).chain
    environment = {**os.environ, "PYTHONHASHSEED": "7"}
    output = subprocess.check_output([sys.executable, "-c", program], env=environment, cwd=Path(__file__).parents[3])
    assert output.decode().strip() == chain


@LONG
def test_a_few_seeds_cover_the_features_and_faults():
    counts: Counter[str] = Counter()
    for seed in range(20):
        counts += simulate(seed, hours=12).counts
        if counts.keys() >= COVERAGE:
            break
    assert COVERAGE - counts.keys() == set()


@LONG
@pytest.mark.parametrize("fault", REVERTS)
def test_the_simulation_fails_without_a_fix(fault):
    assert find_failing_seed(fault, range(100), hours=12) is not None
