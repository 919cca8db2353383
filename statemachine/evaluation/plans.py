"""Plans of matches: tournaments, and tests of two players.

    running -> completed | cancelled | abandoned

A plan is its row and the matches that were counted for it. Who meets next and who is ahead is computed from them when
it is asked (`progress`), so nothing else is kept. Its evaluations are ordinary work items that name the plan as their
gauntlet, and the match as their parameter `meeting`.
"""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from statemachine.commands.plans import EndPlan, ForfeitMatch, RecordMeeting, StartPlan
from statemachine.commands.work import AddWork
from statemachine.errors import Code, Refused
from statemachine.evaluation import matches
from statemachine.evaluation.meetings import Record
from statemachine.schema.matches import InPlan
from statemachine.schema.plans import Forfeit, Plan, PlanStatus
from statemachine.state import Txn
from statemachine.tallies import games_of
from statemachine.types import Format, MatchResult

#: the formats in which two players meet
TESTS = frozenset({Format.SEQUENTIAL, Format.FIXED})
#: the parameter of an evaluation that names the match of its plan
MEETING = "meeting"
ENDS = frozenset(PlanStatus) - {PlanStatus.RUNNING}
#: forfeits that one row holds
MAX_FORFEITS = 512


def start(txn: Txn, cmd: StartPlan) -> dict[str, object]:
    """Open a plan; the same plan again changes nothing."""
    old = txn.plans.get(cmd.plan)
    if old is not None:
        if old.spec == cmd:
            return {"plan": cmd.plan, "status": old.status, "repeat": True}
        raise Refused(Code.CONFLICT, f"plan {cmd.plan!r} exists with other content; choose another id")
    if cmd.plan in txn.gauntlets.rows:
        raise Refused(Code.CONFLICT, f"{cmd.plan!r} is the name of a gauntlet; choose another id")
    if len(set(cmd.players)) < len(cmd.players):
        raise Refused(Code.INVALID, f"plan {cmd.plan!r} names a player twice")
    if cmd.format in TESTS and len(cmd.players) > 2:
        raise Refused(Code.INVALID, f"a {cmd.format} test has two players, plan {cmd.plan!r} names {len(cmd.players)}")
    for player in cmd.players:
        matches.check_participant(txn, cmd.config, player)
    txn.plans.put(cmd.plan, Plan(cmd, PlanStatus.RUNNING, txn.next_seq(), txn.now_ms))
    txn.emit("PlanStarted", cmd.plan, config=cmd.config, format=cmd.format, players=str(len(cmd.players)))
    return {"plan": cmd.plan, "status": PlanStatus.RUNNING}


def _running(txn: Txn, name: str) -> Plan:
    row = txn.plans.require(name)
    if row.status is not PlanStatus.RUNNING:
        raise Refused(Code.ILLEGAL_TRANSITION, f"plan {name!r} is {row.status} already")
    return row


def _check(txn: Txn, row: Plan, meeting: str, result: MatchResult) -> bool:
    """Refuse a result that does not fit the plan's others; false when its match is over.

    A match that is over stays as it is, since the next ones follow from it.
    """
    spec = row.spec
    for player in (result.a, result.b):
        if player not in spec.players:
            raise Refused(Code.INVALID, f"{player[:20]} is no player of plan {spec.plan!r}")
    sums = txn.state.index.meetings.get(spec.plan, {})
    a, b = sorted((result.a, result.b))
    known = sums.get((meeting, a, b))
    if known is not None and known.histogram and result.histogram and len(known.histogram) != len(result.histogram):
        raise Refused(
            Code.INVALID,
            f"match {meeting} of {spec.plan!r} has groups of {len(known.histogram) // 2} games, "
            f"this result of {len(result.histogram) // 2}",
        )
    return not Record(row, sums).meeting(meeting, 0, a, b).over


def counted(txn: Txn, spec: AddWork, result: MatchResult) -> InPlan | UnsetType:
    """The match of a running plan that an evaluation was made for. Games that end later count for ratings only."""
    row = txn.plans.get(spec.gauntlet)
    meeting = spec.params.get(MEETING, "")
    if row is None or row.status is not PlanStatus.RUNNING or not meeting or not _check(txn, row, meeting, result):
        return UNSET
    return InPlan(spec.gauntlet, meeting)


def record(txn: Txn, cmd: RecordMeeting) -> dict[str, object]:
    """Count a match that was played elsewhere."""
    row = txn.plans.require(cmd.plan)
    if cmd.match not in txn.matches.rows:
        _running(txn, cmd.plan)
        if not _check(txn, row, cmd.meeting, cmd.result):
            raise Refused(Code.ILLEGAL_TRANSITION, f"match {cmd.meeting} of {cmd.plan!r} is over")
    counted = InPlan(cmd.plan, cmd.meeting)
    return matches.add_match(txn, cmd.match, row.spec.config, cmd.result, peer=cmd.peer, counted=counted)


def forfeit(txn: Txn, cmd: ForfeitMatch) -> bool:
    """Record that a match cannot be played; false when that is known."""
    row = _running(txn, cmd.plan)
    if cmd.player and cmd.player not in row.spec.players:
        raise Refused(Code.INVALID, f"{cmd.player[:20]} is no player of plan {cmd.plan!r}")
    if any((f.player, f.player or f.meeting) == (cmd.player, cmd.player or cmd.meeting) for f in row.forfeits):
        return False
    if len(row.forfeits) >= MAX_FORFEITS:
        raise Refused(Code.LIMIT, f"{len(row.forfeits)} matches of plan {cmd.plan!r} were not played; cancel it")
    txn.plans.change(cmd.plan, forfeits=(*row.forfeits, Forfeit(cmd.meeting, cmd.player, cmd.reason)))
    txn.emit("MatchForfeited", cmd.plan, meeting=cmd.meeting, player=cmd.player, reason=cmd.reason)
    return True


def end(txn: Txn, cmd: EndPlan) -> str:
    """Close a plan. What was counted stays."""
    if cmd.status not in ENDS:
        raise Refused(Code.INVALID, f"a plan ends completed, cancelled or abandoned, not {cmd.status!r}")
    status = PlanStatus(cmd.status)
    if txn.plans.require(cmd.plan).status is status:
        return status
    _running(txn, cmd.plan)
    sums = txn.state.index.meetings.get(cmd.plan, {}).values()
    games = sum(games_of(row.tally) for row in sums)
    if status is PlanStatus.COMPLETED and games != cmd.games:
        raise Refused(Code.EVIDENCE, f"plan {cmd.plan!r} has {games} games, its end was read from {cmd.games}")
    txn.plans.change(cmd.plan, status=status, finished_at_ms=txn.now_ms, reason=cmd.reason, winner=cmd.winner)
    txn.emit("PlanEnded", cmd.plan, status=status, winner=cmd.winner, reason=cmd.reason)
    return status
