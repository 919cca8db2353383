"""The I/O steps of an API request, and their replies.

Each request is a generator (a "flow") that yields I/O steps and receives their replies. `Client` and `AsyncClient`
execute the steps, so both clients behave identically.
"""

from __future__ import annotations

from collections.abc import Generator, Mapping
from typing import Any, TypeVar

from msgspec import Struct

T = TypeVar("T")


class Send(Struct, frozen=True):
    """A step that sends a request and reads the whole response. The reply is HttpReply or RequestFailure."""

    method: str
    url: str
    params: Mapping[str, str] = {}
    body: bytes | None = None
    headers: Mapping[str, str] = {}
    timeout_s: float = 10.0


class Start(Struct, frozen=True):
    """A step that sends a request in the background. The reply is a handle for `Finish`."""

    request: Send


class Finish(Struct, frozen=True):
    """A step that waits for the response to a `Start`. The reply is HttpReply or RequestFailure."""

    handle: Any


class Open(Struct, frozen=True):
    """A step that opens a streaming response. The reply is HttpReply (without a body for 200) or RequestFailure."""

    request: Send


class Next(Struct, frozen=True):
    """A step that reads the next chunk of the open response. The reply is bytes, None at the end, or RequestFailure."""


class Wait(Struct, frozen=True):
    """A step that sleeps for `seconds`. The reply is None."""

    seconds: float


class EmitValueStep[T](Struct, frozen=True):
    """A step that yields one value to the caller of a streaming method. The reply is None."""

    value: T


class HttpReply(Struct, frozen=True):
    status: int
    headers: Mapping[str, str]
    body: bytes


class RequestFailure(Struct, frozen=True):
    """A request that received no response. `sent` is false if the request definitely did not reach the node."""

    reason: str
    sent: bool


class StartedRequest(Struct, frozen=True):
    """A request whose first attempt runs in the background."""

    node_url: str
    #: The caller's arguments. Its `url` is only the path, because a retry can go to another node.
    request: Send
    start_time: float
    handle: Any


Step = Send | Start | Finish | Open | Next | Wait | EmitValueStep[Any]
#: An API request as a generator, which yields steps, receives their replies and returns the result.
Flow = Generator[Step, Any, T]
#: A streaming API request, which emits its results incrementally.
StreamFlow = Generator[Send | Start | Finish | Open | Next | Wait | EmitValueStep[T], Any]
