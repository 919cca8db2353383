"""Generates the commands of `run` for the random logs in `histories`."""

from __future__ import annotations

import random
from collections.abc import Iterator

from statemachine.commands import Command
from statemachine.commands.work import AddWork, RunCommand
from statemachine.feature_levels import COMMAND_BATCHES, COMMAND_RUNS
from statemachine.schema.work import COMMAND_TEMPLATE_PREFIX, URGENT_COMMAND_PRIORITY
from statemachine.state import State
from statemachine.types import Needs


def generate_command_runs(state: State, rng: random.Random) -> Iterator[Command]:
    """Yield a command whose ID may be in use, and sometimes an item that tries to borrow its template."""
    if not state.cluster.supports(COMMAND_RUNS):
        return
    name = f"run-{rng.randrange(30)}"
    argv = rng.choice((("true",), ("echo", "{each:games}", "$HOME")))
    project = rng.choice(("", "", "", "unknown", *state.projects()))
    needs = rng.choice((Needs(), Needs(), Needs(gpus=1), Needs(nodes=2)))
    priority = rng.choice((50, URGENT_COMMAND_PRIORITY)) if state.cluster.supports(COMMAND_BATCHES) else 50
    yield RunCommand(name, argv, 30_000, {"MODE": "{fast}"}, project, needs, priority)
    if rng.random() < 0.2:
        yield AddWork(f"copy-of-{name}", "report", template=COMMAND_TEMPLATE_PREFIX + name)
