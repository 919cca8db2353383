"""Gets a pipeline past a games file that makes a stage fail, which waiting self-play would never displace.

After repeated failures, self-play supplies a fresh generation, and a trial finds the games that training must omit.
An unrelated outage can end during any attempt. The older games are therefore given up only if training has twice
failed with them and succeeded without them.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.accounting.program_limits import WINDOW_GAMES, compute_program_checksum, get_program_limits
from statemachine.schema.artifacts import Artifact
from statemachine.schema.figures import Totals
from statemachine.schema.program_limits import OmissionTrial, OmittedGames, ProgramLimits, TrialStep
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import Txn

#: A trial starts after this many failed generations, and again whenever the count has grown by this factor.
FAILURES_BEFORE_TRIAL, FAILURE_FACTOR = 3, 4
#: Number of the newest omissions that a config keeps.
MAX_OMISSIONS = 8
_STEP_AFTER_FAILURE = {TrialStep.OMIT_NEW: TrialStep.OMIT_ALL, TrialStep.RETRY_OLD: TrialStep.OMIT_ALL_AGAIN}


def find_trial_omission(state: State, key: str) -> OmittedGames | None:
    """Return the files that the next attempt omits on trial. A changed program first gets an attempt with all files."""
    trial = get_program_limits(state, key).trial
    if trial is None or key not in state.stored_configs:
        return None
    if trial.program != compute_program_checksum(state, key, WINDOW_GAMES):
        return None
    omits_all = trial.step in (TrialStep.OMIT_ALL, TrialStep.OMIT_ALL_AGAIN)
    games = replace(trial.new_games, after_seq=0) if omits_all else trial.new_games
    return games if games.after_seq < games.last_seq else None


def list_omissions(state: State, key: str) -> list[OmittedGames]:
    """Return the ranges of files that training omits, oldest first."""
    key = state.index.growth_parents.get(key, key)
    return list(filter(None, (*get_program_limits(state, key).omitted_games, find_trial_omission(state, key))))


def is_omitted(omissions: list[OmittedGames], file: Artifact) -> bool:
    """A queued import is read despite a trial, so the trial says nothing about that file."""
    is_in_range = any(omission.after_seq < file.seq <= omission.last_seq for omission in omissions)
    return is_in_range and file.awaits_training is None


def add_failed_generation(
    state: State, limits: ProgramLimits, failed_item: Work, *, has_trained: bool
) -> ProgramLimits:
    """Choose the games that the attempt after a failed generation omits. `has_trained`: a later stage failed."""
    key, trial, seq = failed_item.spec.config, limits.trial, state.cluster.seq
    config = state.configs()[key]
    played_games = (state.totals.get(key) or Totals(key)).games
    program = compute_program_checksum(state, key, WINDOW_GAMES)
    is_due = limits.failed_generations >= FAILURES_BEFORE_TRIAL * FAILURE_FACTOR**limits.fresh_generations
    if is_due and config.selfplay.stock:
        # Before the first trained model, all games are new, so none are omitted until the fresh games have arrived.
        new_games = OmittedGames(limits.trained_seq or seq, seq, failed_item.work)
        return replace(
            limits,
            trial=OmissionTrial(new_games, TrialStep.OMIT_NEW, seq, program),
            fresh_games_until=played_games + config.training.games_between,
            fresh_generations=limits.fresh_generations + 1,
        )
    if trial is None or failed_item.seq <= trial.step_seq:
        return limits
    if trial.program != program:
        return replace(limits, trial=replace(trial, step_seq=seq, program=program))
    if limits.fresh_games_until > played_games:
        return limits
    next_step = _STEP_AFTER_FAILURE.get(trial.step)
    # If a stage after training fails, the trainer was able to read the older games.
    if next_step is None or has_trained:
        return replace(limits, trial=None)
    return replace(limits, trial=replace(trial, step=next_step, step_seq=seq))


def add_trained_model(state: State, limits: ProgramLimits, item: Work) -> ProgramLimits:
    """Record that an item has produced a model. A retry of an earlier item has read the suspected games."""
    trial, omission = limits.trial, find_trial_omission(state, item.spec.config)
    limits = replace(limits, trained_seq=item.seq, trial=None, fresh_games_until=0, fresh_generations=0)
    if trial is None or omission is None or item.seq <= trial.step_seq:
        return limits
    if trial.step is TrialStep.OMIT_ALL:
        return replace(limits, trial=replace(trial, step=TrialStep.RETRY_OLD, step_seq=state.cluster.seq))
    return replace(limits, omitted_games=(*limits.omitted_games, omission)[-MAX_OMISSIONS:])


def suspend_trial(txn: Txn, key: str) -> None:
    """Try the suspected games again, because an operator has removed the probable cause of the failures."""
    row = txn.timings.get(key)
    if row is not None and row.limits and row.limits.trial:
        trial = replace(row.limits.trial, program=None)
        txn.timings.change(key, limits=replace(row.limits, trial=trial))
