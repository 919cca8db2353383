"""Explains the scheduler's shares, priorities and node ranking."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import islice

from executors.engines import modes as engine_modes
from executors.jobs.templates import parse_config_key
from ringrift_cluster.diagnostics.node_ranking import rank_nodes_for_work_type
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
from ringrift_cluster.scheduler.curriculum import LearningProgress, estimate_learning_progress
from ringrift_cluster.scheduler.fair_share import (
    ConfigPriority,
    FairShareBalance,
    RunningJobUsage,
    ShareTracker,
    compute_config_priorities,
    compute_config_shares,
)
from ringrift_cluster.scheduler.gpu_sharing import build_max_jobs_per_gpu_function, compute_selfplay_job_targets_by_node
from ringrift_cluster.scheduler.selfplay_failures import find_selfplay_failures
from statemachine.accounting import speeds
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.schema.jobs import Actual, Job
from statemachine.state import State

#: Diversity is computed over up to `DIVERSITY_SAMPLE_JOBS` recent self-play jobs, found among the newest
#: `MAX_SCANNED_JOBS` jobs.
DIVERSITY_SAMPLE_JOBS = 1_000
MAX_SCANNED_JOBS = 5_000


def get_schedule(state: State, query: View) -> Schedule:
    """Get the scheduler's shares, priorities and measured speeds.

    The values are computed from the cluster state by the same functions that queue and schedule work.
    """
    jobs = [state.jobs[job] for names in state.index.live_jobs.values() for job in names]
    progress_by_config = {
        key: estimate_learning_progress(state, key) for key, config in state.configs().items() if config.enabled
    }
    priority_by_config = compute_config_priorities(state, progress_by_config)
    balance = FairShareBalance(
        state, RunningJobUsage([job for job in jobs if not job.replaced]), compute_config_shares(priority_by_config)
    )
    max_jobs = build_max_jobs_per_gpu_function(state)
    return Schedule(
        kinds=[
            KindShare(
                kind,
                "gpu" if on_gpu else "cpu",
                round(kinds.get_target_fraction(kind), 4),
                _compute_fraction_of_total_usage(used, kinds),
            )
            for on_gpu, kinds in balance.types.items()
            for kind, used in sorted(kinds.used.items())
        ],
        configs=_build_config_shares(state, balance, progress_by_config, priority_by_config),
        nodes=_compute_node_job_targets(state),
        jobs_per_gpu={
            name: min(max_jobs(name), state.limits.jobs_per_gpu)
            for name in sorted({gpu.name for peer in state.peers.values() for gpu in peer.facts.gpus})
        },
        speeds=[
            LearntSpeed(
                record.work_type,
                record.config,
                record.device,
                record.sharers,
                speeds.median_games_per_hour(record),
                len(record.games_per_hour),
            )
            for _, record in sorted(state.speeds.items())
        ],
        lately=_summarize_selfplay_diversity(state),
        disabled=[
            key
            for key, config in state.configs().items()
            if not config.enabled and key not in state.index.growth_parents
        ],
    )


def rank_nodes_for_work(state: State, query: OfWork) -> NodeRanking:
    """Rank the nodes in the order in which they would be assigned a work item.

    Nodes with free capacity come first. Each remaining node includes the reason why it cannot run the item.
    """
    return NodeRanking(rank_nodes_for_work_type(state, query.work_type, query.config))


def _build_config_shares(
    state: State,
    balance: FairShareBalance,
    progress_by_config: Mapping[str, LearningProgress],
    priority_by_config: Mapping[str, ConfigPriority],
) -> list[ConfigShare]:
    target_shares = compute_config_shares(priority_by_config)
    target_total = sum(target_shares.values())
    usage = Counter[str]()
    for (_, kind), configs in balance.configs.items():
        if kind == "selfplay":
            usage.update(configs.used)
    usage_total = sum(usage[key] for key in priority_by_config) or 1
    shares = []
    for key, priority in priority_by_config.items():
        progress = progress_by_config[key]
        failures = find_selfplay_failures(state, key)
        held_back = (
            failures.describe_throttling_and_last_error(state.now_ms)
            if failures
            else describe_if_target_elo_reached(state, key)
        )
        share = ConfigShare(
            config=key,
            wanted=round(target_shares[key] / target_total, 4),
            had=round(usage[key] / usage_total, 4),
            running=state.index.count_live_jobs("selfplay", key),
            weight=priority.weight,
            elo=round(priority.elo, 2),
            curriculum=round(priority.curriculum, 2),
            boost=priority.boost,
            starvation=round(priority.starvation, 2),
            elo_per_gpu_hour=round(progress.elo_per_gpu_hour, 2) if progress.gpu_hours else None,
            error=round(progress.error, 2) if progress.gpu_hours else None,
            held_back=held_back,
        )
        shares.append(share)
    return shares


def _compute_fraction_of_total_usage(value: float, claims: ShareTracker) -> float:
    """Return `value` as a fraction of the total usage."""
    return round(value / max(sum(claims.used.values()), 1.0), 4)


def _compute_node_job_targets(state: State) -> list[NodeTarget]:
    """Return each node's target and current job counts. The target is the maximum over all enabled configs."""
    targets: Counter[str] = Counter()
    for needs in {state.resource_needs(config.selfplay.stage) for config in state.configs().values() if config.enabled}:
        targets |= Counter(compute_selfplay_job_targets_by_node(state, needs))
    return [NodeTarget(peer, targets[peer], len(state.index.live_jobs.get(peer, ()))) for peer in sorted(state.peers)]


def _summarize_selfplay_diversity(state: State) -> Diversity:
    """Summarize the variety of settings in recent self-play jobs, weighted by the number of games."""
    latest = (job for job in islice(reversed(state.jobs.values()), MAX_SCANNED_JOBS) if job.actual is Actual.SUCCEEDED)
    jobs = list(
        islice((job for job in latest if job.work_type == "selfplay" and job.work in state.work), DIVERSITY_SAMPLE_JOBS)
    )
    played = [_get_job_params_and_game_count(state, job) for job in jobs]
    return Diversity(
        jobs=len(jobs),
        boards=_compute_game_fractions((params.get("board", "none"), games) for params, games in played),
        players=_compute_game_fractions((params.get("players", "none"), games) for params, games in played),
        engines=_compute_game_fractions((params.get("engine", "none"), games) for params, games in played),
        difficulty=_compute_game_fractions((params.get("simulations", "none"), games) for params, games in played),
        opponents=_compute_game_fractions((params.get("opponent", "itself"), games) for params, games in played),
    )


def _get_job_params_and_game_count(state: State, job: Job) -> tuple[dict[str, str], int]:
    """Return the parameters that a job used and the number of games that it played."""
    spec = state.work[job.work].spec
    template = state.template(spec.template)
    params = {**(template.defaults if template else {}), **spec.params, **parse_config_key(spec.config)}
    engine = engine_modes.resolve_effective_engine_name(template.argv if template else (), params)
    return {**params, **({"engine": engine} if engine else {})}, job.counts.get("games", 0)


def _compute_game_fractions(played: Iterable[tuple[str, int]]) -> dict[str, float]:
    """Return each name's fraction of all games, for the 20 most frequent names in descending order."""
    counts = Counter[str]()
    for name, games in played:
        counts[name] += games
    return {name: round(count / counts.total(), 4) for name, count in counts.most_common(20) if count}
