"""Derives readable names, such as "Gating g2, batch 1", from the origins of work items and tests."""

from __future__ import annotations

from ringrift_cluster.controllers.work_items import NUMBERS_PER_DELETION
from ringrift_cluster.protocol.work import WorkName
from statemachine.commands.origins import Purpose, RowOrigin
from statemachine.generated_ids import read_job_of_match, shorten_random_id
from statemachine.models.registry import participant_model_digest
from statemachine.origins import get_item_origin, get_test_origin
from statemachine.schema.jobs import Job
from statemachine.schema.matches import Match
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import AB_TEST_FORMATS
from statemachine.work.gang_members import list_gang_members

_TITLES_OF_MATCHES = {
    Purpose.GATING: "Gating",
    Purpose.EQUAL_TIME: "Equal-time test",
    Purpose.REGRESSION_CHECK: "Regression test",
}
_FIXED_NAMES = {
    Purpose.BASELINE_CHECK: "Check of a new model",
    Purpose.CALIBRATION: "Calibration match",
    Purpose.AUDIT: "Audit of a match",
}


def find_work_name(state: State, name: str) -> WorkName | None:
    """Return the name of the work item, job or match with this ID, or None if there is none."""
    if match := state.matches.get(name):
        return _name_match(state, match)
    job = state.jobs.get(name)
    item = state.work.get(job.work if job is not None else name)
    if item is None:
        return None
    text = name_item(state, item)
    is_generated = text != item.work
    if job is not None:
        rank = job.gang.rank if job.gang else 0
        attempt = next((n for n in range(item.grants, 1, -1) if job in _list_jobs_of_attempt(state, item, n)), 1)
        text += f", attempt {attempt}" * (attempt > 1) + f", rank {rank}" * (rank > 0)
    return WorkName(text, item.spec.config if is_generated else "", is_job=job is not None)


def _name_match(state: State, match: Match) -> WorkName | None:
    """Name a match after its test, which outlives the job that played it, or else after that job."""
    if match.gauntlet and (test_name := name_test(state, match.gauntlet)) != match.gauntlet:
        return WorkName(test_name, match.config, is_job=False)
    job = state.jobs.get(read_job_of_match(match.match))
    work_name = find_work_name(state, job.work) if job is not None else None
    return work_name if work_name is not None and work_name.config else None


def _list_jobs_of_attempt(state: State, item: Work, number: int) -> list[Job]:
    job = state.jobs.get(f"{item.work}.{number}")
    return list_gang_members(state.jobs, job) if job is not None else []


def name_item(state: State, item: Work) -> str:
    """Return a readable name for a shared job or an item that a controller has queued, and the ID of any other item."""
    if item.shares:
        return f"Lines of {item.spec.work_type}"
    origin = get_item_origin(item)
    match origin.purpose:
        case Purpose.SELFPLAY:
            return f"Self-play {origin.number}"
        case Purpose.INITIAL:
            return f"First model{_format_repetition(origin)}"
        case Purpose.TRAINING:
            stage = origin.stage or "training"
            return f"{stage[0].upper()}{stage[1:]} g{origin.generation}{_format_repetition(origin)}"
        case Purpose.BASELINE_CHECK if model := next(filter(None, map(state.models.get, item.reads)), None):
            return f"Check of g{model.generation}"
        case Purpose.RATING:
            opponent = item.spec.params.get("participant_b", "")
            return "Rating match" + f" against {opponent}" * bool(opponent and not participant_model_digest(opponent))
        case Purpose.TEST if (test_name := name_test(state, item.spec.gauntlet)) != item.spec.gauntlet:
            return f"{test_name}, batch {origin.number + 1}"
        case purpose if purpose in _TITLES_OF_MATCHES:
            return f"{_TITLES_OF_MATCHES[purpose]} g{origin.generation}, batch {origin.number + 1}"
    return _FIXED_NAMES.get(origin.purpose, item.work)


def _format_repetition(origin: RowOrigin) -> str:
    earlier_runs = origin.number % NUMBERS_PER_DELETION
    return f", run {earlier_runs + 1}" if earlier_runs else ""


def name_test(state: State, test_id: str) -> str:
    """Return a readable name for a test with a generated ID. An ID that a user has chosen is readable as it is."""
    gauntlet, plan = state.gauntlets.get(test_id), state.plans.get(test_id)
    if gauntlet is not None and (origin := get_test_origin(gauntlet)).purpose in _TITLES_OF_MATCHES:
        return f"{_TITLES_OF_MATCHES[origin.purpose]} g{origin.generation}"
    short_id = shorten_random_id(test_id)
    if short_id == test_id or (plan is not None and plan.spec.format not in AB_TEST_FORMATS):
        return test_id
    if plan is None:
        return f"{'Test' if gauntlet is None else 'Gating test'} {short_id[-8:]}"
    return f"A/B test {short_id[-8:]}"
