"""Shortens the retry of an evaluation that reached its time limit without a result.

Such a job gives the cluster no measurement from which to size later jobs, and a retry of the same size would fail in
the same way. The cluster queues the games that a shortened job leaves unplayed as new work items.
"""

from __future__ import annotations

from math import isqrt

from msgspec.structs import replace

from executors.results import stopped_matches
from statemachine.queries import Assignment


def shorten_retry_after_timeout(assignment: Assignment) -> Assignment:
    """Return the assignment with fewer groups if the previous job of its evaluation timed out.

    Each failure reduces the number to its square root. The last attempt plays a single group, so an item fails
    permanently only if no size fits.
    """
    work, spec = assignment.work, assignment.work.spec
    if work.error_class != "timeout" or spec.work_type != "evaluation" or stopped_matches.belongs_to_search(work):
        return assignment
    requested_groups = spec.params.get("groups", "")
    if not requested_groups.isdecimal() or not int(requested_groups):
        return assignment
    group_games = stopped_matches.count_games_per_group(spec)
    requested_games = str(int(requested_groups) * group_games)
    if spec.params.get("games", requested_games) != requested_games:
        return assignment  # The stage sets its own number of games.
    groups = int(requested_groups)
    for _ in work.failed_on:
        groups = isqrt(groups)
    if len(work.failed_on) + 1 >= spec.max_attempts:
        groups = 1
    params = {**spec.params, "groups": str(groups), "games": str(groups * group_games)}
    return replace(assignment, work=replace(work, spec=replace(spec, params=params)))
