"""Records the durations of a config's pipeline jobs, and how its machine time divides among them."""

from __future__ import annotations

from statistics import median_low

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting import speed_groups, speeds
from statemachine.accounting.depth_scaling import count_units_per_game, read_job_depth
from statemachine.accounting.durations import (
    MAX_DEVIATION_PERCENT,
    add_sample,
    estimate_duration,
    estimate_load_ms,
    get_selfplay_fixed_ms,
    measure_deviation_percent,
    measure_slowdowns_percent,
)
from statemachine.artifacts.removals import list_training_and_preprocessing_items
from statemachine.commands.origins import Purpose
from statemachine.evaluation.mature_gates import adapt_gate_to_age
from statemachine.feature_levels import (
    INDEPENDENT_STAGES,
    SPEED_GROUPS,
    STEADY_START_UPS,
    TRAINING_OVERHEAD,
    TRAINING_SETUPS,
)
from statemachine.jobs.results import match_id_of_job
from statemachine.models.gate_role import is_gate_required
from statemachine.origins import get_item_origin
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.timings import JobSample, PipelineTimings, TimeAccount, Timing, TrainingSetup
from statemachine.schema.work import Work
from statemachine.settings.game_configs import GameConfig
from statemachine.tallies import total_games
from statemachine.txn import Txn
from statemachine.types import MAX_COUNT
from statemachine.work import chains

GAMES, STEPS = "games", "steps"
#: Each training job reduces the accounts by one part in this many, so they cover about this many generations.
ACCOUNTED_GENERATIONS = 16
#: The metrics in which a trainer reports how long it has loaded its window, and how long its steps have taken.
LOAD_METRIC, STEP_METRIC = "load_seconds", "total_step_seconds"
#: The longest start-up of a stage of training, without loading and uploading. A longer fixed part is work.
MAX_TRAINING_START_MS = 120_000
#: Maximum number of speed groups per config. Each external worker counts as a group.
MAX_DEVICES = 32
_MATCH_PURPOSES = frozenset({Purpose.BASELINE_CHECK, Purpose.GATING, Purpose.REGRESSION_CHECK, Purpose.RATING})


def record_job_timing(txn: Txn, work: Work, job: Job) -> None:
    """Measure a job of the pipeline whose result has just been accepted."""
    config = txn.state.config(job.config)
    if config is None or not txn.cluster.supports(INDEPENDENT_STAGES):
        return
    row = txn.timings.get(job.config) or PipelineTimings(job.config)
    purpose = get_item_origin(work).purpose
    if purpose is Purpose.SELFPLAY:
        txn.timings.put(job.config, _add_selfplay_job(txn, row, job))
    elif purpose is Purpose.TRAINING and any(output.kind == "model" for output in job.outputs):
        txn.timings.put(job.config, _add_training(txn, row, config, work))
    elif purpose in _MATCH_PURPOSES:
        txn.timings.put(job.config, _add_match_job(txn, row, config, work, job))


def _measure_jobs(jobs: list[Job], size: int) -> JobSample:
    # The result of a very short job can arrive before the report that it runs.
    run_ms = sum(job.finished_at_ms - (job.started_at_ms or job.granted_at_ms) for job in jobs)
    total_ms = sum(job.finished_at_ms - job.granted_at_ms for job in jobs)
    gap_ms = sum(job.gap_ms or 0 for job in jobs)
    return JobSample(max(size, 1), total_ms - run_ms, run_ms + gap_ms)


def _charge_job(txn: Txn, account: TimeAccount, job: Job, sample: JobSample, start_ms: int, count: int) -> TimeAccount:
    """Add the machine time of a job, or of a training job with its other stages."""
    # Of the jobs that share a GPU, the first is alone at its start, and the last is alone at its end.
    sharers = max(job.sharers or 1, speeds.count_jobs_sharing_gpus(txn, job.peer, job.gpus, job.job))
    devices = max(len(job.gpus), 1) * job.needs.nodes
    duration_ms = sample.prepare_ms + (sample.load_ms or 0) + sample.run_ms
    return TimeAccount(
        account.machine_ms + duration_ms * devices // sharers,
        account.start_ms + min(start_ms, duration_ms) * devices // sharers,
        account.count_milli + 1_000 * count,
    )


def _add_selfplay_job(txn: Txn, row: PipelineTimings, job: Job) -> PipelineTimings:
    device = speeds.job_device_name(txn.state, job.peer, job.gpus, job.claim)
    games = max(job.counts[GAMES], 1)
    units_per_game = count_units_per_game(row, read_job_depth(txn.state, job))
    sample = _measure_jobs([job], min(games * units_per_game, MAX_COUNT))
    if txn.cluster.supports(SPEED_GROUPS) and _is_measurable(job) and not job.claim:
        row = speed_groups.assign_node_to_group(txn.state, row, device, job.peer, sample)
    group = speed_groups.find_group(row, device, job.peer)
    timing = _update_timing(txn, row.selfplay.get(group), job, sample, GAMES)
    start_ms = _estimate_start_ms(row, timing)
    others = sorted((other.at_ms, name) for name, other in row.selfplay.items() if name != group)
    by_group = {name: row.selfplay[name] for _, name in others[1 - MAX_DEVICES :]}
    if timing is not None:
        by_group[group] = timing
    account = _charge_job(txn, row.selfplay_time, job, sample, start_ms, games)
    return replace(row, selfplay=dict(sorted(by_group.items())), selfplay_time=account)


def _add_training(txn: Txn, row: PipelineTimings, config: GameConfig, work: Work) -> PipelineTimings:
    state = txn.state
    training = chains.find_originating_training_item(state, work)
    if chains.has_later_stage(state, work) or training.spec.work_type != "training" or training.job not in state.jobs:
        return row
    earlier_items = list_training_and_preprocessing_items(state, training)
    items = [*earlier_items, *chains.list_item_and_later_stages(state, training)[1:]]
    steps = training.spec.params.get(STEPS, "")
    if config.training.steps_per_thousand_games and steps.isdecimal():
        unit, size = STEPS, int(steps[:18])
    else:
        files = (state.artifacts[digest] for digest in earlier_items[-1].reads if digest in state.artifacts)
        unit, size = GAMES, sum(file.counts.get(GAMES, 0) for file in files if file.kind == GAMES)
    jobs = [state.jobs[item.job] for item in items if item.job in state.jobs]
    sample = _measure_jobs(jobs, size)
    # The upload of a model takes equally long however many games the model has learned from.
    uploads_ms = (job.finished_at_ms - job.output_upload.started_at_ms for job in jobs if job.output_upload)
    upload_ms = sum(max(duration_ms, 0) for duration_ms in uploads_ms)  # A lost job can end before its upload begins.
    sample = replace(sample, prepare_ms=sample.prepare_ms + upload_ms, run_ms=sample.run_ms - upload_ms)
    job = state.jobs[training.job]
    if unit == STEPS and txn.cluster.supports(TRAINING_OVERHEAD):
        sample = _separate_load_time(sample, job)
    # The time of other stages can grow with the window, so it is not known to be start-up.
    if unit == STEPS and len(items) == 1 and txn.cluster.supports(STEADY_START_UPS):
        sample = _add_step_time(sample, job)
    row = replace(speed_groups.forget_departed_nodes(state, row), training_upload_ms=upload_ms or UNSET)
    # A stopped job has done an unknown part of its work.
    if _is_measurable(job) and job.actual is not Actual.STOPPED:
        row = _add_training_sample(txn, row, job, sample, unit)
    if txn.cluster.supports(TRAINING_OVERHEAD):
        start_ms = estimate_training_start_ms(row, len(items)) + (sample.load_ms or 0)
    else:
        start_ms = min(_estimate_start_ms(row, row.training), MAX_TRAINING_START_MS * len(items) + upload_ms)
    return replace(
        row,
        selfplay_time=_age_account(row.selfplay_time),
        training_time=_charge_job(txn, _age_account(row.training_time), job, sample, start_ms, 1),
        required_match_time=_age_account(row.required_match_time),
        routine_match_time=_age_account(row.routine_match_time),
        rating_time=_age_account(row.rating_time),
    )


def _separate_load_time(sample: JobSample, job: Job) -> JobSample:
    """The window grows together with the steps, so jobs of different sizes cannot reveal the time for loading it."""
    load_ms = _read_reported_ms(job, LOAD_METRIC)
    return replace(sample, run_ms=sample.run_ms - load_ms, load_ms=load_ms) if 0 < load_ms < sample.run_ms else sample


def _add_step_time(sample: JobSample, job: Job) -> JobSample:
    """Training has no probes, so an extrapolation compares jobs that ran hours apart, under different loads."""
    step_ms = _read_reported_ms(job, STEP_METRIC)
    return replace(sample, step_ms=step_ms) if 0 < step_ms <= sample.run_ms else sample


def _read_reported_ms(job: Job, metric: str) -> int:
    """Return the duration that a metric gives in seconds, or 0 if it gives none."""
    seconds, _, _ = job.metrics.get(metric, "").partition(".")
    return 1_000 * int(seconds[:18]) if seconds.isdecimal() else 0


def _add_training_sample(txn: Txn, row: PipelineTimings, job: Job, sample: JobSample, unit: str) -> PipelineTimings:
    timing, node = row.training, job.peer
    spec = txn.state.work[job.work].spec
    template = txn.state.template(spec.template)
    params = (template.defaults if template else {}) | spec.params
    batch_size = params.get("batch_size", "")
    setup = TrainingSetup(job.needs.gpus * job.needs.nodes, batch_size) if job.needs.gpus or batch_size else UNSET
    if txn.cluster.supports(TRAINING_SETUPS) and setup != row.training_setup:
        row = replace(row, training_setup=setup)
        timing = None
    if txn.cluster.supports(SPEED_GROUPS) and node != row.training_node:
        row = replace(row, training_node=node)
        if timing is not None and measure_deviation_percent(timing, sample) > MAX_DEVIATION_PERCENT:
            timing = None  # Training stays on its new node, so the speed of the previous node no longer matters.
    return replace(row, training=add_sample(timing, sample, unit, txn.now_ms, txn.cluster.feature_level))


def estimate_training_start_ms(row: PipelineTimings, stage_count: int) -> int:
    """Return the time in which the stages of one training job start, and upload their results."""
    timing = row.training
    if timing is None:
        return 0
    start_ms = _estimate_start_ms(row, timing) - estimate_load_ms(timing)
    if timing.unit != STEPS:
        # This trainer chooses its own steps, and a fixed number of them would look like start-up. The config's
        # self-play shows how long its programs really take to start.
        prepare_ms = median_low(sample.prepare_ms for sample in timing.recent)
        start_ms = min(start_ms, prepare_ms + stage_count * get_selfplay_fixed_ms(row))
    return min(start_ms, stage_count * MAX_TRAINING_START_MS + (row.training_upload_ms or 0))


def _age_account(account: TimeAccount) -> TimeAccount:
    amounts = account.machine_ms, account.start_ms, account.count_milli
    return TimeAccount(*(amount * (ACCOUNTED_GENERATIONS - 1) // ACCOUNTED_GENERATIONS for amount in amounts))


def _add_match_job(txn: Txn, row: PipelineTimings, config: GameConfig, work: Work, job: Job) -> PipelineTimings:
    match = txn.matches.get(match_id_of_job(job))
    games = total_games(match.result.tally) if match is not None else 0
    sample = _measure_jobs([job], games)
    timing = _update_timing(txn, row.matches, job, sample, GAMES) if games else row.matches
    if timing is not None and txn.cluster.supports(SPEED_GROUPS) and _is_fleet_mixed(row):
        # The matches of all speed groups share this timing, so extrapolation would compare different machines.
        timing = replace(timing, fixed_ms=min(get_selfplay_fixed_ms(row), timing.smallest.run_ms))
    start_ms = _estimate_start_ms(row, timing)
    purpose, test = get_item_origin(work).purpose, txn.gauntlets.get(work.spec.gauntlet)
    cap_games = adapt_gate_to_age(txn.state, job.config, config.gate).cap_games
    is_first_run = purpose is Purpose.GATING and test is not None and test.spec.cap_games <= cap_games
    if purpose is Purpose.BASELINE_CHECK or (is_first_run and is_gate_required(txn.state, job.config, config)):
        account = _charge_job(txn, row.required_match_time, job, sample, start_ms, 0)
        return replace(row, matches=timing, required_match_time=account)
    if purpose is Purpose.RATING:
        return replace(row, matches=timing, rating_time=_charge_job(txn, row.rating_time, job, sample, start_ms, 0))
    account = _charge_job(txn, row.routine_match_time, job, sample, start_ms, 0)
    return replace(row, matches=timing, routine_match_time=account)


def _is_fleet_mixed(row: PipelineTimings) -> bool:
    return any(percent > MAX_DEVIATION_PERCENT for percent in measure_slowdowns_percent(row).values())


def _update_timing(txn: Txn, timing: Timing | None, job: Job, sample: JobSample, unit: str) -> Timing | None:
    return add_sample(timing, sample, unit, txn.now_ms, txn.cluster.feature_level) if _is_measurable(job) else timing


def _is_measurable(job: Job) -> bool:
    """Return whether a job has neither repeated nor skipped a part of its work."""
    return not job.restarts and not job.resumed


def _estimate_start_ms(row: PipelineTimings, timing: Timing | None) -> int:
    return estimate_duration(timing, get_selfplay_fixed_ms(row)).start_ms if timing is not None else 0
