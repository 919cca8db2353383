"""Reverts of the rules that give each line of a shared job the guarantees of a job of its own, and keep its results."""

from __future__ import annotations

from statemachine.artifacts.durability import _REPLICATED_LIKE_MODELS
from statemachine.schema.artifacts import SWEEP_RESULTS
from tests.simulation.cluster.directed import sweeps
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import NEVER, Revert

_SHARED_JOBS = "statemachine.jobs.shared_jobs"
_DURABILITY = "statemachine.artifacts.durability"
_WITHOUT_RESULTS = _REPLICATED_LIKE_MODELS | {SWEEP_RESULTS: NEVER}

REVERTS = {
    "sweep-expires": Revert(Rule.FILES, sweeps.keep_and_delete_sweep, {"statemachine.state.KEPT_RESULTS": NEVER}),
    "results-have-one-copy": Revert(
        Rule.COPIES, sweeps.keep_and_delete_sweep, {f"{_DURABILITY}._REPLICATED_LIKE_MODELS": _WITHOUT_RESULTS}
    ),
    "results-outlive-their-sweep": Revert(
        Rule.FILES,
        sweeps.keep_and_delete_sweep,
        {"statemachine.artifacts.result_archives.delete_archives_of_jobs": lambda *_: []},
    ),
    "results-fill-the-store": Revert(
        Rule.FILES, sweeps.fill_store_with_results, {"statemachine.artifacts.result_space.KEPT_RESULTS": NEVER}
    ),
    "long-line-holds-others": Revert(
        Rule.SWEEPS, sweeps.run_long_line_among_short_ones, {f"{_SHARED_JOBS}.return_lines_to_queue": lambda *_: None}
    ),
    "lost-job-keeps-its-lines": Revert(
        Rule.SWEEPS, sweeps.interrupt_shared_jobs, {f"{_SHARED_JOBS}.list_unfinished_lines": lambda *_: []}
    ),
}
