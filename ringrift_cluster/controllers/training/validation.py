"""Validation: a new model plays a short match against a baseline before its test.

A file that cannot play is refused within seconds, and so is a model that loses to a baseline which the champion beats
clearly. The match is an ordinary evaluation, so it works for any program. It counts for the ratings.

A match that fails may be the fault of the model or of the program. So the champion plays the same match next:

    the champion     the candidate
    plays            plays once more; if that fails again, it is refused
    fails as well    goes to its test, which is repeated for as long as nothing can be played
    there is none    plays again after a pause, and at once when the settings have changed
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    changed_at_ms,
    is_silent,
    next_evaluations,
    participant,
    record,
)
from ringrift_cluster.controllers.work_items import STRANDED, is_available, stranded
from statemachine import queries
from statemachine.alarms.failing import again_at_ms
from statemachine.commands import Command
from statemachine.commands.models import RefuseModel
from statemachine.commands.work import CancelWork
from statemachine.evaluation.validations import failed_validation, validations
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

#: games of a validation, in whole groups
GAMES = 40
#: one more than one, because the first node may be at fault
ATTEMPTS = 2
#: failures that may be the model's; others are the machine's, and the candidate's own test repeats them elsewhere
ITS_OWN = frozenset({"user", "no_output"})
MAX_REASON = 500
REPLACED = "its node fell silent, and another one plays the same match"


class Finding(NamedTuple):
    """What the validations say of a candidate."""

    #: why it is not fit to be tested: an empty text when it is, None while that is not known
    problem: str | None
    #: the model that plays the baseline next, so that it becomes known
    player: str = ""


def validate_models(state: State) -> list[Command]:
    """Queue the matches that tell which candidates are fit, and refuse those that are not."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        candidates = queries.candidates(state, key) if config.enabled else []
        found = {digest: _finding(state, key, config, digest) for digest in candidates}
        commands += [RefuseModel(key, digest, one.problem) for digest, one in found.items() if one.problem]
        players = {one.player for one in found.values()}
        for digest in filter(None, (*candidates, queries.champion(state, key) if candidates else "")):
            rows, name = validations(state, key, digest)
            commands += [CancelWork(row.work, STRANDED) for row in rows if stranded(state, row)]
            commands += [CancelWork(row.work, REPLACED) for row in rows[:-1] if row.status in OPEN_WORK]
            if digest in players and is_available(state, digest):
                pairing = Pairing(key, participant(digest, config), config.gate.baselines[0], GAMES, groups=GAMES)
                items = next_evaluations(state, pairing, [name])
                commands += [replace(item, max_attempts=ATTEMPTS) for item in items]
    return commands


def problem_of(state: State, key: str, config: GameConfig, digest: str) -> str | None:
    """Why a candidate is not fit to be tested: an empty text when it is, None while that is not known."""
    return _finding(state, key, config, digest).problem


def may_be_first(state: State, key: str, digest: str) -> bool:
    """Whether a candidate of a config without a champion is likely to become it."""
    return state.cluster.feature_level < 2 or (
        is_available(state, digest) and failed_validation(state, key, digest) is None
    )


def _finding(state: State, key: str, config: GameConfig, digest: str) -> Finding:
    if state.cluster.feature_level < 2 or not config.gate.baselines or not state.controller("validation").enabled:
        return Finding("")
    champion = queries.champion(state, key)
    if not champion and state.models[digest].work:
        return Finding("")  # the untrained model that the config's own program has just made
    baseline = config.gate.baselines[0]
    won, games = record(state, key, participant(digest, config), baseline)
    if games:
        best, of = record(state, key, participant(champion, config), baseline) if champion else (0, 0)
        # Until something is learnt, random play is as good as any.
        if won < games and 2 * best >= 3 * of > 0:
            text = f"it took {won / 2:g} points in {games} games against {baseline}, the champion {best / 2:g} in {of}"
            return Finding(text)
        return Finding("")
    rows, _ = validations(state, key, digest)
    if not rows:
        return Finding(None, digest)
    last = rows[-1]
    if last.status in OPEN_WORK:
        return Finding(None, digest if is_silent(state, last) else "")
    if last.status is not WorkStatus.FAILED or (champion and last.error_class not in ITS_OWN):
        return Finding("")
    since = changed_at_ms(state, key, config)
    failed = [row for row in rows if row.status is WorkStatus.FAILED and row.created_at_ms >= since]
    if not failed:
        return Finding(None, digest)
    if not champion:
        return Finding(None, digest if state.now_ms >= again_at_ms(failed) else "")
    return _compared(state, key, digest, failed, champion)


def _compared(state: State, key: str, digest: str, failed: list[Work], champion: str) -> Finding:
    """What the champion's matches since a candidate's first failure say of it."""
    rows = validations(state, key, champion)[0]
    later = [row for row in rows if row.status in OPEN_WORK or row.finished_at_ms >= failed[0].finished_at_ms]
    played = next((row for row in later if row.status is WorkStatus.COMPLETED), None)
    if played is not None:
        again = failed[-1].finished_at_ms > played.finished_at_ms
        return Finding(f"it cannot play: {failed[-1].reason[:MAX_REASON]}") if again else Finding(None, digest)
    if playing := [row for row in later if row.status in OPEN_WORK]:
        return Finding(None, champion if is_silent(state, playing[-1]) else "")
    if later or not is_available(state, champion):
        return Finding("")
    return Finding(None, champion)
