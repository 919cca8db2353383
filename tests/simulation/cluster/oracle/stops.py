"""Asserts that a stopped job publishes only declared partial work, and that no declared or finished work is lost."""

from __future__ import annotations

from statemachine.commands.jobs import CompleteJob
from statemachine.schema.jobs import Job
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.stops import FINISHED, Ending
from tests.simulation.cluster.world import World


def check_stopped_job(world: World, job: Job, ending: Ending, result: CompleteJob | None) -> None:
    """`result` is the report of the job's agent, or None if the agent returns the item to the queue."""
    is_kept = job.work_type in ending.kept_work_types
    if result is None and is_kept:
        world.findings.report(Rule.STOPS, f"the work of {job.job} was discarded: {ending.name}")
    elif result is not None and not is_kept:
        world.findings.report(Rule.STOPS, f"{job.job} published work that was cut off: {ending.name}")
    elif result is not None and result.stopped == (ending is FINISHED):
        world.findings.report(Rule.STOPS, f"{job.job} was reported with stopped={result.stopped}: {ending.name}")
