"""Validates commands, proposes them to the leader and returns their results."""

from __future__ import annotations

import logging
from collections.abc import Container, Sequence
from functools import partial
from typing import Any, cast

import msgspec

from executors.text import decoder_errors
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.errors import rejection_to_problem
from ringrift_cluster.api.reads import LATEST, read_state
from ringrift_cluster.controllers.health.heartbeat_batches import split_into_batches
from ringrift_cluster.operations.permissions.admission import admit_commands
from ringrift_cluster.operations.planning import Planner, Proposal, Sender
from ringrift_cluster.protocol.base import Outcome, Outcomes, Settled
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.writes import DeduplicatedWrite, Write
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.commands import (
    AttributedCommand,
    Command,
    Effect,
    IdempotentCommand,
    ValidatedCommandBytes,
    encode_command,
    unwrap_command,
)
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.cluster import RecordAuditEvent
from statemachine.errors import Code, Rejected, Result
from statemachine.replica import OutcomeUnknown, ReplicaError
from statemachine.state import State

#: How long a request ID is retained for deduplication, measured on the cluster clock.
REQUEST_ID_TTL_MS = 10 * 60_000
#: Maximum size of one proposal. It is below the size at which a Raft log entry is considered full.
_BATCH_BYTES = 384 * 1024
#: Maximum number of commands in one proposal. It is below the limit for one Raft log entry.
_BATCH_COMMANDS = 500
REQUEST_ID = b"request-id"
#: Timeout for recording the audit event of an action that is not a command.
AUDIT_TIMEOUT_S = 2.0

log = logging.getLogger("ringrift.api")


async def admit(
    call: RequestContext, commands: Sequence[Command], *, is_encoded: bool = False
) -> list[Command | Rejected]:
    """Return, for each command, the form to propose or the reason why it is refused. Raises Problem `forbidden`."""

    def decide(state: State | None) -> list[Command | Rejected]:
        return admit_commands(state, call.caller, commands, is_encoded=is_encoded)

    try:
        decisions = decide(call.services.replica.live_state())
        if Rejected in map(type, decisions):
            # This node may not have applied a recent change yet, such as a new template or a higher feature level.
            return await read_state(call, decide, LATEST)
    except Problem as problem:
        if problem.code == "forbidden" and call.services.authorizer is not None:
            call.services.authorizer.refused["forbidden"] += 1
        raise
    return decisions


def _encode_admitted_command(command: Command) -> ValidatedCommandBytes:
    """Raises Problem if a field is invalid."""
    try:
        data = ValidatedCommandBytes(encode_command(command))
    except (msgspec.MsgspecError, UnicodeEncodeError, OverflowError) as error:
        explanation = decoder_errors.explain(error)
        if isinstance(command, AttributedCommand):
            # The wrapper is not part of the request, so the path of the field omits it.
            explanation = explanation.replace("$.command.", "$.", 1)
        raise Problem(
            Code.INVALID, f"invalid {unwrap_command(command).__struct_config__.tag} command: {explanation}"
        ) from None
    if len(data) > MAX_COMMAND_BYTES:
        raise Problem("too_large", f"the command is {len(data)} bytes; the limit is {MAX_COMMAND_BYTES} bytes")
    return data


async def propose(call: RequestContext, commands: Sequence[Command]) -> list[Result]:
    """Commit commands in order, in as few Raft log entries as possible, and return one result per command.

    Raises Problem if the token does not permit one of the commands, and ReplicaError if the proposal fails. If an
    earlier entry was already committed, the error is OutcomeUnknown, because the call partly took effect.
    """
    decisions = await admit(call, commands)
    encoded = [_encode_admitted_command(decision) for decision in decisions if not isinstance(decision, Rejected)]
    results: list[Result] = []
    for batch in split_into_batches(encoded, len, _BATCH_COMMANDS, _BATCH_BYTES):
        results += await _commit_batch(call, batch, len(results))
    if len(results) == len(decisions):
        return results
    committed = iter(results)
    return [decision if isinstance(decision, Rejected) else next(committed) for decision in decisions]


async def _commit_batch(call: RequestContext, batch: Sequence[bytes], done: int) -> tuple[Result, ...]:
    try:
        proposed = await call.services.replica.propose(batch)
    except ReplicaError as error:
        if not done:
            raise
        # The error means that this entry was not committed, but earlier entries of the call were.
        raise OutcomeUnknown(
            f"the request partly took effect (commands committed: {done}), then failed: {error}"
        ) from error
    call.index = proposed.index
    return proposed.results


def identify_sender(call: RequestContext) -> Sender:
    services, request_id = call.services, call.header(REQUEST_ID)
    return Sender(
        call.caller.name,
        services.replica.status().node_id,
        request_id or services.new_id(),
        not request_id,
        services.wall_ms(),
    )


async def commit_all(call: RequestContext, commands: Sequence[Command]) -> list[Any]:
    """Commit commands that are idempotent by their own IDs, and return their values. Raises Problem for a rejection."""
    values = []
    for result in await propose(call, commands):
        if isinstance(result, Rejected):
            raise rejection_to_problem(result)
        values.append(result.value)
    return values


async def commit_command(call: RequestContext, command: Command) -> Outcome:
    """Commit one command that is idempotent by its own ID. Raises Problem if it is rejected."""
    (value,) = await commit_all(call, [command])
    return Outcome(value, call.index or 0)


async def commit_deduplicated(call: RequestContext, command: Effect, request_id: str) -> Outcome:
    """Commit one command, deduplicated by the request ID if the request has one.

    For 10 minutes on the cluster clock, a retry returns the result of the first request.
    """
    request = request_id or call.header(REQUEST_ID)
    if not request:
        return await commit_command(call, command)
    expires = call.services.replica.status().clock_ms + REQUEST_ID_TTL_MS
    return await commit_command(call, IdempotentCommand(request=request, expires_at_ms=expires, command=command))


async def plan_and_commit(
    call: RequestContext, planner: Planner, request: Write[Any], parameters: Container[str]
) -> object:
    """Commit the command that a planner returns for a request, and return the response. Raises Problem.

    `parameters` are the names of the planner's parameters.
    """
    plan = partial(planner.function, request=request)
    if "sender" in parameters:
        plan = partial(plan, sender=identify_sender(call))
    result = await read_state(call, lambda state: plan(state=state), LATEST) if "state" in parameters else plan()
    command = result.command if isinstance(result, Proposal) else result
    if isinstance(request, DeduplicatedWrite):
        outcome = await commit_deduplicated(call, cast(Effect, command), request.request_id)
    else:
        outcome = await commit_command(call, command)
    return result.build_reply(outcome) if isinstance(result, Proposal) else outcome


async def commit_commands(call: RequestContext, commands: Sequence[Effect]) -> Outcomes:
    """Commit several commands, each idempotent by its own ID. A rejection is returned as that command's result."""
    max_commands = call.services.limits.items
    if not 0 < len(commands) <= max_commands:
        raise Problem(Code.INVALID, f"expected 1 to {max_commands} commands per request, got {len(commands)}")
    results = await propose(call, commands)
    outcomes = [Settled(None, r.code, r.detail) if isinstance(r, Rejected) else Settled(r.value) for r in results]
    return Outcomes(outcomes, sum(1 for s in outcomes if s.code), call.index or 0)


async def record_audit_event(call: RequestContext, act: str, target: str = "", *, unnamed: str = "") -> None:
    """Record an audit event for an action that is not a command. The action is allowed even if there is no leader.

    If the caller has no token, the event is attributed to `unnamed`, or skipped if `unnamed` is empty.
    """
    by = call.caller.name or unnamed
    if not by or RELAYED_CALLER in call.scope:
        # For a relayed request, the forwarding voter has recorded the event. This node may not act for an operator.
        return
    try:
        await call.services.replica.propose(
            [encode_command(RecordAuditEvent(by=by, act=act, target=target))], timeout_s=AUDIT_TIMEOUT_S
        )
    except ReplicaError as error:
        log.warning("event=act_not_recorded by=%s act=%s target=%s reason=%s", by, act, target, error)
