"""Decides when a config's network grows, to which size, and how the larger network is trained."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count, takewhile
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.config.network_sizes import count_weights, enlarge_network
from ringrift_cluster.controllers.evaluation.trend_verdicts import describe_finding
from ringrift_cluster.controllers.obstacles import are_promotions_manual
from ringrift_cluster.controllers.work_items import get_params_scheduled_at_game_count
from statemachine import queries
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.commands.growth import GrowthStep, NetworkSize, StartGrowth
from statemachine.commands.trends import TrendVerdict
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.models.networks import get_first_ancestor, list_growth_attempts
from statemachine.models.training_states import uses_training_state
from statemachine.models.trends import get_trend, get_trend_with_verdict
from statemachine.schema.branches import Branch
from statemachine.schema.figures import Totals
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.models import Model
from statemachine.settings.codec import MAX_KEY
from statemachine.settings.game_configs import GameConfig, Network, Training
from statemachine.state import State
from statemachine.work.window_size import count_window_games

#: A stall lasts for one in this many of all generations, because promotions become rarer as any network improves.
GENERATIONS_PER_STALLED_CANDIDATE = 4
#: The longest stall, in multiples of `stall_candidates`. The gate's false positives would interrupt a longer stall.
MAX_STALL_FACTOR = 4
#: From this generation on, only a plateau starts an attempt, because a healthy run too has most candidates rejected.
MATURE_GENERATION = 100
#: The delay before the next attempt doubles with each unsuccessful attempt, up to this many times.
MAX_BACKOFF_DOUBLINGS = 4
#: A network with more weights than this per position in the training window would mostly memorize the window.
MAX_WEIGHTS_PER_POSITION = 2
#: The first training job of an attempt samples each position this many times as often as the parent's training does.
CATCH_UP_FACTOR = 2
#: The longest name of a config that leaves room for the names of its attempts, such as NAME.grow12.
MAX_GROWING_NAME = MAX_KEY - len(".grow99")
#: The outcomes of a gating match that show that its candidate was not clearly stronger.
_UNSUCCESSFUL = frozenset({GauntletStatus.REJECTED, GauntletStatus.INCONCLUSIVE})


class GrowthDecision(NamedTuple):
    """The attempt to start now, or the reason why none starts."""

    start: StartGrowth | None = None
    reason: str = ""


def explain_growth_hold(state: State, key: str) -> str:
    """Explain why a config makes no progress with a larger network at the moment, or return an empty string."""
    if key in state.paused_configs or not state.configs()[key].enabled:
        return f"{key} is paused"
    if has_trained_last_generation(state, key):
        return "the generations limit is reached"
    if are_promotions_manual(state):
        return "promotions are manual, and a larger network would replace the champion"
    return describe_if_target_elo_reached(state, key)


def find_network_size(state: State, key: str) -> NetworkSize | None:
    """Return the size of the champion's network, or None if the config's `initial` stage declares no valid size.

    The size of an imported model is unknown, so it is taken from the config's settings.
    """
    params = state.configs()[key].initial.params
    if champion := queries.champion_digest(state, key):
        derivation = state.derivations.get(get_first_ancestor(state, champion).digest)
        if derivation is not None and "channels" in derivation.params:
            params = derivation.params
    try:
        return msgspec.convert({name: params.get(name) for name in ("channels", "blocks")}, NetworkSize, strict=False)
    except msgspec.ValidationError:
        return None


def decide_growth(state: State, key: str, config: GameConfig, network: Network) -> GrowthDecision:
    """Decide whether a config without a running attempt starts to train a larger network."""
    if reason := _explain_unsupported_config(state, key, config) or explain_growth_hold(state, key):
        return GrowthDecision(reason=reason)
    champion = state.models.get(queries.champion_digest(state, key))
    if champion is None:
        return GrowthDecision(reason="waiting for the first model")
    size = find_network_size(state, key)
    if size is None:
        return GrowthDecision(reason="the initial stage needs the parameters channels and blocks")
    larger_size = enlarge_network(size, network)
    if larger_size == size:
        return GrowthDecision(reason="the network has reached max_channels and max_blocks")
    totals = state.totals[key]
    reason = (
        _explain_missing_stall(state, champion, network, totals)
        or _explain_backoff(state, key, network, totals)
        or _explain_small_window(state, key, config, totals, larger_size)
    )
    if reason:
        return GrowthDecision(reason=reason)
    name = _choose_attempt_name(state, key)
    if len(name) > MAX_KEY:
        return GrowthDecision(reason=f"the branch name {name} is longer than {MAX_KEY} characters")
    # A budget of 0 would mean no limit.
    budget_ms = max(_get_machine_ms(totals) * network.attempt_percent // 100, 1)
    return GrowthDecision(StartGrowth(name, key, champion.digest, GrowthStep(size, larger_size), budget_ms))


def _explain_unsupported_config(state: State, key: str, config: GameConfig) -> str:
    if len(key) > MAX_GROWING_NAME:
        return f"growth needs a config name of at most {MAX_GROWING_NAME} characters"
    if config.gate.promote == "always":
        return "promotions cannot stall, because gate.promote is `always`"
    if uses_training_state(state, key):
        return "growth does not support a training program that keeps a state"
    return ""


def _get_machine_ms(totals: Totals) -> int:
    return totals.spent.machine_ms if totals.spent else 0


def _iter_models_created_after(state: State, key: str, since_ms: int) -> Iterator[Model]:
    newest_first = (state.models[digest] for _, digest in reversed(state.index.models.get(key, ())))
    return takewhile(lambda model: model.created_at_ms > since_ms, newest_first)


def _count_unsuccessful_candidates(state: State, champion: Model) -> int:
    """Count the models that have played a full gating match against the champion in its current period."""
    candidate_count = 0
    for model in _iter_models_created_after(state, champion.config, champion.promoted_at_ms):
        tests = (state.gauntlets[name] for name in state.index.tests.get(model.digest, ()))
        candidate_count += any(
            test.status in _UNSUCCESSFUL and test.spec.opponent.startswith(champion.digest) for test in tests
        )
    return candidate_count


def _explain_missing_stall(state: State, champion: Model, network: Network, totals: Totals) -> str:
    """The trend decides if it can. It needs many generations to show a plateau, so a young run relies on its gate."""
    if trend := get_trend_with_verdict(state, champion.config, TrendVerdict.IMPROVING):
        return f"the network still improves: {describe_finding(trend.finding)}"
    plateau = get_trend_with_verdict(state, champion.config, TrendVerdict.PLATEAU)
    if plateau is not None and plateau.generation - plateau.finding.since_generation >= network.stall_candidates:
        return ""
    if (trend := get_trend(state, champion.config)) and trend.generation >= MATURE_GENERATION:
        return "starts when the strength trend shows a plateau"
    scaled_count = totals.generations // GENERATIONS_PER_STALLED_CANDIDATE
    required_count = min(max(scaled_count, network.stall_candidates), MAX_STALL_FACTOR * network.stall_candidates)
    candidate_count = _count_unsuccessful_candidates(state, champion)
    if candidate_count >= required_count:
        return ""
    return f"starts after {format_count(required_count, 'candidate')} without a promotion; {candidate_count} so far"


def _explain_backoff(state: State, key: str, network: Network, totals: Totals) -> str:
    """Describe the delay after attempts that lost, failed, or were cancelled or rolled back."""
    newest_first = reversed(list_growth_attempts(state, key))
    unsuccessful = list(takewhile(lambda attempt: attempt.taken_over is None, newest_first))
    if not unsuccessful:
        return ""
    latest, factor = unsuccessful[0], 1 << min(len(unsuccessful), MAX_BACKOFF_DOUBLINGS)
    new_models = sum(1 for _ in _iter_models_created_after(state, key, latest.finished_at_ms))
    if (missing_models := factor * network.stall_candidates - new_models) > 0:
        return f"waits after {latest.branch}; generations left: {missing_models}"
    attempt_ms = _get_machine_ms(state.totals[latest.branch]) - latest.start.machine_ms
    if _get_machine_ms(totals) - latest.start.machine_ms < factor * attempt_ms:
        return f"waits until {key} has used {factor} times the machine time of {latest.branch}"
    return ""


def _count_games_in_window(state: State, key: str, config: GameConfig, totals: Totals) -> int:
    return min(count_window_games(state, key, config, totals), totals.games)


def _explain_small_window(state: State, key: str, config: GameConfig, totals: Totals, size: NetworkSize) -> str:
    if not totals.positions or not totals.played_game_count:
        return ""  # The program does not report its positions.
    positions = _count_games_in_window(state, key, config, totals) * totals.positions // totals.played_game_count
    required_positions = count_weights(size) // MAX_WEIGHTS_PER_POSITION
    if positions >= required_positions:
        return ""
    return f"waits for a training window of {required_positions:,} positions; it has {positions:,}"


def _choose_attempt_name(state: State, key: str) -> str:
    groups = {branch.spec.group for branch in state.index.branches.get(key, {}).values()}
    names = (f"{key}.grow{number}" for number in count(1) if f"grow{number}" not in groups)
    return next(name for name in names if name not in state.totals and f"config/{name}" not in state.settings)


def build_catch_up_config(state: State, attempt: Branch, config: GameConfig) -> GameConfig:
    """Return an attempt's settings, with the steps, learning rate and time limit of its next training job.

    The parent's jobs take steps only for their new games, but every job of an attempt covers the whole window. The
    first job starts from random weights, so it is longer and has the highest learning rate of the parent's schedule.
    """
    training, parent_totals = config.training, state.totals[attempt.spec.parent]
    is_first_job = not state.totals[attempt.branch].generations
    window_games = _count_games_in_window(state, attempt.branch, config, parent_totals)
    sampled_games = window_games * (CATCH_UP_FACTOR if is_first_job else 1)
    params = training.stage.params | get_params_scheduled_at_game_count(training.params_by_games, parent_totals.games)
    if training.steps_per_thousand_games and not _is_scheduled(training, "steps", parent_totals.games):
        params["steps"] = str(max(sampled_games * training.steps_per_thousand_games // 1_000, 1))
    else:
        template = state.template(training.stage.template)
        steps = params.get("steps") or (template.defaults.get("steps", "") if template else "")
        if steps.isdecimal():
            params["steps"] = str(max(int(steps) * sampled_games // training.games_between, 1))
    rates = [
        entry["learning_rate"] for entry in (params, *training.params_by_games.values()) if "learning_rate" in entry
    ]
    if is_first_job and rates:
        params["learning_rate"] = max(rates, key=_parse_rate)
    # The attempt's budget limits this job, which takes many times as long as a job of the parent.
    timeout_ms = (training.stage.timeout_ms or state.timing.job_timeout_ms("training")) + attempt.spec.machine_ms
    stage = replace(training.stage, params=params, timeout_ms=timeout_ms)
    return replace(config, training=replace(training, stage=stage, steps_per_thousand_games=0, params_by_games={}))


def _is_scheduled(training: Training, name: str, games: int) -> bool:
    return name in get_params_scheduled_at_game_count(training.params_by_games, games)


def _parse_rate(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return 0.0  # The training program reports the invalid value if it is chosen.
