"""Connects the request of a write operation to the rule that turns it into a command."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from ringrift_cluster.protocol.base import Outcome
from statemachine.commands import Command, Effect, SignedCommand


class Sender(NamedTuple):
    """The facts about a request that its body lacks."""

    #: The name of the caller's token, or an empty string if the cluster has no tokens.
    token_name: str
    #: The node that has received the request.
    node_id: str
    #: The `Request-Id` header, or else a random ID. A resource that is named after it is not duplicated by a retry.
    request_id: str
    is_request_id_random: bool = False
    #: The wall-clock time at which the node has received the request.
    wall_ms: int = 0

    def choose_resource_id(self, given: str | None, kind: str) -> str:
        """Return the ID for a new resource: `given`, the request ID (which makes retries idempotent), or a new ID."""
        return given or (f"{kind}-{self.request_id}" if self.is_request_id_random else self.request_id)

    def sign(self, command: Effect) -> Command:
        """Return a command whose event records the name of the caller's token, if there is one."""
        return SignedCommand(self.token_name, command) if self.token_name else command


@dataclass(frozen=True)
class Proposal[Reply]:
    """A command, and the function that builds the response once the command has been applied."""

    command: Command
    build_reply: Callable[[Outcome], Reply]


@dataclass(frozen=True)
class Planner:
    """A decorator for the rule of a write operation. The API serves every planner in this package.

    The function takes `request`, whose class declares the route, and optionally `sender: Sender` and `state: State`.
    The state includes every write that was acknowledged before the request. The function returns a `Proposal`, or only
    the command if the response is its `Outcome`. It raises Problem to refuse the request.
    """

    function: Callable[..., Command | Proposal[Any]]
