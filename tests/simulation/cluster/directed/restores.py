"""Scenarios that restore a backup."""

from __future__ import annotations

from statemachine.commands.artifacts import AddGames
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.schema.artifacts import TRAINING_STATE
from tests.simulation.cluster.cluster import OUTAGES_MS
from tests.simulation.cluster.directed.nodes import start_autoscaling_cluster, submit_item_for_rented_machine
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.scenario import (
    SOLO_CONFIG,
    WINDOW_GAMES,
)
from tests.simulation.cluster.storage import LISTING_MINUTES
from tests.support.state_machine import digest_of


def restore_backup_without_newest_state(run: DirectedRun) -> None:
    _back_up_paused_config(run)
    run.train_and_pause(generations=1)
    run.administrator.restore()
    run.send(ResumeConfig(SOLO_CONFIG))
    run.run_for(minutes=30)
    run.administrator.finish_restore()
    run.require_new_models()


def restore_after_outages(run: DirectedRun) -> None:
    _back_up_paused_config(run)
    for _ in OUTAGES_MS:
        run.run_for(minutes=10)
        run.world.cluster.restart_voters()
    run.administrator.restore()
    run.run_for(minutes=10)


def recover_superseded_state(run: DirectedRun) -> None:
    """A node returns after the restore with a state that retention deleted during its outage."""
    _back_up_paused_config(run)
    # The gate rejects the models, because the state of a former champion may be retained.
    run.programs.curve.elo_gains = (-150,)
    run.train_and_pause(generations=1)
    old_state = run.list_files(TRAINING_STATE)[-1]
    holder = run.add_holder("holder", old_state)
    holder.power_off()
    run.send(ResumeConfig(SOLO_CONFIG))
    run.wait_until(lambda: old_state not in run.state.artifacts)
    run.train_and_pause(generations=1)
    run.administrator.restore()
    holder.power_on()
    run.wait_until(lambda: old_state in holder.disk.orphans)
    run.wait_until(lambda: all(peer.orphans for peer in run.state.peers.values()))
    # Directly after a listing, retention runs before the node can notice the registration.
    run.wait_until(lambda: run.world.is_due_every(LISTING_MINUTES))
    run.administrator.finish_restore()
    run.run_for(minutes=15)
    run.administrator.finish_restore()


def import_games_after_restore(run: DirectedRun) -> None:
    _back_up_paused_config(run)
    run.train_and_pause(generations=1)
    run.administrator.restore()
    run.wait_until(lambda: run.state.peers["voter"].orphans)
    run.administrator.finish_restore()
    digest = digest_of("imported games")
    run.storage.store(run.world.machines["voter"], [digest])
    run.send(AddGames(digest, 1_000, SOLO_CONFIG, "voter", 4 * WINDOW_GAMES))
    run.run_for(minutes=40)


def restore_backup_without_rented_machine(run: DirectedRun) -> None:
    start_autoscaling_cluster(run)
    run.administrator.back_up()
    submit_item_for_rented_machine(run)
    run.wait_for_running_job("report")
    run.administrator.restore()
    run.run_for(minutes=40)


def _back_up_paused_config(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config(promote="test")
    run.wait_for_champion()
    run.send(PauseConfig(SOLO_CONFIG))
    run.administrator.back_up()
