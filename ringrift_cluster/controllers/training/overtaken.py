"""Skips the candidates that newer models have overtaken, so that the gate keeps up with any speed of training."""

from __future__ import annotations

from collections.abc import Sequence

from ringrift_cluster.controllers.training.manual_promotions import list_passed_candidates
from ringrift_cluster.controllers.work_items import is_available, is_promotable_file
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.models import SkipCandidate
from statemachine.commands.origins import Purpose
from statemachine.commands.work import CancelWork
from statemachine.models.baseline_checks import list_validation_items_and_next_name
from statemachine.origins import get_model_origin
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import Model
from statemachine.schema.work import OPEN_WORK, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


def is_trained_by_pipeline(state: State, digest: str) -> bool:
    """Return False for the models of users, each of which gets its gating match."""
    return get_model_origin(state.artifacts, state.models[digest]).purpose is Purpose.TRAINING


def list_overtaken_candidates(state: State, key: str, config: GameConfig, validated: Sequence[str]) -> list[str]:
    """Return the pipeline's candidates that need no gating match. `validated` have passed their baseline checks."""
    champion = state.models.get(queries.champion_digest(state, key))
    passed = [digest for digest in list_passed_candidates(state, key) if is_trained_by_pipeline(state, digest)]
    withheld = [digest for digest in passed if is_available(state, digest)]
    if champion is None:
        return []
    if not (config.training.is_independent or withheld):
        return _list_excess_candidates(state, config, validated)
    digests = queries.candidate_digests(state, key)
    candidates = [state.models[digest] for digest in digests if is_trained_by_pipeline(state, digest)]
    playable = (model for model in candidates if model.digest in validated and is_promotable_file(state, model.digest))
    newest_playable_seq = max((model.seq for model in playable if config.gate.promote == "test"), default=0)
    newest_tested_seq = max(champion.seq, _find_seq_of_newest_tested_model(state, key, candidates))

    def is_overtaken(model: Model) -> bool:
        if any(test.status is GauntletStatus.RUNNING for test in _list_tests(state, model)):
            return False
        # The newest withheld candidate takes the place of the champion that it would have become.
        if withheld and model.seq <= state.models[withheld[-1]].seq:
            return model.digest != withheld[-1]
        if model.digest in passed or not config.training.is_independent:
            return False
        if model.seq < newest_tested_seq:
            return True
        if model.failed_tests:
            return False  # Its alert stays until the match of a later model has ended.
        has_waiting_check = model is not candidates[-1] and _has_only_waiting_check(state, key, model)
        return model.seq < newest_playable_seq or has_waiting_check

    return [model.digest for model in candidates if is_overtaken(model)]


def _list_excess_candidates(state: State, config: GameConfig, validated: Sequence[str]) -> list[str]:
    """In lockstep, training continues beside a stalled gate, and must not wait afterwards for a match of each model."""
    trained = [digest for digest in validated if is_trained_by_pipeline(state, digest)]
    playable = [digest for digest in trained if not state.index.tests.get(digest) and is_promotable_file(state, digest)]
    return playable[: -config.training.max_candidates] if config.gate.promote == "test" else []


def _list_tests(state: State, model: Model) -> list[Gauntlet]:
    return [state.gauntlets[name] for name in state.index.tests.get(model.digest, ())]


def _find_seq_of_newest_tested_model(state: State, key: str, candidates: Sequence[Model]) -> int:
    """Return the sequence number of the pipeline's newest model that has a verdict or a failed match, or 0."""
    if not candidates:
        return 0
    for seq, digest in reversed(state.index.models.get(key, ())):
        model = state.models[digest]
        if seq < candidates[0].seq:
            break
        has_verdict = model.evidence is not None and model.evidence.kind == "gauntlet"
        if (has_verdict or model.failed_tests) and is_trained_by_pipeline(state, digest):
            return seq
    return 0


def _has_only_waiting_check(state: State, key: str, model: Model) -> bool:
    """Return whether a baseline check has yet to get a node. Without nodes for matches, such checks would pile up."""
    checks, _ = list_validation_items_and_next_name(state, key, model.digest)
    return len(checks) == 1 and checks[0].status is WorkStatus.PENDING and not checks[0].grants


def skip_candidates(state: State, key: str, digests: Sequence[str]) -> list[Command]:
    commands: list[Command] = []
    for digest in digests:
        checks, _ = list_validation_items_and_next_name(state, key, digest)
        commands.append(SkipCandidate(key, digest))
        commands += [CancelWork(check.work, "its model was skipped") for check in checks if check.status in OPEN_WORK]
    return commands
