"""Describes the progress or the blocker of a config's self-play, training and gating."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import islice, takewhile

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.controllers.evaluation.pairings import list_evaluations_of_match
from ringrift_cluster.controllers.evaluation.player_test_records import read_test_record
from ringrift_cluster.controllers.obstacles import find_pause
from ringrift_cluster.controllers.training.manual_promotions import describe_withheld_promotion
from ringrift_cluster.controllers.training.promotion import list_open_gating_matches, list_untested_candidates
from ringrift_cluster.diagnostics.error_lines import (
    advise_on_item_error,
    advise_on_job_error,
    append_advice,
    find_last_job,
    summarize_error,
    summarize_item_error,
)
from ringrift_cluster.diagnostics.pipeline import MAX_CHECKED_ITEMS, PipelineInspector
from ringrift_cluster.protocol.overview import GatingProgress, StageOverview, StageProgress, StageState
from ringrift_cluster.protocol.pipeline import Pipeline
from ringrift_cluster.protocol.player_tests import PlayerTestKind, classify_gauntlet_kind
from ringrift_cluster.scheduler.selfplay_failures import MAX_SCANNED_FAILURES, find_selfplay_failures
from statemachine.commands.origins import Purpose
from statemachine.conditions import Condition, Wait
from statemachine.evaluation import sprt
from statemachine.evaluation.reviews import get_review
from statemachine.evaluation.validations import iter_candidates_with_failed_evaluation
from statemachine.origins import get_item_origin, is_pipeline_item
from statemachine.schema.branches import BranchStatus
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.jobs import Job
from statemachine.schema.work import LIVE_WORK, NO_PROGRAM_ERROR, OPEN_WORK, Work, WorkStatus, get_last_job_id
from statemachine.state import State
from statemachine.tallies import total_games
from statemachine.work.gang_members import find_member_that_failed_gang
from statemachine.work.window import totals_with_shared_games

#: Number of a config's newest models that are checked for a failed gating test.
MAX_CHECKED_MODELS = 16
#: Maximum length of a cause with its remedy, or of a quoted error.
MAX_DETAIL = 600
STAGE_LABELS = {"selfplay": "self-play", "initial": "first model"}

PipelineSource = Callable[[], Pipeline]


def describe_stages(
    state: State, key: str, pipelines: PipelineInspector, get_pipeline: PipelineSource | None
) -> list[StageOverview]:
    """Return self-play, training and gating, or nothing for a config that only plays tests or a branch that has ended.

    `get_pipeline` can require a scheduling pass, so it is called only for a stage whose work is waiting. Without it,
    such a stage is reported as queued.
    """
    branch = state.branches.get(key)
    if state.configs()[key].evaluation_only or (branch is not None and branch.status is not BranchStatus.RUNNING):
        return []
    inspector = _StageInspector(state, key, pipelines, get_pipeline)
    stages = [inspector.describe_selfplay(), inspector.describe_training(), inspector.describe_gating()]
    return [replace(stage, detail=shorten_detail(stage.detail)) for stage in stages]


def shorten_detail(text: str) -> str:
    return text.partition("\n")[0][:MAX_DETAIL]


class _StageInspector:
    """Describes the stages of one config. Each stage starts with its progress, to which its condition is added."""

    def __init__(
        self, state: State, key: str, pipelines: PipelineInspector, get_pipeline: PipelineSource | None
    ) -> None:
        self._state = state
        self._key = key
        self._config = state.configs()[key]
        self._pipelines = pipelines
        self._get_pipeline = get_pipeline

    def describe_selfplay(self) -> StageOverview:
        state, key = self._state, self._key
        totals = totals_with_shared_games(state, key)
        games, target = totals.untrained_game_count if totals else 0, self._config.training.games_between
        summary = f"{games:,} of {target:,} games" if games < target else f"{games:,} new games"
        progress = StageProgress(games, target, "games")
        stage = StageOverview(stage="selfplay", state=StageState.WAITING, summary=summary, progress=progress)
        failing = find_selfplay_failures(state, key)
        failure = _describe_failed_item(state, state.work[failing.work], failing.count) if failing else None
        newest_file = next(reversed(state.index.artifacts.get(("games", key), ())), None)
        succeeded_at_ms = state.artifacts[newest_file[1]].created_at_ms if newest_file else 0
        return self._add_condition(stage, ["selfplay"], failure, succeeded_at_ms)

    def describe_training(self) -> StageOverview:
        state, key = self._state, self._key
        work_types = [name for name in self._config.stages if name not in ("selfplay", "evaluation")]
        if key in state.index.champions:
            work_types.remove("initial")
        totals = state.totals.get(key)
        subject = "first model" if "initial" in work_types else f"g{totals.generations + 1 if totals else 1}"
        stage = StageOverview(stage="training", state=StageState.WAITING, summary=f"next: {subject}")
        if item := next(self._iter_live_items(work_types), None):
            stage = _add_job_progress(stage, state.jobs[item.job], subject)
        newest_model = next(reversed(state.index.models.get(key, ())), None)
        succeeded_at_ms = state.models[newest_model[1]].created_at_ms if newest_model else 0
        failed_items = _list_failed_model_items(state, key, work_types, succeeded_at_ms)
        failure = None
        if failed_items and not stage.job:
            latest = max(failed_items, key=lambda item: item.finished_at_ms)
            attempts = sum(item.attempts for item in failed_items if item.spec.work_type == latest.spec.work_type)
            failure = _describe_failed_item(state, latest, attempts)
        stage = self._add_condition(stage, work_types, failure, succeeded_at_ms)
        # Otherwise the state would alternate between failing and retrying with every further attempt.
        if stage.state is StageState.RETRYING and failed_items:
            return replace(stage, state=StageState.FAILING)
        return stage

    def describe_gating(self) -> StageOverview:
        state, key = self._state, self._key
        request = describe_withheld_promotion(state, key)
        stage = StageOverview(
            stage="gating", state=StageState.WAITING, summary="no new candidate" if request else "no candidate"
        )
        tests = list_open_gating_matches(state, key, GauntletStatus.RUNNING)
        test = next((test for test in tests if classify_gauntlet_kind(test) is PlayerTestKind.GATING), None)
        if test is not None:
            progress = _compute_gating_progress(state, test)
            games = format_count(total_games(test.tally), "game")
            summary = f"{self._name_model(test.spec.candidate)}: {games}, LLR {progress.llr:z.1f}"
            summary += ", needs another node" if get_review(test).hold else ""
            stage = replace(stage, summary=summary, gating=progress)
        elif candidates := list_untested_candidates(state, key):
            next_candidate = candidates[-1 if self._config.training.is_independent else 0]
            stage = replace(stage, summary=f"next: {self._name_model(next_candidate)}")
        elif tests:
            stage = replace(stage, summary=f"regression test of {self._name_model(tests[-1].spec.candidate)}")
        elif any(state.index.count_open_items("evaluation", key, status) for status in OPEN_WORK):
            stage = replace(stage, summary="other matches")
        items = (item for test in tests for item in list_evaluations_of_match(state, test.spec.gauntlet))
        succeeded_at_ms = max((item.finished_at_ms for item in items if item.status is WorkStatus.COMPLETED), default=0)
        since_ms = max([succeeded_at_ms, *(test.started_at_ms for test in tests)]) if tests else state.now_ms
        failure = None
        undecided = next(iter_candidates_with_failed_evaluation(state, key, MAX_CHECKED_MODELS), None)
        if undecided is not None and not tests:
            failure = Condition(
                Wait.RETRY, f"gating {self._name_model(undecided.digest)} failed", detail=undecided.reason
            )
        stage = self._add_condition(stage, ["evaluation"], failure, since_ms)
        if stage.state in (StageState.FAILING, StageState.RETRYING, StageState.BLOCKED):
            return stage
        return replace(stage, detail=request or stage.detail)

    def _name_model(self, digest: str) -> str:
        model = self._state.models.get(digest)
        return f"g{model.generation}" if model else digest[:12]

    def _add_condition(
        self, stage: StageOverview, work_types: Sequence[str], failure: Condition | None, succeeded_at_ms: int
    ) -> StageOverview:
        """Add the most important condition of a stage, which consists of `work_types` in pipeline order."""
        state, key = self._state, self._key
        job_count = sum(count_live_items(state, key, work_type) for work_type in work_types)
        stage = replace(stage, jobs=job_count)
        if not job_count and find_pause(state, key):
            return replace(stage, state=StageState.PAUSED)
        if failure is not None:
            detail = append_advice(failure.detail, failure.remedy)
            return replace(stage, state=StageState.FAILING, summary=failure.cause, detail=detail, job=failure.subject)
        if failed_job := self._find_failed_attempt(work_types, succeeded_at_ms):
            detail = append_advice(summarize_error(failed_job.error), advise_on_job_error(state, failed_job))
            return replace(stage, state=StageState.RETRYING, detail=detail, job=failed_job.job)
        work_type = next((name for name in ("initial", "training") if name in work_types), work_types[0])
        obstacle = self._pipelines.examine_stage(key, work_type)
        if obstacle.code in (Wait.NODE, Wait.PERSON):
            return replace(stage, state=StageState.BLOCKED, detail=obstacle.sentence)
        if job_count:
            return replace(stage, state=StageState.RUNNING)
        for name in work_types:
            if state.index.count_open_items(name, key, WorkStatus.PENDING):
                return self._add_reason_for_queue(stage, name)
        return replace(stage, detail=self._pipelines.explain_idle_stage(key, work_type).sentence)

    def _add_reason_for_queue(self, stage: StageOverview, work_type: str) -> StageOverview:
        views = self._get_pipeline().stages if self._get_pipeline else ()
        view = next((view for view in views if view.stage == work_type), None)
        # In a large cluster the pipeline is cached, and can be older than the item.
        if view is None or not view.pending or view.running or view.starting:
            return replace(stage, state=StageState.QUEUED)
        _, _, reason = view.state.partition(": ")
        return replace(stage, state=StageState.BLOCKED if view.is_blocked else StageState.QUEUED, detail=reason)

    def _iter_live_items(self, work_types: Sequence[str]) -> Iterator[Work]:
        for work_type in work_types:
            yield from filter(is_pipeline_item, self._pipelines.iter_live_items(self._key, work_type))

    def _find_failed_attempt(self, work_types: Sequence[str], since_ms: int) -> Job | None:
        """Return the stage's latest job whose program has failed after `since_ms`, unless a retry has got further."""
        state = self._state
        items = list(islice(self._iter_live_items(work_types), MAX_CHECKED_ITEMS))
        live_jobs = [state.jobs[item.job] for item in items]
        for work_type in work_types:
            items += self._pipelines.list_first_queued_items(self._key, work_type)
            failures = reversed(state.index.open_failures.get((work_type, self._key), ()))
            items += [state.work[name] for _, name in islice(failures, 1)]
        jobs = (_find_job_with_program_error(state, item) for item in items if is_pipeline_item(item))
        latest = max(filter(None, jobs), key=lambda job: job.finished_at_ms, default=None)
        if latest is None or latest.finished_at_ms <= since_ms:
            return None
        return None if any(_has_got_further(job, latest) for job in live_jobs) else latest


def count_live_items(state: State, key: str, stage: str) -> int:
    return sum(state.index.count_open_items(stage, key, status) for status in LIVE_WORK)


def _compute_gating_progress(state: State, test: Gauntlet) -> GatingProgress:
    sample, sequential_test = read_test_record(state, test).sample, sprt.build_gauntlet_sprt(test)
    return GatingProgress(test.spec.gauntlet, sequential_test.llr(sample), *sequential_test.bounds)


def _list_failed_model_items(state: State, key: str, stages: Sequence[str], since_ms: int) -> list[Work]:
    """Return the items of the model stages that have used up their attempts after `since_ms`."""
    if branch := state.branches.get(key):
        since_ms = max(since_ms, branch.started_at_ms)
    failed_items = []
    for stage in stages:
        newest_first = islice(reversed(state.index.failed.get((stage, key), ())), MAX_SCANNED_FAILURES)
        for _, name in takewhile(lambda entry: entry[0] > since_ms, newest_first):
            # Items that users have submitted do not block the pipeline.
            if get_item_origin(state.work[name]).purpose in (Purpose.TRAINING, Purpose.INITIAL):
                failed_items.append(state.work[name])
    return failed_items


def _describe_failed_item(state: State, item: Work, failure_count: int) -> Condition:
    label = STAGE_LABELS.get(item.spec.work_type, item.spec.work_type)
    repetitions = f" {failure_count} times" if failure_count > 1 else ""
    job = find_last_job(state, item).job if item.grants else ""
    remedy, error = advise_on_item_error(state, item), summarize_item_error(state, item)
    return Condition(Wait.RETRY, f"{label} failed{repetitions}", remedy, error, subject=job)


def _find_job_with_program_error(state: State, item: Work) -> Job | None:
    """Return an item's last finished job if its program has failed."""
    if not item.error_class or item.error_class in NO_PROGRAM_ERROR:
        return None
    is_finished = item.status in (WorkStatus.PENDING, WorkStatus.FAILED)
    job = state.jobs.get(get_last_job_id(item)) if is_finished else _find_previous_job(state, item)
    return find_member_that_failed_gang(state.jobs, job) if job else None


def _find_previous_job(state: State, item: Work) -> Job | None:
    """Return the job that a live item had before its latest assignment, skipping replaced jobs."""
    jobs = (state.jobs.get(f"{item.work}.{number}") for number in range(item.grants - 1, 0, -1))
    return next((job for job in jobs if job and not job.replaced), None)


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
