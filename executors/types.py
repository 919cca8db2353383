"""API types for job progress, losses, trial reports and storage status. They do not require importing the agent."""

from __future__ import annotations

from msgspec import Struct

from statemachine.types import Counts, MatchResult

#: Maximum number of small artifacts that are transferred with one request.
MAX_BATCH_FILES = 128
#: The size of the largest file in a batch.
SMALL_FILE_BYTES = 512 * 1024
#: The total size of the files in a batch, which both sides hold in memory.
MAX_BATCH_BYTES = 2 * 1024 * 1024
#: A header of the error `saturated`: the progress of a node that must fetch an artifact before it can send it.
FETCHED_BYTES_HEADER = "ringrift-fetched-bytes"
#: The request header that names the intended receiver. Each request to an address that a node advertises must have it:
#: it selects the sender's credentials, and the address may lead to another node.
TARGET_HEADER = "ringrift-target"


class Progress(Struct, frozen=True):
    """One line of progress.jsonl: cumulative counts since the job started, and their target values."""

    counts: Counts = {}
    total: Counts = {}


class Made(Struct, frozen=True):
    """An output file that a trial run would have published."""

    path: str
    kind: str
    size_bytes: int
    counts: dict[str, int]


class Report(Struct, frozen=True):
    """The result of a trial run. `verdict` is completed, stopped or failed."""

    argv: tuple[str, ...]
    cwd: str
    #: Environment variables that differ from the caller's environment.
    env: dict[str, str]
    verdict: str
    exit_code: int
    ended_by: str
    seconds: float
    error_class: str = ""
    error: str = ""
    counts: dict[str, int] = {}
    metrics: dict[str, str] = {}
    outputs: tuple[Made, ...] = ()
    progress: Progress | None = None
    #: Time from the stop request until the process exited.
    stop_seconds: float = 0.0
    #: The match result that would be recorded if this were an evaluation job.
    match: MatchResult | None = None


class Fetching(Struct, frozen=True):
    """An artifact download that is in progress on this node."""

    digest: str
    size_bytes: int
    received_bytes: int


class StorageStatus(Struct, frozen=True):
    """Statistics about a node's artifacts and transfers."""

    #: Number of artifacts on this node.
    files: int = 0
    used_bytes: int = 0
    #: The storage quota, or 0 if there is no quota.
    quota_bytes: int = 0
    #: Wall-clock time of the last scan of the artifact directory, in ms, or 0 if it has not been scanned.
    listed_at_ms: int = 0
    #: Number of replicas that this node fetched as part of replication.
    copied: int = 0
    #: Number of replicas that this node pushed to other nodes.
    sent: int = 0
    #: Number of artifacts that this node uploaded to its object store.
    stored: int = 0
    #: Number of files that this node deleted from its artifact store.
    evicted: int = 0
    #: Number of files that the periodic integrity check has verified.
    scrubbed: int = 0
    #: Number of corrupt copies that were set aside.
    quarantined: int = 0
    #: Number of files that this node has downloaded for any purpose.
    fetched_files: int = 0
    #: Number of bytes that this node has downloaded.
    fetched_bytes: int = 0
    #: The downloads that are in progress.
    fetching: tuple[Fetching, ...] = ()
    #: Number of replicas that this node was assigned at its last scan and has not created yet.
    waiting: int = 0
    last_error: str = ""
    #: Number of retained files that belong to other clusters, by location: this node, and the bucket that it audits.
    orphans: dict[str, int] = {}
    #: The last error for each node or bucket to which this node's uploads keep failing.
    failing_uploads: dict[str, str] = {}


class Curve(Struct, frozen=True):
    """The values of one loss or other scalar over a series of training steps."""

    #: The training step of each value.
    steps: list[int]
    #: Seconds since the training job's first report.
    seconds: list[int]
    #: A value that was not finite is null.
    values: list[float | None]
