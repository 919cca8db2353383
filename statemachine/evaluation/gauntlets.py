"""Gauntlets: tests of a model against the champion or another opponent.

    running -> accepted | rejected | inconclusive | abandoned | superseded
    inconclusive -> running (the test goes on, and what was played counts)

The leader decides the verdict, which is refused when its numbers differ from the rows.

From feature level 2 on, a candidate is rejected only when it loses a test against the champion with the `floor_games`
that the config's gate asks for. Below that level every verdict but an accepting one rejects.
"""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.gauntlets import ConcludeGauntlet, ResumeGauntlet, StartGauntlet
from statemachine.errors import Code, Refused
from statemachine.models.registry import model_of, note_failed_test, promoting_test, reject_candidate
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.models import Model
from statemachine.state import State, Txn
from statemachine.tallies import flipped, games_of, score_of, sum_histograms, sum_tallies
from statemachine.types import Evidence, MatchResult

VERDICTS = frozenset(GauntletStatus) - {GauntletStatus.RUNNING}
#: verdicts that are not read from the games
UNDECIDED = frozenset({GauntletStatus.ABANDONED, GauntletStatus.SUPERSEDED})
#: verdicts that leave the candidate what it is
KEEPS_CANDIDATE = frozenset({GauntletStatus.ACCEPTED, GauntletStatus.SUPERSEDED})


def start(txn: Txn, cmd: StartGauntlet) -> dict[str, object]:
    old = txn.gauntlets.get(cmd.gauntlet)
    if old is not None:
        if old.spec == cmd:
            return {"gauntlet": cmd.gauntlet, "status": old.status, "repeat": True}
        raise Refused(Code.CONFLICT, f"gauntlet {cmd.gauntlet!r} exists with other content")
    model = txn.models.require(cmd.candidate)
    if model.config != cmd.config:
        raise Refused(Code.INVALID, f"model {cmd.candidate[:12]} plays {model.config}, not {cmd.config}")
    if model_of(cmd.opponent) == cmd.candidate:
        raise Refused(Code.INVALID, f"model {cmd.candidate[:12]} cannot be tested against itself")
    if cmd.elo1 <= cmd.elo0 or cmd.cap_games < cmd.floor_games:
        raise Refused(
            Code.INVALID, f"gauntlet {cmd.gauntlet!r}: elo1 must be above elo0, and the cap not below the floor"
        )
    txn.gauntlets.put(cmd.gauntlet, Gauntlet(cmd, GauntletStatus.RUNNING, txn.next_seq(), txn.now_ms))
    txn.emit("GauntletStarted", cmd.gauntlet, config=cmd.config, candidate=cmd.candidate)
    return {"gauntlet": cmd.gauntlet, "status": GauntletStatus.RUNNING}


def count_match(txn: Txn, name: str, result: MatchResult, sign: int = 1) -> bool:
    """Add a match to its gauntlet, or take it out again (-1); answers whether it counts there.

    Games that end after the verdict count for ratings only, and a verdict stays when games are voided after it.
    """
    row = txn.gauntlets.get(name)
    # The ratings need to know how many of the counted games promoted a model.
    corrected = sign < 0 and txn.cluster.feature_level >= 2
    if row is None or not (row.status is GauntletStatus.RUNNING or corrected):
        return False
    spec = row.spec
    ours = result if model_of(result.a) == spec.candidate else flipped(result)
    if model_of(ours.a) != spec.candidate:
        raise Refused(Code.INVALID, f"gauntlet {name!r} tests {spec.candidate[:12]}, which did not play in this match")
    if ours.b == spec.opponent:
        tally, histogram = sum_tallies(row.tally, ours.tally, sign), sum_histograms(row.histogram, ours.histogram, sign)
        row = replace(row, tally=tally, histogram=histogram)
    else:
        games = row.baseline_games.get(ours.b, 0) + sign * games_of(ours.tally)
        row = replace(row, baseline_games={**row.baseline_games, ours.b: games})
    txn.gauntlets.put(name, row)
    return True


def conclude(txn: Txn, cmd: ConcludeGauntlet) -> str:
    row = txn.gauntlets.require(cmd.gauntlet)
    if cmd.verdict not in VERDICTS:
        raise Refused(Code.INVALID, f"a verdict is one of {', '.join(sorted(VERDICTS))}, not {cmd.verdict!r}")
    verdict = GauntletStatus(cmd.verdict)
    if row.status is verdict:
        return verdict
    if row.status is not GauntletStatus.RUNNING:
        raise Refused(Code.ILLEGAL_TRANSITION, f"gauntlet {cmd.gauntlet!r} is {row.status} already")
    games = games_of(row.tally)
    if verdict not in UNDECIDED:
        if cmd.evidence.games != games or cmd.evidence.groups != sum(row.histogram):
            raise Refused(
                Code.EVIDENCE,
                f"the verdict was made from {cmd.evidence.games} games, {cmd.gauntlet!r} has {games}; decide again",
            )
        if games < row.spec.floor_games:
            raise Refused(
                Code.EVIDENCE,
                f"{games} games are below the floor of {row.spec.floor_games}; an open test is no verdict",
            )
        if verdict is GauntletStatus.ACCEPTED and not cmd.evidence.llr_milli >= cmd.evidence.upper_milli > 0:
            raise Refused(Code.EVIDENCE, f"a log-likelihood ratio of {cmd.evidence.llr_milli} milli accepts nothing")
    txn.gauntlets.change(cmd.gauntlet, status=verdict, finished_at_ms=txn.now_ms, evidence=cmd.evidence)
    if txn.cluster.feature_level < 2:
        if verdict not in KEEPS_CANDIDATE:
            reject_candidate(txn, row.spec.candidate, cmd.evidence)
    elif model_of(row.spec.opponent) == txn.state.index.champions.get(row.spec.config):
        _judge(txn, row, verdict, cmd.evidence)
    txn.emit("GauntletConcluded", cmd.gauntlet, config=row.spec.config, verdict=verdict, games=str(games))
    return verdict


def _judge(txn: Txn, row: Gauntlet, verdict: GauntletStatus, evidence: Evidence) -> None:
    """Apply the verdict of a test against the champion to its candidate."""
    spec, games = row.spec, games_of(row.tally)
    if verdict is GauntletStatus.ABANDONED:
        note_failed_test(txn, spec.candidate, evidence.note)
    elif verdict is GauntletStatus.REJECTED:
        config = txn.state.config(spec.config)
        if config is None or games >= config.gate.floor_games:
            won, drawn, lost = score_of(row.tally)
            score = f"it won {won}, drew {drawn} and lost {lost} of {games} games against {spec.opponent[:12]}"
            reject_candidate(txn, spec.candidate, replace(evidence, note=score))


def resume(txn: Txn, cmd: ResumeGauntlet) -> bool:
    """Go on with an undecided test; false when it goes on already."""
    row = txn.gauntlets.require(cmd.gauntlet)
    if row.status is GauntletStatus.RUNNING:
        return False
    if row.status is not GauntletStatus.INCONCLUSIVE:
        raise Refused(
            Code.ILLEGAL_TRANSITION, f"gauntlet {cmd.gauntlet!r} is {row.status}; only an undecided one goes on"
        )
    games = games_of(row.tally)
    if cmd.cap_games <= games:
        raise Refused(Code.INVALID, f"gauntlet {cmd.gauntlet!r} has {games} games; its new cap must be above that")
    spec = replace(row.spec, cap_games=cmd.cap_games)
    txn.gauntlets.change(cmd.gauntlet, spec=spec, status=GauntletStatus.RUNNING, finished_at_ms=0, evidence=None)
    txn.emit("GauntletResumed", cmd.gauntlet, config=spec.config, candidate=spec.candidate, games=str(games))
    return True


def watch_of(state: State, champion: Model) -> tuple[str, str] | None:
    """The name of the test that watches a champion, and the participant that was champion before it.

    None for one that no test promoted.
    """
    test = promoting_test(state, champion)
    if test is None:
        return None
    before = test.spec.opponent
    return f"watch-{champion.config}-g{champion.generation}-{champion.digest[:8]}-{before[:8]}", before
