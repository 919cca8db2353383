"""Why nothing of a stage of the loop is queued."""

from __future__ import annotations

from ringrift_cluster.controllers.experiments.branches import misfit
from ringrift_cluster.controllers.training.promotion import open_tests, untested_candidates
from ringrift_cluster.controllers.training.validation import may_be_first
from ringrift_cluster.controllers.work_items import again_at_ms, numbered
from ringrift_cluster.diagnostics import bad_games
from statemachine import queries
from statemachine.alarms.failing import failing_selfplay
from statemachine.evaluation.elo import target_reached
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.work import WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import games_of
from statemachine.work.window import learnt_from


def idle_stage(state: State, key: str, config: GameConfig, name: str) -> str:
    """Why nothing of a stage is queued."""
    if state.cluster.paused:
        return f"the cluster is paused: {state.cluster.pause_reason or 'by an operator'}"
    if not config.enabled:
        branch, game = state.branches.get(key), state.index.game_of(key)
        return (misfit(state, branch) if branch is not None else "") or f"config/{game} is not enabled"
    if name == "initial":
        if any(may_be_first(state, key, digest) for digest in queries.candidates(state, key)):
            return f"made; it plays {' and '.join(config.gate.baselines[:1]) or 'nobody'} before it is used"
        return _made_again(state, key, name) or "the leader queues it in a moment"
    if name == "evaluation":
        return _idle_evaluation(state, key)
    totals = learnt_from(state, key)
    new = totals.new_games if totals else 0
    if name == "selfplay":
        if not queries.champion(state, key):
            return "waits for the first model"
        if (failing := failing_selfplay(state, key)) is not None:
            return failing.sentence(state.now_ms)
        if enough := target_reached(state, key):
            return enough
        if config.selfplay.ahead_games and new >= config.selfplay.ahead_games:
            if failed := bad_games.failed_training(state, key):
                hint = bad_games.advice(state, failed) or f"see `ringrift-node work show {failed.work}`"
                return f"{new} games wait for a training, but {failed.work} failed: {hint}"
            game = state.index.game_of(key)
            more = f"`ringrift-node settings change config/{game} selfplay.ahead_games=N` has more played"
            ahead = config.selfplay.ahead_games
            return f"{new} games wait for a training, and no more than {ahead} are played ahead; {more}"
        return "the leader queues some in a moment" if config.selfplay.stock else "its stock is 0"
    if training := state.index.unique.get(f"training/{key}", ""):
        return f"done for {training}"
    if new < config.training.games_between:
        return f"waits for {config.training.games_between - new} more games"
    if not queries.champion(state, key) and key not in state.index.models:
        return "waits for the first model"
    if (waiting := len(untested_candidates(state, key))) >= config.training.max_candidates:
        return f"waits for the verdict on {waiting} candidates"
    return _made_again(state, key, name) or "the leader queues it in a moment"


def _idle_evaluation(state: State, key: str) -> str:
    running = open_tests(state, key, GauntletStatus.RUNNING)
    if running:
        return f"{running[0].spec.gauntlet} has {games_of(running[0].tally)} games, more in a moment"
    return "its candidates wait" if queries.candidates(state, key) else "waits for a candidate"


def _made_again(state: State, key: str, name: str) -> str:
    """Why the last item of a stage failed; it is made again after a while."""
    totals = state.totals.get(key)
    stem = f"initial-{key}" if name == "initial" else f"training-{key}-g{(totals.generations if totals else 0) + 1}"
    end = "" if name in ("initial", "training") else f"-{name}"
    rows, _ = numbered(state, stem, end=end)
    last = rows[-1] if rows else None
    if last is None or last.status is WorkStatus.COMPLETED or not again_at_ms(state, last):
        return ""
    failed = bad_games.failed_training(state, key) if last.status is WorkStatus.FAILED else None
    hint = bad_games.advice(state, last) if failed is last else ""
    return f"{last.work} is {last.status} and is made again after a while: {hint and hint + ': '}{last.reason[:300]}"
