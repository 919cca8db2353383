"""Heuristics: new weights play against those in use, and take their place when they are stronger."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import Pairing, next_evaluations
from ringrift_cluster.controllers.experiments.searches import WEIGHTS
from ringrift_cluster.controllers.work_items import is_available
from statemachine.commands import Command
from statemachine.commands.plans import StartPlan
from statemachine.commands.work import AddWork
from statemachine.experiments import heuristics
from statemachine.schema.artifacts import HEURISTIC
from statemachine.schema.plans import PlanStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import Format

#: what a candidate is called in the results of its games
CANDIDATE = "candidate"


def try_weights(state: State) -> list[Command]:
    """Start a test for the newest weights of each config; one at a time."""
    if state.cluster.feature_level < heuristics.LEVEL:
        return []
    return [command for key, config in state.configs().items() for command in _test(state, key, config)]


def evaluation_of(state: State, key: str, games: int) -> AddWork:
    """The item that has a candidate of a search play so many games against the present weights of a config."""
    present = heuristics.player(heuristics.weights(state, key))
    (item,) = next_evaluations(state, Pairing(key, CANDIDATE, present, games, groups=games), ["candidate"])
    # Each evaluation has a seed of its own, from its name.
    params = {name: value for name, value in item.params.items() if name != "seed"}
    return replace(item, work_type="search", params=params | {"a": WEIGHTS})


def _test(state: State, key: str, config: GameConfig) -> list[Command]:
    files = [digest for _, digest in reversed(state.index.artifacts.get((HEURISTIC, key), ()))]
    tests = [state.plans.get(heuristics.plan_of(digest)) for digest in files]
    running = any(test is not None and test.status is PlanStatus.RUNNING for test in tests)
    if not files or tests[0] is not None or running or not is_available(state, files[0]):
        return []
    players = (heuristics.player(files[0]), heuristics.player(heuristics.weights(state, key)))
    gate = config.gate
    return [
        StartPlan(
            plan=heuristics.plan_of(files[0]),
            config=key,
            format=Format.SEQUENTIAL,
            players=players,
            games=gate.cap_games,
            elo=max(gate.elo1, 1),
            note="whether selfplay should use the new weights of its heuristic",
        )
    ]
