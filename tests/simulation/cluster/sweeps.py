"""A user who submits, repeats, cancels, retries and deletes sweeps with short, long and failing lines."""

from __future__ import annotations

import random
from functools import partial

from msgspec.structs import replace

from statemachine.commands.sweeps import AddLines, SweepLine
from statemachine.commands.work import CancelWork, RetryWork
from statemachine.feature_levels import KEPT_RESULTS, SWEEPS
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, WorkStatus
from tests.simulation.cluster.sweep_lines import break_line_on_node, write_line
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS, STEP_MS
from tests.simulation.cluster.users import REASON
from tests.simulation.cluster.world import World
from tests.support.deletions import confirm_deletion

MEAN_MINUTES_BETWEEN_SWEEPS = 90
FAULTY_NODE_CHANCE = 0.4


class SweepUser:
    def __init__(self, world: World, seed: int) -> None:
        self._world = world
        self._rng = random.Random(f"sweeps {seed}")

    def act_at_random(self) -> None:
        is_due = self._rng.random() < STEP_MS / (MEAN_MINUTES_BETWEEN_SWEEPS * MINUTE_MS)
        if is_due and self._world.state.cluster.supports(SWEEPS):
            self._submit_sweep()

    def _submit_sweep(self) -> None:
        world, rng = self._world, self._rng
        name = f"sweep{world.next_serial()}"
        lines = tuple(SweepLine(number + 1, self._draw_line()) for number in range(rng.randint(40, 120)))
        if world.machines and rng.random() < FAULTY_NODE_CHANCE:
            node = rng.choice(sorted(world.machines))
            lines = tuple(replace(line, text=break_line_on_node(line.text, node)) for line in lines)
        command = AddLines(name, lines, HOUR_MS)
        # The first submission is often interrupted.
        self._add_lines(replace(command, lines=lines[: rng.choice((len(lines) // 2, len(lines)))]))
        world.schedule(rng.uniform(0, 10), partial(self._add_lines, command))
        for _ in range(rng.randrange(3)):
            world.schedule(rng.uniform(1, 6), partial(self._cancel_lines, name, cancels_all=rng.random() < 0.2))
        world.schedule(rng.uniform(3, 30), partial(self._retry_lines, name))
        # Some attempts come while lines run, and some after the retention period of other items.
        for minutes in rng.sample((12, 40, 240), rng.randrange(3)):
            world.schedule(minutes, partial(self._delete_sweep, name))

    def _draw_line(self) -> str:
        rng = self._rng
        seconds = rng.randint(200, 600) if rng.random() < 0.04 else rng.randint(1, 20)
        exit_code = rng.randint(1, 100) if rng.random() < 0.1 else 0
        return write_line(seconds, exit_code, writes_file=rng.random() < 0.2)

    def _add_lines(self, command: AddLines) -> None:
        if self._world.state.cluster.supports(SWEEPS):  # A restore can lower the level.
            self._world.request(command)

    def _list_lines(self, sweep: str, statuses: frozenset[WorkStatus]) -> list[str]:
        items = (item for item in self._world.state.work.values() if item.line and item.spec.work_type == sweep)
        return [item.work for item in items if item.status in statuses]

    def _cancel_lines(self, sweep: str, *, cancels_all: bool) -> None:
        names = self._list_lines(sweep, OPEN_WORK if cancels_all else LIVE_WORK)
        for name in names if cancels_all or not names else [self._rng.choice(names)]:
            self._world.request(CancelWork(name, REASON))

    def _delete_sweep(self, sweep: str) -> None:
        state = self._world.state
        if state.cluster.supports(KEPT_RESULTS) and sweep in state.index.line_ends:
            self._world.request(confirm_deletion(state, f"sweep/{sweep}"))

    def _retry_lines(self, sweep: str) -> None:
        for name in self._list_lines(sweep, frozenset({WorkStatus.FAILED, WorkStatus.CANCELLED})):
            self._world.request(RetryWork(name))
