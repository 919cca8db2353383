"""API types for tournaments that run on SSH hosts, which have no node installed."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor, Scalar
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.quantities import TIME_LIMIT_IN_SECONDS
from statemachine.types import Id, NamePart, Needs, PlayerCount, Priority, Scope, Short


class ItemState(Struct, frozen=True, omit_defaults=True):
    """One work item of a tournament run.

    `host` is the item's current or last host. `reason` explains why the item is waiting, is being retried or has ended.
    """

    work_id: str
    a: str
    b: str
    games: int
    status: str
    attempts: int
    host: str = ""
    reason: str = ""
    #: The hosts on which the item's jobs failed.
    failed_on: tuple[str, ...] = ()


class Pair(Struct, frozen=True):
    """The recorded results of the games between participants `a` and `b`."""

    a: str
    b: str
    games: int
    wins_a: int
    draws: int
    wins_b: int


class Standing(Struct, frozen=True):
    """One participant's totals. A win scores 1 point and a draw 0.5 points."""

    participant: str
    games: int
    wins: int
    draws: int
    losses: int
    points: float


class SshTournament(Struct, frozen=True):
    """A tournament run on SSH hosts.

    `status` is running, completed, cancelled or failed. A run has failed if one of its items ended without a result.
    """

    run_id: str
    status: str
    #: Number of completed work items.
    items_done: int
    items_total: int
    #: Number of work items by status.
    by_status: dict[str, int]
    games_done: int
    games_total: int
    items: list[ItemState]
    #: The results of each pair of participants.
    pairs: list[Pair]
    standings: list[Standing]


WORK_TYPE = "tournament"


RunId = Annotated[str, Meta(min_length=1, max_length=64, pattern=r"^[A-Za-z0-9][A-Za-z0-9._:@+-]*$(?!\n)")]


class Shard(Struct, frozen=True, omit_defaults=True):
    """One work item, which plays a batch of one pair's games."""

    work_id: str
    a: str
    b: str
    games: int
    #: True if the item already existed.
    repeat: bool = False


class SshTournamentStarted(Struct, frozen=True):
    """The work items of a new tournament run on SSH hosts."""

    run_id: str
    #: `started`, `repeated` if all items already existed, or `planned` for a dry run.
    status: str
    hosts: list[str]
    #: Number of pairs of participants.
    matchups: int
    items: list[Shard]
    index: int


class SshTournamentRun(Write[SshTournamentStarted], frozen=True, kw_only=True):
    """Start a tournament on SSH hosts.

    Every pair of participants plays `games_per_matchup` games, in one or more work items. Put any additional parameters
    of the template in `params`.

    Repeating the same request adds no items and returns the same plan. A different request with the same run ID is
    rejected. A failed item is retried up to `retries` times, preferably on another host. With `dry_run`, the items are
    listed but not queued.
    """

    route = Post(
        "/ssh_tournament/run",
        Scope.SUBMIT,
        "ssh-tournaments",
        example={"run_id": "tiers-7", "board": "square8", "tiers": "D1-D3", "games_per_matchup": 20},
    )

    run_id: RunId
    board: NamePart
    num_players: PlayerCount = 2
    #: The participants, as a list or as a string such as "D1-D6" or "D1,D3,random".
    tiers: str | tuple[NamePart, ...] = ()
    #: Alias of `tiers`.
    participants: str | tuple[NamePart, ...] = ()
    #: The names of host/NAME settings. Default: all hosts.
    hosts: tuple[Id, ...] = ()
    #: Number of games for each pair of participants.
    games_per_matchup: Annotated[int, Meta(ge=1, le=10**6)] = 50
    #: Number of games per work item. 0 puts all games of a pair into one item.
    games_per_shard: Annotated[int, Meta(ge=0, le=10**6)] = 0
    seed: Annotated[int, Meta(ge=0, le=2**31 - 1)] = 1
    #: Passed to the job template as a parameter of the same name.
    think_time_scale: Annotated[float, Meta(gt=0, le=1000)] = 1.0
    #: Passed to the job template as a parameter of the same name.
    max_moves: Annotated[int, Meta(ge=1, le=10**6)] = 10_000
    #: Passed to the job template as a parameter of the same name.
    wilson_confidence: Annotated[float, Meta(gt=0, lt=1)] = 0.95
    #: Passed to the job template as a parameter of the same name.
    nn_model_id: Short = ""
    #: Maximum run time of one job, in seconds.
    job_timeout_sec: Annotated[float, Meta(gt=0, le=10**6), TIME_LIMIT_IN_SECONDS] = 21_600.0
    #: Number of retries after the first attempt.
    retries: Annotated[int, Meta(ge=0, le=99)] = 3
    #: The job template that plays a pair's games on a host.
    template: Id = WORK_TYPE
    params: dict[Short, Scalar] = {}
    #: Default: the template's resource needs, or one CPU slot.
    needs: Needs | None = None
    priority: Priority = 50
    #: Report the items that would be added, without adding them.
    dry_run: bool = False


class SshTournamentQuery(Cursor, frozen=True, kw_only=True):
    run_id: Annotated[str, Meta(max_length=64, description="The ID of the tournament run. Default: all runs.")] = ""


class SshTournamentLine(Struct, frozen=True):
    """A summary of one tournament run on SSH hosts."""

    run_id: str
    #: One of: running, completed, cancelled, failed.
    status: str
    #: Number of completed work items.
    items_done: int
    items_total: int


class SshTournamentList(Struct, frozen=True):
    """A page of tournament runs on SSH hosts, newest first."""

    runs: list[SshTournamentLine]
    next: str


class SshTournamentCancelled(Struct, frozen=True):
    """The result of cancelling a tournament run. `status` is the status of the run.

    `cancelled` is the number of items that this request cancelled, and `stopping` is how many of them were running on a
    host.
    """

    run_id: str
    status: str
    cancelled: int
    stopping: int
    index: int


class SshTournamentCancel(Write[SshTournamentCancelled], frozen=True):
    """Cancel a tournament on SSH hosts.

    Pending work items are cancelled and running jobs are asked to stop. Games from completed items still count.

    Cancelling a tournament that is already cancelled or finished has no effect. If the request uses a token, an event
    with the token's name is recorded for each item. Items that a concurrent `POST /ssh_tournament/run` adds may be
    missed. In that case the status is still `running`, and you should cancel again.
    """

    route = Post(
        "/ssh_tournament/cancel",
        Scope.SUBMIT,
        "ssh-tournaments",
        client_method="ssh_tournament_cancel",
        example={"run_id": "tiers-7", "reason": "the wrong model"},
    )

    run_id: RunId
    reason: Short = ""
