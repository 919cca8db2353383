"""The settings that apply to the whole cluster, such as `timing` and `limits`, and the switches of its controllers."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct, field

from statemachine.feature_levels import (
    CHECKPOINT_REPLICATION,
    EXPIRING_DETAILS,
    GANGS,
    GPU_SHARING_REPORTS,
    IDLE_GPU_REPORTS,
    PIPELINE_ITEM_LIMIT,
)
from statemachine.quantities import ANY_DURATION, DURATION, LONG_DURATION, SHORT_DURATION, SIZE
from statemachine.types import Natural, Short
from statemachine.versioned_structs import SinceLevel

Span = Annotated[int, Meta(ge=1, le=10**12)]


class Timing(Struct, frozen=True, forbid_unknown_fields=True):
    """Timeouts and intervals, in milliseconds on the cluster clock."""

    #: Interval at which each node sends a heartbeat. A heartbeat renews the leases of the node's jobs.
    heartbeat_ms: Annotated[Span, SHORT_DURATION] = 15_000
    #: A node without a heartbeat for this long is suspect and gets no new jobs.
    suspect_after_ms: Annotated[Span, DURATION] = 45_000
    #: A node without a heartbeat for this long is declared dead.
    dead_after_ms: Annotated[Span, DURATION] = 180_000
    #: Lease duration by work type. `default` applies to unlisted types.
    lease_ms: dict[Short, Annotated[Span, DURATION]] = field(
        default_factory=lambda: {"default": 300_000, "training": 900_000}
    )
    #: A work item is requeued if its job has not started within this time, or within three heartbeats if that is
    #: longer. A job that is still receiving files or belongs to an external worker has until the end of its lease.
    start_within_ms: Annotated[Span, DURATION] = 300_000
    #: Time limit of a job, by work type. A job that runs longer is stopped and fails with `timeout`.
    timeout_ms: dict[Short, Annotated[Span, LONG_DURATION]] = field(
        default_factory=lambda: {
            "default": 5_400_000,
            "training": 14_400_000,
            "selfplay": 7_200_000,
            "evaluation": 3_600_000,
        }
    )
    #: The first retry delay. It doubles with each attempt, up to `backoff_cap_ms`.
    backoff_ms: Annotated[Span, ANY_DURATION] = 10_000
    #: Maximum retry delay.
    backoff_cap_ms: Annotated[Span, ANY_DURATION] = 600_000
    #: Maximum extra retry delay in percent, so that items that failed together are not retried together.
    backoff_jitter_percent: Annotated[int, Meta(ge=0, le=100)] = 0
    #: Time between SIGTERM and SIGKILL.
    grace_ms: Annotated[Span, DURATION] = 60_000
    #: Time after which a node's counts of failed jobs and of recoveries from missed heartbeats are halved.
    failure_half_life_ms: Annotated[Span, DURATION] = 1_800_000
    #: The longest time for which a GPU gets no new jobs after its node reports that the GPU may be faulty.
    gpu_suspect_ms: Annotated[Span, DURATION] = 3_600_000
    #: Self-play is preempted for a training item that has waited this long for a GPU. Use 0 to disable preemption,
    #: including that for a test whose verdict needs a second node.
    yield_after_ms: Annotated[Natural, DURATION] = 600_000
    #: Minimum time without progress before a job is considered hung, regardless of how similar jobs behave.
    hung_floor_ms: Annotated[Span, LONG_DURATION] = 900_000
    #: An alert is raised if items wait this long while no item of their type is running.
    alarm_after_ms: Annotated[Span, DURATION] = 300_000
    #: Interval at which a running job's checkpoint is copied to another node. Use 0 to disable copying.
    checkpoint_ms: Annotated[Natural, DURATION, SinceLevel(CHECKPOINT_REPLICATION)] = 300_000
    #: An alert is raised if running jobs leave a GPU idle for this long. Use 0 to disable the alert.
    gpu_idle_ms: Annotated[Natural, DURATION, SinceLevel(IDLE_GPU_REPORTS)] = 900_000
    #: Maximum lease of a job that runs on several nodes. If three times `heartbeat_ms` is longer, that value applies.
    gang_lease_ms: Annotated[Span, DURATION, SinceLevel(GANGS)] = 120_000

    def lease_duration_ms(self, work_type: str) -> int:
        return self.lease_ms.get(work_type) or self.lease_ms.get("default", 300_000)

    def job_timeout_ms(self, work_type: str) -> int:
        return self.timeout_ms.get(work_type) or self.timeout_ms.get("default", 5_400_000)


class Limits(Struct, frozen=True, forbid_unknown_fields=True):
    """Limits that protect the cluster from overload and from failing nodes."""

    #: Maximum number of pending items per (work type, config) pair.
    pending_per_class: Span = 1_000
    #: Maximum number of active jobs on one node, regardless of its slots.
    jobs_per_peer: Span = 512
    #: Maximum number of active jobs that share one GPU, regardless of its memory.
    jobs_per_gpu: Span = 16
    #: Number of most recent events that are retained.
    events: Span = 10_000
    #: Maximum number of nodes.
    peers: Span = 10_000
    #: Maximum number of request IDs that are remembered to make retries idempotent.
    requests: Span = 1_000_000
    #: Maximum number of API tokens, including revoked and expired tokens that are still retained. At the limit, a new
    #: token replaces the join token or node token that ended first.
    tokens: Span = 20_000
    #: Number of recent job failures after which a node is temporarily quarantined.
    failures_before_hold: Span = 10
    #: Number of recent recoveries from missed heartbeats after which a node is temporarily quarantined.
    flaps_before_hold: Span = 5
    #: An item fails permanently after failing on this many different nodes, even if it has attempts left.
    poisoned_after_peers: Span = 3
    #: GPU memory that programs outside the cluster may use on a GPU that a job gets exclusively. A desktop's memory is
    #: tolerated in addition.
    tolerated_gpu_bytes: Annotated[Natural, SIZE, SinceLevel(GPU_SHARING_REPORTS)] = 0


class Retention(Struct, frozen=True, forbid_unknown_fields=True):
    """How long finished work, dead nodes, games and models are retained."""

    #: How long finished work items and their jobs are retained. A repeated request for an item is recognized as a
    #: duplicate during this time. The results of `run` expire with their item. A sweep stays until it is deleted. For
    #: the items and game records of a test, the time counts from the end of the test.
    work_ms: Annotated[Span, LONG_DURATION] = 7 * 86_400_000
    #: How long a dead node remains in the list of nodes. A node with the last copy of a model or a training state,
    #: or a storage node with the last copy of games, remains until it is retired.
    dead_peer_ms: Annotated[Span, LONG_DURATION] = 86_400_000
    #: How long revoked and expired tokens are retained. During this time, the error for such a token says why it is no
    #: longer valid.
    token_ms: Annotated[Span, LONG_DURATION] = 7 * 86_400_000
    #: The played games that are always retained, as a multiple of the training window. Older games stay while there is
    #: room, unless this value is below its default.
    window_multiple: Annotated[int, Meta(ge=1, le=1000)] = 3
    #: Number of most recent former champions per config whose files are always retained for a rollback. Older ones
    #: stay while there is room, unless this value is below its default.
    former_models: Annotated[int, Meta(ge=1, le=10_000)] = 20
    #: Number of most recent rejected models per config whose files are always retained, and as many skipped models.
    #: Older ones stay while there is room, unless this value is below its default.
    rejected_models: Annotated[int, Meta(ge=0, le=10_000)] = 10
    #: Maximum number of finished self-play and match items of the pipeline that are retained, or 0 for no limit. The
    #: oldest items are deleted before `work_ms`, but not within an hour. If unset, the limit is 20,000. A cluster that
    #: was created at feature level 7 has 100,000, and an older cluster has no limit.
    pipeline_items: Annotated[Natural | None, SinceLevel(PIPELINE_ITEM_LIMIT)] = None
    #: Whether the pipeline's single matches are deleted after `work_ms`, and its training items stop listing deleted
    #: games. Ratings, verdicts and lineage remain. If unset, true unless the cluster was created below feature level 8.
    expire_details: Annotated[bool | None, SinceLevel(EXPIRING_DETAILS)] = None


class Artifacts(Struct, frozen=True, forbid_unknown_fields=True):
    """Settings for replicating files across nodes and verifying their integrity."""

    #: Number of copies on storage nodes, by file kind. `default` applies to unlisted kinds. Unless `games` is listed,
    #: a new cluster also keeps a second copy of games where there is room.
    copies: dict[Short, Annotated[int, Meta(ge=0, le=16)]] = field(default_factory=lambda: {"default": 1, "model": 2})
    #: The label that designates storage nodes. If no node has this label, the voters are the storage nodes.
    storage_label: Short = "storage"
    #: Maximum number of files that a node fetches or sends before it checks the cluster state again. The node does
    #: not pause between these rounds; to limit the rate, set its `transfer_bytes_per_s`.
    files_per_job: Annotated[int, Meta(ge=1, le=10_000)] = 50
    #: Interval at which a node checks all files for missing copies and retries failed copies. It checks new files 12
    #: times as often, but at most every 5 seconds.
    collect_ms: Annotated[Span, SHORT_DURATION] = 60_000
    #: Maximum age of a node's cached listing of its artifact directory.
    manifest_age_ms: Annotated[Span, DURATION] = 300_000
    #: If a target has not fetched a file within this time, a holder pushes the file to it, unless the target is about
    #: to fetch it.
    push_after_ms: Annotated[Natural, ANY_DURATION] = 30_000
    #: Has no effect, and cannot be changed. It remains so that stored settings load.
    copies_per_holder: Annotated[int, Meta(ge=1, le=10_000)] = 3
    #: Maximum number of batches of small files that a holder sends concurrently, each of which takes up to 2 MiB of
    #: memory. Single files have no such limit; to limit the rate, set the node's `transfer_bytes_per_s`.
    uploads_per_holder: Annotated[int, Meta(ge=1, le=10_000)] = 16
    #: Interval at which every stored file is verified against its digest.
    scrub_ms: Annotated[Span, LONG_DURATION] = 7 * 86_400_000
    #: Interval at which the contents of an object store are compared with the cluster state.
    store_audit_ms: Annotated[Span, LONG_DURATION] = 86_400_000

    def wanted(self, kind: str) -> int:
        """Return the number of storage nodes that should hold a file of this kind."""
        count = self.copies.get(kind)
        return self.copies.get("default", 1) if count is None else count


class Schedule(Struct, frozen=True, forbid_unknown_fields=True):
    """How machine time is divided among work types."""

    #: Relative weights by work type. `default` is the weight of each unlisted type.
    shares: dict[Short, Annotated[int, Meta(ge=1, le=1_000_000)]] = field(
        default_factory=lambda: {"selfplay": 60, "training": 25, "evaluation": 15, "default": 15}
    )

    def weight_of_work_type(self, work_type: str) -> int:
        """Return the weight that determines a work type's share while other types are waiting."""
        return self.shares.get(work_type) or self.shares.get("default", 15)


class Controller(Struct, frozen=True, forbid_unknown_fields=True):
    """Whether one of the leader's control loops runs."""

    #: If false, the leader does not run the controller. `promotion` keeps running, and withholds only the
    #: replacement of a champion.
    enabled: bool = True


class Billing(Struct, frozen=True, forbid_unknown_fields=True):
    """How costs are reported."""

    #: The ISO 4217 code of the currency of all prices and budgets, such as EUR. Changing it converts no amounts.
    currency: Annotated[str, Meta(pattern=r"^[A-Z]{3}$", max_length=3)] = "USD"
