"""API types for the work queue: work items, claims and their results."""

from __future__ import annotations

from typing import Annotated, Any

from msgspec import Meta, Struct, structs

from ringrift_cluster.protocol.base import Config, Cursor, Outcome, Page, Scalar, Seconds, View
from ringrift_cluster.protocol.writes import DeduplicatedWrite, ItemId, Post, Reason, Write
from statemachine.errors import Code
from statemachine.quantities import TIME_LIMIT_IN_SECONDS
from statemachine.query_results import Why
from statemachine.schema.jobs import Job
from statemachine.schema.models import Derivation
from statemachine.schema.work import Work
from statemachine.types import HEX_OR_NOTHING, Id, Needs, Priority, Scope, Short


def fill_in_spec_defaults(item: Work) -> Work:
    """Return a work item, for encoding only, whose `spec` includes the fields that have their default values."""
    spec: Any = {"kind": item.spec.__struct_config__.tag, **structs.asdict(item.spec)}
    return structs.replace(item, spec=spec)


def explain_unused_gpu_memory(needs: Needs | None) -> str:
    """Return an error if requirements reserve GPU memory without a GPU, or an empty string."""
    if needs is None or needs.gpus or not needs.vram_bytes:
        return ""
    return "`needs` has `vram_bytes` but no `gpus`, so the job would get no GPU; set `gpus` to 1, or omit `vram_bytes`"


class NewInput(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """An input of a work item: either an existing artifact, identified by digest, or an output of another item."""

    name: Id
    digest: Annotated[str, Meta(pattern=HEX_OR_NOTHING)] = ""
    #: The work item that produces the input. The input is available when that item has completed.
    work: Annotated[str, Meta(max_length=128)] = ""
    #: The path or kind of that item's output. Default: its first output.
    output: Short = ""


class NewWork(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A work item to queue. If `work_id` is set, resubmitting the item is idempotent; otherwise an ID is generated."""

    work_type: Id
    work_id: Id | None = None
    #: The name of the config, or an object of parameters that may include `board_type` and `num_players`.
    config: Config = ""
    #: The board, such as `hex8`. With `num_players`, it is an alternative to `config`.
    board_type: Short = ""
    num_players: Annotated[int, Meta(ge=0, le=8)] = 0
    priority: Priority = 50
    template: Short = ""
    #: The values of the template's parameters.
    params: dict[Short, Scalar] = {}
    #: The files that the job needs.
    inputs: tuple[NewInput, ...] = ()
    #: The IDs of the work items that must complete first.
    depends_on: tuple[Id, ...] = ()
    #: Default: the template's resource needs, or one CPU slot.
    needs: Needs | None = None
    #: Number of failed attempts after which the item fails permanently.
    max_attempts: Annotated[int, Meta(ge=1, le=100)] = 3
    #: Maximum run time of one attempt. 0 uses the setting for the work type.
    timeout_seconds: Annotated[Seconds, TIME_LIMIT_IN_SECONDS] = 0
    #: Maximum time in the queue before the item expires. 0 means no limit.
    ttl_seconds: Annotated[Seconds, TIME_LIMIT_IN_SECONDS] = 0
    #: A uniqueness key. At most one unfinished item can have the same key.
    unique: Short = ""


class NewItems(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to queue several work items."""

    items: list[NewWork]


class Added(Struct, frozen=True, omit_defaults=True):
    """The result for one submitted item. `status` is added or rejected; a rejected item has a `code` and a `detail`."""

    status: str
    work_id: str
    work_type: str
    priority: int
    config: str = ""
    #: True if an identical item already existed.
    repeat: bool = False
    code: str = ""
    detail: str = ""
    #: A warning about possible mistakes, such as parameters that the template does not use or an unknown config.
    note: str = ""


class AddedItems(Struct, frozen=True):
    """One result per submitted item, in request order."""

    #: `added`, or `partial` if any item was rejected.
    status: str
    #: Number of accepted items.
    count: int
    #: Number of rejected items.
    rejected: int
    results: list[Added]
    index: int


class Grant(Struct, frozen=True):
    """A work item assigned to a worker. Every report about the item must include the fencing token `fence`."""

    job: str
    fence: int
    work: str
    work_type: str
    config: str
    params: dict[str, str]
    #: The digest of each input, by input name.
    inputs: dict[str, str]
    #: The number of this attempt.
    attempt: int
    #: The duration of the lease, which the worker must renew before it expires.
    lease_ms: int
    #: Maximum run time of the job.
    timeout_ms: int
    #: Alias of `work`.
    work_id: str = ""


class Claimed(Struct, frozen=True):
    """The result of a claim. `status` is claimed or no_work_available, and `work` is the first entry of `items`."""

    status: str
    claim_id: str
    work: Grant | None
    items: list[Grant]
    index: int


class Claim(Write[Claimed], frozen=True, kw_only=True):
    """Claim the highest-priority pending work items.

    This route is for external workers, which run the items themselves and renew their leases with `POST /work/renew`.
    A retry with the same `claim_id` returns the same items.
    """

    route = Post(
        "/work/claim",
        Scope.NODE,
        "work",
        example={"node_id": "worker-1", "claim_id": "c-1", "work_types": ["selfplay"], "max_items": 2},
        errors=(Code.INELIGIBLE, Code.PAUSED),
    )

    #: The name of the worker.
    node_id: Id
    claim_id: Id | None = None
    #: The work types that the worker can run.
    work_types: tuple[Id, ...] = ()
    #: Alias of `work_types`.
    capabilities: tuple[Id, ...] = ()
    #: Claim only items of these configs.
    configs: tuple[Id, ...] = ()
    max_items: Annotated[int, Meta(ge=1, le=256)] = 1


class Cancel(Write[Outcome], frozen=True):
    """Cancel a work item.

    If the item has a running job, that job is asked to stop, and any results that it reports later are ignored.
    """

    route = Post(
        "/work/cancel",
        Scope.SUBMIT,
        "work",
        client_method="work_cancel",
        example={"work_id": "sp-1", "reason": "superseded"},
        example_result="cancelled",
    )

    work_id: ItemId
    reason: Reason = ""


class Retry(DeduplicatedWrite[Outcome], frozen=True):
    """Requeue a failed, cancelled or expired work item, and reset its attempt count.

    A user's completed item can be retried if one of its output files is lost.
    """

    route = Post(
        "/work/retry",
        Scope.SUBMIT,
        "work",
        client_method="work_retry",
        example={"work_id": "sp-1", "reason": "the disk was replaced"},
        example_result="pending",
    )

    work_id: ItemId
    reason: Reason = ""
    current_code: Annotated[
        bool, Meta(description="Run the project's selected code, not the version that was queued.")
    ] = False


class Dismiss(DeduplicatedWrite[Outcome], frozen=True):
    """Dismiss the alerts of failed work items.

    Set `work_id`, or `all`, or `config` and `work_type`. The items stay failed, and a new failure raises the alert
    again. The result is the number of items that were dismissed.
    """

    route = Post(
        "/work/dismiss",
        Scope.SUBMIT,
        "work",
        example={"config": "connect-four", "work_type": "training"},
        example_result=2,
    )

    #: Dismiss this failed item.
    work_id: Id | None = None
    #: Dismiss the failed items of this config. An empty string selects the items without a config.
    config: Annotated[str, Meta(max_length=64)] | None = None
    #: Dismiss the failed items of this work type or stage.
    work_type: Id | None = None
    #: Dismiss all failed items.
    all: bool = False
    reason: Short = ""


class PendingPage(Page, frozen=True, kw_only=True):
    work_type: Annotated[str, Meta(max_length=128, description="Filter by work type.")] = ""


class PendingItems(Struct, frozen=True):
    """The pending work items, highest priority first."""

    items: list[Work]
    #: Number of pending items in the cluster, regardless of the filter.
    total: int


class WorkFilter(Cursor, frozen=True, kw_only=True):
    status: Annotated[str, Meta(max_length=128, description="Filter by one or more comma-separated statuses.")] = ""
    work_type: Annotated[str, Meta(max_length=128, description="Filter by work type.")] = ""
    config: Annotated[str, Meta(max_length=64, description="Filter by config.")] = ""
    lost: Annotated[bool, Meta(description="List only completed items whose result is lost.")] = False


class WorkItems(Struct, frozen=True):
    """A page of work items. `next` is the cursor of the next page, and is empty on the last. Any page may be short."""

    items: list[Work]
    next: str


class WorkView(Struct, frozen=True):
    """A work item, the reason for its status, its current or last job, and its recent jobs, newest first."""

    #: The work item.
    work: Work
    #: The explanation of the item's status.
    why: Why
    #: The current or last job.
    job: Job | None
    jobs: list[Job]
    #: The code version, games and machine time of the current or last job.
    derivation: Derivation | None = None
    #: The short display names of the models in this response, by digest.
    names: dict[str, str] = {}
    #: If the latest job belongs to a gang, the jobs of all its members in rank order. `jobs` lists only rank 0.
    members: list[Job] = []
    #: The ISO 4217 code of the currency of `derivation.cost`.
    currency: str = "USD"
    #: A readable name, such as `Gating g2, batch 1`. It is the ID if a user has added the item.
    name: str = ""
    #: The active jobs in this response whose nodes do not respond. Their `actual` is only the last report.
    unreachable_jobs: list[str] = []
    #: The command that a user has typed, quoted for a shell. Empty if the item runs a job template.
    command: str = ""
    #: The name of the code version that the item was queued with. Empty if its version is not fixed.
    code: str = ""
    #: Whether the item has completed, but one of its output files no longer exists. Such an item can be retried.
    is_result_lost: bool = False


class WorkNamesQuery(View, frozen=True, kw_only=True):
    ids: Annotated[str, Meta(max_length=8_192, description="Comma-separated IDs of work items and jobs.")] = ""


class WorkName(Struct, frozen=True):
    """The readable name of a work item or job."""

    #: Such as `Training g4, attempt 2`. It starts with the item's ID if a user has added the item.
    name: str
    #: The config to show beside the name. Empty if a user has added the item.
    config: str
    is_job: bool


class WorkNames(Struct, frozen=True):
    """Readable names by ID. IDs that belong to no work item or job are omitted."""

    names: dict[str, WorkName]


class QueueStatus(Struct, frozen=True):
    """Queue counters, the first pending items, and the items that are claimed or running."""

    total_items: int
    #: Number of items by status.
    by_status: dict[str, int]
    #: Number of items by work type and status.
    by_type: dict[str, dict[str, int]]
    pending: list[Work]
    running: list[Work]
    #: Whether scheduling is paused in the whole cluster.
    paused: bool
    is_leader: bool
    leader_id: str | None
