"""Records the sizes with which the jobs of a pipeline succeed and fail, and how many games its trainer can hold."""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from statemachine.accounting import omitted_games, program_limits, size_history
from statemachine.accounting.program_limits import GAMES_PER_JOB, GROUPS_PER_JOB, STEPS, WINDOW_GAMES
from statemachine.artifacts.removals import list_training_and_preprocessing_items
from statemachine.commands.origins import Purpose
from statemachine.feature_levels import PROGRAM_LIMITS
from statemachine.jobs.start_failures import list_active_start_failures
from statemachine.origins import get_item_origin, has_purpose
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import ANY_WORK_TYPE, Peer, PeerStatus
from statemachine.schema.program_limits import MemoryCapacity, ProgramLimits, SizeHistory
from statemachine.schema.timings import PipelineTimings
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.search_depth import SIMULATIONS, read_config_depth, read_depth
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.work import chains
from statemachine.work.eligibility import find_placement_obstacle
from statemachine.work.gang_members import iter_gang_pools_of_node

#: A smaller job can avoid these errors even if its size has worked before, for example after games have lengthened.
RESOURCE_ERRORS = frozenset({"oom", "timeout"})
#: After this many failed generations, no other node is expected to take the stage.
MAX_FAILURES_ON_ONE_NODE = 3
#: The peak window falls by the elapsed part of this time, which about halves it in a day.
PEAK_DECAY_MS = 36 * 3_600_000
#: The most time that counts for one training job, so that the first job after a pause has no special weight.
MAX_DECAY_STEP_MS = 2 * 3_600_000
_MATCH_PURPOSES = frozenset({Purpose.GATING, Purpose.REGRESSION_CHECK, Purpose.RATING})


def record_success(txn: Txn, work: Work, job: Job) -> None:
    """Record an accepted result. Call this before the result is added to the totals."""
    state, key = txn.state, job.config
    if key not in state.stored_configs or not txn.cluster.supports(PROGRAM_LIMITS):
        return
    limits = program_limits.get_program_limits(state, key)
    if has_purpose(work, Purpose.TRAINING):
        if job.work_type != "training" and chains.TRAINING_ITEM not in work.spec.params:
            return  # A window has worked only when training has completed too.
        limits = _add_completed_stage(state, limits, work, job)
    sizes = _measure_automatic_sizes(state, work, job) if job.actual is Actual.SUCCEEDED else {}
    histories = {
        name: size_history.add_success(program_limits.get_size_history(state, key, name), size, job)
        for name, size in sizes.items()
    }
    _store_limits(txn, key, limits, histories)


def _add_completed_stage(state: State, limits: ProgramLimits, work: Work, job: Job) -> ProgramLimits:
    if job.work_type == "training":
        window_games = _count_window_games(state, work)
        elapsed_ms = min(max(job.finished_at_ms - limits.peak_at_ms, 0), MAX_DECAY_STEP_MS)
        peak_games = limits.peak_window_games * (PEAK_DECAY_MS - elapsed_ms) // PEAK_DECAY_MS
        totals = state.totals.get(job.config)
        new_games = _parse_count(work.spec.params.get("games_seen", "")) - (totals.games_at_training if totals else 0)
        limits = replace(
            limits,
            memory=_measure_memory(limits, job, window_games),
            peak_window_games=max(peak_games, window_games),
            peak_at_ms=job.finished_at_ms,
            games_without_model=limits.games_without_model + max(new_games, 0),
        )
    if chains.has_later_stage(state, work):
        return limits
    limits = omitted_games.add_trained_model(state, limits, work)
    return replace(limits, failed_generations=0, failed_work="", games_without_model=0)


def _measure_memory(limits: ProgramLimits, job: Job, window_games: int) -> MemoryCapacity | None:
    used_positions = _parse_count(job.metrics.get("positions", ""))
    omitted_positions = _parse_count(job.metrics.get("omitted_positions", ""))
    memory, process_bytes = limits.memory, program_limits.compute_process_bytes(job.needs)
    capacity = program_limits.estimate_memory_capacity(limits, job.needs)
    if used_positions and omitted_positions and window_games:
        games = max(window_games * used_positions // (used_positions + omitted_positions), 1)
        previous_games = memory.games if memory and memory.process_bytes == process_bytes else window_games
        return MemoryCapacity(games, previous_games, process_bytes)
    if capacity is None or window_games <= capacity:
        return memory
    return MemoryCapacity(window_games, window_games, process_bytes)


def record_failure(txn: Txn, job: Job, error_class: str, *, is_program_error: bool) -> None:
    """Record a failed job, once the retry policy has decided whether its item fails permanently."""
    state, key, work = txn.state, job.config, txn.work.require(job.work)
    if key not in state.stored_configs or not txn.cluster.supports(PROGRAM_LIMITS):
        return
    limits = program_limits.get_program_limits(state, key)
    is_training = has_purpose(work, Purpose.TRAINING)
    if is_training and work.status is WorkStatus.FAILED:
        limits = replace(limits, failed_generations=limits.failed_generations + 1, failed_work=work.work)
    sizes = _measure_automatic_sizes(state, work, job) if is_program_error else {}
    if error_class == "oom":
        sizes.pop(STEPS, None)  # More steps need no more memory.
    if not limits.peak_window_games:
        limits = replace(limits, peak_window_games=sizes.get(WINDOW_GAMES, 0))
    is_stuck = is_training and limits.failed_generations >= MAX_FAILURES_ON_ONE_NODE
    histories = _add_failure(state, work, job, error_class, sizes, is_stuck=is_stuck) if sizes else {}
    has_lowered_size = any(history.limit and history.limit.work == work.work for history in histories.values())
    if is_training and work.status is WorkStatus.FAILED and not has_lowered_size:
        has_trained = chains.TRAINING_ITEM in work.spec.params
        limits = omitted_games.add_failed_generation(state, limits, work, has_trained=has_trained)
    _store_limits(txn, key, limits, histories)


def _add_failure(
    state: State, work: Work, job: Job, error_class: str, sizes: dict[str, int], *, is_stuck: bool
) -> dict[str, SizeHistory]:
    histories = {name: program_limits.get_size_history(state, job.config, name) for name in sizes}
    if any(history.limit and sizes[name] > history.limit.size for name, history in histories.items()):
        return {}  # The job got its size before the limit was set.
    is_conclusive = is_stuck or _is_program_at_fault(state, work, job)
    grown_sizes = [name for name, size in sizes.items() if 0 < histories[name].working_size < size]
    for name in grown_sizes:
        history = histories[name]
        if is_conclusive or history.failed_on not in ("", job.peer):
            histories[name] = size_history.lower_size(history, sizes[name], history.working_size, job, error_class)
        else:
            histories[name] = replace(history, failed_on=job.peer)
    if grown_sizes or not is_conclusive or work.status is not WorkStatus.FAILED:
        return histories
    for name, size in sizes.items():
        history = histories[name]
        half_size = max(size // 2, _get_initial_size(state.stored_configs[job.config], name))
        if half_size < size and (error_class in RESOURCE_ERRORS or not history.working_size):
            histories[name] = size_history.lower_size(history, size, half_size, job, error_class)
        else:
            histories[name] = size_history.add_unrelated_failure(history)
    return histories


def _is_program_at_fault(state: State, work: Work, job: Job) -> bool:
    """Return whether an item has failed on two nodes, or keeps failing on a node without which the item cannot run."""
    if len(set(work.failed_on)) > 1:
        return True
    if len(work.failed_on) < 2 and work.status is not WorkStatus.FAILED:
        return False
    other_nodes = (peer for peer in state.peers.values() if peer.peer != job.peer and peer.status is PeerStatus.ALIVE)
    suitable_nodes = [peer for peer in other_nodes if _can_node_take_job(state, peer, job)]
    if not job.gang:
        return not suitable_nodes
    pool_sizes = Counter(pool for peer in suitable_nodes for pool, _ in iter_gang_pools_of_node(peer, job.needs))
    return max(pool_sizes.values(), default=0) < job.needs.nodes


def _can_node_take_job(state: State, peer: Peer, job: Job) -> bool:
    """The scheduler avoids a node on which jobs do not start, so that node would never confirm a failure."""
    failing_types = {failures.work_type for failures in list_active_start_failures(peer, state.now_ms)}
    if failing_types & {job.work_type, ANY_WORK_TYPE}:
        return False
    return not find_placement_obstacle(peer, job.work_type, job.needs, (), state.limits)


def _get_initial_size(config: GameConfig, name: str) -> int:
    training = config.training
    return {
        WINDOW_GAMES: training.window_games,
        STEPS: max(training.games_between * training.steps_per_thousand_games // 1_000, 1),
        GAMES_PER_JOB: config.selfplay.games_per_job,
        SIMULATIONS: read_config_depth(config),
        GROUPS_PER_JOB: config.gate.groups_per_job,
    }[name]


def _measure_automatic_sizes(state: State, work: Work, job: Job) -> dict[str, int]:
    """Return the automatic sizes of a job. A stage after training has none, because it reads no games."""
    purpose, params = get_item_origin(work).purpose, work.spec.params
    sizes = {}
    if purpose is Purpose.SELFPLAY:
        sizes[GAMES_PER_JOB] = job.games or 0
        sizes[SIMULATIONS] = read_depth(params)
    elif purpose in _MATCH_PURPOSES:
        # A node can shorten the retry of a match.
        played_groups = job.counts.get("groups", 0) if job.actual is Actual.SUCCEEDED else 0
        sizes[GROUPS_PER_JOB] = played_groups or _parse_count(params.get("groups", ""))
    elif purpose is Purpose.TRAINING and chains.TRAINING_ITEM not in params:
        sizes[WINDOW_GAMES] = _count_window_games(state, work)
        sizes[STEPS] = _parse_count(params.get(STEPS, "")) if job.work_type == "training" else 0
    return {
        name: size for name, size in sizes.items() if size and program_limits.is_size_automatic(state, job.config, name)
    }


def _count_window_games(state: State, work: Work) -> int:
    training = state.work.get(get_item_origin(work).group, work)
    first_item = list_training_and_preprocessing_items(state, training)[-1]
    files = filter(None, map(state.artifacts.get, first_item.reads))
    return sum(file.counts.get("games", 0) for file in files if file.kind == "games")


def _parse_count(text: str) -> int:
    return int(text[:18]) if text.isdecimal() else 0


def _store_limits(txn: Txn, key: str, limits: ProgramLimits, histories: dict[str, SizeHistory]) -> None:
    limits = replace(limits, sizes=dict(sorted((limits.sizes | histories).items())))
    if limits != program_limits.get_program_limits(txn.state, key):
        txn.timings.put(key, replace(txn.timings.get(key) or PipelineTimings(key), limits=limits))
