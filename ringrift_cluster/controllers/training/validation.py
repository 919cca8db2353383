"""Runs the baseline check: a short match between a new model and a baseline before the model's gating match.

A model file that cannot play is rejected within seconds, as is a model that loses to a baseline that the champion
clearly beats. The match is an ordinary evaluation job, so it works with any program and counts towards the ratings.

A failed match may be caused by the model or by the evaluation program, so the champion then plays the same match:

- If the champion's match succeeds, the candidate is retried once and is rejected if it fails again.

- If the champion's match also fails, the candidate proceeds to its gating match, which is retried while it fails.

- If there is no champion, the candidate is retried after a delay, or immediately if the settings have changed.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    changed_at_ms,
    head_to_head_score,
    is_on_unreachable_node,
    next_evaluations,
    rated_player_name,
)
from ringrift_cluster.controllers.work_items import LOST_INPUT_REASON, has_lost_input, is_available
from statemachine import queries
from statemachine.alarms.failing import next_retry_ms
from statemachine.commands import Command
from statemachine.commands.models import RefuseModel
from statemachine.commands.work import CancelWork
from statemachine.evaluation.validations import failed_validation, validation_items
from statemachine.feature_levels import BASELINE_CHECKS
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

#: Number of games in a baseline check, rounded up to whole groups.
GAMES = 40
#: Allow one retry, because the first node may be at fault.
ATTEMPTS = 2
#: Error classes that the model may have caused. Other errors are attributed to the node, and the gating match then
#: retries the candidate elsewhere.
MODEL_ERROR_CLASSES = frozenset({"user", "no_output"})
MAX_REASON = 500
REPLACED = "the node became unreachable, so the match was queued again for another node"


class BaselineCheckResult(NamedTuple):
    """The outcome of a candidate model's baseline check."""

    #: Why the candidate failed the check: "" if it passed, or None if the outcome is not known yet.
    problem: str | None
    #: The model that must play the baseline next to determine the outcome.
    player: str = ""


def validate_models(state: State) -> list[Command]:
    """Queue the baseline checks of candidate models, and reject the candidates that fail."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        candidates = queries.candidate_digests(state, key) if config.enabled else []
        findings = {digest: _check_candidate(state, key, config, digest) for digest in candidates}
        commands += [
            RefuseModel(key, digest, finding.problem) for digest, finding in findings.items() if finding.problem
        ]
        players = {finding.player for finding in findings.values()}
        for digest in filter(None, (*candidates, queries.champion_digest(state, key) if candidates else "")):
            rows, name = validation_items(state, key, digest)
            commands += [CancelWork(row.work, LOST_INPUT_REASON) for row in rows if has_lost_input(state, row)]
            commands += [CancelWork(row.work, REPLACED) for row in rows[:-1] if row.status in OPEN_WORK]
            if digest in players and is_available(state, digest):
                pairing = Pairing(key, rated_player_name(digest, config), config.gate.baselines[0], GAMES, groups=GAMES)
                items = next_evaluations(state, pairing, [name])
                commands += [replace(item, max_attempts=ATTEMPTS) for item in items]
    return commands


def validation_failure(state: State, key: str, config: GameConfig, digest: str) -> str | None:
    """Return why a candidate failed the baseline check, "" if it passed, or None if the outcome is not known yet."""
    return _check_candidate(state, key, config, digest).problem


def may_be_first(state: State, key: str, digest: str) -> bool:
    """Return whether a candidate is likely to become the first champion of its config."""
    return not state.cluster.supports(BASELINE_CHECKS) or (
        is_available(state, digest) and failed_validation(state, key, digest) is None
    )


def _check_candidate(state: State, key: str, config: GameConfig, digest: str) -> BaselineCheckResult:
    if (
        not state.cluster.supports(BASELINE_CHECKS)
        or not config.gate.baselines
        or not state.controller("validation").enabled
    ):
        return BaselineCheckResult("")
    champion = queries.champion_digest(state, key)
    if not champion and state.models[digest].work:
        return BaselineCheckResult(
            ""
        )  # This is the untrained model that the config's `initial` stage has just created.
    baseline = config.gate.baselines[0]
    half_points, games = head_to_head_score(state, key, rated_player_name(digest, config), baseline)
    if games:
        champion_half_points, champion_games = (
            head_to_head_score(state, key, rated_player_name(champion, config), baseline) if champion else (0, 0)
        )
        # Reject only if the champion clearly beats the baseline, because early models are no better than random play.
        if (
            config.gate.promote != "always"
            and half_points < games
            and 2 * champion_half_points >= 3 * champion_games > 0
        ):
            text = (
                f"the model scored {half_points / 2:g}/{games} against {baseline}; "
                f"the champion scored {champion_half_points / 2:g}/{champion_games}"
            )
            return BaselineCheckResult(text)
        return BaselineCheckResult("")
    items, _ = validation_items(state, key, digest)
    if not items:
        return BaselineCheckResult(None, digest)
    last = items[-1]
    if last.status in OPEN_WORK:
        return BaselineCheckResult(None, digest if is_on_unreachable_node(state, last) else "")
    if last.status is not WorkStatus.FAILED or (champion and last.error_class not in MODEL_ERROR_CLASSES):
        return BaselineCheckResult("")
    since = changed_at_ms(state, key, config)
    failed = [item for item in items if item.status is WorkStatus.FAILED and item.created_at_ms >= since]
    if not failed:
        return BaselineCheckResult(None, digest)
    if not champion:
        return BaselineCheckResult(None, digest if state.now_ms >= next_retry_ms(failed) else "")
    return _compare_with_champion(state, key, digest, failed, champion)


def _compare_with_champion(
    state: State, key: str, digest: str, failed: list[Work], champion: str
) -> BaselineCheckResult:
    """Determine whether a candidate caused its own failures, using the champion's matches since the first failure."""
    items = validation_items(state, key, champion)[0]
    later = [item for item in items if item.status in OPEN_WORK or item.finished_at_ms >= failed[0].finished_at_ms]
    completed = next((item for item in later if item.status is WorkStatus.COMPLETED), None)
    if completed is not None:
        failed_again = failed[-1].finished_at_ms > completed.finished_at_ms
        return (
            BaselineCheckResult(f"the model cannot play: {failed[-1].reason[:MAX_REASON]}")
            if failed_again
            else BaselineCheckResult(None, digest)
        )
    if unfinished := [item for item in later if item.status in OPEN_WORK]:
        return BaselineCheckResult(None, champion if is_on_unreachable_node(state, unfinished[-1]) else "")
    if later or not is_available(state, champion):
        return BaselineCheckResult("")
    return BaselineCheckResult(None, champion)
