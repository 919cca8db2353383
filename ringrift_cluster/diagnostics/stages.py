"""Describes the progress or the blocker of a config's self-play, training and gating."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.controllers.evaluation.pairings import list_evaluations_of_match
from ringrift_cluster.controllers.training.promotion import list_open_gating_matches
from ringrift_cluster.diagnostics import activity
from ringrift_cluster.diagnostics.error_lines import find_last_job, summarize_error
from ringrift_cluster.diagnostics.pipeline import explain_idle_stage
from ringrift_cluster.protocol.overview import ConfigState, StageOverview, StageProgress, StageState
from ringrift_cluster.protocol.pipeline import Pipeline
from ringrift_cluster.protocol.player_tests import PlayerTestKind, classify_gauntlet_kind
from statemachine import queries
from statemachine.jobs.retries import NO_PROGRAM_ERROR
from statemachine.models.training_states import find_reason_training_must_wait
from statemachine.origins import is_pipeline_item
from statemachine.schema.branches import BranchStatus
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.work.gang_members import find_member_that_failed_gang

#: Number of a stage's running items, and of its queued items, that are checked for a failed attempt.
MAX_CHECKED_ITEMS = 16

#: The IDs of the work items that have a job, by work type and config.
LiveItems = Mapping[tuple[str, str], Sequence[str]]
PipelineSource = Callable[[], Pipeline]


def collect_live_items(state: State) -> LiveItems:
    live_items: dict[tuple[str, str], list[str]] = {}
    for names in state.index.live_jobs.values():
        for name in names:
            job = state.jobs[name]
            live_items.setdefault((job.work_type, job.config), []).append(job.work)
    return live_items


def describe_stages(
    state: State, key: str, config: GameConfig, live_items: LiveItems, get_pipeline: PipelineSource | None
) -> list[StageOverview]:
    """Return self-play, training and gating, or nothing for a config that only plays tests or a branch that has ended.

    `get_pipeline` can require a scheduling pass, so it is called only for a stage whose work is waiting. Without it,
    such a stage is reported as queued.
    """
    branch = state.branches.get(key)
    if config.evaluation_only or (branch is not None and branch.status is not BranchStatus.RUNNING):
        return []
    inspector = _StageInspector(state, key, config, live_items, get_pipeline)
    stages = [inspector.describe_selfplay(), inspector.describe_training(), inspector.describe_gating()]
    return [replace(stage, detail=stage.detail.partition("\n")[0][: activity.MAX_DETAIL]) for stage in stages]


def describe_retry(state: State, key: str, config: GameConfig, live_items: LiveItems) -> activity.Activity | None:
    """Describe a failed stage of a running or waiting config, so that its activity agrees with its stages."""
    for stage in describe_stages(state, key, config, live_items, None):
        if stage.state in (StageState.RETRYING, StageState.FAILING):
            label = activity.STAGE_LABELS.get(stage.stage, stage.stage)
            return activity.Activity(ConfigState.FAILING, f"{label} failed; retrying", stage.detail)
    return None


class _StageInspector:
    """Describes the stages of one config. Each stage starts with its progress, to which its condition is added."""

    def __init__(
        self, state: State, key: str, config: GameConfig, live_items: LiveItems, get_pipeline: PipelineSource | None
    ) -> None:
        self._state = state
        self._key = key
        self._config = config
        self._live_items = live_items
        self._get_pipeline = get_pipeline

    def describe_selfplay(self) -> StageOverview:
        state, key = self._state, self._key
        games = activity.count_new_games(state, key, self._config)
        stage = StageOverview(
            stage="selfplay", state=StageState.WAITING, summary=activity.describe_new_games(games), progress=games
        )
        newest_file = next(reversed(state.index.artifacts.get(("games", key), ())), None)
        succeeded_at_ms = state.artifacts[newest_file[1]].created_at_ms if newest_file else 0
        return self._add_condition(stage, ["selfplay"], activity.describe_failed_selfplay(state, key), succeeded_at_ms)

    def describe_training(self) -> StageOverview:
        state, key = self._state, self._key
        work_types = activity.list_model_stages(self._config)
        if key in state.index.models:
            work_types.remove("initial")
        totals = state.totals.get(key)
        subject = "first model" if "initial" in work_types else f"g{totals.generations + 1 if totals else 1}"
        stage = StageOverview(stage="training", state=StageState.WAITING, summary=f"next: {subject}")
        if item := next(self._iter_live_items(work_types), None):
            stage = _add_job_progress(stage, state.jobs[item.job], subject)
        newest_model = next(reversed(state.index.models.get(key, ())), None)
        succeeded_at_ms = state.models[newest_model[1]].created_at_ms if newest_model else 0
        failure = activity.describe_failed_model_stage(state, key, self._config)
        stage = self._add_condition(stage, work_types, failure, succeeded_at_ms)
        # Otherwise the state would alternate between failing and retrying with every further attempt.
        if stage.state is StageState.RETRYING and activity.list_failed_model_items(state, key, self._config):
            return replace(stage, state=StageState.FAILING)
        return stage

    def describe_gating(self) -> StageOverview:
        state, key = self._state, self._key
        stage = StageOverview(stage="gating", state=StageState.WAITING, summary="no candidate")
        tests = list_open_gating_matches(state, key, GauntletStatus.RUNNING)
        test = next((test for test in tests if classify_gauntlet_kind(test) is PlayerTestKind.GATING), None)
        if test is not None:
            progress = activity.compute_gating_progress(state, self._config, test)
            games = format_count(total_games(test.tally), "game")
            summary = f"{self._name_model(test.spec.candidate)}: {games}, LLR {progress.llr:z.1f}"
            stage = replace(stage, summary=summary, gating=progress)
        elif candidates := queries.candidate_digests(state, key):
            next_candidate = candidates[-1 if self._config.training.is_independent else 0]
            stage = replace(stage, summary=f"next: {self._name_model(next_candidate)}")
        elif tests:
            stage = replace(stage, summary=f"regression test of {self._name_model(tests[-1].spec.candidate)}")
        elif any(state.index.count_open_items("evaluation", key, status) for status in OPEN_WORK):
            stage = replace(stage, summary="other matches")
        items = (item for test in tests for item in list_evaluations_of_match(state, test.spec.gauntlet))
        succeeded_at_ms = max((item.finished_at_ms for item in items if item.status is WorkStatus.COMPLETED), default=0)
        since_ms = max([succeeded_at_ms, *(test.started_at_ms for test in tests)]) if tests else state.now_ms
        return self._add_condition(stage, ["evaluation"], activity.describe_failed_gating(state, key), since_ms)

    def _name_model(self, digest: str) -> str:
        model = self._state.models.get(digest)
        return f"g{model.generation}" if model else digest[:12]

    def _add_condition(
        self, stage: StageOverview, work_types: Sequence[str], failure: activity.Activity | None, succeeded_at_ms: int
    ) -> StageOverview:
        """Add the most important condition of a stage, which consists of `work_types` in pipeline order."""
        state, key = self._state, self._key
        job_count = sum(activity.count_live_items(state, key, work_type) for work_type in work_types)
        stage = replace(stage, jobs=job_count)
        if not job_count and activity.is_config_paused(state, key, self._config):
            return replace(stage, state=StageState.PAUSED)
        if failure is not None:
            item = state.work.get(failure.work)
            job = find_last_job(state, item).job if item and item.grants else ""
            return replace(stage, state=StageState.FAILING, summary=failure.summary, detail=failure.detail, job=job)
        if failed_job := self._find_failed_attempt(work_types, succeeded_at_ms):
            detail = summarize_error(failed_job.error)
            return replace(stage, state=StageState.RETRYING, detail=detail, job=failed_job.job)
        if job_count:
            return replace(stage, state=StageState.RUNNING)
        return self._add_reason_for_wait(stage, work_types)

    def _add_reason_for_wait(self, stage: StageOverview, work_types: Sequence[str]) -> StageOverview:
        state, key, config = self._state, self._key, self._config
        for work_type in work_types:
            if state.template(template := config.stages[work_type].template) is None:
                return replace(stage, state=StageState.BLOCKED, detail=f"the setting template/{template} is missing")
            if not state.index.count_open_items(work_type, key, WorkStatus.PENDING):
                continue
            views = self._get_pipeline().stages if self._get_pipeline else ()
            view = next((view for view in views if view.stage == work_type), None)
            # In a large cluster the pipeline is cached, and can be older than the item.
            if view is None or not view.pending or view.running or view.starting:
                return replace(stage, state=StageState.QUEUED)
            _, _, reason = view.state.partition(": ")
            return replace(stage, state=StageState.BLOCKED if view.is_blocked else StageState.QUEUED, detail=reason)
        work_type = next((name for name in ("initial", "training") if name in work_types), work_types[0])
        is_blocked = work_type == "training" and find_reason_training_must_wait(state, key) is not None
        reason = explain_idle_stage(state, key, config, work_type)
        return replace(stage, state=StageState.BLOCKED if is_blocked else StageState.WAITING, detail=reason)

    def _iter_live_items(self, work_types: Sequence[str]) -> Iterator[Work]:
        """Yield the pipeline's items that have a job. The state can have changed since `live_items` was collected."""
        for work_type in work_types:
            items = (self._state.work.get(name) for name in self._live_items.get((work_type, self._key), ()))
            yield from (item for item in items if item and item.job in self._state.jobs and is_pipeline_item(item))

    def _find_failed_attempt(self, work_types: Sequence[str], since_ms: int) -> Job | None:
        """Return the stage's latest job whose program has failed after `since_ms`, unless a retry has got further."""
        state = self._state
        items = list(islice(self._iter_live_items(work_types), MAX_CHECKED_ITEMS))
        live_jobs = [state.jobs[item.job] for item in items]
        for work_type in work_types:
            if group := state.index.group(work_type, self._key):
                items += [state.work[name] for _, _, name in islice(group.queue, MAX_CHECKED_ITEMS)]
            failures = reversed(state.index.open_failures.get((work_type, self._key), ()))
            items += [state.work[name] for _, name in islice(failures, 1)]
        jobs = (_find_job_with_program_error(state, item) for item in items if is_pipeline_item(item))
        latest = max(filter(None, jobs), key=lambda job: job.finished_at_ms, default=None)
        if latest is None or latest.finished_at_ms <= since_ms:
            return None
        return None if any(_has_got_further(job, latest) for job in live_jobs) else latest


def _find_job_with_program_error(state: State, item: Work) -> Job | None:
    """Return an item's last finished job if its program has failed."""
    if not item.error_class or item.error_class in NO_PROGRAM_ERROR:
        return None
    is_finished = item.status in (WorkStatus.PENDING, WorkStatus.FAILED)
    job = state.jobs.get(f"{item.work}.{item.grants if is_finished else item.grants - 1}")
    return find_member_that_failed_gang(state.jobs, job) if job else None


def _has_got_further(job: Job, failed_job: Job) -> bool:
    """Return whether a job has made more progress than a failed job of the same type."""
    is_ahead = any(job.counts.get(name, 0) > failed_job.counts.get(name, 0) for name in job.total)
    return is_ahead and job.work_type == failed_job.work_type


def _add_job_progress(stage: StageOverview, job: Job, subject: str) -> StageOverview:
    """Add the progress of the job that works on the next model, toward the first target that it has reported."""
    if job.work_type not in ("initial", "training"):
        subject = job.work_type
    # The stored targets are sorted by name, which would put samples before steps.
    unit = "steps" if job.total.get("steps") else next((name for name, target in job.total.items() if target), "")
    if not unit:
        return replace(stage, summary=subject, job=job.job)
    progress = StageProgress(job.counts.get(unit, 0), job.total[unit], unit)
    summary = f"{subject}: {progress.count:,} of {progress.target:,} {unit}"
    return replace(stage, summary=summary, progress=progress, job=job.job)
