"""Finds the tokens, machines, running tests and lines that remain after everything has been shut down."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.plans import PlanStatus
from statemachine.schema.work import OPEN_WORK
from tests.simulation.cluster.scenario import JOIN_TOKENS
from tests.simulation.cluster.world import World


def list_leftovers(world: World) -> Iterator[str]:
    state = world.state
    for name, token in state.tokens.items():
        machine = world.machines.get(token.peer)
        is_in_use = machine is not None and machine.token_digest == token.sha256
        if not token.ended and not is_in_use and name not in JOIN_TOKENS:
            yield f"the valid token {name}"
    yield from (f"the machine {name}" for name, machine in world.machines.items() if machine.is_rented)
    yield from (f"the inventory entry {name}" for name, machine in state.machines().items() if machine.rented)
    yield from (f"the test {name}" for name, plan in state.plans.items() if plan.status is PlanStatus.RUNNING)
    yield from (f"the comparison of {name}" for name, branch in state.branches.items() if branch.is_comparison_due)
    yield from (
        f"the gating match {name}" for name, test in state.gauntlets.items() if test.status is GauntletStatus.RUNNING
    )
    yield from (f"the line {name}" for name, item in state.work.items() if item.line and item.status in OPEN_WORK)
    yield from (f"the job {name}" for jobs in state.index.live_jobs.values() for name in jobs)
