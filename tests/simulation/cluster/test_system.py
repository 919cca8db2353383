"""The whole-system simulation is reproducible and covers the features."""

from __future__ import annotations

import os
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest
from msgspec.structs import replace

from statemachine.feature_levels import INITIAL_LEVELS, MINIMUM_FEATURE_LEVEL
from tests.simulation.cluster.__main__ import main
from tests.simulation.cluster.cloud import OFFER
from tests.simulation.cluster.directed import nodes, sizes, upgrades
from tests.simulation.cluster.directed.copies import lose_trainer_during_upload
from tests.simulation.cluster.directed.runner import DirectedRun, run_scenario
from tests.simulation.cluster.directed.sweeps import run_sweep_with_faulty_node
from tests.simulation.cluster.directed.transfers import rent_machine_with_last_copy
from tests.simulation.cluster.old_clusters import restore_old_backup, upgrade_old_cluster, write_old_history
from tests.simulation.cluster.run import simulate
from tests.simulation.cluster.scenario import OLDEST_LEVEL, SOLO_CONFIG
from tests.support.state_machine import change_setting

pytestmark = pytest.mark.system

#: The faults, commands and alerts that a few seeds must include, or a feature has dropped out of the simulation.
COVERAGE = {
    *("shutdown", "time limit"),
    *("outage", "lost disk", "failover", "restore", "reclaim", "handover", "pod lost", "launch", "termination"),
    "disabled autoscaler",
    *("slow link", "full disk", "rented outage", "refused copy", "ReportInputTransfer"),
    *("StartOutputUpload", "slow output", "fetched output", "interrupted upload", "spare copy"),
    *("alert uploads_failing", "alert under_replicated_models", "alert last_copies"),
    *("PlaceGang", "SaveCheckpoint2", "ReleaseHolder", "ForgetArtifact", "RedeemToken", "RegisterOrphan3", "AddWork4"),
    *("DrainPeer", "RetryWork", "refused RetryWork", "refused RemoveArtifacts", "RollbackModel", "PromoteModel"),
    *("StartBranches", "TakeOverBranch", "TakeBackBranch", "EndRound", "StartPlan2", "EndPlan"),
    *("alert training_state_unavailable", "alert unknown_machines", "alert jobs_not_starting"),
    *("DeleteResource", "refused DeleteResource", "PurgeConfig"),
    *("torn checkpoint", "group kill", "ReportResume", "DismissFailures"),
    *("declared partial result", "undeclared partial result", "stop during a save", "stop with a partial rule"),
    *("PauseConfig", "PauseConfigAtLimit", "ResumeConfig", "SetNodeKey"),
    *("denied StartGauntlet", "denied AddWork", "RecordMatch", "ReproduceModel"),
    *("disconnection", "freeze", "RenewJobs", "RevokeJob", "ReplaceJob", "ReinstateJob"),
    *("slow program", "ReplaceLateJob", "broken GPUs", "automatic drain", "alert gpu_faults"),
    *("collapse", "RecordTrend", "alert regression", "omitted positions", "window too large"),
    *("crowded store", "ExpireOldFile", "old file beyond a limit", "faded import"),
    *("StartGrowth", "SwitchNetwork", "prefetch"),
    *("stalled config", "withheld promotion", "manual promotion", "mature gate"),
    *("VoidNodeMatches", "withdrawal", "ExcludeNode", "HoldVerdict", "alert nodes_failing_tests"),
    *("one-move games", "fast nonsense", "ExcludeFromSelfplay", "ReadmitToSelfplay"),
    *("AddLines", "PlaceLines", "ReportLines", "long line", "RepeatElsewhere"),
    *("UpgradeOldCluster", "node upgrade", "automatic raise", "alert upgrade_held", "alert upgrade_blocked"),
}


@pytest.mark.smoke
def test_a_short_run_violates_no_assertion():
    outcome = simulate(seed=1, hours=1)
    assert outcome.findings == []
    assert outcome.counts["PlaceGang"] > 0


@pytest.mark.parametrize("upgrade", [upgrade_old_cluster, restore_old_backup])
@pytest.mark.parametrize("level", range(OLDEST_LEVEL, MINIMUM_FEATURE_LEVEL))
def test_an_old_cluster_trains_after_its_upgrade(level, upgrade):
    def upgrade_and_train(run: DirectedRun) -> None:
        run.start_cluster(level=level)
        write_old_history(run)
        upgrade(run)
        run.progress.expect_models(SOLO_CONFIG)
        run.require_new_models()
        assert (run.state.cluster.initial_level or 0) == (level if level >= INITIAL_LEVELS else 0)
        run.shut_down()

    assert run_scenario(upgrade_and_train) == []


@pytest.mark.parametrize("scenario", [upgrades.upgrade_during_training, upgrades.restore_backup_from_before_raise])
def test_training_continues_across_a_rolling_upgrade(scenario):
    assert run_scenario(scenario) == []


def test_a_faulty_node_costs_a_sweep_no_line():
    assert run_scenario(run_sweep_with_faulty_node) == []


def test_training_continues_after_the_loss_of_a_trainer_that_uploads():
    assert run_scenario(lose_trainer_during_upload) == []


@pytest.mark.parametrize(
    "scenario", [sizes.break_stage_before_training, sizes.break_training, sizes.break_stage_after_training]
)
def test_a_failing_stage_stops_selfplay_and_rentals_until_it_is_repaired(scenario):
    assert run_scenario(scenario) == []


@pytest.mark.parametrize(("kind", "is_terminated"), [("games", True), ("model", False)])
def test_an_exhausted_budget_gives_up_only_the_games_of_an_unreachable_machine(kind, is_terminated):
    def exhaust_budget_during_outage(run: DirectedRun) -> None:
        machine, _ = rent_machine_with_last_copy(run, kind)
        machine.is_cut_off = True
        run.send(change_setting("autoscaling", replace(run.state.autoscaling, day_budget_cents=OFFER.cents)))
        run.run_for(minutes=30)
        assert (machine.name not in run.world.machines) == is_terminated

    assert run_scenario(exhaust_budget_during_outage) == []


@pytest.mark.parametrize(
    "scenario", [nodes.break_gpus_of_rented_machine, nodes.demand_machines_while_fleet_waits_for_files]
)
def test_the_autoscaler_pays_for_no_useless_machine(scenario):
    assert run_scenario(scenario) == []


@pytest.mark.parametrize("arguments", [["--seeds", "0"], ["--revert", "nothing"], ["--jobs", "0"]])
def test_invalid_options_are_refused(arguments):
    with pytest.raises(SystemExit, match="2"):
        main(arguments)


@pytest.mark.long("simulate-cluster")
def test_a_seed_reproduces_its_run_in_another_process():
    program = "from tests.simulation.cluster.run import simulate; print(simulate(3, 4).chain)"
    simulate(seed=2, hours=1)  # An earlier run in the same process must leave nothing behind.
    chain = simulate(seed=3, hours=4).chain
    environment = {**os.environ, "PYTHONHASHSEED": "7"}
    output = subprocess.check_output([sys.executable, "-c", program], env=environment, cwd=Path(__file__).parents[3])
    assert output.decode().strip() == chain


@pytest.mark.long("simulate-coverage")
def test_a_few_seeds_cover_the_features_and_faults():
    counts: Counter[str] = Counter()
    for seed in range(20):
        outcome = simulate(seed, hours=12)
        assert outcome.findings == [], seed
        counts += outcome.counts
        if counts.keys() >= COVERAGE:
            break
    assert COVERAGE - counts.keys() == set()
