"""Declares a write operation. Its route, its client method and its command-line options derive from the request class.

    class Cancel(Write[Outcome], frozen=True):
        '''Cancel a work item.'''

        route = Post("/work/cancel", Scope.SUBMIT, "work", client_method="work_cancel", example={"work_id": "sp-1"})

        work_id: ItemId
        reason: Reason = ""

The docstring describes the operation. The rule that turns the request into a command is in `operations/`.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Annotated, Any, ClassVar, NamedTuple, get_args

from msgspec import Meta, Struct, structs

from statemachine.types import Id, Scope, Short


class Post(NamedTuple):
    path: str
    #: The scope that the caller's token must grant.
    scope: Scope
    #: The operation's group in the API reference.
    tag: str
    #: A request body for the API reference, and for the error about a missing field.
    example: Mapping[str, object]
    #: The `result` in the example of an `Outcome`.
    example_result: object = True
    #: The name of the client method that `make reference` writes. Empty if the client has a handwritten method or none.
    client_method: str = ""
    #: The error codes that are specific to this operation.
    errors: tuple[str, ...] = ()
    #: The HTTP status of a successful response, if it is not 200.
    status_code: int | None = None


class Write[Reply](Struct, frozen=True, forbid_unknown_fields=True):
    """Base class for the request of a write operation. `Reply` is the type of the response."""

    route: ClassVar[Post]


class DeduplicatedWrite[Reply](Write[Reply], frozen=True, kw_only=True):
    """Base class for a request whose command has no ID of its own that makes it idempotent."""

    #: Equivalent to the `Request-Id` header. Requests with the same ID take effect at most once.
    request_id: Annotated[str, Meta(max_length=128)] = ""


class Resource(NamedTuple):
    """Marks a field that names a resource, which the command line completes and may abbreviate."""

    #: A key of `cli.core.resource_names.KINDS`.
    kind: str
    accepts_prefix: bool = False


NodeId = Annotated[Id, Meta(description="The node ID."), Resource("node")]
ItemId = Annotated[Id, Meta(description="The work item ID."), Resource("item", accepts_prefix=True)]
Reason = Annotated[Short, Meta(description="Reason to record in the event log.")]


@cache
def get_reply_type(request_type: type[Write[Any]]) -> Any:
    bases = (base for kind in request_type.__mro__ for base in vars(kind).get("__orig_bases__", ()))
    return next(get_args(base)[0] for base in bases if get_args(base))


def list_parameters(request_type: type[Write[Any]]) -> dict[str, structs.FieldInfo]:
    """Return a request's fields by their names in the client and on the command line, which shorten `_seconds`."""
    fields = (field for field in structs.fields(request_type) if field.name != "request_id")
    return {field.name.replace("_seconds", "_s"): field for field in fields}
