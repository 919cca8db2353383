"""The line of training: the model and the state from which a config's next training job starts.

A line is a list of steps, newest first. Its head is the newest step from which training can continue (`find_head`).
Only these events change a config's line:

    a training job of the pipeline completes   its state and its model become steps, if the job started from the head
    the first champion is promoted             a line starts with that model
    a branch starts or restarts                the branch's line starts with the models that the branch inherits
    an imported model or a branch is promoted  a new line starts with that model, and the previous line is kept
    one of those promotions is rolled back     the previous line becomes the current line again
    a model of the line collapses              a trainer without state returns to a sound model; see `collapses`
    an operator rolls back a declining run     a trainer without state returns to the restored champion
    files are recovered after a restore        the pipeline's models and states regain their places

A trainer with state ignores all other verdicts, because for some engines the state is the network itself. A trainer
without state follows the champion: its head skips the models that proved weaker, and its line loses the descendants of
a champion that an operator or the regression check has replaced. If the config's stages are independent, only a
collapse or an operator takes such a trainer back, and its head avoids models that may be unable to play.

The result of any other item is registered and leaves the line alone, whatever its ID is.

This module only reads lines. `line_results`, `line_changes` and `line_recovery` apply the events.
"""

from __future__ import annotations

from itertools import takewhile

from statemachine.earlier_levels import training_lines as earlier_lines
from statemachine.feature_levels import SHARED_STATE_LINES, TRAINING_LINES
from statemachine.models.baseline_checks import find_failed_validation_item
from statemachine.models.gate_role import has_played_gating_games
from statemachine.models.line_storage import get_stored_lines
from statemachine.models.rejections import was_skipped
from statemachine.origins import is_pipeline_test
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.training_lines import Line, LineStep
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.tallies import sum_tallies, wins_draws_losses
from statemachine.types import Evidence, ReasonCode, Tally
from statemachine.work.availability import is_artifact_unavailable

#: The reason for rejecting a candidate that could otherwise bring back a line that its config has left.
OFF_LINE = Evidence(
    kind="line", note="not tested, because training has changed to a model from which this model does not descend"
)


def get_training_lines(state: State, key: str) -> tuple[Line, ...]:
    """Return a config's current line, followed by the lines that it has replaced."""
    if not state.cluster.supports(TRAINING_LINES):
        return earlier_lines.infer_training_lines(state, key)
    return get_stored_lines(state, key)


def find_head(state: State, key: str) -> LineStep | None:
    """Return the model and the state from which a config's next training job starts, or None if it has no model.

    A state counts while any node has a copy, even an unreachable node. Training then waits for that node.
    """
    step = find_newest_step_with_state(state, key) if state.keeps_training_state(key) else None
    if step is not None and _has_copy(state, step.model):
        return step
    model = _choose_model_not_weaker_than_champion(state, key)
    return LineStep(model, step.state if step is not None else "") if model else None


def find_newest_step_with_state(state: State, key: str) -> LineStep | None:
    """Return the newest step whose state has a copy."""
    return next((step for step in list_steps_with_state(state, key) if _has_copy(state, step.state)), None)


def list_steps_with_state(state: State, key: str) -> list[LineStep]:
    """Return the registered states of a config's current line, newest first, with their models.

    A champion without state, such as an imported model, hides the states before it. They belong to other weights.
    """
    champion = state.index.champions.get(key)
    steps: dict[str, LineStep] = {}
    for step in next(iter(get_training_lines(state, key)), ()):
        if step.state in state.artifacts:
            steps.setdefault(step.state, step)
        elif not step.state and step.model == champion:
            break
    return list(steps.values())


def _has_copy(state: State, digest: str) -> bool:
    return digest in state.artifacts and bool(state.artifacts[digest].holders)


def _choose_model_not_weaker_than_champion(state: State, key: str) -> str:
    """Return the newest available model of the line that has not proved weaker than the champion.

    Gains that are too small for a promotion therefore accumulate, while regressions are discarded. If every available
    model is weaker, return the newest of them.
    """
    champion = state.models.get(state.index.champions.get(key, ""))
    newest_model = ""
    doubtful_models = _collect_models_that_may_not_play(state, key)
    for step in next(iter(get_training_lines(state, key)), ()):
        if step.model not in state.artifacts or is_artifact_unavailable(state, step.model):
            continue
        if step.model in doubtful_models:
            newest_model = newest_model or step.model
            continue
        model = state.models.get(step.model)
        if model is None or champion is None or model is champion or not _is_weaker(state, key, model, champion):
            return step.model
        newest_model = newest_model or step.model
    return newest_model


def _collect_models_that_may_not_play(state: State, key: str) -> set[str]:
    """Return the models after the newest one that has played, if a gating match of one of them has failed to run.

    Without a baseline check, a broken model looks like a broken evaluation program, so nothing is discarded.
    """
    config = state.config(key)
    if config is None or not config.training.is_independent or config.gate.baselines:
        return set()
    newer_models = list_models_after(state, key, state.index.champions.get(key, ""))
    models = list(takewhile(lambda model: not has_played_gating_games(state, model.digest), newer_models))
    return {model.digest for model in models} if any(model.failed_tests for model in models) else set()


def _is_weaker(state: State, key: str, model: Model, champion: Model) -> bool:
    if is_independent(state, key):
        # The line can have such a model from the time before the config's stages became independent.
        tests = (state.gauntlets[name] for name in state.index.tests.get(model.digest, ()))
        has_clearly_lost = any(test.reason_code is ReasonCode.CLEAR_LOSS and is_pipeline_test(test) for test in tests)
        return has_clearly_lost or (model.evidence is not None and model.evidence.kind == "validation")
    if model.status is ModelStatus.FORMER and model.seq > champion.seq:
        return True  # The model was rolled back.
    if model.evidence is not None and model.evidence.kind == "validation":
        return True
    won, drawn, lost = wins_draws_losses(_sum_gating_games(state, key, model, champion))
    if won or drawn or lost:
        return won < lost
    # A model that lost to an earlier champion is assumed to be weaker, and one that failed validation may be invalid.
    has_lost = model.status is ModelStatus.REJECTED and model.evidence != OFF_LINE and not was_skipped(model)
    return has_lost or find_failed_validation_item(state, key, model.digest) is not None


def is_independent(state: State, key: str) -> bool:
    config = state.config(key)
    return config is not None and config.training.is_independent


def _sum_gating_games(state: State, key: str, model: Model, champion: Model) -> tuple[Tally, ...]:
    """Return the games that can decide a promotion. Any `submit` token can report other games."""
    config = state.config(key)
    if config is None:
        return ()
    tally: tuple[Tally, ...] = ()
    for name in state.index.tests.get(model.digest, ()):
        test = state.gauntlets[name]
        is_full_length = test.spec.cap_games >= min(config.gate.floor_games, config.gate.cap_games)
        if is_full_length and test.spec.opponent == f"{champion.digest}@{config.gate.harness}":
            tally = sum_tallies(tally, test.tally, 1)
    return tally


def starts_from_head(state: State, training: Work) -> bool:
    """Return whether the result of a training item would continue its config's line."""
    key, input_state = training.spec.config, get_input_state(training)
    steps = list_steps_with_state(state, key)
    if input_state or (steps and state.keeps_training_state(key)):
        # A running job may have the last copy of its state. It is then ahead of the state to which the head fell back.
        usable_states = (step.state for step in steps if step.state == input_state or _has_copy(state, step.state))
        return next(usable_states, None) == input_state and not belongs_to_replaced_line(state, training)
    # Without state, the head changes with every game of a gating match, so any step of the line will do.
    line = next(iter(get_training_lines(state, key)), ())
    return has_model(line, training.spec.model) and line[0].seq < training.seq


def belongs_to_replaced_line(state: State, training: Work) -> bool:
    """Return whether a training item is older than its config's line, and trains a model of another line.

    The item's state does not show this, because a branch whose only job was stopped has the state of its parent.
    """
    row = state.training_lines.get(training.spec.config)
    if row is None or not state.cluster.supports(SHARED_STATE_LINES):
        return False
    return training.seq < row.changed_seq and not has_model(row.lines[0], training.spec.model)


def get_input_state(training: Work) -> str:
    return next((file.digest for file in training.spec.inputs if file.name == "state"), "")


def has_model(line: Line, digest: str) -> bool:
    return any(step.model == digest for step in line)


def list_models_after(state: State, key: str, champion_digest: str) -> list[Model]:
    """Return the models of a config's current line that are newer than a champion, newest first."""
    champion = state.models.get(champion_digest)
    digests = dict.fromkeys(step.model for step in next(iter(get_stored_lines(state, key)), ()))
    models = (state.models[digest] for digest in digests if digest in state.models)
    return [model for model in models if champion is not None and model.seq > champion.seq]
