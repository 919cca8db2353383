"""Writes: commands are checked, proposed to the leader, and their results answered."""

from __future__ import annotations

import logging
from collections.abc import Sequence

import msgspec

from ringrift_cluster.api.call import Call
from ringrift_cluster.api.errors import rejection_problem
from ringrift_cluster.api.feature_levels import too_early
from ringrift_cluster.controllers.health.heartbeat_batches import batches
from ringrift_cluster.protocol.base import Outcome, Outcomes, Settled
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.commands import CheckedCommand, Command, Effect, Once, Signed, encode_command
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.cluster import RecordAct
from statemachine.errors import Code, Rejected, Result
from statemachine.replica import OutcomeUnknown, ReplicaError

#: how long a request id is remembered, on the cluster clock
REQUEST_LIFE_MS = 10 * 60_000
#: one proposal stays below the size at which an entry is closed
_BATCH_BYTES = 384 * 1024
#: and below the commands that one entry holds
_BATCH_COMMANDS = 500
REQUEST_ID = b"request-id"
#: an act that is no command waits this long for its event
NOTE_S = 2.0

log = logging.getLogger("ringrift.api")


def _authorize_and_encode(call: Call, command: Command) -> CheckedCommand:
    """Encode a command, an operator's with the name of the token on it.

    Raises Problem when the token is not good for it, or naming the field that is not valid.
    """
    authorizer = call.services.authorizer
    if authorizer is not None:
        command = authorizer.authorize_command(call.caller, command)
    try:
        data = CheckedCommand(encode_command(command))
    except (msgspec.MsgspecError, UnicodeEncodeError, OverflowError) as error:
        raise Problem(Code.INVALID, f"the {command.__struct_config__.tag} command: {error}") from None
    if len(data) > MAX_COMMAND_BYTES:
        raise Problem("too_large", f"the command is {len(data)} bytes; at most {MAX_COMMAND_BYTES} are taken")
    return data


async def propose(call: Call, commands: Sequence[Command]) -> list[Result]:
    """Commit commands in order, in as few entries as they fit into; one result each.

    Those that the cluster's feature level does not allow yet are refused here: an older leader could not read them.
    Raises Problem when the token is not good for one of them; ReplicaError, and once an entry was committed
    OutcomeUnknown, since the call took effect in part.
    """
    encoded = [_authorize_and_encode(call, command) for command in commands]
    refused = await too_early(call, (one.command for one in encoded))
    allowed = [one for place, one in enumerate(encoded) if place not in refused] if refused else encoded
    results: list[Result] = []
    for batch in batches(allowed, len, _BATCH_COMMANDS, _BATCH_BYTES):
        results += await _commit(call, batch, len(results))
    for place, text in refused.items():
        results.insert(place, Rejected(Code.INVALID, text))
    return results


async def _commit(call: Call, batch: Sequence[bytes], done: int) -> tuple[Result, ...]:
    try:
        proposed = await call.services.replica.propose(batch)
    except ReplicaError as error:
        if not done:
            raise
        # "Certainly not committed" is true of this entry alone.
        raise OutcomeUnknown(f"the first {done} commands of this call are committed; then: {error}") from error
    call.index = proposed.index
    return proposed.results


def id_of(call: Call, given: str | None, kind: str) -> str:
    """The id of something new: the given one, else that of the request, so that a repeat starts nothing."""
    return given or call.header(REQUEST_ID) or f"{kind}-{call.services.new_id()}"


async def commit(call: Call, command: Command) -> Outcome:
    """Commit one command that is idempotent by its own id; a refusal leaves as its problem."""
    (result,) = await propose(call, [command])
    if isinstance(result, Rejected):
        raise rejection_problem(result)
    return Outcome(result.value, call.index or 0)


async def commit_signed(call: Call, command: Effect) -> Outcome:
    """Commit one command, and with a token leave an event with its name."""
    return await commit(call, Signed(call.caller.name, command) if call.caller.name else command)


async def commit_once(call: Call, command: Effect, request_id: str) -> Outcome:
    """Commit one command, at most once under the request id when the request has one.

    A repeat is answered with the first one's result until ten minutes of the cluster clock are over.
    """
    request = request_id or call.header(REQUEST_ID)
    if not request:
        return await commit(call, command)
    expires = call.services.replica.status().clock_ms + REQUEST_LIFE_MS
    return await commit(call, Once(request=request, expires_at_ms=expires, command=command))


async def commit_all(call: Call, commands: Sequence[Effect]) -> Outcomes:
    """Commit many commands, each idempotent by its own id; a refusal is that command's result."""
    most = call.services.limits.items
    if not 0 < len(commands) <= most:
        raise Problem(Code.INVALID, f"{len(commands)} commands were sent; a call takes 1 to {most}")
    results = await propose(call, commands)
    settled = [Settled(None, r.code, r.detail) if isinstance(r, Rejected) else Settled(r.value) for r in results]
    return Outcomes(settled, sum(1 for s in settled if s.code), call.index or 0)


async def record_act(call: Call, act: str, target: str = "", *, unnamed: str = "") -> None:
    """Leave the event of an act that is no command. A cluster without a leader does not keep an operator from it.

    Without a token there is one only if it is `unnamed` who acted.
    """
    by = call.caller.name or unnamed
    if not by or RELAYED_CALLER in call.scope:
        # The voter that vouches for the caller has left it: this node could not speak for an operator.
        return
    try:
        await call.services.replica.propose(
            [encode_command(RecordAct(by=by, act=act, target=target))], timeout_s=NOTE_S
        )
    except ReplicaError as error:
        log.warning("event=act_not_recorded by=%s act=%s target=%s reason=%s", by, act, target, error)
