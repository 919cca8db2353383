"""The fast selection of the next work item agrees with a full comparison of all classes."""

from __future__ import annotations

import random

import pytest

from ringrift_cluster.scheduler.fair_share import FairShareBalance, RunningJobUsage
from ringrift_cluster.scheduler.node_selection import build_placeholder_job
from ringrift_cluster.scheduler.queue_order import QueueHeads
from statemachine.commands.work import AddWork
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Needs
from tests.support.fleet import Fleet
from tests.support.state_machine import change_setting


@pytest.mark.system
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long("simulate-scheduling")) for seed in range(3, 8))]
)
def test_the_next_item_is_the_one_of_the_least_urgency_whatever_was_placed_before(seed: int) -> None:
    rng = random.Random(seed)
    fleet = Fleet(peers=0)
    names = [f"board{n}" for n in range(12)]
    stage = Stage("selfplay", needs=Needs(gpus=1))
    config = GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage))
    fleet.apply(*(change_setting(f"config/{name}", config) for name in names[:8]))
    for number in range(300):
        kind, on_gpu = rng.choice((("selfplay", 1), ("selfplay", 1), ("evaluation", 1), ("search", 0)))
        needs = Needs(gpus=on_gpu, cpu_slots=1 - on_gpu)
        priority = rng.choice((10, 50, 50, 90))
        fleet.apply(AddWork(f"w{number}", kind, rng.choice(names), priority, "selfplay", needs=needs))
    state = fleet.state
    queues = [[state.work[name] for _, _, name in group.queue] for _, _, group in state.index.groups()]
    balance = FairShareBalance(state, RunningJobUsage(), {name: rng.uniform(1, 20) for name in names})
    turns = QueueHeads(balance)
    heads = dict(enumerate(queue.pop(0) for queue in queues))
    for number, row in heads.items():
        turns.add_head(number, row, on_gpu=state.resource_needs(row.spec).gpus > 0)
    for _ in range(250):
        urgency = {
            n: balance.compute_sort_key(row, on_gpu=state.resource_needs(row.spec).gpus > 0) for n, row in heads.items()
        }
        turn = turns.pop_most_urgent()
        assert turn is not None
        number, row = turn
        assert row is heads.pop(number)
        assert urgency[number][:-1] == pytest.approx(min(urgency.values())[:-1])
        if rng.random() < 0.8:
            needs = state.resource_needs(row.spec)
            balance.charge_job(build_placeholder_job(state, row, "a", ("GPU-1",) * needs.gpus))
        if queues[number]:
            row = heads[number] = queues[number].pop(0)
            turns.add_head(number, row, on_gpu=state.resource_needs(row.spec).gpus > 0)
        if not heads:
            assert turns.pop_most_urgent() is None
            break
