"""Reverts of the rules that give each line of a shared job the guarantees of a job of its own."""

from __future__ import annotations

from tests.simulation.cluster.directed import sweeps
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import Revert

_SHARED_JOBS = "statemachine.jobs.shared_jobs"

REVERTS = {
    "long-line-holds-others": Revert(
        Rule.SWEEPS, sweeps.run_long_line_among_short_ones, {f"{_SHARED_JOBS}.return_lines_to_queue": lambda *_: None}
    ),
    "lost-job-keeps-its-lines": Revert(
        Rule.SWEEPS, sweeps.interrupt_shared_jobs, {f"{_SHARED_JOBS}.list_unfinished_lines": lambda *_: []}
    ),
}
