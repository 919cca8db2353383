"""API types that describe gating tests, regression tests and A/B tests in one form."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.abtests import AbTest
from ringrift_cluster.protocol.base import Cursor, View
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.gauntlets import GauntletList, Statistic
from ringrift_cluster.protocol.reviews import VerdictReview
from ringrift_cluster.protocol.sprt import SprtStatus
from statemachine.commands.origins import Purpose
from statemachine.origins import get_test_origin
from statemachine.reasons import get_test_reason_code
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.schema.plans import PlanStatus
from statemachine.tallies import wins_draws_losses
from statemachine.types import ReasonCode

#: The note of a gating test that an operator has cancelled starts with this text.
CANCELLED_NOTE = "cancelled"


class PlayerTestKind(StrEnum):
    """The purpose of a test."""

    #: Decides whether a candidate model replaces the champion.
    GATING = "gating"
    #: Checks that a new champion is not weaker than its predecessor.
    REGRESSION = "regression"
    #: Compares any two players, and promotes nothing.
    AB = "ab"


class PlayerTestStarter(StrEnum):
    """Who started a test."""

    #: A person or a script, through a request.
    USER = "user"
    #: The cluster itself, as a routine check.
    PIPELINE = "pipeline"


class PlayerTestResult(StrEnum):
    """The result of a test, from the point of view of its first player."""

    RUNNING = "running"
    #: The candidate or champion was accepted, the first player is stronger, or H1 was accepted.
    PASSED = "passed"
    #: The candidate or champion was rejected, the second player is stronger, or H0 was accepted.
    FAILED = "failed"
    #: The games showed no difference, they ran out before a decision, or the verdict was withdrawn.
    INCONCLUSIVE = "inconclusive"
    #: An operator cancelled the test, or a change of champion made it obsolete.
    CANCELLED = "cancelled"
    #: The games could not be played.
    ABANDONED = "abandoned"


class PlayerTest(Struct, frozen=True, kw_only=True):
    """A comparison of two players. All results are those of the first player, `a`."""

    test_id: str
    #: A short name that is accepted in place of the ID, such as `othello/gating-g13`.
    name: str
    kind: PlayerTestKind
    config: str
    result: PlayerTestResult
    #: The status in the terms of the test's kind, as in `GET /gauntlet/results` and `GET /abtest/list`.
    status: str
    #: One sentence on the verdict or the progress.
    summary: str
    description: str = ""
    #: The first player: in a gating or regression test, the model that is tested.
    a: str
    #: The second player.
    b: str
    #: The display name of the first player, such as `g13`.
    name_a: str
    #: The display name of the second player.
    name_b: str
    wins: int
    draws: int
    losses: int
    #: The maximum number of games, or the exact number if `sprt` is null.
    max_games: int
    #: The estimated Elo advantage of `a`. It is meaningless without games, and is clamped to 2,000.
    elo: float
    elo_low: float
    elo_high: float
    #: The confidence level of the interval from `elo_low` to `elo_high`.
    confidence: float = 0.95
    #: The state of the SPRT. Null for a test with a fixed number of games.
    sprt: SprtStatus | None
    started_at_ms: int
    finished_at_ms: int
    #: The conditions of all games. Null if the test recorded none.
    conditions: PlayingConditions | None
    #: The crashes, time losses, nodes and opening book behind the result.
    review: VerdictReview | None
    #: What a running test is doing or waiting for. In a list, it is set only for a test that is paused.
    progress: str = ""

    @property
    def games(self) -> int:
        return self.wins + self.draws + self.losses

    @property
    def is_final(self) -> bool:
        """Whether the test has ended, and its verdict is not being checked again because games were voided."""
        return self.result is not PlayerTestResult.RUNNING and not (self.review and self.review.needs_recheck)


class PlayerTestFilter(Cursor, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="Filter by config.")] = ""
    kind: Annotated[str, Meta(max_length=16, description="Filter by kind: gating, regression or ab.")] = ""
    result: Annotated[
        str,
        Meta(
            max_length=16,
            description="Filter by result: running, passed, failed, inconclusive, cancelled or abandoned.",
        ),
    ] = ""
    models: Annotated[
        str, Meta(max_length=129, description="Filter by the digest of a model that plays, or by two, comma-separated.")
    ] = ""
    started_by: Annotated[
        str, Meta(max_length=16, description="Filter by who started the test: user, or pipeline for routine checks.")
    ] = ""
    id_prefix: Annotated[str, Meta(max_length=256, description="Filter by the start of the test's ID.")] = ""


class PlayerTestQuery(View, frozen=True, kw_only=True):
    progress: Annotated[bool, Meta(description="Include `progress`, which can require a scheduling pass.")] = True


class PlayerTestList(Struct, frozen=True):
    """A page of tests, newest first."""

    tests: list[PlayerTest]
    next: str


class PlayerTestChoicesQuery(View, frozen=True, kw_only=True):
    config: Annotated[str, Meta(max_length=64, description="The config of the new test. Required.")] = ""


class GatingLength(Struct, frozen=True):
    """A possible length of a gating test that a user starts."""

    #: The `mode` of `POST /gauntlet/run`. Empty for the length of the pipeline's tests, which `cap_games` selects.
    mode: str
    #: The maximum number of games against the opponent, including the remaining games of the last opening.
    games: int
    #: Whether the test is long enough to promote or reject a candidate.
    decides: bool


class CodeVersionChoice(Struct, frozen=True):
    """An uploaded code version of the project that evaluates a config."""

    #: A prefix of the version's digest, as `referee` accepts it.
    version: str
    #: The abbreviated Git commit, followed by `-dirty` if files were modified. Empty without Git.
    commit: str
    #: Whether new jobs run this version.
    selected: bool
    #: A player name that uses this version, such as `git:1a2b3c4`. Empty if the config cannot compare versions.
    player: str


class PlayerTestChoices(Struct, frozen=True, kw_only=True):
    """The players, other than models, and the conditions that a new test of a config can use."""

    #: The players that the evaluation program is known to implement, such as `random`.
    baselines: list[str]
    #: Newest first.
    versions: list[CodeVersionChoice]
    #: The parameters of the evaluation program that a test can override, with their current values.
    params: dict[str, str]
    #: The number of games in which one opening is played from all seats. Tests play whole openings.
    games_per_opening: int
    #: Empty if the config trains no models.
    gating_lengths: list[GatingLength]


def classify_gauntlet_kind(gauntlet: Gauntlet) -> PlayerTestKind:
    is_regression_test = get_test_origin(gauntlet).purpose is Purpose.REGRESSION_CHECK
    return PlayerTestKind.REGRESSION if is_regression_test else PlayerTestKind.GATING


def classify_gauntlet_result(gauntlet: Gauntlet) -> PlayerTestResult:
    if gauntlet.review and gauntlet.review.is_status_withdrawn:
        return PlayerTestResult.INCONCLUSIVE
    if gauntlet.status is GauntletStatus.ABANDONED and get_test_reason_code(gauntlet) is ReasonCode.CANCELLED:
        return PlayerTestResult.CANCELLED
    return {
        GauntletStatus.RUNNING: PlayerTestResult.RUNNING,
        GauntletStatus.ACCEPTED: PlayerTestResult.PASSED,
        GauntletStatus.REJECTED: PlayerTestResult.FAILED,
        GauntletStatus.INCONCLUSIVE: PlayerTestResult.INCONCLUSIVE,
        GauntletStatus.ABANDONED: PlayerTestResult.ABANDONED,
        GauntletStatus.SUPERSEDED: PlayerTestResult.CANCELLED,
    }[gauntlet.status]


def classify_ab_test_result(status: str, winner: str, first_player: str) -> PlayerTestResult:
    if status != PlanStatus.COMPLETED:
        return PlayerTestResult(status)
    if not winner:
        return PlayerTestResult.INCONCLUSIVE
    return PlayerTestResult.PASSED if winner == first_player else PlayerTestResult.FAILED


def convert_ab_test(test: AbTest) -> PlayerTest:
    """Return an A/B test in the common form, with its ID as its name."""
    return PlayerTest(
        test_id=test.test_id,
        name=test.test_id,
        kind=PlayerTestKind.AB,
        config=test.config,
        result=classify_ab_test_result(test.status, test.winner, test.a),
        status=test.status,
        summary=test.verdict,
        description=test.description,
        a=test.a,
        b=test.b,
        name_a=test.names[test.a],
        name_b=test.names[test.b],
        wins=test.wins_a,
        draws=test.draws,
        losses=test.wins_b,
        max_games=test.target_games,
        elo=test.elo,
        elo_low=test.elo_low,
        elo_high=test.elo_high,
        confidence=test.confidence,
        sprt=test.sprt,
        started_at_ms=test.started_at_ms,
        finished_at_ms=test.finished_at_ms,
        conditions=test.conditions,
        review=test.review,
    )


def convert_gauntlets(page: GauntletList) -> list[PlayerTest]:
    """Return gating and regression tests in the common form, with their IDs as their names."""
    return [_convert_gauntlet(gauntlet, page) for gauntlet in page.gauntlets]


def _convert_gauntlet(gauntlet: Gauntlet, page: GauntletList) -> PlayerTest:
    spec = gauntlet.spec
    review = page.reviews.get(spec.gauntlet)
    recorded_note = gauntlet.evidence.note if gauntlet.evidence else ""
    note, _, _ = (review.reason if review else recorded_note).partition("\n")
    reading = page.readings.get(spec.gauntlet) or Statistic(0, 0, 0)
    wins, draws, losses = wins_draws_losses(gauntlet.tally)
    name_a, name_b = (
        page.names.get(player) or page.names.get(player.partition("@")[0], player)
        for player in (spec.candidate, spec.opponent)
    )
    is_exact = bool(gauntlet.exact_llr)
    return PlayerTest(
        test_id=spec.gauntlet,
        name=spec.gauntlet,
        kind=classify_gauntlet_kind(gauntlet),
        config=spec.config,
        result=classify_gauntlet_result(gauntlet),
        status=gauntlet.status,
        summary=note or _summarize_gauntlet(gauntlet, name_a, name_b, wins + draws + losses),
        a=spec.candidate,
        b=spec.opponent,
        name_a=name_a,
        name_b=name_b,
        wins=wins,
        draws=draws,
        losses=losses,
        max_games=spec.cap_games,
        elo=reading.elo,
        elo_low=reading.elo_low,
        elo_high=reading.elo_high,
        sprt=SprtStatus("one-sided", is_exact, spec.elo0, spec.elo1, False, reading.llr, reading.lower, reading.upper),
        started_at_ms=gauntlet.started_at_ms,
        finished_at_ms=gauntlet.finished_at_ms,
        conditions=page.conditions.get(spec.gauntlet),
        review=review,
    )


def _summarize_gauntlet(gauntlet: Gauntlet, name_a: str, name_b: str, games: int) -> str:
    if gauntlet.status is GauntletStatus.RUNNING:
        return f"undecided after {games} of at most {gauntlet.spec.cap_games} games"
    if gauntlet.status in (GauntletStatus.ACCEPTED, GauntletStatus.REJECTED):
        return f"{name_a} was {gauntlet.status} after {games} games against {name_b}"
    return f"no verdict after {games} games"
