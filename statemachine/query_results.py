"""What queries return to callers of the API. Importable without the state machine, so that clients start quickly."""

from __future__ import annotations

from msgspec import Struct


class Reason(Struct, frozen=True):
    """A reason code, how many peers give it, and one of their sentences."""

    code: str
    count: int
    detail: str


class Why(Struct, frozen=True):
    """Why an item has its status, in a sentence, with the reasons of the peers while it waits."""

    status: str
    sentence: str
    reasons: tuple[Reason, ...] = ()


class Alarm(Struct, frozen=True):
    """`kind` is `stalled` or `starved` (with the type of work), `dead_letters`, `unserved_champion`, `no_template`,
    `no_program` (templates that no node can run), `idle_gpus` (GPUs that jobs hold and do not use),
    `not_ready` (nodes that are there and take no work), `failed_tests` (candidates without a verdict),
    `rolled_back` (configs whose new champion lost to the one before it), `failing_selfplay` (configs whose selfplay
    always fails), `worse_than_guessing` (configs whose models know less than a constant guess), `not_learning`
    (configs that make no progress, with the first one's reasons), `unknown_machines`, `machines_not_ended`,
    `machines_without_node` (rented ones), `last_copies` (leaving nodes whose files could not be copied) or
    `under_replicated_models`."""

    kind: str
    work_type: str
    #: items that wait or failed, champions, stages, nodes, candidates, configs, machines, or types of them
    count: int
    #: how long the one that has waited longest could have run
    waited_ms: int
    #: the headline, and details with what to do next
    sentence: str
    #: why it does not run, most frequent first
    reasons: tuple[Reason, ...] = ()
    #: without anything that a program has printed
    headline: str = ""

    @classmethod
    def of(
        cls,
        kind: str,
        count: int,
        headline: str,
        details: str = "",
        *,
        work_type: str = "",
        waited_ms: int = 0,
        reasons: tuple[Reason, ...] = (),
    ) -> Alarm:
        """`details` begin with the mark that parts them from the headline."""
        return cls(kind, work_type, count, waited_ms, headline + details, reasons, headline)


class Deviation(Struct, frozen=True):
    """How the games of two players came out on one node, and on all others together."""

    node_id: str
    config: str
    a: str
    b: str
    #: groups of games on the node
    groups: int
    #: the share of the points that `a` took there, and elsewhere
    score: float
    others_score: float
    #: of such a difference, if the node is like the others
    chance: float
    #: `fits`, `odd`, or `deviating` (an alarm)
    verdict: str


class Repeated(Struct, frozen=True):
    """An evaluation that another node repeated with the same seed: `equal`, `similar` or `different`."""

    match: str
    node_id: str
    repeated_by: str
    config: str
    verdict: str


class Share(Struct, frozen=True):
    """The files of one kind and config that a node holds."""

    kind: str
    config: str
    files: int
    size_bytes: int


class Manifest(Struct, frozen=True):
    """What one holder has: a node, an object store (`store:...`), or a worker that never joined."""

    node_id: str
    #: of the node; `store` for an object store, `unknown` for what is no node
    status: str
    files: int
    size_bytes: int
    #: 0: it has none
    quota_bytes: int
    #: copies of which another node received wrong bytes, until the holder has read them again
    doubted: int
    shares: tuple[Share, ...]


class File(Struct, frozen=True):
    """One file of a node's manifest. `board`, `players` and `game_count` are what its config and counts say."""

    path: str
    hash: str
    size: int
    type: str
    config: str
    board: str
    players: int
    game_count: int
    created_at_ms: int
    doubted: bool


class Ranking(Struct, frozen=True):
    """One participant's place: `elo` and `stderr` in Elo points, games as counted."""

    participant: str
    elo: float
    stderr: float
    games: int
    wins: int
    losses: int
    draws: int
    #: it is connected by games to a pinned baseline
    anchored: bool
    model: str = ""
    generation: int = -1
    status: str = ""
