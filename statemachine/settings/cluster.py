"""Cluster settings: typed values that are stored in the log and changed by a command.

A setting is named by its group, or by group/key. Its value is JSON text, which is checked when it is written.

    timing             liveness, leases, retries
    limits             bounds on rows
    retention          how long finished rows stay
    schedule           what part of the machines each kind of work may claim
    artifacts          how files are copied between nodes
    config/KEY         one game config: its selfplay, training and evaluation, in `statemachine.settings.game_configs`
    template/NAME      how an agent starts the program of a work item, in `statemachine.settings.templates`
    project/NAME       the uploaded code versions of a project, in `statemachine.settings.projects`
    host/NAME          a machine with only an SSH server, and the node that runs jobs on it
    controller/NAME    whether a controller runs
    machine/NAME       a machine that has a node or shall have one: how it is reached, what it has, who rents it out
    autoscaling        when the leader rents machines, and when it gives them back
    rentals            what rented machines cost, and which of them the log does not know; autoscaling writes it

A field that was added after feature level 1 has a default and names its level:

    restart: Annotated[Restart, Since(2)] = Restart()

A cluster below that level refuses values with that field, as a release without it does. What a release refuses in a
value, and the defaults of its fields, never change: a wider bound or one more word is a new field as well. What new
clusters begin with may change, in `ringrift_cluster.config.settings_profiles`.
"""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType, field

from statemachine.feature_levels import Since
from statemachine.types import Count, Id, Natural, Short, Text

Span = Annotated[int, Meta(ge=1, le=10**12)]


class Timing(Struct, frozen=True, forbid_unknown_fields=True):
    """Spans in milliseconds of the cluster clock."""

    heartbeat_ms: Span = 15_000
    suspect_after_ms: Span = 45_000
    dead_after_ms: Span = 180_000
    #: lease by work type; `default` for the others
    lease_ms: dict[Short, Span] = field(default_factory=lambda: {"default": 300_000, "training": 900_000})
    #: an attempt that never starts goes back to the queue after this
    start_within_ms: Span = 300_000
    #: how long an attempt may run, by work type
    timeout_ms: dict[Short, Span] = field(
        default_factory=lambda: {
            "default": 5_400_000,
            "training": 14_400_000,
            "selfplay": 7_200_000,
            "evaluation": 3_600_000,
        }
    )
    #: first retry delay; doubles with each attempt up to the cap
    backoff_ms: Span = 10_000
    backoff_cap_ms: Span = 600_000
    #: a retry waits up to this much longer, in per cent, so that what failed together does not come back together
    backoff_jitter_percent: Annotated[int, Meta(ge=0, le=100)] = 0
    #: SIGTERM to SIGKILL
    grace_ms: Span = 60_000
    #: a peer's counts of failures and returns halve in this time
    failure_half_life_ms: Span = 1_800_000
    #: a GPU that its node suspects is drained for this long
    gpu_suspect_ms: Span = 3_600_000
    #: selfplay is stopped for a training that has waited this long for a GPU; 0 is never
    yield_after_ms: Natural = 600_000
    #: no job hangs before it was silent for this long, whatever its kind is used to
    hung_floor_ms: Span = 900_000
    #: items that wait this long while none of their kind runs raise an alarm
    alarm_after_ms: Span = 300_000
    #: how often the checkpoint of a running job is copied to another node; 0 is never
    checkpoint_ms: Annotated[Natural, Since(4)] = 300_000
    #: a GPU that running programs leave idle for this long raises an alarm; 0 is never
    gpu_idle_ms: Annotated[Natural, Since(4)] = 900_000

    def lease(self, work_type: str) -> int:
        return self.lease_ms.get(work_type) or self.lease_ms.get("default", 300_000)

    def timeout(self, work_type: str) -> int:
        return self.timeout_ms.get(work_type) or self.timeout_ms.get("default", 5_400_000)


class Limits(Struct, frozen=True, forbid_unknown_fields=True):
    #: pending items of one (type, config)
    pending_per_class: Span = 1_000
    #: live jobs on one peer, whatever its slots say
    jobs_per_peer: Span = 512
    #: live jobs that share one GPU, whatever its memory says
    jobs_per_gpu: Span = 16
    events: Span = 10_000
    peers: Span = 10_000
    requests: Span = 1_000_000
    tokens: Span = 20_000
    #: a peer on which so many attempts failed lately is held back for a while
    failures_before_hold: Span = 10
    #: a peer that came back from silence so often lately is held back for a while
    flaps_before_hold: Span = 5
    #: an item that failed on this many different peers is a dead letter, whatever attempts are left
    poisoned_after_peers: Span = 3


class Retention(Struct, frozen=True, forbid_unknown_fields=True):
    #: finished work and its jobs; until then repeats of their commands are recognised
    work_ms: Span = 7 * 86_400_000
    dead_peer_ms: Span = 86_400_000
    #: revoked and expired tokens; until then their use is refused with the reason
    token_ms: Span = 7 * 86_400_000
    #: selfplay files kept beyond the training window, in windows
    window_multiple: Annotated[int, Meta(ge=1, le=1000)] = 3
    #: former champions of a config whose files are kept, the latest of them: a rollback goes back to one of these
    former_models: Annotated[int, Meta(ge=1, le=10_000)] = 20
    #: rejected models of a config whose files are kept, the latest of them
    rejected_models: Annotated[int, Meta(ge=0, le=10_000)] = 10


class Artifacts(Struct, frozen=True, forbid_unknown_fields=True):
    """How files are spread over the nodes and kept whole."""

    #: copies on storage nodes, by kind of file; `default` for the others
    copies: dict[Short, Annotated[int, Meta(ge=0, le=16)]] = field(default_factory=lambda: {"default": 1, "model": 2})
    #: nodes with this label are the storage nodes; while no node has it, the voters are
    storage_label: Short = "storage"
    #: files that one node copies or sends between two looks at the rows
    files_per_job: Annotated[int, Meta(ge=1, le=10_000)] = 50
    #: how often a node looks whether it should copy something
    collect_ms: Span = 60_000
    #: how old a node's list of its own directory may be before it is read again
    manifest_age_ms: Span = 300_000
    #: a copy that its target has not fetched in this time is sent to it by a holder
    push_after_ms: Natural = 30_000
    #: whole copies of one file that a holder sends while others hold it too or are about to
    copies_per_holder: Annotated[int, Meta(ge=1, le=10_000)] = 3
    #: files that a holder sends at a time
    uploads_per_holder: Annotated[int, Meta(ge=1, le=10_000)] = 16
    #: every stored file is read and compared with its digest once in this time
    scrub_ms: Span = 7 * 86_400_000
    #: what is in an object store is compared with the rows once in this time
    store_audit_ms: Span = 86_400_000

    def wanted(self, kind: str) -> int:
        """How many storage nodes should hold a file of this kind."""
        found = self.copies.get(kind)
        return self.copies.get("default", 1) if found is None else found


class Schedule(Struct, frozen=True, forbid_unknown_fields=True):
    """How the machines are divided among kinds of work."""

    #: by work type, in any unit; `default` is what each type that is not named has
    shares: dict[Short, Annotated[int, Meta(ge=1, le=1_000_000)]] = field(
        default_factory=lambda: {"selfplay": 60, "training": 25, "evaluation": 15, "default": 15}
    )

    def share(self, work_type: str) -> int:
        """The part that a type may claim while others wait."""
        return self.shares.get(work_type) or self.shares.get("default", 15)


class Host(Struct, frozen=True, forbid_unknown_fields=True):
    """A machine that has only an SSH server. It is a peer of the setting's name; its gateway's agent speaks for it."""

    #: the node that reaches it
    gateway: Id
    address: Annotated[str, Meta(min_length=1, max_length=256)]
    user: Annotated[str, Meta(min_length=1, max_length=64)]
    port: Annotated[int, Meta(ge=1, le=65_535)] = 22
    #: its public key, as in "ssh-ed25519 AAAA..."; empty: the gateway's known-hosts file has it
    host_key: Text = ""
    #: the private key's file on the gateway; empty is the gateway's own setting
    key_file: Short = ""
    #: CPU slots offered; None is one for each core that it has
    slots: Annotated[int, Meta(ge=0, le=1024)] | None = None
    #: beside `ssh`, which every such peer has
    labels: Annotated[tuple[Short, ...], Meta(max_length=31)] = ()
    #: its Python, 3.8 or newer
    python: Annotated[str, Meta(min_length=1, max_length=256)] = "python3"
    #: where jobs and inputs lie on it; a folder of this cluster is made there
    root: Annotated[str, Meta(min_length=1, max_length=256)] = "~/.ringrift"
    #: false: it says goodbye, its jobs are stopped with their grace
    enabled: bool = True


class Controller(Struct, frozen=True, forbid_unknown_fields=True):
    enabled: bool = True


class Rented(Struct, frozen=True, forbid_unknown_fields=True):
    """What autoscaling knows of a machine that it rents."""

    #: the provider's name for this kind of machine
    type: Short
    #: what it costs in an hour, rounded up
    cents: Natural = 0
    #: on the cluster clock: when it was decided to rent it
    since_ms: Natural = 0
    #: why it is given back; empty while it is wanted
    ending: Text = ""


class Machine(Struct, frozen=True, forbid_unknown_fields=True):
    """A machine that has a node or shall have one. Its name is the node's id."""

    #: where its SSH server is; empty: nobody logs in there
    address: Short = ""
    port: Annotated[int, Meta(ge=1, le=65_535)] = 22
    #: another address of it, such as the one in a VPN, for when the first does not answer
    other_address: Short = ""
    user: Short = ""
    #: hosts to go through, as `ssh -J` takes them
    jump: Annotated[Short | UnsetType, Since(3)] = UNSET
    #: the directory there that has its node's; unset: the usual one
    folder: Annotated[Short | UnsetType, Since(3)] = UNSET
    #: the private key's file on the machine of the operator
    key_file: Short = ""
    #: the public key that its SSH server must show; empty: as the operator's known-hosts file has it
    host_key: Text = ""
    role: Short = ""
    #: `ready`, or why nothing is done with it: offline, retired, maintenance and the like
    status: Short = "ready"
    #: false: no node is expected there
    takes_part: bool = True
    cpus: Natural = 0
    memory_gb: Natural = 0
    gpu: Short = ""
    gpu_memory_gb: Natural = 0
    #: who rents it out, and what it is called there
    provider: Short = ""
    provider_id: Short = ""
    region: Short = ""
    note: Text = ""
    #: the file that it was imported from; what that file no longer has is removed by its next import
    source: Short = ""
    #: autoscaling made it, and may end it; null: it does neither
    rented: Rented | None = None
    #: what an hour of it costs, electricity included; null: nobody has said it
    cents: Annotated[Count | None, Since(3)] = None


class Autoscaling(Struct, frozen=True, forbid_unknown_fields=True):
    """When the leader rents machines and when it gives them back.

    A node counts when it is alive and takes work; machines that are on their way count too.
    """

    enabled: bool = False
    #: it says what it would do, and does nothing
    dry_run: bool = False
    #: the provider: a command that is started on the leader's machine
    provider: Annotated[tuple[Text, ...], Meta(max_length=64)] = ()
    #: names of the provider's types that may be rented; empty: all
    types: Annotated[tuple[Short, ...], Meta(max_length=64)] = ()
    min_nodes: Count = 2
    max_nodes: Count = 50
    #: what all rented machines together may cost in an hour; with 0 only free ones are made
    budget_cents: Natural = 0
    #: what they may cost in any 24 hours, and in any 30 days; null: no more than the hours allow
    day_budget_cents: Annotated[Natural | None, Since(3)] = None
    month_budget_cents: Annotated[Natural | None, Since(3)] = None
    #: another machine is rented when more items than this wait for each node
    pending_per_node: Annotated[int, Meta(ge=1, le=1_000_000)] = 10
    #: machines that are begun at a time, and the pause before the next ones
    up_at_once: Annotated[int, Meta(ge=1, le=100)] = 3
    up_pause_ms: Span = 60_000
    #: a machine is given back once it had no job for this long, and also missed so many heartbeats in a row
    idle_ms: Span = 3_600_000
    failed_checks: Count = 5
    #: between two machines that are given back
    down_pause_ms: Span = 300_000
    #: a machine is gone once the provider's lists have lacked it for this long: longer than they are ever out of date
    late_ms: Annotated[Span, Since(3)] = 300_000


class Rental(Struct, frozen=True, forbid_unknown_fields=True):
    """A machine that the provider has under this cluster's names, or had until less than a day ago."""

    #: empty: the log never had this machine
    type: Short
    #: in an hour
    cents: Natural
    #: its cost until then is in `cent_ms`
    billed_ms: Natural
    #: whether a node has joined from it; `failed`: none did in the time that it had
    node: Literal["awaited", "joined", "failed"] = "awaited"
    #: since when it is being given back; 0: it is not
    ending_ms: Natural = 0
    #: the provider has it no more
    gone: bool = False


class Rentals(Struct, frozen=True, forbid_unknown_fields=True):
    """What autoscaling remembers of rented machines beside their rows, which end with them."""

    machines: dict[Short, Rental] = {}
    #: hour of the cluster clock to what machines cost in it, each until it was billed last: the sum of their prices an
    #: hour, times the milliseconds that they ran
    cent_ms: dict[Natural, Natural] = {}
    #: type to how many of its last machines got no node; one that is not there has not shown yet whether they do
    failures: dict[Short, Natural] = {}
