"""Generates the commands of network growth for the random logs of the determinism tests."""

from __future__ import annotations

import random
from collections.abc import Iterator

from statemachine.commands import Command
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.branches import TakeBackBranch
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.growth import GrowthStep, NetworkSize, StartGrowth, SwitchNetwork
from statemachine.commands.models import PromoteModel
from statemachine.evaluation.sprt import evaluate_sprt
from statemachine.feature_levels import NETWORK_GROWTH
from statemachine.generated_ids import build_equal_time_test_id
from statemachine.models.networks import list_growth_attempts
from statemachine.schema.branches import BranchStatus
from statemachine.state import State
from statemachine.types import Evidence
from tests.support.growth import KEY, build_growing_config
from tests.support.state_machine import change_setting, digest_of

STEP = GrowthStep(NetworkSize(4, 0), NetworkSize(16, 2))


def generate_growth_commands(state: State, rng: random.Random) -> Iterator[Command]:
    """Take the next step of a growth attempt. The history's other generators play the games of its test."""
    if not state.cluster.supports(NETWORK_GROWTH) or not state.peers:
        return
    champion = state.index.champions.get(KEY)
    if champion is None:
        yield change_setting(f"config/{KEY}", build_growing_config())
        yield from _add_first_champion(state, KEY)
        return
    attempts = list_growth_attempts(state, KEY)
    if attempts and attempts[-1].status is BranchStatus.RUNNING:
        name = attempts[-1].branch
    else:
        if attempts and rng.random() < 0.5:
            yield TakeBackBranch(attempts[-1].branch, "test")
        name = f"{KEY}.grow{len(attempts) + 1}"
        yield StartGrowth(name, KEY, champion, STEP, 1_000)
    test_name = build_equal_time_test_id(name, 1, 0)
    test = state.gauntlets.get(test_name)
    if test is None:
        yield from _add_first_champion(state, name)
        yield StartGauntlet(test_name, name, digest_of(name), f"{champion}@gumbel-mcts:32", floor_games=40)
    else:
        yield ConcludeGauntlet(test_name, "accepted", evaluate_sprt(test).to_verdict_evidence(test_name))
        yield SwitchNetwork(test_name)


def _add_first_champion(state: State, key: str) -> Iterator[Command]:
    yield RegisterArtifact(digest_of(key), 5, "model", key, min(state.peers))
    yield PromoteModel(key, digest_of(key), "", Evidence(kind="initial"))
