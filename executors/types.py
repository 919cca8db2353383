"""Progress, losses, trial reports and storage status: values that the API shows, importable without the agent."""

from __future__ import annotations

from msgspec import Struct

from statemachine.types import Counts, MatchResult


class Progress(Struct, frozen=True):
    """One line of progress.jsonl: totals since the job began, and their targets."""

    counts: Counts = {}
    total: Counts = {}


class Made(Struct, frozen=True):
    """A file that would be published."""

    path: str
    kind: str
    size_bytes: int
    counts: dict[str, int]


class Report(Struct, frozen=True):
    """What a trial came to. `verdict` is completed, stopped or failed."""

    argv: tuple[str, ...]
    cwd: str
    #: variables that differ from the caller's own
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
    #: how long it took to end after it was told to
    stop_seconds: float = 0.0
    #: what an evaluation would count as its match
    match: MatchResult | None = None


class Fetching(Struct, frozen=True):
    """A file that this node is fetching."""

    digest: str
    size_bytes: int
    received_bytes: int


class StorageStatus(Struct, frozen=True):
    """Counts of a node's files and transfers."""

    files: int = 0
    used_bytes: int = 0
    quota_bytes: int = 0
    #: wall time of the last look at the directory, in ms; 0 when it has never looked
    listed_at_ms: int = 0
    copied: int = 0
    sent: int = 0
    #: files that this node put into its object store
    stored: int = 0
    evicted: int = 0
    scrubbed: int = 0
    quarantined: int = 0
    fetched_files: int = 0
    fetched_bytes: int = 0
    fetching: tuple[Fetching, ...] = ()
    #: copies that this node was to make at its last look and has not
    waiting: int = 0
    last_error: str = ""
    #: the number of kept files of other clusters, by holder: this node, and the bucket that it audits
    orphans: dict[str, int] = {}


class Curve(Struct, frozen=True):
    """One loss at each of some steps."""

    steps: list[int]
    #: since the first report of the training
    seconds: list[int]
    #: null where it was no finite number
    values: list[float | None]
