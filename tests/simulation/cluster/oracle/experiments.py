"""Asserts that no test decides an experiment whose parent a user has given another champion."""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.branches import CompareBranch, TakeBackBranch, TakeOverBranch
from statemachine.feature_levels import OUTSIDE_CHANGES
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World


def observe_experiments(world: World) -> None:
    # The cluster ID and the name of each branch that was running when a sibling replaced its rival.
    disturbed: set[tuple[str, str]] = set()

    def observe_command(command: Command) -> None:
        state, cluster_id = world.state, world.cluster.cluster_id
        if isinstance(command, TakeOverBranch | TakeBackBranch) and state.cluster.supports(OUTSIDE_CHANGES):
            moved = state.branches[command.branch]
            is_repeat = moved.taken_over is not None and moved.taken_over.at_ms < state.now_ms
            if not moved.growth and not is_repeat:
                siblings = state.index.branches[moved.spec.parent].values()
                disturbed.update((cluster_id, run.branch) for run in siblings if not run.finished_at_ms)
        elif isinstance(command, CompareBranch) and command.test and (cluster_id, command.branch) in disturbed:
            world.findings.report(Rule.VERDICTS, f"{command.branch} is tested although its parent was replaced")

    world.cluster.observers.append(observe_command)
