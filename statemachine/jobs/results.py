"""Checks the result of a completed job and adds it to the totals and standings. A match can be voided again."""

from __future__ import annotations

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine import stored_texts
from statemachine.accounting.usage import config_totals
from statemachine.commands.jobs import (
    CompleteJob,
)
from statemachine.commands.matches import VoidMatch, VoidNodeMatches
from statemachine.commands.origins import Creator, Purpose
from statemachine.errors import Code, Refused
from statemachine.evaluation import gauntlets, match_details, matches, plans, reviews, withdrawals
from statemachine.feature_levels import (
    ARTIFACT_REMOVAL,
    EXPIRING_DETAILS,
    GAME_DEDUPLICATION,
    GAME_RECORDS,
    MATCH_AUDITS,
    MATCH_DETAILS,
    ORIGINS,
    UNRATED_EVALUATIONS,
)
from statemachine.models.trends import invalidate_trend_of_voided_match
from statemachine.origins import has_purpose, is_search_evaluation
from statemachine.schema.artifacts import RECORDS
from statemachine.schema.jobs import Job
from statemachine.schema.matches import Faults, Match, Openings
from statemachine.schema.work import Work
from statemachine.tallies import total_games
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import MatchResult
from statemachine.work import chains
from statemachine.work.excluded_nodes import count_games_excluded_since_queueing
from statemachine.work.retention import count_expired_matches

#: The parameter of an audit evaluation that identifies the match it replays.
AUDITED = "audited"


def refuse_completion_without_result(txn: Txn, work: Work, cmd: CompleteJob) -> None:
    """Refuse a successful completion that lacks its required result, such as self-play without games."""
    spec = work.spec
    if spec.work_type == "selfplay" and not cmd.counts.get("games"):
        raise Refused(Code.INVALID, f"selfplay work item {work.work!r} reported no games; report a failure instead")
    needs_model = (
        spec.work_type in ("training", "initial") or chains.find_originating_training_item(txn.state, work) is not work
    )
    if needs_model and not chains.has_later_stage(txn.state, work):
        has_model = any(output.kind == "model" for output in cmd.outputs)
        if not has_model:
            raise Refused(Code.INVALID, f"{spec.work_type} work item {work.work!r} reported no model")
    if spec.work_type == "evaluation" and cmd.match is None:
        # A player may play against itself, which produces no match result.
        is_unrated = "participant_a" not in spec.params and txn.cluster.supports(UNRATED_EVALUATIONS)
        if not is_unrated:
            raise Refused(Code.INVALID, f"evaluation work item {work.work!r} reported no match result")


def add_job_result_to_totals(txn: Txn, work: Work, cmd: CompleteJob) -> None:
    """Add a job's counts to its config's totals, and its match result to the standings and the gauntlet."""
    spec = work.spec
    if cmd.match is None and spec.work_type not in ("selfplay", "training"):
        return
    if is_search_evaluation(work, txn.searches.rows):
        # Search candidates are not rated, because the player's parameters differ in every evaluation.
        return
    if cmd.match is not None:
        is_audit = AUDITED in spec.params and has_purpose(work, Purpose.AUDIT) and txn.cluster.supports(MATCH_AUDITS)
        _record_match_of_job(txn, work, txn.jobs.require(cmd.job), cmd.match, is_audit=is_audit)
        if is_audit:
            return
    totals = config_totals(txn, spec.config)
    if spec.work_type == "selfplay":
        if duplicate_games := _count_duplicate_games(txn, spec.config, cmd):
            reason = stored_texts.DUPLICATE_GAMES.render(txn, games=duplicate_games)
            txn.work.change(work.work, reason=reason)
        totals = replace(
            totals,
            games=totals.games + max(cmd.counts.get("games", 0) - duplicate_games, 0),
            positions=totals.positions + cmd.counts.get("positions", 0),
            selfplay_jobs=totals.selfplay_jobs + 1,
        )
    elif spec.work_type == "training":
        games_seen = spec.params.get("games_seen", "")
        games = int(games_seen) if games_seen.isdecimal() and len(games_seen) < 18 else totals.games
        if txn.cluster.supports(ARTIFACT_REMOVAL) and spec.config not in txn.branches.rows:
            # Imported and excluded games may have left the total while the training job was running.
            games = min(max(games - count_games_excluded_since_queueing(txn.state, work), 0), totals.games)
        totals = replace(totals, training_jobs=totals.training_jobs + 1, games_at_training=games)
    else:
        assert cmd.match is not None
        totals = replace(totals, evaluation_games=totals.evaluation_games + total_games(cmd.match.tally))
    txn.totals.put(spec.config, totals)


def match_id_of_job(job: Job) -> str:
    """Return the ID of a job's match. The fence makes it unique even if a work item ID is reused."""
    return f"{job.job}@{job.fence}"


def _record_match_of_job(txn: Txn, work: Work, job: Job, result: MatchResult, *, is_audit: bool) -> None:
    """Record the match of a completed job, and add it to its gauntlet or plan unless its games must be set aside."""
    spec, name = work.spec, match_id_of_job(job)
    faults: Faults | UnsetType = UNSET
    openings: Openings | UnsetType = UNSET
    if txn.cluster.supports(MATCH_DETAILS):
        faults = match_details.read_faults(spec, result, job.counts)
        openings = match_details.read_openings(spec, job.counts)
    void_reason = match_details.find_reason_to_set_match_aside(txn.state, spec.gauntlet, job.peer, openings)
    if void_reason:
        in_gauntlet = spec.gauntlet in txn.gauntlets.rows
    else:
        in_gauntlet = gauntlets.update_gauntlet_totals(txn, spec.gauntlet, result)
    is_from_pipeline = work.origin and work.origin.creator is Creator.PIPELINE
    is_in_test = in_gauntlet or spec.gauntlet in txn.plans.rows
    is_routine: bool | UnsetType = UNSET
    if is_from_pipeline and not is_in_test and txn.cluster.supports(EXPIRING_DETAILS):
        is_routine = True
    if is_audit:
        reason = f"repeats {spec.params[AUDITED]}"
        audit = Match(name, spec.config, result, txn.now_ms, job.peer, voided=reason, is_routine=is_routine)
        txn.matches.put(name, replace(audit, audit_of=spec.params[AUDITED]) if txn.cluster.supports(ORIGINS) else audit)
        return
    reviews.record_successful_test_job(txn, job, spec.gauntlet)
    matches.add_match(
        txn,
        name,
        spec.config,
        result,
        peer=job.peer,
        gauntlet=spec.gauntlet if in_gauntlet else "",
        counted=plans.find_plan_match_for_result(txn, spec, result),
        faults=faults,
        openings=openings,
        void_reason=void_reason,
        is_routine=is_routine,
    )


def _count_duplicate_games(txn: Txn, config: str, cmd: CompleteJob) -> int:
    """Count the games in output files that the config already had, for example because a program ignores its seed."""
    if not txn.cluster.supports(GAME_DEDUPLICATION):
        return 0
    # An external worker uploads its files before reporting them, so those artifacts have no job ID.
    new_file_jobs = {"", cmd.job}
    duplicate_games = 0
    for output in cmd.outputs:
        if output.kind == RECORDS and txn.cluster.supports(GAME_RECORDS):
            continue  # Records describe the same games as the job's training data.
        file = txn.artifacts.require(output.digest)
        if file.config == config and file.job not in new_file_jobs:
            duplicate_games += output.counts.get("games", 0)
    return duplicate_games


@handles(VoidMatch)
def void_match(txn: Txn, cmd: VoidMatch) -> bool:
    """Void a match, subtracting it from the standings and from the totals of its gauntlet."""
    if cmd.match not in txn.matches.rows and count_expired_matches(txn.state):
        raise Refused(
            Code.NOT_FOUND,
            f"match {cmd.match!r} is unknown or has expired; the pipeline's matches can be voided only for "
            "`retention.work_ms`; choose a match from `ringrift-node matches list -o wide`",
        )
    match = txn.matches.require(cmd.match)
    if match.voided:
        return False
    if match.gauntlet:
        gauntlets.update_gauntlet_totals(txn, match.gauntlet, match.result, -1)
    matches.void_and_subtract_match_from_totals(txn, match, cmd.reason)
    withdrawals.mark_test_of_voided_match(txn, match)
    invalidate_trend_of_voided_match(txn, match)
    return True


@handles(VoidNodeMatches)
def void_node_matches(txn: Txn, cmd: VoidNodeMatches) -> int:
    """Atomically void all matches that a node has reported since `since_ms`, and return their number."""
    match_ids = [row.match for row in txn.matches.rows.values() if row.peer == cmd.peer and row.at_ms >= cmd.since_ms]
    voided_count = sum(void_match(txn, VoidMatch(match=match, reason=cmd.reason)) for match in match_ids)
    if voided_count:
        txn.emit("NodeMatchesVoided", cmd.peer, matches=str(voided_count), reason=cmd.reason)
    return voided_count
