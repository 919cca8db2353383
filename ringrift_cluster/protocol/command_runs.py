"""API types for commands that run on the cluster, as `ringrift-node run` starts them."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ringrift_cluster.protocol.writes import Post, Write
from statemachine.commands.work import Argv, CommandId
from statemachine.quantities import TIME_LIMIT_IN_SECONDS
from statemachine.query_results import Why
from statemachine.schema.work import WorkStatus
from statemachine.types import Needs, Params, Priority, Scope, Short

TimeoutSeconds = Annotated[float, Meta(ge=0.001, le=10**9), TIME_LIMIT_IN_SECONDS]


class QueuedCommand(Struct, frozen=True):
    """The work item of a command that the cluster has accepted."""

    work_id: str
    #: True if an identical command with this ID already existed, so that nothing new was queued.
    repeat: bool
    #: False if the cluster's feature level is too low to store the command's output and files.
    keeps_results: bool = False


class NewCommand(Write[QueuedCommand], frozen=True):
    """Run a command on one node.

    The command is queued as a work item and runs at most once: it is not repeated after a failure, a preemption or
    the loss of its node. Poll `GET /commands/{work_id}` for its job and exit code, read its output with
    `GET /jobs/{job_id}/log`, and cancel it with `POST /work/cancel`. If `work_id` is set, repeating the request is
    idempotent.
    """

    route = Post("/commands", Scope.ADMIN, "work", example={"argv": ["echo", "hello"], "work_id": "hello-1"})

    #: The program and its arguments. They are passed exactly, without a shell or placeholders.
    argv: Argv
    #: The ID of the command's work item. Default: a generated ID.
    work_id: CommandId | None = None
    #: The project in whose code and Python environment the command runs. Default: an empty directory.
    project: Short = ""
    #: Additional environment variables. Every token that can read the cluster state can read them.
    env: Params = {}
    #: Resource requirements. `peers` selects the node. Default: one CPU slot on any node.
    needs: Needs = Needs()
    #: Maximum run time, not counting the time in the queue. Default: 7 days, after which a command that has saved a
    #: checkpoint continues in a new job.
    timeout_seconds: TimeoutSeconds | UnsetType = UNSET
    #: 1000 asks for the next free slot, and becomes 50 for the later commands of a batch. Other values are kept.
    priority: Priority = 50


class CommandStatus(Struct, frozen=True):
    """The progress or the outcome of a command."""

    work_id: str
    argv: tuple[str, ...]
    #: The status of the command's work item.
    status: WorkStatus
    #: True if the command has ended and will not start again. A cancelled command finishes when its job has stopped.
    finished: bool
    #: The explanation of the status, such as what a pending command waits for.
    why: Why
    #: The job that started the command, whose log has its output. Empty until the command starts.
    job: str
    #: The node to which the command is assigned, or on which it ran.
    node: str
    #: The command's own exit code, or 128 + N after signal N. Null unless the command has ended by itself.
    exit_code: int | None
    #: Why the command failed, such as `user`, `oom`, `timeout`, `stopped` or `lost`. Empty unless it failed.
    error_class: str
    #: The error message of a failed command, or the reason for a cancellation.
    error: str
    #: The number of files in the stored results of a finished command, apart from its output.
    file_count: int = 0
    #: The first files that the results lack, each with the reason.
    omitted: str = ""
    #: The time until a finished command and its results are deleted, or 0 if no such time is set.
    expires_in_ms: int = 0
