"""Placement: assign pending items to nodes, the most urgent item first and to the node that suits it best.

Trainings have rooms that are kept for them. Order of the other items: within a class (type and config) by priority and
age. Between classes: what others wait for first, as `critical_path` tells; then those that have had less than their
share of the machines, as `priorities` tells, of these by priority, and then the type and the config that have least of
their shares. Waiting long counts too: in one pass of five, the item of a class that has waited longest counts as its
most urgent one, unless a verdict or a training waits.

A large item that finds no room gets a reservation before a smaller item is placed, so that it is not overtaken forever.
A training that has waited too long has the selfplay in its room stopped; the stopped jobs keep what they made.

Which node and GPU an item gets is told in `node_selection`, for trainings in `training_placement`. The state machine
checks every placement again when it is committed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import chain, islice
from operator import itemgetter
from typing import NamedTuple

from msgspec.structs import replace

from executors.jobs.templates import seed_of
from ringrift_cluster.scheduler.critical_path import Awaited, awaited
from ringrift_cluster.scheduler.node_cache import nodes_of
from ringrift_cluster.scheduler.node_selection import Demand, NodeRoom, demand_of, placeholder_job
from ringrift_cluster.scheduler.queue_order import Turns
from ringrift_cluster.scheduler.training_placement import TrainingDemand, outsizes, training_rooms
from statemachine.commands import Command
from statemachine.commands.work import PlaceWork
from statemachine.indexes.work import WorkClass
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work import availability
from statemachine.work.eligibility import EXCLUSIVE_TYPES, input_obstacle, item_obstacle
from statemachine.work.project_versions import lacked_of

#: placements in one pass
MAX_PLACEMENTS = 128
#: an item that has waited so long has its turn in one pass of so many
LONG_MS, TURNS = 1_800_000, 5
#: pending items examined in one pass; each class has its share, or the first one would use up all
MAX_EXAMINED = 4_096
#: items that leave a GPU to one whose board it suits better
MAX_PASSED = 16
#: items without room that one pass keeps track of, and reservations that it attempts for them
MAX_BLOCKED, MAX_RESERVATIONS = 256, 16


def place_work(state: State) -> list[Command]:
    """Place what fits now, counting what was placed earlier in the same pass.

    Runs on the consensus thread, so its work is bounded however long the queue is: each class is examined from its
    head, and needs that no node can meet are tried once. Of the nodes it looks at those that have changed.
    """
    return next_pass(state).commands


def next_pass(state: State, *, everywhere: bool = False) -> Pass:
    """What the next pass decides, in a cluster that is not paused. `everywhere`: looks at all nodes, however long."""
    one = Pass(state, everywhere=everywhere)
    groups = list(state.index.groups())
    budgets = shares([len(group.queue) for _, _, group in groups], MAX_EXAMINED)
    classes = [_Class(one, *group, most).in_order() for group, most in zip(groups, budgets, strict=True)]
    turns = Turns(one.balance)

    def go_on(number: int) -> None:
        """The next item of a class takes its place among those of the others."""
        row = next(classes[number], None)
        if row is not None:
            turns.add(number, row, on_gpu=one.needs_gpu(row))

    for number in range(len(classes)):
        go_on(number)
    while len(one.commands) < MAX_PLACEMENTS and (turn := _next_turn(one, turns)) is not None:
        number, row, room = turn
        if room is not None and one.reserve_before(row):
            room = one.best_room(row)
        if room is not None:
            one.balance.add(one.give(row, room))
        else:
            one.block(row)
        go_on(number)
    return one


class _Turn(NamedTuple):
    """The first item of a class, and the room that it would get."""

    number: int
    row: Work
    room: NodeRoom | None


def _next_turn(one: Pass, turns: Turns) -> _Turn | None:
    """Whose turn it is. A GPU for boards of another size is left to the next item with such a board, if one waits."""

    def take() -> _Turn | None:
        taken = turns.take()
        return _Turn(*taken, one.best_room(taken[1]) if one.could_run(taken[1]) else None) if taken else None

    passed: list[_Turn] = []
    turn = take()
    while turn is not None and one.leaves(turn.row, turn.room):
        passed.append(turn)
        turn = take()
        if turn is None or len(passed) > MAX_PASSED or not one.as_urgent(turn.row, passed[0].row):
            # Nobody is there to whom it could be left.
            turn, *passed = [*passed, turn] if turn else passed
            break
    for number, row, _ in passed:
        turns.add(number, row, on_gpu=one.needs_gpu(row))
    return turn


class Pass:
    """What one pass has found out and decided."""

    def __init__(self, state: State, *, everywhere: bool) -> None:
        self.state = state
        self.commands: list[Command] = []
        #: who gets which room, in this order; where jobs have to end first the room is kept
        self.given: dict[str, NodeRoom] = {}
        nodes = nodes_of(state)
        nodes.refresh(state, everywhere=everywhere)
        self.balance = nodes.balance(state)
        self._rooms = nodes.for_work
        self._reservable = nodes.for_trainings
        #: items that had their turn and found no room, the most urgent first
        self._blocked: list[Work] = []
        self._attempts = 0
        self._live = Counter({(kind, config): group.live for kind, config, group in state.index.groups()})
        #: needs that no node can meet now
        self.unmet: set[Demand] = set()
        # Fences grow with each job, wherever it is placed, so that no class meets the turn always or never.
        self.old_first = seed_of(str(state.cluster.fence)) % TURNS == 0
        # A reservation must last until jobs have ended, so the turn of old large items is a period instead of a pass.
        self.old_large_first = state.now_ms // LONG_MS % TURNS == TURNS - 1
        self.unserved = cache(partial(availability.unserved, state))
        kept = training_rooms(state, nodes.for_trainings, self.balance)
        self.has_room = {training.work for training, _ in kept}
        for training, room in kept:
            # Where jobs have to end first, what becomes free is given to nothing else.
            self.give(training, room)

    def could_run(self, row: Work) -> bool:
        """Whether an item lacks only a node and its inputs."""
        return item_obstacle(row, self.state.now_ms, self.state.work.get, self._running) is None

    def needs_gpu(self, row: Work) -> bool:
        return self.state.needs_of(row.spec).gpus > 0

    def leaves(self, row: Work, room: NodeRoom | None) -> bool:
        """Whether an item leaves its GPU to boards that it suits. What a verdict waits for takes any GPU, as does a
        config of which nothing runs."""
        if room is None or room.suits or not self._running(row.spec.work_type, row.spec.config):
            return False
        return self.balance.place(row).first >= Awaited.TRAINING

    def as_urgent(self, row: Work, other: Work) -> bool:
        """Whether an item may have its turn before another one of its type."""
        kind, place = row.spec.work_type, self.balance.place
        over = self.balance.configs[True, kind].is_over(row.spec.config)
        return kind == other.spec.work_type and place(row) == place(other) and not over

    def _running(self, work_type: str, config: str) -> int:
        return self._live[work_type, config]

    def best_room(self, row: Work, unmet: set[Demand] | None = None) -> NodeRoom | None:
        """Find room for an item. Without any, its demand is added to `unmet`, by default that of the pass."""
        spec, unmet = row.spec, self.unmet if unmet is None else unmet
        demand = demand_of(self.state, spec.work_type, spec.config, self.state.needs_of(spec), spec.template)
        room = self._rooms.best(self.state, demand, row) if demand not in unmet else None
        if room is None:
            unmet.add(demand)
        return room

    def block(self, row: Work) -> None:
        """Record that an item had its turn and found no room."""
        if len(self._blocked) < MAX_BLOCKED:
            self._blocked.append(row)

    def reserve_before(self, small: Work) -> bool:
        """Reserve room for the blocked items that a smaller item would overtake; return whether any got some.

        Reserving only now costs nothing while the cluster is full, or while all items have the same size.
        """
        given, blocked, self._blocked = len(self.given), self._blocked, []
        for row in blocked:
            if outsizes(self.state, row, small):
                self._reserve(row)
            else:
                self._blocked.append(row)
        return len(self.given) > given

    def _reserve(self, row: Work) -> None:
        """Keep a room for an item, unless no node could run it even when idle."""
        state, spec = self.state, row.spec
        if self._attempts >= MAX_RESERVATIONS or not self.could_run(row):
            return
        if spec.work_type in EXCLUSIVE_TYPES:
            others = (state.work[name].spec for name in self.given)
            if any((other.work_type, other.config) == (spec.work_type, spec.config) for other in others):
                return
        self._attempts += 1
        for node in dict.fromkeys(room.peer.peer for room in self.given.values()):
            self._reservable.plan(node, self._rooms.jobs(node))
        lacked = lacked_of(state, spec.template, spec.config)
        demand = TrainingDemand(spec.work_type, state.needs_of(spec), waits=True, lacked=lacked, preempts=False)
        if (room := self._reservable.best(state, demand, row)) is not None:
            self.give(row, room)

    def give(self, row: Work, room: NodeRoom) -> Job:
        """Place an item, or keep its room until the jobs there have ended."""
        job = placeholder_job(self.state, row, room.peer.peer, room.gpus)
        self._rooms.plan(job.peer, [*self._rooms.jobs(job.peer), job])
        self.given[row.work] = room
        if not room.jobs:
            self._live[row.spec.work_type, row.spec.config] += 1
            self.commands.append(PlaceWork(row.work, room.peer.peer, room.peer.incarnation, room.gpus, room.reason))
        return job


class _Class:
    """The pending items of one type and config, of which a pass examines so many."""

    def __init__(self, one: Pass, work_type: str, config: str, group: WorkClass, most: int) -> None:
        self._pass = one
        self._queue = group.queue
        self._most = most
        state = one.state
        #: by template and needs, what the items ask of a node; there are few, however many items wait
        self._demands = {
            ask: demand_of(state, work_type, config, ask[1] or state.needs_of_template(ask[0]), ask[0])
            for ask in islice(group.asks, most)
            if ask[0]
        }
        self._all_known = len(group.asks) <= most

    def in_order(self) -> Iterator[Work]:
        """The items that lack only a node, as they have their turns."""
        rows, state = self._runnable(islice(self._queue, self._most)), self._pass.state
        large_first = self._pass.old_large_first and len(self._demands) > 1
        if not (self._pass.old_first or large_first) or (top := next(rows, None)) is None:
            return rows
        # Nothing becomes so old that a verdict waits for it.
        if awaited(state, top) <= Awaited.MODEL:
            return chain((top,), rows)
        # The probes must not mark demands as unmet: a large item would then be skipped and lose its reservation.
        unmet: set[Demand] = set()
        old = next((row for row in self._aged() if outsizes(state, row, top)), None) if large_first else None
        if old is None and self._pass.old_first:
            old = next((row for row in self._aged() if self._pass.best_room(row, unmet) is not None), None)
            if old is not None and outsizes(state, top, old) and self._pass.best_room(top, unmet) is None:
                old = None
        if old is None or old is top:
            return chain((top,), rows)
        raised = replace(old, spec=replace(old.spec, priority=top.spec.priority))
        return chain((raised, top), (row for row in rows if row is not old))

    def _aged(self) -> Iterator[Work]:
        """Yield the items that have waited long and lack only a node, the oldest first."""
        state = self._pass.state
        # Those of the lowest priority are the last ones.
        keys = islice(reversed(self._queue), self._most)
        # The age is looked at first, since it costs least and few items are old.
        long = [key for key in keys if state.now_ms - state.work[key[2]].ready_at_ms >= LONG_MS]
        return self._runnable(sorted(long, key=itemgetter(1)))

    def _runnable(self, keys: Iterable[tuple[int, int, str]]) -> Iterator[Work]:
        one, state = self._pass, self._pass.state
        for _, _, name in keys:
            if self._all_known and one.unmet.issuperset(self._demands.values()):
                return
            row = state.work[name]
            spec = row.spec
            if name in one.has_room or not spec.template or self._demands.get((spec.template, spec.needs)) in one.unmet:
                continue
            if one.could_run(row) and not input_obstacle(row, one.unserved):
                yield row


def shares(sizes: Sequence[int], budget: int) -> list[int]:
    """Divide a budget over queues: small ones get all that they need, large ones equal shares, each at least one."""
    given = [0] * len(sizes)
    smallest_first = sorted(range(len(sizes)), key=sizes.__getitem__)
    for done, n in enumerate(smallest_first):
        given[n] = min(sizes[n], max(budget // (len(sizes) - done), 1))
        budget = max(budget - given[n], 0)
    return given
