"""API types that describe gating tests, regression tests and A/B tests in one form."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor, View
from ringrift_cluster.protocol.conditions import PlayingConditions
from ringrift_cluster.protocol.reviews import VerdictReview
from ringrift_cluster.protocol.sprt import SprtStatus
from statemachine.commands.origins import Purpose
from statemachine.origins import get_test_origin
from statemachine.reasons import get_test_reason_code
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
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
