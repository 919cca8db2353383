"""Value types shared by commands and rows: bounded strings and numbers, and small frozen Structs."""

from __future__ import annotations

from enum import StrEnum
from string import ascii_letters, digits
from typing import Annotated, Literal

from msgspec import Meta, Struct

from statemachine.feature_levels import (
    AUTOMATIC_DEPTH,
    BASE_LEVEL,
    COMMAND_RESULTS,
    DISK_USE_REPORTS,
    GANGS,
    GPU_SHARING_REPORTS,
    IDLE_GPU_REPORTS,
    LEARNER_TUNING,
    LOAD_REPORTS,
    NODE_TIME_LIMITS,
    PROGRAM_STATUS,
    REASON_CODES,
)
from statemachine.quantities import SIZE
from statemachine.versioned_structs import SinceLevel

#: The lookahead is needed because `$` also matches before a trailing newline.
NAME = r"^[A-Za-z0-9][A-Za-z0-9._:@/+-]*$(?!\n)"
Id = Annotated[str, Meta(min_length=1, max_length=128, pattern=NAME)]
#: A reference to an existing Id. Its format is not validated, because an unknown reference is rejected anyway.
Ref = Annotated[str, Meta(min_length=1, max_length=128)]
#: Shorter than an Id, because job and match IDs are derived from it. `work.add` validates its format.
WorkId = Annotated[str, Meta(min_length=1, max_length=96)]
#: Shorter than a WorkId, because the IDs of a gauntlet's evaluation items are derived from it.
GauntletId = Annotated[str, Meta(min_length=1, max_length=80, pattern=NAME)]
#: Shorter than a WorkId, because the IDs of a search's evaluation items are derived from it.
SearchId = Annotated[str, Meta(min_length=1, max_length=64, pattern=NAME)]
#: Short enough that several parts can be combined into the name of a work item or player.
NamePart = Annotated[str, Meta(min_length=1, max_length=32, pattern=NAME)]
#: The SHA-256 digest of a file, in lower-case hex.
HEX = r"^[0-9a-f]{64}$(?!\n)"
HEX_OR_NOTHING = f"{HEX}|^$"
Digest = Annotated[str, Meta(pattern=HEX)]
MAX_TEXT_CHARS = 4096
Text = Annotated[str, Meta(max_length=MAX_TEXT_CHARS)]
Short = Annotated[str, Meta(max_length=256)]
Natural = Annotated[int, Meta(ge=0, le=2**62)]
#: Small enough that the sum of millions of counts still fits in a wire format integer.
MAX_COUNT = 2**40
Count = Annotated[int, Meta(ge=0, le=MAX_COUNT)]
Priority = Annotated[int, Meta(ge=0, le=1000)]
Elo = Annotated[int, Meta(ge=-4_000, le=4_000)]
#: The number of players in one game.
MIN_PLAYERS, MAX_PLAYERS = 2, 8
PlayerCount = Annotated[int, Meta(ge=MIN_PLAYERS, le=MAX_PLAYERS)]
Counts = Annotated[dict[Short, Count], Meta(max_length=64)]
MAX_PROGRAMS = 256
#: A node's program status, by template name or code version digest: the reason that the program cannot run on the node,
#: or an empty string for a version that is ready.
Programs = Annotated[dict[Short, Text], Meta(max_length=MAX_PROGRAMS)]
#: Opaque parameters. Numbers are encoded as canonical decimal strings.
Params = Annotated[dict[Short, Text], Meta(max_length=128)]


#: Long enough for `node:` followed by a node ID.
TokenName = Annotated[str, Meta(min_length=1, max_length=140, pattern=NAME)]


_FIRST = frozenset(ascii_letters + digits)
_REST = ascii_letters + digits + "._:@/+-"


def is_valid_id(text: str) -> bool:
    """Return whether a non-empty string has the format of an Id. This is four times faster than the regex."""
    return text[0] in _FIRST and not text.strip(_REST)


class TextEnum(StrEnum):
    """A StrEnum with the hash function of `str`, which is ten times faster."""

    __hash__ = str.__hash__


class Scope(StrEnum):
    """The permissions of a token."""

    #: All read requests.
    READ = "read"
    #: All read requests, and queue operations: add, cancel, retry and stop.
    SUBMIT = "submit"
    #: All read requests, and the requests that one node's agent sends.
    NODE = "node"
    #: All requests.
    ADMIN = "admin"
    #: Only exchanging this token for a node token.
    JOIN = "join"


class Format(StrEnum):
    """The format of a match plan, which determines its pairings and when it finishes."""

    #: Every player plays every other player.
    ROUND_ROBIN = "round-robin"
    #: A player is eliminated after losing one match.
    SINGLE_ELIMINATION = "single-elimination"
    #: A player is eliminated after losing two matches.
    DOUBLE_ELIMINATION = "double-elimination"
    #: A fixed number of rounds, in which players with equal scores are paired.
    SWISS = "swiss"
    #: Two players play until one is shown to be stronger or the difference is shown to be small.
    SEQUENTIAL = "sequential"
    #: Two players play a fixed number of games.
    FIXED = "fixed"


#: The A/B test formats, which have exactly two players.
AB_TEST_FORMATS = frozenset({Format.SEQUENTIAL, Format.FIXED})


class HoldKind(StrEnum):
    """Why a test waits for games from other nodes before it accepts a verdict."""

    #: One node has played all games.
    SINGLE_NODE = "single_node"
    #: The verdict depends on a node whose results are unusual, but not unusual enough to exclude it.
    SUSPECT_NODE = "suspect_node"
    #: Two nodes disagree, and no third node shows which of them is right.
    CONFLICTING_NODES = "conflicting_nodes"
    #: A player crashes or loses on time in most games on the nodes that have played so far.
    FAILING_PLAYER = "failing_player"


class ReasonCode(TextEnum):
    """Why a work item or test ended. Code decides from this value, and people read the text beside it."""

    #: Only the text gives the reason, such as one that a user has typed.
    OTHER = "other"
    #: No node has one of the item's input files.
    LOST_INPUT = "lost_input"
    #: The training item does not start from the head of its config, or the self-play item's model no longer plays.
    OUTDATED_INPUT = "outdated_input"
    #: The training item has completed, but its model is identical to an earlier model.
    UNCHANGED_MODEL = "unchanged_model"
    #: The item's test has ended.
    TEST_ENDED = "test_ended"
    #: The opening book has no more openings for the item or test.
    BOOK_EXHAUSTED = "book_exhausted"
    #: An operator has cancelled the gating test.
    CANCELLED = "cancelled"
    #: The opponent of the gating test failed to play against itself.
    CALIBRATION_FAILED = "calibration_failed"
    #: The candidate is significantly more than 100 Elo weaker than its opponent.
    CLEAR_LOSS = "clear_loss"


class NotReadyCode(TextEnum):
    """Why a node accepts no jobs."""

    #: The node is ready, or has a fault that only the text describes.
    OTHER = "other"
    #: The node is shutting down, or is close to its time limit.
    STOPPING = "stopping"
    #: The node has a preemption notice.
    PREEMPTED = "preempted"
    #: The machine is reserved for its owner, or soon will be.
    OWNER_HOURS = "owner_hours"


class Value(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """Base of the small values that commands and rows share."""


class NodeProblemCode(TextEnum):
    """A kind of problem that a node detects itself. Each value is also the kind of the resulting alert."""

    CERTIFICATE_EXPIRING = "certificate_expiring"
    TLS_FILES_INVALID = "tls_files_invalid"
    INSECURE_SETTINGS = "insecure_settings"
    RAFT_DISK = "raft_disk"
    CHANGES_DROPPED = "changes_dropped"
    UPLOADS_FAILING = "uploads_failing"
    STORAGE_FAILING = "storage_failing"


class NodeProblem(Value, frozen=True):
    """A problem on a node that needs an operator's attention."""

    code: NodeProblemCode
    #: What is wrong, and what to do.
    text: Text


class Gpu(Value, frozen=True):
    """One GPU or MIG instance, as reported by its driver."""

    uuid: Id
    name: Short = ""
    memory_bytes: Natural = 0
    #: The reason that the GPU is not offered for jobs, or empty if it is healthy.
    fault: Short = ""
    #: GPU memory used by processes outside this cluster, coarsely rounded.
    foreign_bytes: Natural = 0
    #: For a MIG instance, the physical GPU that it belongs to.
    part_of: Short = ""
    #: The PCI bus ID.
    pci: Short = ""
    #: The power limit in watts.
    power_limit_w: Natural = 0
    #: Utilization, coarsely rounded so that changes are reported rarely.
    busy_percent: Natural = 0
    #: Temperature in degrees Celsius, also coarsely rounded.
    temperature_c: Natural = 0

    @property
    def fault_code(self) -> str:
        """The kind of the fault, such as `lost` or `grant`. A fault is stored as `CODE: MESSAGE`."""
        return self.fault.partition(":")[0]


class GpuSharing(Value, frozen=True):
    """The properties of a GPU that decide whether jobs can use it together with other processes."""

    #: The part of the GPU's `foreign_bytes` that a desktop uses. It does not prevent exclusive use by a job.
    desktop_bytes: Natural = 0
    #: Whether the GPU is in exclusive compute mode, in which it accepts only one process.
    single_process: bool = False


#: By GPU UUID. A GPU with the default values is omitted.
SharingByGpu = Annotated[dict[Ref, GpuSharing], Meta(max_length=64)]


class GpuDrain(Value, frozen=True):
    """A GPU that gets no new jobs until `until_ms` on the cluster clock or, if that is 0, until the drain is lifted."""

    gpu: Id
    reason: Short = ""
    until_ms: Natural = 0


class VoterInfo(Value, frozen=True):
    """A voter, its addresses, and the ID of its log (empty until it is known)."""

    node: Id
    #: The host:port for Raft traffic between voters.
    raft: Short
    url: Short = ""
    log_id: Short = ""


class PeerFacts(Value, frozen=True):
    """A machine's coarse-grained properties, which its node sends when it joins and whenever they change."""

    hostname: Short = ""
    platform: Short = ""
    release: Short = ""
    cpu_cores: Natural = 0
    #: Number of CPU-only workload processes that the node accepts.
    cpu_slots: Natural = 0
    ram_bytes: Natural = 0
    disk_bytes: Natural = 0
    #: Free disk space above the node's reserved minimum, coarsely rounded.
    disk_free_bytes: Natural = 0
    gpu_driver: Short = ""
    cuda: Short = ""
    gpus: Annotated[tuple[Gpu, ...], Meta(max_length=64)] = ()
    labels: Annotated[tuple[Short, ...], Meta(max_length=32)] = ()
    #: The highest feature level that the node's release supports.
    feature_level: Natural = BASE_LEVEL
    #: The reason that the node does not accept jobs, such as low disk space or a missing shim. Empty if it is ready.
    not_ready: Short = ""
    #: The quota of the node's artifact store, or 0 if there is no quota.
    store_bytes: Natural = 0
    # Do not add fields: msgpack encodes a map of 16 entries with a different header, so replicas of older releases
    # would appear to diverge.


class MachineLoad(Value, frozen=True):
    """A machine's load, coarsely rounded."""

    cpu_busy_percent: Natural
    ram_free_bytes: Natural


#: Maximum number of nodes of one work item.
MAX_GANG_NODES = 64


class Needs(Value, frozen=True):
    """The resources that a job requires on a node while it runs."""

    #: Number of CPU slots. Self-play on a GPU reserves up to this many cores. For any other job with GPUs, the value
    #: is only its number of threads.
    cpu_slots: Annotated[int, Meta(ge=0, le=1024)] = 1
    #: Number of GPUs.
    gpus: Annotated[int, Meta(ge=0, le=16)] = 0
    #: GPU memory to reserve on each GPU. Jobs can share a GPU while their reservations fit.
    vram_bytes: Annotated[Natural, SIZE] = 0
    #: Main memory to reserve.
    ram_bytes: Annotated[Natural, SIZE] = 0
    #: Free disk space that the job needs.
    disk_bytes: Annotated[Natural, SIZE] = 0
    #: Labels that the node must have.
    labels: Annotated[tuple[Short, ...], Meta(max_length=8)] = ()
    #: The nodes that may run the job. If empty, any node may run it.
    peers: Annotated[tuple[Id, ...], Meta(max_length=64)] = ()
    #: Number of nodes that run the job together, as a gang. The other requirements apply to each node.
    nodes: Annotated[int, Meta(ge=1, le=MAX_GANG_NODES), SinceLevel(GANGS)] = 1


class Input(Value, frozen=True):
    """A file that a job needs before it starts, placed at `inputs/<name>`."""

    name: Id
    digest: Digest


class Take(Value, frozen=True):
    """An output of another work item, which becomes an input when that item completes."""

    #: The name of the input.
    name: Id
    work: Ref
    #: The path or kind of the output. If empty, the first output is used. From feature level 4, `*` selects all
    #: outputs and `*KIND` all of one kind; each input's name is then `name`, a number and the name of the file.
    output: Short = ""


class Output(Value, frozen=True):
    """A file that a job produced. It has already been hashed and is stored on the node that reports it."""

    #: The path relative to the job's output directory.
    path: Short
    digest: Digest
    size_bytes: Natural
    #: The artifact kind, such as `games` or `model`.
    kind: Id
    #: Counts that describe the contents, such as the number of games.
    counts: Counts = {}
    #: For the results of a command, the first files that they lack, each with the reason.
    omitted: Annotated[Short, SinceLevel(COMMAND_RESULTS)] = ""


class Tally(Value, frozen=True):
    """The results of games in which player a has `seats_a` seats and player b has `seats_b` seats."""

    seats_a: Annotated[int, Meta(ge=1, le=8)]
    seats_b: Annotated[int, Meta(ge=1, le=8)]
    wins_a: Count
    wins_b: Count
    draws: Count

    @property
    def games(self) -> int:
        return self.wins_a + self.wins_b + self.draws


class MatchResult(Value, frozen=True):
    """The result of one evaluation. `histogram[h]` is the number of groups in which player a scored h half points."""

    #: The first player.
    a: Id
    #: The second player.
    b: Id
    #: The wins and draws for each division of the seats between the players.
    tally: Annotated[tuple[Tally, ...], Meta(min_length=1, max_length=16)]
    histogram: Annotated[tuple[Count, ...], Meta(max_length=65)] = ()


class Evidence(Value, frozen=True):
    """The statistics on which the decision to promote or reject a model was based."""

    #: One of "gauntlet", "initial", "operator" or "ungated". It is "validation" for a model that failed validation,
    #: "line" for a model that has left the line of training, and "skipped" for a model that a newer one has overtaken.
    kind: Short
    gauntlet: Annotated[str, Meta(max_length=128)] = ""
    games: Count = 0
    #: Number of groups of games, such as pairs with the seats swapped.
    groups: Count = 0
    #: The log-likelihood ratio of the SPRT, in thousandths of a nat.
    llr_milli: int = 0
    #: The ratio at which the model is rejected, in the same unit.
    lower_milli: int = 0
    #: The ratio at which the model is accepted, in the same unit.
    upper_milli: int = 0
    note: Text = ""


class Sizes(Value, frozen=True):
    """The sizes that the leader has chosen for a config. With a value of 0, the config's own setting applies."""

    #: The target duration of a self-play job.
    job_ms: Natural = 0
    #: Number of new games that start a training job.
    games_between: Count = 0
    #: Number of games beyond `games_between` that may be waiting for training or be in running jobs.
    lead_games: Count = 0
    #: The optimizer steps per game, as a percentage of the config's own setting.
    steps_percent: Annotated[int, Meta(ge=1, le=100)] = 100
    #: Number of groups per evaluation item.
    groups_per_job: Count = 0
    #: Number of concurrent self-play jobs whose games training can use, or 0 if no limit is known.
    usable_jobs: Count = 0
    #: Whether training needs all GPUs that can run self-play, so that the two take turns.
    takes_turns: bool = False
    #: The search depth of self-play.
    simulations: Annotated[Count, SinceLevel(AUTOMATIC_DEPTH)] = 0


class JobProgress(Value, frozen=True):
    """The cumulative counts of a running job, and their target values."""

    job: Ref
    fence: Natural
    #: The progress so far, such as the number of games.
    counts: Counts = {}
    #: The target value of each count.
    total: Counts = {}


class Beat(Value, frozen=True):
    """A node's heartbeat. `progress` contains the cumulative counts of each job, and is sent at most every 30 s."""

    peer: Ref
    #: The incarnation number that the node's process received when it joined.
    incarnation: Natural
    #: The machine's properties, sent only when they have changed.
    facts: PeerFacts | None = None
    progress: Annotated[tuple[JobProgress, ...], Meta(max_length=256)] = ()
    #: The machine's load, sent only when it has changed.
    load: Annotated[MachineLoad | None, SinceLevel(LOAD_REPORTS)] = None
    #: The status of the node's programs, sent only when it has changed.
    programs: Annotated[Programs | None, SinceLevel(PROGRAM_STATUS)] = None
    #: The GPUs that running jobs leave idle, sent only when the list has changed.
    idle_gpus: Annotated[Annotated[tuple[Ref, ...], Meta(max_length=64)] | None, SinceLevel(IDLE_GPU_REPORTS)] = None
    #: The desktop memory and compute mode of the GPUs, sent after joining and whenever they have changed.
    gpu_sharing: Annotated[SharingByGpu | None, SinceLevel(GPU_SHARING_REPORTS)] = None
    #: The code for `facts.not_ready`, sent after joining and whenever the facts have changed.
    not_ready_code: Annotated[NotReadyCode | None, SinceLevel(REASON_CODES)] = None
    #: The libraries of the built-in programs that the node lacks, sent only when the list has changed.
    missing_libraries: Annotated[
        Annotated[tuple[NamePart, ...], Meta(max_length=16)] | None, SinceLevel(LEARNER_TUNING)
    ] = None
    #: The time until the node must stop its jobs, if it has a time limit.
    remaining_ms: Annotated[Natural | None, SinceLevel(NODE_TIME_LIMITS)] = None
    #: The used percentage of the node's disk, sent only when it has changed.
    disk_percent: Annotated[Natural | None, SinceLevel(DISK_USE_REPORTS)] = None


#: A finite number as a decimal string, so that comparisons are exact and identical on every machine.
Number = Annotated[str, Meta(max_length=32, pattern=r"^-?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,3})?$(?!\n)")]


class Dimension(Value, frozen=True):
    """One parameter of a search: a number between two bounds, or one of several strings."""

    name: NamePart
    low: Number = "0"
    high: Number = "0"
    #: Whether to search on a logarithmic scale, as for a learning rate.
    log: bool = False
    integer: bool = False
    #: The initial value. If empty, the search starts in the middle of the range.
    start: Number | Literal[""] = ""
    #: The allowed strings, for a categorical parameter.
    choices: Annotated[tuple[Short, ...], Meta(max_length=64)] = ()
