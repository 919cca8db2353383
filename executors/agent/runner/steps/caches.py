"""Chooses a job's cache directory, and counts the failures that the cache may have caused."""

from __future__ import annotations

from executors.agent.runner.steps.step import JobContext, JobOutcome
from executors.engines import version_players
from executors.jobs import cache_names
from statemachine.work.pinned_templates import get_source_template_name

#: The classes of failures that have a known cause outside the cache.
UNRELATED_ERROR_CLASSES = frozenset({"stopped", "preempted", "lost", "infrastructure", "oom"})


def choose_cache_directory_name(runner: JobContext) -> str:
    """Return the name of the job's cache directory, or an empty string if the job has none."""
    return runner.resources.failing_caches.get_directory_name(_choose_cache_name(runner))


async def discard_cache_after_repeated_failures(runner: JobContext, outcome: JobOutcome) -> None:
    cache_name, caches = _choose_cache_name(runner), runner.resources.failing_caches
    # An operator's mistyped commands must not cost a project its compiled code.
    if not cache_name or (runner.assignment.work.is_ad_hoc and cache_name != cache_names.COMMANDS):
        return
    if outcome.failure is None:
        await runner.resources.run_in_disk_pool(caches.record_success, cache_name, _get_template_name(runner))
    elif outcome.failure.error_class not in UNRELATED_ERROR_CLASSES or _was_stopped_as_hung(runner):
        await runner.resources.run_in_disk_pool(caches.record_failure, cache_name, _get_template_name(runner))


def _was_stopped_as_hung(runner: JobContext) -> bool:
    """Return whether the job hung, as a compiler does on a lock file that a killed job has left in the cache."""
    state = runner.resources.replica.live_state()
    job = state.jobs.get(runner.job.job) if state is not None else None
    return job is not None and job.stop_class == "hung"


def _choose_cache_name(runner: JobContext) -> str:
    template, work = runner.assignment.template, runner.assignment.work
    assert template is not None  # Checked by `fail_if_job_template_missing`.
    if work.spec.template == version_players.TEMPLATE:
        return ""  # Its engines use their project's cache, which variables inherited from this job would override.
    if work.is_ad_hoc and not template.project:
        return cache_names.COMMANDS
    return cache_names.build_cache_name(template, _get_template_name(runner))


def _get_template_name(runner: JobContext) -> str:
    state, name = runner.resources.replica.live_state(), runner.assignment.work.spec.template
    return get_source_template_name(state, name) if state is not None else name
