"""Commands about the nodes of the cluster and their GPUs."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import (
    BASE_LEVEL,
    DISCONNECTED_VOTERS,
    DISPLACED_PROCESSES,
    EPHEMERAL_NODES,
    FAILING_TASKS,
    NODE_PROBLEMS,
    OUTAGE_RECORDS,
    RESULTS_AFTER_REBOOT,
)
from statemachine.types import Beat, Id, Natural, NodeProblem, PeerFacts, Scope, Short, Text
from statemachine.versioned_structs import SinceLevel

MAX_NODE_PROBLEMS = 16
MAX_ENDED_JOBS = 4096


class JoinPeer(BaseCommand, frozen=True, tag="peer.join"):
    """Register a node process. A new boot ID means that the machine rebooted, so none of its processes survived."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    peer: Id
    incarnation: Natural
    boot_id: Short
    role: Short
    address: Short
    facts: PeerFacts
    at_ms: Natural = 0
    #: The fences of the jobs whose programs have ended, and whose results the node has yet to report.
    ended_fences: Annotated[tuple[Natural, ...], Meta(max_length=MAX_ENDED_JOBS), SinceLevel(RESULTS_AFTER_REBOOT)] = ()


class JoinEphemeralPeer(JoinPeer, frozen=True, tag="peer.join.ephemeral"):
    """Register the process of an ephemeral node, whose disk may disappear at any time."""

    required_level = EPHEMERAL_NODES
    required_scope = Scope.NODE


class RecordHeartbeats(BaseCommand, frozen=True, tag="peer.heartbeats"):
    """Record the heartbeats that one voter collected. The result lists the nodes whose heartbeat was rejected."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    beats: Annotated[tuple[Beat, ...], Meta(max_length=4096)]


class ReportDisplacement(BaseCommand, frozen=True, tag="peer.displaced"):
    """Report that a running process must stop, because another process has joined with its node ID."""

    required_level = DISPLACED_PROCESSES
    required_scope = Scope.NODE

    peer: Id
    #: The incarnation, host name and address of the displaced process.
    incarnation: Natural
    hostname: Short
    address: Short


class ReportNodeProblems(BaseCommand, frozen=True, tag="peer.problems"):
    """Replace the problems that a node has detected on itself."""

    required_level = NODE_PROBLEMS
    required_scope = Scope.NODE

    peer: Id
    problems: Annotated[tuple[NodeProblem, ...], Meta(max_length=MAX_NODE_PROBLEMS)]
    #: The name and the last error of each background task that keeps failing.
    failing_tasks: Annotated[
        tuple[tuple[Short, Text], ...], Meta(max_length=MAX_NODE_PROBLEMS), SinceLevel(FAILING_TASKS)
    ] = ()


class VouchForPeer(BaseCommand, frozen=True, tag="peer.vouch"):
    """Record that another node reached a suspect node, so that it is not declared dead for missing heartbeats."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    peer: Id
    incarnation: Natural
    by: Id


class ReportPeerConnection(BaseCommand, frozen=True, tag="peer.connection"):
    """Record that the leader has lost or regained its connection to a voter, or to the gateway of an SSH host."""

    required_level = DISCONNECTED_VOTERS
    required_scope = Scope.ADMIN

    peer: Id
    incarnation: Natural
    disconnected: bool


class LeavePeer(BaseCommand, frozen=True, tag="peer.leave"):
    """Record that a node has shut down. Its active jobs are marked as lost immediately."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    peer: Id
    incarnation: Natural
    reason: Short = ""


class DrainPeer(BaseCommand, frozen=True, tag="peer.drain"):
    """Exclude a node from scheduling, or include it again. If a deadline is set, its jobs are stopped at that time."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    peer: Id
    drain: bool
    reason: Short = ""
    deadline_ms: Natural = 0


class DrainGpu(BaseCommand, frozen=True, tag="gpu.drain"):
    """Exclude one GPU from scheduling for `for_ms` (0 means indefinitely), or include it again."""

    required_level = BASE_LEVEL
    required_scope = Scope.NODE

    peer: Id
    gpu: Id
    drain: bool
    reason: Short = ""
    for_ms: Annotated[int, Meta(ge=0, le=10**12)] = 0
    #: Whether the GPU's node has decided on the drain, instead of an operator.
    is_automatic: Annotated[bool, SinceLevel(OUTAGE_RECORDS)] = False


class RemovePeer(BaseCommand, frozen=True, tag="peer.remove"):
    """Remove a dead or drained node. Its active jobs are marked as lost immediately."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    peer: Id
    reason: Short = ""
