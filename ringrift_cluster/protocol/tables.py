"""API types for the searchable, sortable tables of jobs, work items, nodes and models."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Page
from ringrift_cluster.protocol.machine_time import MachineTimeAccounts

NodeState = Literal["busy", "partly_idle", "idle", "no_capacity", "unschedulable", "unreachable", "left"]


class TableQuery(Page, frozen=True, kw_only=True):
    """The query parameters that every table accepts."""

    text: Annotated[
        str, Meta(max_length=256, description="Words that must all occur in a row's text fields, ignoring case.")
    ] = ""
    descending: Annotated[bool, Meta(description="Sort from the highest value to the lowest.")] = False
    offset: Annotated[int, Meta(ge=0, le=2**31, description="Number of matching rows to skip.")] = 0


class WorkTableQuery(TableQuery, frozen=True, kw_only=True):
    status: Annotated[str, Meta(max_length=128, description="Filter by one or more comma-separated statuses.")] = ""
    work_type: Annotated[str, Meta(max_length=128, description="Filter by work type.")] = ""
    config: Annotated[str, Meta(max_length=64, description="Filter by config.")] = ""


class JobSearch(WorkTableQuery, frozen=True, kw_only=True):
    node: Annotated[str, Meta(max_length=128, description="Filter by node.")] = ""
    members: Annotated[bool, Meta(description="Include the jobs of a gang other than its rank 0.")] = True
    sort: Annotated[
        Literal["age", "job", "work_type", "config", "node", "status", "duration"],
        Meta(description="The column to sort by. `age` lists the newest job first."),
    ] = "age"


class WorkSearch(WorkTableQuery, frozen=True, kw_only=True):
    test_id: Annotated[str, Meta(max_length=160, description="Filter by A/B test, tournament or gating test.")] = ""
    sort: Annotated[
        Literal["age", "work_id", "work_type", "config", "status", "priority", "attempts"],
        Meta(description="The column to sort by. `age` lists the newest work item first."),
    ] = "age"


class NodeSearch(TableQuery, frozen=True, kw_only=True):
    node: Annotated[str, Meta(max_length=128, description="Return only this node's row, which is never cached.")] = ""
    state: Annotated[NodeState | None, Meta(description="Filter by state.")] = None
    sort: Annotated[
        Literal["node_id", "state", "allocated", "idle", "utilization", "hardware", "price", "release"],
        Meta(description="The column to sort by. `idle` is the unallocated capacity of schedulable nodes."),
    ] = "node_id"
    explain: Annotated[
        int, Meta(ge=0, le=10, description="Number of rows with unallocated capacity whose `reason` is filled in.")
    ] = 0


class ModelSearch(TableQuery, frozen=True, kw_only=True):
    config: Annotated[
        str, Meta(max_length=64, description="The config whose models are listed, and in which the names are used.")
    ] = ""
    models: Annotated[
        str, Meta(max_length=8_192, description="List these models of any config instead, by comma-separated digests.")
    ] = ""
    status: Annotated[str, Meta(max_length=128, description="Filter by one or more comma-separated statuses.")] = ""
    pinned: Annotated[bool, Meta(description="List only pinned models.")] = False
    sort: Annotated[
        Literal["age", "elo"], Meta(description="The column to sort by. `age` lists the newest model first.")
    ] = "age"


class JobRow(Struct, frozen=True):
    """A summary of a job. `GET /jobs/{job_id}` has the details."""

    job: str
    work_id: str
    work_type: str
    config: str
    node: str
    #: Whether the job's node is alive, and so can serve its logs and curves. False for an external worker.
    node_alive: bool
    status: str
    #: When the job was assigned to its node.
    granted_at_ms: int
    #: The time from the start of the process until the job finished, or until now. 0 if the job has not started.
    duration_ms: int
    #: The progress that the job has reported, such as the number of games.
    counts: dict[str, int]
    #: The target value of each count.
    total: dict[str, int]
    #: The first line of the job's error.
    error: str
    #: Whether the work item has continued without this job.
    replaced: bool = False
    #: `run`, or `stop` once the job has been asked to stop.
    desired: str = "run"
    #: Whether the job is active on a node that does not respond, so that `status` is only the last report.
    unreachable: bool = False


class JobTable(Struct, frozen=True):
    """A page of job summaries."""

    rows: list[JobRow]
    #: The number of rows that match the query, on all pages.
    total: int
    #: The number of jobs that the query had to examine, which determines its cost.
    scanned: int
    #: The types of all retained work items, regardless of the filters.
    work_types: list[str] = []


class WorkRow(Struct, frozen=True):
    """A summary of a work item. `GET /work/{work_id}` has the details."""

    work_id: str
    work_type: str
    config: str
    status: str
    priority: int
    #: Number of jobs that actually started.
    attempts: int
    created_at_ms: int
    #: The first line of the latest error, or of the reason why the item finished.
    reason: str


class WorkTable(Struct, frozen=True):
    """A page of work item summaries."""

    rows: list[WorkRow]
    #: The number of rows that match the query, on all pages.
    total: int
    #: The number of work items that the query had to examine, which determines its cost.
    scanned: int
    #: The types of all retained work items, regardless of the filters.
    work_types: list[str] = []


class ModelRating(Struct, frozen=True):
    """A model's Elo rating, with the search settings that it has played with most often."""

    elo: float
    #: The standard error of `elo`.
    stderr: float
    games: int
    #: Whether a chain of games connects the model to a baseline. Otherwise the level of the rating is arbitrary.
    anchored: bool


class GatingSummary(Struct, frozen=True):
    """The result of a gating test, from the point of view of the model that is tested."""

    test_id: str
    #: As in `GET /tests`.
    result: str
    #: The display name of the opponent.
    opponent: str
    wins: int
    draws: int
    losses: int


class ModelRow(Struct, frozen=True, kw_only=True):
    """A summary of a model. `GET /models/{digest}` has the details."""

    digest: str
    #: The display name, such as `g12`, or `slow/g12` for a model of the branch `slow` in its parent config.
    name: str
    config: str
    generation: int
    status: str
    pinned: bool
    #: False if the model's file has been deleted.
    stored: bool
    #: Whether the model was added from outside instead of being trained, or created as the first model.
    imported: bool
    created_at_ms: int
    #: The digest of the model from which this model was trained.
    parent: str
    parent_name: str
    #: Null if the model has not played.
    rating: ModelRating | None = None
    #: The gating test that decided on the model, or else its latest one. Null if none is retained.
    gating: GatingSummary | None
    #: The first line of the note on the decision, or of the reason why a candidate could not be tested.
    note: str
    #: Whether a newer model overtook the model before it had a verdict. Its `status` is then `rejected`.
    skipped: bool = False


class ModelTable(Struct, frozen=True):
    """A page of model summaries."""

    rows: list[ModelRow]
    #: The number of rows that match the query, on all pages.
    total: int
    #: The champion of `config`, regardless of the filters. A new branch has the champion of its parent.
    champion: ModelRow | None


class NodeRow(Struct, frozen=True):
    """A summary of a node. Its capacity is counted in GPUs, or in CPU slots if it has no GPU."""

    node_id: str
    #: `left` means that the node shut down, or that it is ephemeral and dead. Neither is a fault.
    state: NodeState
    #: Why the node is unschedulable or unreachable or, if requested with `explain`, why it has unallocated capacity.
    reason: str
    #: A description such as `4 RTX 4090`.
    hardware: str
    gpus: int
    capacity: int
    #: The capacity that is assigned to jobs, including jobs that have not started yet.
    allocated: int
    #: The number of GPUs that are drained or faulty.
    unusable: int
    #: The mean GPU utilization that the node last measured, in percent. Null without GPUs or if it is unreachable.
    utilization: int | None
    #: The number of active jobs for each work type and config, such as `selfplay connect-four`.
    jobs: dict[str, int]
    #: The price in cents per hour, or null if it is not known.
    price: float | None
    release: str
    labels: tuple[str, ...]
    ephemeral: bool
    #: Null if the node is unreachable, or offers neither GPUs nor slots.
    machine_time: MachineTimeAccounts | None = None
    #: The CPU use of the whole machine over a minute. CPU and memory use are accurate to 5 points. Null if unknown.
    cpu_percent: int | None = None
    memory_percent: int | None = None
    #: The used percentage of the disk that holds the data directory, as `df` prints it. Null if unknown.
    disk_percent: int | None = None


class Capacity(Struct, frozen=True):
    """The capacity of the nodes that have not left, counted in GPUs, or in CPU slots if none of them has a GPU."""

    unit: Literal["GPU", "CPU slot"]
    total: int
    #: The capacity that is assigned to jobs on reachable nodes.
    allocated: int
    #: The part of `allocated` whose jobs have not started yet.
    starting: int
    #: The capacity of unreachable nodes.
    unreachable: int
    #: The mean measured utilization of the GPUs of reachable nodes, in percent. Null if there are none.
    utilization: int | None


class NodeSummary(Struct, frozen=True):
    """Facts about all nodes, regardless of the query's filters."""

    #: The cluster time at which the table was computed. In a large cluster, the table is cached for some seconds.
    at_ms: int
    capacity: Capacity
    #: The ISO 4217 code of the currency of the prices.
    currency: str
    #: Number of nodes by state.
    by_state: dict[str, int]
    #: The nodes that should be running but miss heartbeats, each with the time of its last heartbeat.
    unreachable: dict[str, int]
    #: The machines in the inventory that should run a node but do not.
    missing: list[str]
    #: The voters that send heartbeats.
    live_voters: list[str]
    #: The HTTP addresses of some reachable nodes, voters first, for use if this node fails.
    addresses: dict[str, str]
    #: The time of the reachable nodes with GPUs or, if there are none, of all reachable nodes.
    machine_time: MachineTimeAccounts | None = None


class NodeTable(Struct, frozen=True):
    """A page of node summaries, and totals for all nodes."""

    rows: list[NodeRow]
    #: The number of rows that match the query, on all pages.
    total: int
    summary: NodeSummary
