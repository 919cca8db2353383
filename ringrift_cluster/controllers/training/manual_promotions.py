"""Finds the candidates that the gate would promote if promotions were not manual."""

from __future__ import annotations

from ringrift_cluster.controllers.evaluation.pairings import rated_player_name
from ringrift_cluster.controllers.obstacles import are_promotions_manual
from ringrift_cluster.controllers.training.validation import explain_baseline_check_failure
from ringrift_cluster.controllers.work_items import is_available
from statemachine import queries
from statemachine.evaluation.reviews import get_review
from statemachine.models.names import format_model_name
from statemachine.models.registry import may_skip_gating_match
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games


def list_withheld_candidates(state: State, key: str) -> list[str]:
    """Return the candidates that have passed the gate and wait for a person, oldest first."""
    return [digest for digest in list_passed_candidates(state, key) if is_available(state, digest)]


def list_passed_candidates(state: State, key: str) -> list[str]:
    """Return the withheld candidates, and those that will be withheld again when a node with their file returns."""
    config, champion = state.config(key), queries.champion_digest(state, key)
    if config is None or not champion or not are_promotions_manual(state):
        return []
    candidates = queries.candidate_digests(state, key)
    return [digest for digest in candidates if _has_passed_gate(state, key, config, digest, champion)]


def needs_no_gating_match(state: State, config: GameConfig, digest: str, champion: str) -> bool:
    is_newer = state.models[digest].seq > state.models[champion].seq
    return config.gate.promote == "always" and is_newer and may_skip_gating_match(state, digest)


def _has_passed_gate(state: State, key: str, config: GameConfig, digest: str, champion: str) -> bool:
    if needs_no_gating_match(state, config, digest, champion):
        return explain_baseline_check_failure(state, key, config, digest) == ""
    tests = (state.gauntlets[name] for name in state.index.tests.get(digest, ()))
    return any(
        test.spec.opponent == rated_player_name(champion, config) and total_games(test.tally) >= config.gate.floor_games
        for test in tests
        if test.status is GauntletStatus.ACCEPTED and not get_review(test).is_status_withdrawn
    )


def describe_withheld_promotion(state: State, key: str) -> str:
    """Return the request to promote the newest candidate that has passed the gate, or an empty string."""
    candidates = list_withheld_candidates(state, key)
    if not candidates:
        return ""
    name = format_model_name(state, key, candidates[-1])
    command = f"ringrift-node models promote {key} {name} --reason passed"
    return f"{name} has passed the gate, and promotions are manual; run `{command}`"
