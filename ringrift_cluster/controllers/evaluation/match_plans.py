"""Plans of matches: queue the evaluations of the matches that are next, and close a plan when its games say who won.
People start plans, and so do `heuristics` and `populations`.

Nothing is remembered here: a new leader sees the same rows and goes on. A match whose evaluations fail for good is
forfeited by the player who could not play. That is who the program or a lost file says, else the one of the two who has
not played a game of the plan yet; when nobody can tell, neither gets a point.
"""

from __future__ import annotations

from collections.abc import Sequence

from executors.engines import version_players
from ringrift_cluster.controllers.evaluation.pairings import (
    LESS_URGENT,
    Pairing,
    groups_asked,
    left_over,
    next_evaluations,
)
from ringrift_cluster.controllers.work_items import is_available, numbered
from statemachine.commands import Command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.plans import EndPlan, ForfeitMatch
from statemachine.commands.work import CancelWork
from statemachine.evaluation.meetings import Meeting, Results
from statemachine.evaluation.plans import MEETING
from statemachine.evaluation.progress import next_meetings, read, results_of
from statemachine.models.registry import model_of
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import games_of
from statemachine.types import Format

#: evaluations of one plan in the queue or running at a time
IN_FLIGHT = 32
#: the same of a sequential test, which may be over before they are
SEQUENTIAL_IN_FLIGHT = 4
#: evaluations of one match that may fail for good while others succeed
MAX_FAILED = 3
#: a plan of which nothing was played is given up after so many matches
MAX_UNPLAYED = 8
#: characters of the error that a forfeit names
MAX_REASON = 200
#: what an evaluation program says of a side that cannot play
CANNOT_PLAY = "player {} cannot play: "


def play_plans(state: State) -> list[Command]:
    """Go on with each running plan, and take what waits for an ended one out of the queue."""
    commands: list[Command] = []
    for row in state.plans.values():
        config = state.config(row.spec.config)
        if row.status is PlanStatus.RUNNING and config is not None:
            commands += _go_on(state, config, row)
    over = left_over(state, state.plans)
    return [*commands, *(CancelWork(item.work, f"its plan is over: {plan.status}") for item, plan in over)]


def _go_on(state: State, config: GameConfig, plan: Plan) -> list[Command]:
    name = plan.spec.plan
    results = results_of(state, name)
    unplayed = [row.reason for row in plan.forfeits if not row.player]
    if not results and len(unplayed) >= MAX_UNPLAYED:
        return [EndPlan(plan=name, status=PlanStatus.ABANDONED, reason=unplayed[-1])]
    meetings = next_meetings(plan, results)
    if not meetings:
        return _end(plan, results)
    most = SEQUENTIAL_IN_FLIGHT if plan.spec.format is Format.SEQUENTIAL else IN_FLIGHT
    room = most - len(state.index.gauntlet_work.get(name, ()))
    commands: list[Command] = []
    for meeting in meetings:
        made = _play(state, config, plan, meeting, results, room)
        commands += made
        room -= len(made)
        if room <= 0:
            break
    return commands


def _end(plan: Plan, results: Results) -> list[Command]:
    reading = read(plan, results)
    games = sum(games_of(row.tally) for row in results.values())
    if not games:
        reason = plan.forfeits[-1].reason if plan.forfeits else "nothing was played"
        return [EndPlan(plan=plan.spec.plan, status=PlanStatus.ABANDONED, reason=reason)]
    equal = sum(line.place == 1 for line in reading.table)
    note = "" if reading.winner else reading.meetings[-1].note or f"{equal} players share the first place"
    return [EndPlan(plan=plan.spec.plan, status=PlanStatus.COMPLETED, reason=note, winner=reading.winner, games=games)]


def _play(
    state: State, config: GameConfig, plan: Plan, meeting: Meeting, results: Results, room: int
) -> Sequence[Command]:
    """The evaluations that a match lacks, or its forfeit."""
    name, a, b = plan.spec.plan, meeting.a or "", meeting.b or ""
    for player in (a, b):
        if (digest := model_of(player)) and not is_available(state, digest):
            return [ForfeitMatch(name, meeting.name, "no node has its file any more", player)]
    rows, names = numbered(state, f"{name}/{meeting.name}", room)
    failed = [row for row in rows if row.status not in OPEN_WORK | {WorkStatus.COMPLETED}]
    if failed:
        forfeit = _forfeit(failed, a, b, results, goes_on=bool(meeting.games or groups_asked(rows)))
        if forfeit is not None:
            player, reason = forfeit
            return [ForfeitMatch(name, meeting.name, reason[:MAX_REASON], player)]
    usual = max(config.gate.stage.priority - LESS_URGENT, 0)
    priority = usual if plan.spec.priority is None else plan.spec.priority
    by_versions = bool(version_players.version_of(a))
    pairing = Pairing(
        plan.spec.config, a, b, meeting.missing, name, priority,
        groups=version_players.GROUPS if by_versions else 0, params={MEETING: meeting.name},
    )  # fmt: skip
    made = next_evaluations(state, pairing, names, rows)
    needed = by_versions and made and state.template(version_players.TEMPLATE) is None
    return [_template_for_versions(), *made] if needed else made


def _template_for_versions() -> ChangeSetting:
    value = settings_codec.encode(version_players.template())
    return ChangeSetting(f"template/{version_players.TEMPLATE}", value, expected_version=0, by="match_plans")


def _forfeit(failed: list[Work], a: str, b: str, results: Results, *, goes_on: bool) -> tuple[str, str] | None:
    """The player because of whom a match cannot be played, empty when nobody can tell, and the reason.

    None while other evaluations of the match may still play it.
    """
    last = failed[-1]
    for side, player in (("a", a), ("b", b)):
        if said := last.reason.partition(CANNOT_PLAY.format(side))[2]:
            return player, said.partition("\n")[0]
    if goes_on and len(failed) <= MAX_FAILED:
        return None
    played = {player for _, *players in results for player in players}
    idle = [player for player in (a, b) if player not in played]
    unclear = last.status is WorkStatus.CANCELLED or len(idle) != 1
    return "" if unclear else idle[0], f"{last.work}: {last.reason}"
