"""Declares the routes of a module: functions of the state, handlers of write operations, and planners."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from types import ModuleType
from typing import Any, get_args, get_origin, get_type_hints

from fastapi import APIRouter

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ, require_scope
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import plan_and_commit
from ringrift_cluster.operations.planning import Planner, Proposal
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.writes import Write, get_reply_type


class Router(APIRouter):
    """The routes of one group in the API reference. A write operation names its own group."""

    def __init__(self, tag: str = "", **options: Any) -> None:
        super().__init__(route_class=ApiRoute, **options)
        self._tag = tag

    def add_api_route(self, path: str, endpoint: Callable[..., Any], **options: Any) -> None:
        options["tags"] = options.get("tags") or [self._tag]
        super().add_api_route(path, endpoint, **options)

    def add_reads(self, functions: Mapping[str, Callable[..., object]]) -> None:
        """Serve each function of the state at its path."""
        for path, function in functions.items():
            self.get(path, dependencies=[READ])(function)

    def write[F: Callable[..., Any]](self, handler: F) -> F:
        """A decorator for the handler of a write operation that needs more than a planner. `body` names the route."""
        request_type: type[Write[Any]] = get_type_hints(handler)["body"]
        route = request_type.route
        handler.__doc__ = request_type.__doc__
        return self.post(
            route.path,
            tags=[route.tag],
            dependencies=[require_scope(route.scope)],
            responses=declare_error_codes(*route.errors),
            status_code=route.status_code,
        )(handler)

    def add_planners(self, module: ModuleType) -> None:
        """Serve each planner of a module."""
        for planner in vars(module).values():
            if isinstance(planner, Planner):
                self.write(_build_handler(planner))


def _build_handler(planner: Planner) -> Callable[..., Any]:
    hints = get_type_hints(planner.function)
    request_type, result_type = hints["request"], hints["return"]
    reply_type = get_reply_type(request_type)
    planned_reply_type = get_args(result_type)[0] if get_origin(result_type) is Proposal else Outcome
    if planned_reply_type != reply_type:
        raise TypeError(f"{planner.function.__name__} replies with {planned_reply_type}; expected {reply_type}")

    async def handle_request(call: RequestContext, body: Any) -> object:
        return await plan_and_commit(call, planner, body, hints.keys())

    handle_request.__annotations__ = {"call": RequestContext, "body": request_type, "return": reply_type}
    return handle_request
