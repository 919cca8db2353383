"""Query result types of the API. They can be imported without the state machine, so that clients start quickly."""

from __future__ import annotations

from msgspec import Struct

from statemachine.conditions import Condition

#: The sentence of a `Why` contains this many of its reasons.
MAX_LISTED_REASONS = 3


class Reason(Struct, frozen=True):
    """A reason code, the number of nodes that it applies to, and the message from one of those nodes."""

    code: str
    count: int
    detail: str

    @classmethod
    def from_condition(cls, condition: Condition, count: int = 1) -> Reason:
        return cls(str(condition.code), count, condition.sentence)


class Why(Struct, frozen=True):
    """An explanation of a work item's status. For a pending item, it includes the reasons that nodes cannot run it."""

    status: str
    #: The explanation as a human-readable sentence.
    sentence: str
    reasons: tuple[Reason, ...] = ()


class Alarm(Struct, frozen=True):
    """An alert about a condition that needs an operator's attention. The manual lists the kinds."""

    #: The kind of alert, as listed in docs/reference/alerts.md.
    kind: str
    work_type: str
    #: The number of affected work items, champions, stages, nodes, candidates, configs, machines or machine types.
    count: int
    #: How long the longest-waiting item has been ready to run, or a stalled config has made no progress.
    waited_ms: int
    #: The full message: the headline, followed by details and advice.
    sentence: str
    #: The reasons that the work is not running, most frequent first.
    reasons: tuple[Reason, ...] = ()
    #: A summary that contains no output from a job's program.
    headline: str = ""
    #: For an alert about failed work or a stalled config, that config.
    config: str = ""
    #: For an alert about failed work that can be dismissed, the work item that failed last.
    work: str = ""
    #: For `voter_silent` and `node_degraded`, the affected node.
    node: str = ""
    #: Whether the cluster or the responding node has stopped, or one more failure of a voter stops the cluster.
    critical: bool = False
    #: The node that the headline names as the cause. `status` and the dashboard group alerts by this node or, if there
    #: is none, by `config`.
    faulty_node: str = ""
    #: The Python module whose absence makes jobs fail. `status` shows a config's alerts about one module as one alert.
    missing_module: str = ""


class Deviation(Struct, frozen=True):
    """The results between two players on one node, compared with their results on all other nodes."""

    node_id: str
    config: str
    a: str
    b: str
    #: Number of groups of games played on this node.
    groups: int
    #: The fraction of the points that player `a` scored on this node.
    score: float
    #: The fraction of the points that player `a` scored on the other nodes.
    others_score: float
    #: The p-value: the probability of such a difference if this node behaves like the other nodes.
    chance: float
    #: One of `fits`, `odd` or `deviating`. Only `deviating` raises an alert.
    verdict: str


class Repeated(Struct, frozen=True):
    """An evaluation that another node repeated with the same seed. `verdict` is `equal`, `similar` or `different`."""

    match: str
    #: The node that ran the original evaluation.
    node_id: str
    #: The node that repeated it.
    repeated_by: str
    config: str
    verdict: str


class Share(Struct, frozen=True):
    """The number and total size of a node's files of one kind and config."""

    kind: str
    config: str
    files: int
    size_bytes: int


class Manifest(Struct, frozen=True):
    """A summary of the files stored by a node, an object store (`store:...`), or an external worker."""

    node_id: str
    #: The node's status, `store` for an object store, or `unknown` for any other holder.
    status: str
    #: Number of files.
    files: int
    size_bytes: int
    #: The storage quota, or 0 if there is no quota.
    quota_bytes: int
    #: Number of copies that another node reported as corrupt and that the holder has not yet verified.
    doubted: int
    #: The number and size of the files, by kind and config.
    shares: tuple[Share, ...]


class File(Struct, frozen=True):
    """One file in a node's manifest. `board`, `players` and `game_count` are derived from its config and counts."""

    #: The name of the file, or its digest if it has no name.
    path: str
    #: The SHA-256 digest of the file.
    hash: str
    #: The size in bytes.
    size: int
    #: The artifact kind, such as `games` or `model`.
    type: str
    config: str
    board: str
    players: int
    game_count: int
    created_at_ms: int
    #: Whether this copy was reported as corrupt and has not been verified yet.
    doubted: bool


class Ranking(Struct, frozen=True):
    """A player's leaderboard entry: the rating and its standard error in Elo points, and the game counts."""

    #: The name of the player.
    participant: str
    elo: float
    stderr: float
    games: int
    wins: int
    losses: int
    draws: int
    #: Whether a chain of games connects this player to a baseline with a fixed rating.
    anchored: bool
    #: The digest of the player's model. Empty for a baseline.
    model: str = ""
    #: The generation of the model, or -1 for a baseline.
    generation: int = -1
    #: The status of the model, or `baseline`.
    status: str = ""


class LastCopy(Struct, frozen=True):
    """A file that would be lost with a node."""

    digest: str
    kind: str
    config: str
    size_bytes: int


class LastCopySummary(Struct, frozen=True):
    """A summary of the files that would be lost with a node."""

    count: int = 0
    size_bytes: int = 0
    #: Number of files by kind.
    kinds: dict[str, int] = {}
    #: The most valuable files, with models first and games last.
    files: tuple[LastCopy, ...] = ()
    #: Why the files cannot be copied, or empty if copying is possible.
    obstacle: str = ""
