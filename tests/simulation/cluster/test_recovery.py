"""The pipeline continues without a lost machine, and stays correct if the machine returns."""

from __future__ import annotations

import pytest

from tests.simulation.cluster.directed import late_jobs, long_outages, lost_machines, returns
from tests.simulation.cluster.directed.runner import run_scenario

pytestmark = pytest.mark.system


@pytest.mark.parametrize(
    "scenario",
    [
        lost_machines.lose_trainer_after_checkpoint,
        lost_machines.lose_trainer_beside_long_selfplay,
        lost_machines.lose_gang_member,
        lost_machines.lose_node_before_job_of_user_starts,
        lost_machines.lose_node_with_all_selfplay,
        lost_machines.lose_games_of_queued_training,
        lost_machines.enable_replacement_while_trainer_is_lost,
    ],
)
def test_work_continues_within_minutes_of_a_loss(scenario):
    assert run_scenario(scenario) == []


@pytest.mark.parametrize(
    "scenario",
    [
        returns.return_before_training_completes,
        returns.return_after_training_completes,
        returns.return_before_match_completes,
        returns.return_after_match_completes,
        returns.disconnect_trainer_for_two_minutes,
        returns.return_before_replacement_is_placed,
        returns.reboot_node_of_replaced_job,
        returns.fail_replaced_job,
        returns.let_trainer_flap,
        returns.disconnect_gang_member,
        returns.disconnect_job_of_user,
        returns.disconnect_trainer_of_existing_project,
        returns.restart_voters_during_training,
        returns.restart_voters_during_replacement,
        long_outages.finish_selfplay_during_outage,
        long_outages.train_through_outage,
        long_outages.run_command_through_outage,
        long_outages.finish_item_of_user_during_outage,
        long_outages.run_item_of_user_through_outage,
        long_outages.run_sweep_through_outage,
        long_outages.reboot_with_finished_command,
    ],
)
def test_a_disconnection_neither_duplicates_nor_discards_work(scenario):
    assert run_scenario(scenario) == []


@pytest.mark.parametrize(
    "scenario",
    [late_jobs.overtake_late_job, late_jobs.lose_replacement_of_late_job, late_jobs.fail_replacement_of_late_job],
)
def test_a_late_job_races_one_replacement(scenario):
    assert run_scenario(scenario) == []
