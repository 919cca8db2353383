"""Plays new heuristic weights against the current weights, which they replace if they are stronger."""

from __future__ import annotations

from msgspec.structs import replace

from executors.jobs.templates import FIRST_OPENING
from ringrift_cluster.controllers.evaluation.pairings import Pairing, build_next_evaluation_items
from ringrift_cluster.controllers.search_items import WEIGHTS
from ringrift_cluster.controllers.work_items import is_available
from statemachine.artifacts import heuristics
from statemachine.commands import AttributedCommand, Command
from statemachine.commands.origins import Purpose
from statemachine.commands.plans import StartPlan
from statemachine.commands.work import AddWork
from statemachine.origins import build_pipeline_origin
from statemachine.schema.artifacts import HEURISTIC
from statemachine.schema.plans import PlanStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.types import Format

#: The player name under which the results of candidate weights are reported.
CANDIDATE = "candidate"


def start_ab_tests_of_new_weights(state: State) -> list[Command]:
    """Start an SPRT match for the newest heuristic weights of each config, unless such a match is already running."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        commands += _start_ab_test_of_newest_weights(state, key, config)
    return commands


def build_candidate_evaluation(state: State, key: str, games: int) -> AddWork:
    """Build the work item in which a search candidate plays `games` games against the config's current weights."""
    current_player = heuristics.player_name_for_weights(heuristics.selfplay_weights_digest(state, key))
    (item,) = build_next_evaluation_items(
        state, Pairing(key, CANDIDATE, current_player, games, groups=games, is_single_job=True), ["candidate"]
    )
    # Omit the seed and the first opening, so that each evaluation derives its own from its name.
    params = {name: value for name, value in item.params.items() if name not in ("seed", FIRST_OPENING)}
    return replace(item, work_type="search", params=params | {"a": WEIGHTS})


def _start_ab_test_of_newest_weights(state: State, key: str, config: GameConfig) -> list[Command]:
    files = [digest for _, digest in reversed(state.index.artifacts.get((HEURISTIC, key), ()))]
    if not files:
        return []
    newest = files[0]
    if heuristics.ab_test_name_for_weights(state, newest) in state.plans or not is_available(state, newest):
        return []
    for digest in files:
        test = state.plans.get(heuristics.ab_test_name_for_weights(state, digest))
        if test is not None and test.status is PlanStatus.RUNNING:
            return []
    current = heuristics.selfplay_weights_digest(state, key)
    players = heuristics.player_name_for_weights(newest), heuristics.player_name_for_weights(current)
    gate = config.gate
    start = StartPlan(
        plan=heuristics.ab_test_name_for_weights(state, newest),
        config=key,
        format=Format.SEQUENTIAL,
        players=players,
        games=gate.cap_games,
        elo=max(gate.elo1, 1),
        note="decides whether self-play should use the new heuristic weights",
    )
    return [AttributedCommand(build_pipeline_origin(Purpose.WEIGHTS_TEST), start)]
