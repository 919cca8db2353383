"""Gets a pipeline past a games file that makes a stage fail, which waiting self-play would never displace.

After repeated failures, training omits the games from which no model has learned, and self-play supplies a fresh
generation. If the stage still fails, one attempt omits all older games too. A success keeps the suspected games out of
the window, and a further failure shows that those games were not the cause.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.accounting.program_limits import WINDOW_GAMES, compute_program_checksum, get_program_limits
from statemachine.schema.figures import Totals
from statemachine.schema.program_limits import OmittedGames, ProgramLimits
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import Txn

#: Games are suspected after this many failed generations, and again whenever the count has grown by this factor.
FAILURES_BEFORE_SUSPICION, FAILURE_FACTOR = 3, 4
#: Number of the newest omissions that a config keeps.
MAX_OMISSIONS = 8


def list_omissions(state: State, key: str) -> list[OmittedGames]:
    """Return the ranges of files that training omits, oldest first. A changed program reads all files again."""
    key = state.index.growth_parents.get(key, key)
    limits = get_program_limits(state, key)
    omissions = list(filter(None, (*limits.omitted_games, limits.suspected_games)))
    if not omissions or key not in state.stored_configs:
        return []
    program = compute_program_checksum(state, key, WINDOW_GAMES)
    return [
        omission for omission in omissions if omission.program == program and omission.after_seq < omission.last_seq
    ]


def is_omitted(omissions: list[OmittedGames], seq: int) -> bool:
    return any(omission.after_seq < seq <= omission.last_seq for omission in omissions)


def advance_suspicion(state: State, limits: ProgramLimits, failed_item: Work) -> ProgramLimits:
    """Choose the games that the attempt after a failed generation omits."""
    key, suspects = failed_item.spec.config, limits.suspected_games
    played_games = (state.totals.get(key) or Totals(key)).games
    if suspects and limits.fresh_games_until > played_games:
        return limits
    if suspects and suspects.after_seq:
        return replace(limits, suspected_games=replace(suspects, after_seq=0))
    config = state.configs()[key]
    is_due = limits.failed_generations >= FAILURES_BEFORE_SUSPICION * FAILURE_FACTOR**limits.fresh_generations
    if not is_due or not config.selfplay.stock:
        return replace(limits, suspected_games=None)
    # Before the first trained model, all games are new, so none are omitted until the fresh games have arrived.
    after_seq = limits.trained_seq or state.cluster.seq
    program = compute_program_checksum(state, key, WINDOW_GAMES)
    return replace(
        limits,
        suspected_games=OmittedGames(after_seq, state.cluster.seq, failed_item.work, program),
        fresh_games_until=played_games + config.training.games_between,
        fresh_generations=limits.fresh_generations + 1,
    )


def settle_suspicion(state: State, limits: ProgramLimits, item: Work) -> ProgramLimits:
    """Record that an item has produced a model. A retry of the failed item has read the suspected games."""
    suspects = limits.suspected_games
    if suspects and item.seq > suspects.last_seq and suspects in list_omissions(state, item.spec.config):
        limits = replace(limits, omitted_games=(*limits.omitted_games, suspects)[-MAX_OMISSIONS:])
    return replace(limits, trained_seq=item.seq, suspected_games=None, fresh_games_until=0, fresh_generations=0)


def cancel_suspicion(txn: Txn, key: str) -> None:
    """Read the suspected games again, because an operator has removed the probable cause of the failures."""
    row = txn.timings.get(key)
    if row is not None and row.limits:
        txn.timings.change(key, limits=replace(row.limits, suspected_games=None, fresh_games_until=0))
