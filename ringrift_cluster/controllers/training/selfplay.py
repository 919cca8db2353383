"""Selfplay: keep a stock of selfplay queued for each config, and have the first model of a new config made.

All configs together have as many items as their settings say. Where GPUs play, or where jobs are sized by their time,
that is at least what the fleet runs at a time and one more for each config, so that no machine waits. The items are
divided by the shares of the configs.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping

from executors.jobs.templates import seed_of
from ringrift_cluster.controllers.training.validation import may_be_first
from ringrift_cluster.controllers.work_defaults import with_files
from ringrift_cluster.controllers.work_items import models_read, next_name, params_at, work_item
from ringrift_cluster.scheduler.node_cache import Nodes, nodes_of
from statemachine import queries
from statemachine.accounting import speeds
from statemachine.alarms.failing import failing_selfplay
from statemachine.commands import Command
from statemachine.commands.work import CancelWork
from statemachine.evaluation.elo import target_reached
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import LIVE_WORK, WorkStatus
from statemachine.settings.game_configs import GameConfig, Selfplay
from statemachine.state import State
from statemachine.types import Input, Needs
from statemachine.work import availability
from statemachine.work.window import learnt_from, window


def queue_selfplay(state: State) -> list[Command]:
    """Queue what is missing from the stock of each config, within the limit of pending items."""
    enabled = {key: config for key, config in state.configs().items() if config.enabled}
    champions = {key: champion for key in enabled if (champion := queries.champion(state, key))}
    nodes = nodes_of(state)
    nodes.refresh(state)
    stocks = _stocks(state, {key: config for key, config in enabled.items() if key in champions}, nodes)
    silent = _on_silent_nodes(state)
    commands: list[Command] = []
    for key, config in enabled.items():
        if key in champions:
            commands += _selfplay(state, key, config, champions[key], stocks.get(key, 0) + silent[key])
        elif not any(may_be_first(state, key, digest) for digest in queries.candidates(state, key)):
            commands += _initial(state, key, config)
    return commands


def _on_silent_nodes(state: State) -> Counter[str]:
    """By config, the selfplay jobs on nodes that have not been heard for long: others play in their place.

    One that is silent for a moment comes back with its jobs.
    """
    since = state.now_ms - 2 * state.timing.suspect_after_ms
    return Counter(
        state.jobs[name].config
        for peer, names in state.index.live_jobs.items()
        if (row := state.peers.get(peer)) is not None
        and row.status is not PeerStatus.ALIVE
        and row.heard_at_ms <= since
        for name in names
        if state.jobs[name].work_type == "selfplay"
    )


def _stocks(state: State, configs: Mapping[str, GameConfig], nodes: Nodes) -> dict[str, int]:
    """How many selfplay items of each config should be open; none of those whose games wait for a training."""
    rivals: dict[Needs, dict[str, GameConfig]] = {}
    for key, config in configs.items():
        if config.selfplay.stock:
            rivals.setdefault(state.needs_of(config.selfplay.stage), {})[key] = config
    stocks: dict[str, int] = {}
    sizes = _games_a_job(state)
    for needs, group in rivals.items():
        most = {
            key: _jobs_wanted(state, key, config.selfplay, sizes.get(key, config.selfplay.games_per_job))
            for key, config in group.items()
        }
        least = sum(config.selfplay.stock for config in group.values())
        if needs.gpus or any(config.selfplay.job_ms for config in group.values()):
            least = max(least, nodes.target_jobs(state, needs) + len(group))
        stocks |= divide(least, {key: nodes.share[key] for key in group}, most)
    return stocks


def divide(total: int, shares: Mapping[str, float], most: Mapping[str, float]) -> dict[str, int]:
    """Divide items among configs by share, one at least. What one has no use for goes to the others."""
    given: dict[str, int] = {}
    left: float = total
    rest = sum(shares.values())
    for key in sorted(shares, key=lambda key: most[key] / shares[key]):
        part = min(left * shares[key] / rest, most[key])
        given[key] = int(min(max(round(part), 1), most[key]))
        left -= part
        rest -= shares[key]
    return given


def _games_a_job(state: State) -> dict[str, float]:
    """The mean number of games that running selfplay jobs play, where it follows from the speed of their machines."""
    games: dict[str, list[int]] = {}
    for names in state.index.live_jobs.values():
        for job in map(state.jobs.__getitem__, names):
            if job.games:
                games.setdefault(job.config, []).append(job.games)
    return {key: sum(one) / len(one) for key, one in games.items()}


def _jobs_wanted(state: State, key: str, selfplay: Selfplay, games_a_job: float) -> float:
    """How many selfplay jobs may be open before a training has to use their games.

    One at a time if all fail, and none once the config has reached its target.
    """
    failing = failing_selfplay(state, key)
    if failing is not None:
        return int(state.now_ms >= failing.retry_at_ms)
    if target_reached(state, key):
        return 0
    if not selfplay.ahead_games:
        return math.inf
    totals = learnt_from(state, key)
    unused = totals.new_games if totals else 0
    if not window(state, key, 1, there=True):
        # Games whose files are all lost are never used, and would block selfplay for ever.
        unused = 0
    return max(math.ceil((selfplay.ahead_games - unused) / games_a_job), 0)


def _initial(state: State, key: str, config: GameConfig) -> list[Command]:
    name = next_name(state, f"initial-{key}")
    if name is None:
        return []
    # The seed of a rejected model would make the same one again.
    params = {"seed": str(seed_of(f"{name}-{len(state.index.models.get(key, ()))}"))}
    return [work_item(name, "initial", key, config.initial, params=params, unique=f"initial/{key}")]


def _selfplay(state: State, key: str, config: GameConfig, champion: str, wanted: int) -> list[Command]:
    selfplay = config.selfplay
    group = state.index.group("selfplay", key)
    lost = _lost(state, key, champion)
    pending = state.index.open_items("selfplay", key, WorkStatus.PENDING) - len(lost)
    # Of what people added, only what runs counts: the rest may wait for ever.
    running = sum(state.index.open_items("selfplay", key, status) for status in LIVE_WORK)
    stock = running + (group.made - len(lost) if group else 0)
    sized = selfplay.job_ms and state.cluster.feature_level >= speeds.LEVEL
    missing = min(wanted - stock, state.limits.pending_per_class - pending)
    totals = state.totals.get(key)
    params = params_at(selfplay.params_by_games, totals.games_behind if totals else 0)
    reason = "no node has its model, or its heuristic's weights, any more; others are in use now"
    cancelled: list[Command] = [CancelWork(work=name, reason=reason) for name in lost]
    return cancelled + [
        with_files(
            state,
            work_item(
                # The sequence number grows with every item, so a name is never used twice.
                f"selfplay-{key}-{state.cluster.seq + k + 1}",
                "selfplay",
                key,
                selfplay.stage,
                params=params | {"games": speeds.AUTO if sized else str(selfplay.games_per_job)},
                inputs=(Input(name="model", digest=champion),),
            ),
        )
        for k in range(max(missing, 0))
    ]


def _lost(state: State, key: str, champion: str) -> list[str]:
    """The pending items of this policy that wait for a former champion, or weights, that no node has.

    After a rollback from a lost champion such items would count as the stock for ever.
    """
    gone = models_read(state, key, availability.unserved) - {champion}
    group = state.index.group("selfplay", key)
    if not gone or group is None:
        return []
    names = (name for _, _, name in group.queue if name.startswith(group.stem))
    return [name for name in names if any(i.digest in gone for i in state.work[name].spec.inputs)]
