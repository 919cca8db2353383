"""What the cluster plays next, and why."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import islice

from fastapi import APIRouter

from executors.engines import modes as engine_modes
from executors.jobs.templates import board_of
from ringrift_cluster.api.dependencies import READ, CurrentState, Query
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.diagnostics.node_ranking import ranked_nodes
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.schedule import (
    ConfigShare,
    Diversity,
    KindShare,
    LearntSpeed,
    NodeRanking,
    NodeTarget,
    OfWork,
    Schedule,
)
from ringrift_cluster.scheduler.curriculum import LearningProgress, progress
from ringrift_cluster.scheduler.fair_share import Balance, Claims, Priority, Running, parts, priorities
from ringrift_cluster.scheduler.gpu_sharing import most_jobs, target_jobs
from ringrift_cluster.scheduler.node_cache import nodes_of
from statemachine.accounting import speeds
from statemachine.alarms.failing import failing_selfplay
from statemachine.evaluation.elo import target_reached
from statemachine.schema.jobs import Actual, Job
from statemachine.state import State

#: the latest selfplay jobs that diversity is counted over, and the jobs among which they are searched
LATEST = 1_000
SCANNED = 5_000

router = APIRouter(tags=["schedule"], route_class=ApiRoute)


@router.get("/schedule", dependencies=[READ])
def schedule(state: CurrentState, query: Query[View]) -> Schedule:
    """Shares, priorities, speeds.

    Computed from the log by the same functions that decide what is queued and placed.
    """
    return schedule_of(state)


@router.get("/schedule/nodes", dependencies=[READ])
def ranking(state: CurrentState, query: Query[OfWork]) -> NodeRanking:
    """The nodes in the order in which they would get an item.

    Those that have room come first, the others say why they have none.
    """
    return NodeRanking(ranked_nodes(state, query.work_type, query.config))


def schedule_of(state: State) -> Schedule:
    """The whole answer."""
    jobs = [state.jobs[job] for names in state.index.live_jobs.values() for job in names]
    known = {key: progress(state, key) for key, config in state.configs().items() if config.enabled}
    terms = priorities(state, known)
    nodes = nodes_of(state)
    nodes.refresh(state)
    balance = Balance(state, Running(jobs), parts(terms))
    most = most_jobs(state)
    return Schedule(
        kinds=[
            KindShare(kind, "gpu" if on_gpu else "cpu", round(kinds.wanted(kind), 4), _part(used, kinds))
            for on_gpu, kinds in balance.types.items()
            for kind, used in sorted(kinds.used.items())
        ],
        configs=_configs(state, balance, known, terms, nodes.time),
        nodes=_nodes(state),
        jobs_per_gpu={
            name: min(most(name), state.limits.jobs_per_gpu)
            for name in sorted({gpu.name for peer in state.peers.values() for gpu in peer.facts.gpus})
        },
        speeds=[
            LearntSpeed(r.work_type, r.config, r.device, r.sharers, speeds.median(r), len(r.games_per_hour))
            for _, r in sorted(state.speeds.items())
        ],
        lately=_diversity(state),
        disabled=[key for key, config in state.configs().items() if not config.enabled],
    )


def _configs(
    state: State,
    balance: Balance,
    known: Mapping[str, LearningProgress],
    terms: Mapping[str, Priority],
    time: Callable[[str], float],
) -> list[ConfigShare]:
    wanted = parts(terms)
    whole = sum(wanted.values())
    had = Counter[str]()
    for (_, kind), configs in balance.configs.items():
        if kind == "selfplay":
            had.update({key: used / time(key) for key, used in configs.used.items()})
    total = sum(had[key] for key in terms) or 1
    return [
        ConfigShare(
            config=key,
            wanted=round(wanted[key] / whole, 4),
            had=round(had[key] / total, 4),
            running=state.index.live("selfplay", key),
            weight=one.weight,
            elo=round(one.elo, 2),
            curriculum=round(one.curriculum, 2),
            boost=one.boost,
            starvation=round(one.starvation, 2),
            elo_per_gpu_hour=round(known[key].elo_per_gpu_hour, 2) if known[key].gpu_hours else None,
            error=round(known[key].error, 2) if known[key].gpu_hours else None,
            held_back=failing.sentence(state.now_ms)
            if (failing := failing_selfplay(state, key))
            else target_reached(state, key),
        )
        for key, one in terms.items()
    ]


def _part(value: float, claims: Claims) -> float:
    """Of all that was used, as a part of 1."""
    return round(value / max(sum(claims.used.values()), 1.0), 4)


def _nodes(state: State) -> list[NodeTarget]:
    """Where configs need different things, the most that one of them allows."""
    targets: Counter[str] = Counter()
    for needs in {state.needs_of(config.selfplay.stage) for config in state.configs().values() if config.enabled}:
        targets |= Counter(target_jobs(state, needs))
    return [NodeTarget(peer, targets[peer], len(state.index.live_jobs.get(peer, ()))) for peer in sorted(state.peers)]


def _diversity(state: State) -> Diversity:
    """By the games that the latest selfplay jobs played."""
    latest = (job for job in islice(reversed(state.jobs.values()), SCANNED) if job.actual is Actual.SUCCEEDED)
    jobs = list(islice((job for job in latest if job.work_type == "selfplay" and job.work in state.work), LATEST))
    found = [_played(state, job) for job in jobs]
    return Diversity(
        jobs=len(jobs),
        boards=_shares((one.get("board", "none"), games) for one, games in found),
        players=_shares((one.get("players", "none"), games) for one, games in found),
        engines=_shares((one.get("engine", "none"), games) for one, games in found),
        difficulty=_shares((one.get("simulations", "none"), games) for one, games in found),
        opponents=_shares((one.get("opponent", "itself"), games) for one, games in found),
    )


def _played(state: State, job: Job) -> tuple[dict[str, str], int]:
    """With which parameters a job played, and how many games."""
    spec = state.work[job.work].spec
    template = state.template(spec.template)
    params = {**(template.defaults if template else {}), **spec.params, **board_of(spec.config)}
    engine = engine_modes.played(template.argv if template else (), params)
    return {**params, **({"engine": engine} if engine else {})}, job.counts.get("games", 0)


def _shares(played: Iterable[tuple[str, int]]) -> dict[str, float]:
    """The part of each name in all games, the most frequent first."""
    counts = Counter[str]()
    for name, games in played:
        counts[name] += games
    return {name: round(count / counts.total(), 4) for name, count in counts.most_common(20) if count}
