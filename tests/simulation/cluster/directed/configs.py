"""Scenarios in which a user pauses, rolls back or deletes a config."""

from __future__ import annotations

from statemachine import queries
from statemachine.commands.configs import ChangeConfig, LimitKind, NewLimit, PauseConfig, ResumeConfig
from statemachine.commands.models import RollbackModel
from statemachine.commands.work import AddWork
from statemachine.types import Input
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.scenario import (
    SOLO_CONFIG,
    TRIAL_CONFIG,
)
from tests.simulation.cluster.trials import CREATION, RESOURCE, TrialUser
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.users import REASON
from tests.support.deletions import confirm_deletion


def delete_and_recreate_config(run: DirectedRun) -> None:
    """An item without a config reads the champion, and a controller's item arrives after the deletion."""
    run.start_cluster()
    run.send(CREATION)
    champion = run.wait_for_champion(TRIAL_CONFIG)
    run.send(AddWork("report", "report", template="run", inputs=(Input("weights", champion),)))
    TrialUser(run.world).delete_config(confirm_deletion(run.state, RESOURCE, stop=True))
    assert RESOURCE not in run.state.settings
    run.run_for(minutes=30)
    run.send(CREATION)
    run.wait_for_champion(TRIAL_CONFIG)


def roll_back_champion(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config()
    run.train_and_pause(generations=1)
    champion, former_champion = queries.champion_history(run.state, SOLO_CONFIG)
    run.send(RollbackModel(SOLO_CONFIG, former_champion, champion, REASON))
    run.run_for(minutes=5)


def pause_with_queued_items(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config()
    run.wait_for_pending_item("training")
    run.send(PauseConfig(SOLO_CONFIG))
    run.run_for(minutes=10)


def resume_after_limit(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config()
    run.send(ChangeConfig(SOLO_CONFIG, limits=(NewLimit(LimitKind.DURATION, 5 * MINUTE_MS),)))
    run.wait_until(lambda: SOLO_CONFIG in run.state.paused_configs)
    run.send(ResumeConfig(SOLO_CONFIG))
    run.run_for(minutes=5)
