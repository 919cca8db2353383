"""Match plans: tournaments and A/B tests.

    running -> completed | cancelled | abandoned

Only the plan's row and its recorded matches are stored. `progress` computes the next pairings and the standings from
them on demand. The games are played by ordinary evaluation work items, whose `gauntlet` field names the plan and whose
`meeting` parameter names the match.
"""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from statemachine.commands.plans import (
    MAX_NORMALIZED_ELO,
    AbandonPlan,
    ConditionOverrides,
    EndPlan,
    EndPlan2,
    ForfeitMatch,
    OneSidedSprt,
    RecordPlanGames,
    StartPlan,
    StartPlan2,
    StartPlan3,
)
from statemachine.commands.work import AddWork
from statemachine.errors import Code, Refused
from statemachine.evaluation import matches
from statemachine.evaluation.conditions import NO_OVERRIDES, record_plan_conditions, were_conditions_started_with
from statemachine.evaluation.match_details import find_reason_to_set_match_aside
from statemachine.evaluation.meetings import PlanScoreboard
from statemachine.feature_levels import EXACT_LLR
from statemachine.reasons import build_reason_code_field
from statemachine.schema.matches import InPlan
from statemachine.schema.plans import ForfeitedMatch, Plan, PlanStatus
from statemachine.tallies import total_games
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import AB_TEST_FORMATS, Format, MatchResult

#: The evaluation parameter that identifies the match within a plan.
MEETING = "meeting"
FINAL_STATUSES = frozenset(PlanStatus) - {PlanStatus.RUNNING}
#: Maximum number of forfeits stored for one plan.
MAX_FORFEITS = 512
MAX_EVENT_REASON_CHARS = 256


@handles(StartPlan3)
def start_plan_with_own_conditions(txn: Txn, cmd: StartPlan3) -> dict[str, object]:
    return start_plan_with_options(txn, cmd, cmd.overrides)


@handles(StartPlan2)
def start_plan_with_options(
    txn: Txn, cmd: StartPlan2, overrides: ConditionOverrides = NO_OVERRIDES
) -> dict[str, object]:
    """Start a plan whose options are stored in its row, in addition to the plain `StartPlan`."""
    spec = StartPlan(*(getattr(cmd, name) for name in StartPlan.__struct_fields__))
    if unknown_players := cmd.options.keys() - set(cmd.players):
        raise Refused(Code.INVALID, f"{min(unknown_players)[:20]} has options but is not a player in plan {cmd.plan!r}")
    if cmd.sprt is None:
        return start_plan(txn, spec, options=cmd.options or UNSET, overrides=overrides)
    if cmd.format is not Format.SEQUENTIAL:
        raise Refused(Code.INVALID, f"SPRT bounds require a sequential test, but plan {cmd.plan!r} is {cmd.format}")
    if cmd.sprt.elo1_milli <= cmd.sprt.elo0_milli:
        raise Refused(Code.INVALID, f"invalid SPRT bounds for plan {cmd.plan!r}: elo1 must be greater than elo0")
    if cmd.sprt.normalized and max(-cmd.sprt.elo0_milli, cmd.sprt.elo1_milli) > 1000 * MAX_NORMALIZED_ELO:
        raise Refused(
            Code.INVALID,
            f"invalid SPRT bounds for plan {cmd.plan!r}: normalized Elo must be between -{MAX_NORMALIZED_ELO} and "
            f"{MAX_NORMALIZED_ELO}; use logistic Elo for larger differences",
        )
    return start_plan(txn, spec, cmd.sprt, cmd.options or UNSET, overrides)


@handles(StartPlan)
def start_plan(
    txn: Txn,
    cmd: StartPlan,
    sprt: OneSidedSprt | UnsetType = UNSET,
    options: dict[str, dict[str, str]] | UnsetType = UNSET,
    overrides: ConditionOverrides = NO_OVERRIDES,
) -> dict[str, object]:
    """Start a plan. Repeating the same command has no effect."""
    existing = txn.plans.get(cmd.plan)
    if existing is not None:
        has_same_conditions = were_conditions_started_with(txn.state, existing.conditions, overrides)
        if has_same_conditions and (existing.spec, existing.sprt, existing.options) == (cmd, sprt, options):
            return {"plan": cmd.plan, "status": existing.status, "repeat": True}
        raise Refused(Code.CONFLICT, f"plan {cmd.plan!r} already exists with different parameters; choose another ID")
    if cmd.plan in txn.gauntlets.rows:
        raise Refused(Code.CONFLICT, f"{cmd.plan!r} is already the name of a gauntlet; choose another ID")
    if len(set(cmd.players)) < len(cmd.players):
        raise Refused(Code.INVALID, f"plan {cmd.plan!r} lists the same player more than once")
    if cmd.format in AB_TEST_FORMATS and len(cmd.players) > 2:
        raise Refused(
            Code.INVALID, f"a {cmd.format} test requires 2 players, but plan {cmd.plan!r} lists {len(cmd.players)}"
        )
    for player in cmd.players:
        matches.validate_participant_model(txn, cmd.config, player)
    exact_llr = True if cmd.format is Format.SEQUENTIAL and txn.cluster.supports(EXACT_LLR) else UNSET
    conditions = record_plan_conditions(txn, cmd, overrides)
    plan = Plan(
        cmd,
        PlanStatus.RUNNING,
        txn.next_seq(),
        txn.now_ms,
        exact_llr=exact_llr,
        sprt=sprt,
        options=options,
        conditions=conditions,
        origin=txn.origin,
    )
    txn.plans.put(cmd.plan, plan)
    txn.emit("PlanStarted", cmd.plan, config=cmd.config, format=cmd.format, players=str(len(cmd.players)))
    return {"plan": cmd.plan, "status": PlanStatus.RUNNING}


def _require_running_plan(txn: Txn, name: str) -> Plan:
    plan = txn.plans.require(name)
    if plan.status is not PlanStatus.RUNNING:
        raise Refused(Code.ILLEGAL_TRANSITION, f"plan {name!r} is already {plan.status}")
    return plan


def _validate_result_and_check_match_is_open(txn: Txn, plan: Plan, meeting: str, result: MatchResult) -> bool:
    """Refuse a result that is inconsistent with the plan. Return False if the match is already finished.

    A finished match must not change, because later pairings depend on its outcome.
    """
    spec = plan.spec
    for player in (result.a, result.b):
        if player not in spec.players:
            raise Refused(Code.INVALID, f"{player[:20]} is not a player in plan {spec.plan!r}")
    standings = txn.state.index.meetings.get(spec.plan, {})
    a, b = sorted((result.a, result.b))
    existing = standings.get((meeting, a, b))
    has_histograms = existing is not None and bool(existing.histogram and result.histogram)
    if existing is not None and has_histograms and len(existing.histogram) != len(result.histogram):
        raise Refused(
            Code.INVALID,
            f"match {meeting} of plan {spec.plan!r} has a game group size of {len(existing.histogram) // 2}, "
            f"but this result has a group size of {len(result.histogram) // 2}",
        )
    if plan.review and plan.review.hold is not None:
        # The games that confirm a verdict count even beyond the test's game limit.
        return True
    return not PlanScoreboard(plan, standings).compute_match_state(meeting, 0, a, b).over


def find_plan_match_for_result(txn: Txn, spec: AddWork, result: MatchResult) -> InPlan | UnsetType:
    """Return the plan and match that an evaluation counts toward, or UNSET if there is none.

    Games that finish after their match or plan count only toward ratings.
    """
    plan = txn.plans.get(spec.gauntlet)
    meeting = spec.params.get(MEETING, "")
    if plan is None or plan.status is not PlanStatus.RUNNING or not meeting:
        return UNSET
    is_match_open = _validate_result_and_check_match_is_open(txn, plan, meeting, result)
    if not is_match_open:
        return UNSET
    return InPlan(spec.gauntlet, meeting)


@handles(RecordPlanGames)
def record_externally_played_games(txn: Txn, cmd: RecordPlanGames) -> dict[str, object]:
    """Record a result for a plan's match that was played outside the work queue."""
    plan = txn.plans.require(cmd.plan)
    if cmd.match not in txn.matches.rows:
        _require_running_plan(txn, cmd.plan)
        if not _validate_result_and_check_match_is_open(txn, plan, cmd.meeting, cmd.result):
            raise Refused(Code.ILLEGAL_TRANSITION, f"match {cmd.meeting} of plan {cmd.plan!r} has already finished")
    in_plan = InPlan(cmd.plan, cmd.meeting)
    void_reason = find_reason_to_set_match_aside(txn.state, cmd.plan, cmd.peer)
    return matches.add_match(
        txn, cmd.match, plan.spec.config, cmd.result, peer=cmd.peer, counted=in_plan, void_reason=void_reason
    )


@handles(ForfeitMatch)
def record_forfeit(txn: Txn, cmd: ForfeitMatch) -> bool:
    """Record that a match cannot be played. Return False if the forfeit is already recorded."""
    plan = _require_running_plan(txn, cmd.plan)
    if cmd.player and cmd.player not in plan.spec.players:
        raise Refused(Code.INVALID, f"{cmd.player[:20]} is not a player in plan {cmd.plan!r}")
    if cmd.player:
        # A player forfeits only once, for all remaining matches.
        is_recorded = any(forfeit.player == cmd.player for forfeit in plan.forfeits)
    else:
        is_recorded = any(not forfeit.player and forfeit.meeting == cmd.meeting for forfeit in plan.forfeits)
    if is_recorded:
        return False
    if len(plan.forfeits) >= MAX_FORFEITS:
        raise Refused(
            Code.LIMIT, f"plan {cmd.plan!r} has reached the limit of {len(plan.forfeits)} forfeits; cancel the plan"
        )
    txn.plans.change(cmd.plan, forfeits=(*plan.forfeits, ForfeitedMatch(cmd.meeting, cmd.player, cmd.reason)))
    txn.emit("MatchForfeited", cmd.plan, meeting=cmd.meeting, player=cmd.player, reason=cmd.reason)
    return True


@handles(AbandonPlan)
def abandon_plan(txn: Txn, cmd: AbandonPlan) -> None:
    _require_running_plan(txn, cmd.plan)
    status = PlanStatus.ABANDONED
    code_field = build_reason_code_field(txn.cluster, cmd)
    txn.plans.change(cmd.plan, status=status, finished_at_ms=txn.now_ms, reason=cmd.reason, **code_field)
    txn.emit("PlanEnded", cmd.plan, status=status, reason=cmd.reason[:MAX_EVENT_REASON_CHARS])


@handles(EndPlan)
@handles(EndPlan2)
def end_plan(txn: Txn, cmd: EndPlan) -> str:
    """Finish a plan and keep its recorded results."""
    if cmd.status not in FINAL_STATUSES:
        raise Refused(
            Code.INVALID, f"invalid final plan status {cmd.status!r}; expected completed, cancelled or abandoned"
        )
    status = PlanStatus(cmd.status)
    if txn.plans.require(cmd.plan).status is status:
        return status
    _require_running_plan(txn, cmd.plan)
    standings = txn.state.index.meetings.get(cmd.plan, {}).values()
    games = sum(total_games(standing.tally) for standing in standings)
    if status is PlanStatus.COMPLETED and games != cmd.games:
        raise Refused(
            Code.EVIDENCE,
            f"cannot complete plan {cmd.plan!r}: its game count is {games}, but the outcome was based on {cmd.games}",
        )
    outcome = {"reason": cmd.reason, "winner": cmd.winner, **build_reason_code_field(txn.cluster, cmd)}
    txn.plans.change(cmd.plan, status=status, finished_at_ms=txn.now_ms, **outcome)
    txn.emit("PlanEnded", cmd.plan, status=status, winner=cmd.winner, reason=cmd.reason)
    return status
