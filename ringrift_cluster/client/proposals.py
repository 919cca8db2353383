"""Commits many commands with few requests, for an action on thousands of work items."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import batched

import msgspec

from ringrift_cluster.client.session import Flow, Session
from statemachine.commands import Command, encode_command
from statemachine.errors import Result
from statemachine.replica import CommittedProposal

#: `POST /propose` accepts 512.
COMMANDS_PER_REQUEST = 500


def propose_commands(session: Session, commands: Sequence[Command]) -> Flow[list[Result]]:
    """Commit commands in order, and return their results. Each must be idempotent, because requests are retried."""
    results: list[Result] = []
    for batch in batched(commands, COMMANDS_PER_REQUEST, strict=False):
        body = msgspec.msgpack.encode([encode_command(command) for command in batch])
        headers = {"content-type": "application/msgpack"}
        response = yield from session.send_request("POST", "/propose", body=body, headers=headers, write=True)
        results += msgspec.msgpack.decode(response.body, type=CommittedProposal).results
    return results
