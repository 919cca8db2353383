"""Names what limits a config's throughput, how its machine time divides, and what would help."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping

from executors.text.plurals import format_count
from ringrift_cluster.config.settings_profiles import runs_builtin_program
from ringrift_cluster.controllers.config_advice import is_set_by_branch
from ringrift_cluster.controllers.health.late_jobs import LateJob, iter_late_jobs
from ringrift_cluster.controllers.health.replacement import describe_lateness
from ringrift_cluster.controllers.sizing.fleet import (
    SelfplayFleet,
    compute_mean_games_per_job,
    measure_selfplay_fleets,
)
from ringrift_cluster.controllers.sizing.shares import compute_usable_shares
from ringrift_cluster.controllers.training.failed_generations import find_training_failure
from ringrift_cluster.controllers.training.selfplay_limits import fills_cluster
from ringrift_cluster.controllers.training.train import find_unfinished_training_item
from ringrift_cluster.diagnostics.lost_time import describe_obstacle_to_more_machines
from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from ringrift_cluster.diagnostics.silent_jobs import iter_silent_jobs
from ringrift_cluster.diagnostics.size_limits import STEPS_PATH, WINDOW_PATH, describe_size_limits
from ringrift_cluster.diagnostics.training_advice import (
    advise_on_automatic_depth,
    advise_on_more_gpus,
    advise_on_more_machines,
    advise_on_search_factor,
    advise_on_slow_search,
    advise_on_slow_uplink,
)
from ringrift_cluster.diagnostics.unreachable_jobs import advise_on_enabling_replacement
from ringrift_cluster.protocol.overview import Bottleneck, BottleneckKind, MachineTimeShares
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.surplus import get_usable_job_count
from statemachine import queries
from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.accounting.program_limits import STEPS, WINDOW_GAMES, find_size_limit
from statemachine.conditions import Condition, join_clauses
from statemachine.evaluation.elo import describe_if_target_elo_reached
from statemachine.schema.figures import Totals
from statemachine.schema.jobs import Desired
from statemachine.schema.timings import PipelineTimings
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.automatic_sizes import list_sizes_of_paths
from statemachine.settings.game_configs import GameConfig, SizeName
from statemachine.state import State
from statemachine.types import MAX_COUNT, Needs
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.training_nodes import find_previous_node
from statemachine.work.window import totals_with_shared_games
from statemachine.work.window_size import count_window_games

#: Machines count as idle from one in this many slots. Single slots are often free between two jobs.
SLOTS_PER_IDLE_SLOT = 4
#: Start-up is the limit from this percentage of the machine time. A young config spends a fifth on it.
MAX_STARTUP_PERCENT = 40
#: A training item that has been pending for longer is the limit.
MAX_TRAINING_WAIT_MS = 120_000


class BottleneckFinder:
    """Finds the bottlenecks of the configs in one state, and examines the nodes only once."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._pipelines = PipelineInspector(state)
        self._nodes = get_node_cache(state)
        self._nodes.refresh(state)
        enabled_configs = {key: config for key, config in state.configs().items() if config.enabled}
        self._fleets = measure_selfplay_fleets(state, self._nodes)
        self._shares = compute_usable_shares(state, enabled_configs, self._fleets)
        self._games_per_job = compute_mean_games_per_job(state, self._nodes)
        self._late_jobs = {late_job.job.config: late_job for late_job in iter_late_jobs(state)}
        replaced_jobs = map(state.jobs.__getitem__, sorted(state.index.replaced_jobs))
        self._racing_jobs = {job.config: job for job in replaced_jobs if job.late and job.desired is Desired.RUN}
        self._loss = describe_obstacle_to_more_machines(get_fleet_time(state))
        self._silent_configs = {job.config for job in iter_silent_jobs(state)}
        self._idle_slots: dict[Needs, int] = {}

    def find_bottleneck(self, key: str, config: GameConfig) -> Bottleneck | None:
        state = self._state
        is_finished = has_trained_last_generation(state, key) or describe_if_target_elo_reached(state, key)
        is_playing = config.enabled and config.selfplay.stock and queries.champion_digest(state, key)
        needs = state.resource_needs(config.selfplay.stage)
        slots = self._nodes.count_selfplay_job_capacity(state, needs) if is_playing and not is_finished else 0
        if not slots or key not in self._shares:
            return None
        own_slots = slots * self._shares[key]
        is_held_back = not state.index.count_open_items("selfplay", key, WorkStatus.PENDING)
        idle_slots = self._count_idle_slots(needs) if is_held_back else 0
        idle_text = f"{idle_slots} of {format_count(slots, 'slot')} idle"
        if SLOTS_PER_IDLE_SLOT * idle_slots < slots:
            # Whether slots are idle changes from moment to moment, but the number of jobs that fit does not.
            max_jobs = _count_jobs_allowed_by_sizes(state, key, config, self._games_per_job)
            idle_text = (
                f"room for {format_count(max_jobs, 'job')} on {slots} slots" if max_jobs < own_slots - 0.5 else ""
            )
        machine_time = _divide_machine_time(state.timings.get(key))
        stage, obstacle = self._pipelines.find_origin_of_wait(key)
        if stage == "selfplay" and obstacle.is_fault:
            return None  # The config's activity shows this obstacle, for which there is no kind of bottleneck.
        limit = _describe_waiting_training(state, obstacle) if stage != "selfplay" else None
        if limit is None and (failure := find_training_failure(state, key, config)):
            limit = _describe_waiting_training(state, failure)
        if limit is None and key in self._late_jobs:
            limit = _describe_late_job(state, self._late_jobs[key])
        if limit is None and (job := self._racing_jobs.get(key)):
            summary = f"its late {job.work_type} job on {job.peer}"
            limit = Condition(
                BottleneckKind.TRAINING, summary, "the job gets a replacement, and the first result counts"
            )
        if limit is None and key in self._silent_configs:
            return None  # The measures below have only finished jobs, and an alert names the job that may hang.
        if not config.training.is_independent:
            limit = limit or _describe_lockstep(state, key, config, idle_text, machine_time)
        else:
            limit = limit or _describe_small_window(state, key, config)
            limit = limit or _describe_fixed_sizes(state, key, config, idle_text)
            fleet = self._fleets.get(key)
            limit = limit or _describe_training(state, key, config, idle_text, own_slots, fleet, self._loss)
            limit = limit or _describe_startup(state, key, config, machine_time)
        if limit is None and machine_time is not None:
            advice = self._loss or advise_on_more_machines(state, key, self._fleets.get(key))
            limit = Condition(BottleneckKind.SELFPLAY, "self-play", advice or "more machines would play more games")
        if limit is None:
            return None
        kind, search_advice = BottleneckKind(limit.code), advise_on_slow_search(state, key, config)
        # The remedy for self-play is to add machines, which would be wasted on a slow search.
        remedy = "" if search_advice and kind is BottleneckKind.SELFPLAY else limit.remedy
        advice = join_clauses(remedy, search_advice, advise_on_slow_uplink(state, key))
        surplus_machines = self._nodes.get_surplus(state).machine_counts.get(key, 0)
        surplus_note = f" ({format_count(surplus_machines, 'surplus machine')})" if surplus_machines else ""
        return Bottleneck(kind, limit.cause + surplus_note, advice, machine_time, surplus_machines)

    def _count_idle_slots(self, needs: Needs) -> int:
        if needs not in self._idle_slots:
            state, idle_slots = self._state, 0
            for name, slots in self._nodes.get_selfplay_job_capacities(state, needs).items():
                jobs = [state.jobs[job] for job in state.index.live_jobs_of(name)]
                peer = state.peers.get(name)
                if (
                    slots > len(jobs)
                    and peer
                    and not find_placement_obstacle(peer, "selfplay", needs, jobs, state.limits)
                ):
                    idle_slots += slots - len(jobs)
            self._idle_slots[needs] = idle_slots
        return self._idle_slots[needs]


def _count_jobs_allowed_by_sizes(state: State, key: str, config: GameConfig, games_per_job: Mapping[str, float]) -> int:
    """Return the most self-play jobs that a config's constant `ahead_games` and `stock` allow."""
    selfplay = config.selfplay
    max_jobs = MAX_COUNT if fills_cluster(state, key) else selfplay.stock
    if not selfplay.ahead_games or config.training.is_automatic("ahead_games"):
        return max_jobs
    return min(max_jobs, math.ceil(selfplay.ahead_games / games_per_job.get(key, selfplay.games_per_job)))


def _divide_machine_time(timings: PipelineTimings | None) -> MachineTimeShares | None:
    if timings is None or not timings.training_time.machine_ms:
        return None
    total_ms = sum(account.machine_ms for account in timings.accounts)
    selfplay, training, *matches = (100 * (row.machine_ms - row.start_ms) / total_ms for row in timings.accounts)
    shares = [round(training), round(sum(matches)), round(100 - selfplay - training - sum(matches))]
    return MachineTimeShares(max(100 - sum(shares), 0), *shares)


def _describe_lockstep(
    state: State, key: str, config: GameConfig, idle_text: str, machine_time: MachineTimeShares | None
) -> Condition | None:
    if idle_text:
        summary = f"its lockstep pacing, with {idle_text}"
    elif _plays_single_games(state, key, config) or _is_mostly_startup(machine_time):
        summary = "its lockstep pacing, whose short jobs spend their time on start-up"
    else:
        return None
    if is_set_by_branch(state, key, "training.pacing"):
        return Condition(BottleneckKind.LOCKSTEP, summary, "the branch sets its own pacing")
    values = "pacing=independent"
    if runs_builtin_program(state.template(config.selfplay.stage.template), "selfplay"):
        values += " played_by=newest"
    command = f"`ringrift-node configs set {state.index.root_config(key)} {values}`"
    return Condition(BottleneckKind.LOCKSTEP, summary, f"to let its sizes follow the machines, run {command}")


def _plays_single_games(state: State, key: str, config: GameConfig) -> bool:
    """Return whether jobs have one game each because even that exceeds `job_ms`. Their start-up cannot be measured."""
    timings = state.timings.get(key)
    samples = [sample for timing in timings.selfplay.values() for sample in timing.recent] if timings else []
    job_ms = config.selfplay.job_ms
    return bool(job_ms and samples) and all(sample.size == 1 and sample.run_ms > job_ms for sample in samples)


def _is_mostly_startup(machine_time: MachineTimeShares | None) -> bool:
    return machine_time is not None and machine_time.startup >= MAX_STARTUP_PERCENT


def _describe_waiting_training(state: State, obstacle: Condition) -> Condition | None:
    item = state.work.get(obstacle.work)
    waited_ms = state.now_ms - item.ready_at_ms if item and item.status is WorkStatus.PENDING else 0
    max_wait_ms = MAX_TRAINING_WAIT_MS
    if item is not None and _may_await_previous_node(state, item):
        max_wait_ms = max(max_wait_ms, state.timing.yield_after_ms)
    if not obstacle.is_fault and waited_ms <= max_wait_ms:
        return None
    return Condition(
        BottleneckKind.TRAINING,
        f"training, because {obstacle.cause}",
        obstacle.remedy or "the pipeline tries again by itself",
    )


def _describe_late_job(state: State, late_job: LateJob) -> Condition:
    job = late_job.job
    advice = advise_on_enabling_replacement(state, state.work[job.work])
    return Condition(
        BottleneckKind.TRAINING,
        f"its {job.work_type} job on {job.peer}, which {describe_lateness(late_job)}",
        advice or f"to check that machine, run `ringrift-node doctor {job.peer}`",
    )


def _may_await_previous_node(state: State, item: Work) -> bool:
    """While self-play continues, training waits for a whole job on the node that has its files, at no cost."""
    key, config = item.spec.config, state.config(item.spec.config)
    if config is None or not config.training.is_independent or item.spec.work_type != "training":
        return False
    has_queued_selfplay = state.index.count_open_items("selfplay", key, WorkStatus.PENDING) > 0
    return has_queued_selfplay and find_previous_node(state, key, config, "training") is not None


def _describe_small_window(state: State, key: str, config: GameConfig) -> Condition | None:
    window_games = count_window_games(state, key, config, totals_with_shared_games(state, key) or Totals(key))
    if window_games >= config.training.games_between:
        return None
    if config.training.is_automatic("window_games") or window_games < config.training.window_games:
        summary = f"training, which can read {window_games} of {config.training.games_between} new games"
        return Condition(BottleneckKind.TRAINING, summary, describe_size_limits(state, key, config)[WINDOW_PATH])
    summary = f"its fixed window_games, so training reads {window_games} of {config.training.games_between} new games"
    return Condition(BottleneckKind.SIZES, summary, _advise_automatic_sizes(state, key, config, ("window_games",)))


def _describe_fixed_sizes(state: State, key: str, config: GameConfig, idle_text: str) -> Condition | None:
    limiting_sizes: list[SizeName] = ["ahead_games"] if config.selfplay.ahead_games else []
    if not fills_cluster(state, key):
        limiting_sizes.append("stock")
    sizes = [size for size in limiting_sizes if size in config.training.fixed_sizes]
    if not idle_text or not sizes:
        return None
    summary = f"its fixed {' and '.join(sizes)}, with {idle_text}"
    return Condition(
        BottleneckKind.SIZES, summary, _advise_automatic_sizes(state, key, config, config.training.fixed_sizes)
    )


def _advise_automatic_sizes(state: State, key: str, config: GameConfig, sizes: Iterable[SizeName]) -> str:
    """Return the command that makes those of these sizes automatic that are fixed, or an empty string."""
    fixed_sizes = [size for size in sizes if size in config.training.fixed_sizes]
    branch_sizes = list_sizes_of_paths(state.branches[key].spec.changes) if key in state.branches else []
    values = " ".join(f"{size}=auto" for size in fixed_sizes if size not in branch_sizes)
    if fixed_sizes and not values:
        return f"the branch sets its own {' and '.join(fixed_sizes)}"
    command = f"`ringrift-node configs set {state.index.root_config(key)} {values}`"
    return f"to let the cluster choose, run {command}" if values else ""


def _describe_training(
    state: State, key: str, config: GameConfig, idle_text: str, slots: float, fleet: SelfplayFleet | None, loss: str
) -> Condition | None:
    usable_jobs = get_usable_job_count(state, key, config)
    if 0 < usable_jobs < slots:
        summary = f"training, which can use the games of {usable_jobs} of its {slots:.0f} slots"
    elif idle_text and find_unfinished_training_item(state, key) is not None:
        summary = f"training, with {idle_text}"
    else:
        return None
    for size, path in ((WINDOW_GAMES, WINDOW_PATH), (STEPS, STEPS_PATH)):
        if find_size_limit(state, key, size):
            reason = describe_size_limits(state, key, config)[path]
            return Condition(BottleneckKind.TRAINING, summary, f"give training more memory or time; it gets {reason}")
    remedies = []
    if fleet is not None and (depth_advice := advise_on_automatic_depth(state, key, config, fleet, slots)):
        remedies.append(depth_advice)
    elif fleet is not None:
        machine_advice = loss or advise_on_more_machines(state, key, fleet)
        remedies.append(machine_advice or advise_on_search_factor(state, key, config, fleet, slots))
        remedies.append(advise_on_more_gpus(state, key, config, fleet))
    advice = join_clauses(*remedies) or "only faster training would use more games"
    automatic_sizes = _advise_automatic_sizes(state, key, config, ("window_games", "steps_per_thousand_games"))
    return Condition(BottleneckKind.TRAINING, summary, join_clauses(advice, automatic_sizes))


def _describe_startup(
    state: State, key: str, config: GameConfig, machine_time: MachineTimeShares | None
) -> Condition | None:
    if not _is_mostly_startup(machine_time):
        return None
    fleet = measure_selfplay_fleets(state).get(key)
    seconds = fleet.start_ms / 1_000 if fleet is not None else 0
    summary = "the start-up of its programs" + (f", which is {seconds:.0f} s for self-play" if seconds >= 1 else "")
    advice = _advise_automatic_sizes(state, key, config, ("games_per_job", "games_between", "groups_per_job"))
    return Condition(
        BottleneckKind.STARTUP, summary, advice or "jobs and generations lengthen as the config plays more games"
    )
