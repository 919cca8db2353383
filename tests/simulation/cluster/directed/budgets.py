"""Scenarios in which a budget runs out."""

from __future__ import annotations

from statemachine.settings import Autoscaling
from tests.simulation.cluster.cloud import OFFER
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.support.state_machine import change_setting


def exhaust_budget_without_saving_records(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=0)
    autoscaling = Autoscaling(
        enabled=True, provider=("provider",), budget_cents=OFFER.cents, day_budget_cents=5 * OFFER.cents // 2
    )
    run.send(change_setting("autoscaling", autoscaling))
    run.add_config()
    run.wait_until(lambda: any(rental.node == "joined" for rental in run.state.rentals.machines.values()))
    run.world.cluster.unwritable_settings.add("rentals")
    run.wait_until(lambda: not run.provider.list_machines())
    run.world.cluster.unwritable_settings.clear()
    run.run_for(minutes=10)
