"""The HTTP API of one node: its routes, and what all of them have in common."""

from __future__ import annotations

import asyncio
import logging
from functools import cache
from importlib import import_module
from pkgutil import iter_modules

import msgspec
from fastapi import APIRouter, Response
from fastapi.openapi.utils import get_openapi
from starlette.types import Message, Receive, Scope, Send

from ringrift_cluster.api import openapi
from ringrift_cluster.api import routes as route_files
from ringrift_cluster.api.call import Call, route_name
from ringrift_cluster.api.context import RouteMetrics, Services
from ringrift_cluster.api.dependencies import READ, CurrentCall
from ringrift_cluster.api.errors import added_headers, problem_of, problem_response
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.compat.paths import ALIASES, successor
from ringrift_cluster.protocol.problems import BrokenOff, Disconnected, Problem
from statemachine.errors import Code

log = logging.getLogger("ringrift.api")

TITLE = "ringrift-cluster"
DESCRIPTION = (
    "The control plane of a selfplay and training fleet: one replicated log, every node answers. Reads say how "
    "consistent they are (`consistency`, `index`, `wait`); every answer carries `Ringrift-Index`. Errors are "
    "problem documents (RFC 9457) with a stable `code`; GET /problems lists them."
)
TAGS = {
    "feed": "The committed log, for nodes that follow it without voting.",
    "work": "The queue of work items: what should be done, in which order, and why it is not done yet.",
    "peers": "Who is in the cluster, heard when, offering what.",
    "gpus": "GPUs: memory, health, jobs, and taking one out of placement.",
    "status": "What this node is, and what the cluster is doing.",
    "probes": "Liveness and readiness.",
    "metrics": "Numbers for Prometheus.",
    "jobs": "Attempts of work items: one node, one fence, one end.",
    "schedule": "What is played next and where: shares, priorities, speeds.",
    "elo": "Ratings of models and baselines, from integer results.",
    "models": "Trained networks: candidates, champions, former champions.",
    "games": "Games that were played, to look at, and games against models.",
    "gauntlets": "Sequential tests that decide promotions.",
    "branches": "Other ways of learning beside a config, and whether they are better.",
    "searches": "Searches for the best parameters of a program, by CMA-ES.",
    "tournaments": "Models and baselines play each other, in rounds or in a bracket.",
    "tests of two players": "Which of two models, or of two settings of one, is stronger, and by how much.",
    "tournaments on hosts": "Tournaments whose games are played on hosts that have only an SSH server.",
    "raft": "The log: who leads, what is committed, what is applied here.",
    "voters": "Who votes. A change is an entry of the log and counts from the moment it is appended.",
    "events": "What happened, in the past tense.",
    "settings": "What all nodes agree on; changed through the log, with a version.",
    "projects": "Code that travels to the nodes: its versions, and which of them new jobs run.",
    "artifacts": "Files named by their content.",
    "sync": "Where files are, and where copies of them are missing.",
    "state": "The replicated rows themselves.",
    "relay": "Channels of nodes that nobody can dial, and requests through them.",
    "workload": "Programs and the templates that start them.",
    "admin": "For operators.",
    "fleet": "Machines: which there are, and whether their nodes are up.",
    "tokens": "Who may do what. A token's secret is shown once; the log knows its hash.",
}

document_router = APIRouter(include_in_schema=False, route_class=ApiRoute)

#: all that the files in `routes/` have. A path with a name in it hides others that come after it in the same file.
ROUTERS = (
    *(
        router
        for found in iter_modules(route_files.__path__)
        for router in vars(import_module(f"{route_files.__name__}.{found.name}")).values()
        if isinstance(router, APIRouter)
    ),
    document_router,
)


def routes() -> list[ApiRoute]:
    """All routes of the API."""
    declared = [route for router in ROUTERS for route in router.routes]
    own = [route for route in declared if isinstance(route, ApiRoute)]
    if len(own) < len(declared):
        unserved = next(route for route in declared if not isinstance(route, ApiRoute))
        raise TypeError(f"{unserved} would not be served; declare it on an APIRouter with route_class=ApiRoute")
    return own + [route.under(path) for path, now in ALIASES.items() for route in own if route.path == now]


@cache
def document(version: str) -> bytes:
    """What the routes say about themselves, as /openapi.json has it."""
    tags = [{"name": name, "description": text} for name, text in TAGS.items()]
    found = get_openapi(title=TITLE, version=version, description=DESCRIPTION, tags=tags, routes=routes())
    return msgspec.json.encode(openapi.complete(found, routes()))


@document_router.get("/openapi.json", dependencies=[READ])
async def show_document(call: CurrentCall) -> Response:
    """In a thread: it takes a moment to write it the first time."""
    return Response(await asyncio.to_thread(document, call.services.process.version), media_type="application/json")


class Api:
    """The ASGI application: finds the route of a request, answers what it raises, and counts it.

    Each answer says where in the log it stands.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        every = routes()
        self._fixed = {(method, one.path): one for one in every if not one.param_convertors for method in one.methods}
        self._named = [one for one in every if one.param_convertors]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        services = self._services
        started_s = services.monotonic_s()
        call = Call(services, scope, receive)
        status = 0

        async def answer(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
                message["headers"] = [*message["headers"], *added_headers(call, message["headers"])]
            await send(message)

        route: ApiRoute | None = None
        try:
            route = scope["route"] = self._find(scope)
            await route.answer(call, answer)
        except Disconnected:
            status = 499
        except BrokenOff as broken:
            # Returning without the answer's end closes its connection.
            status = 502
            log.info("event=answer_broke_off path=%s reason=%s", scope["path"], broken)
        except Exception as error:
            # Whatever a route raises gets an answer; what nobody expected goes on to the server's log as well.
            if status:
                raise  # the answer's head is out
            problem = problem_of(error, call)
            await problem_response(problem, services, scope["path"])(scope, receive, answer)
            if problem.code == "unexpected":
                raise  # the server logs the traceback
        finally:
            if route is not None and route.include_in_schema:
                self._meter(route_name(scope)).count(status or 500, services.monotonic_s() - started_s)

    def _find(self, scope: Scope) -> ApiRoute:
        """The route of a request; the names in its path are put into the scope. Raises Problem."""
        path: str = scope["path"]
        # The server leaves the body out.
        method = "GET" if scope["method"] == "HEAD" else scope["method"]
        scope["path_params"] = {}
        if (fixed := self._fixed.get((method, path))) is not None:
            return fixed
        if (instead := successor(path)) is not None:
            raise Problem("gone", instead)
        for route in self._named:
            if method in route.methods and (match := route.path_regex.match(path)):
                scope["path_params"] = {
                    name: route.param_convertors[name].convert(text) for name, text in match.groupdict().items()
                }
                return route
        there = [route.methods for route in (*self._fixed.values(), *self._named) if route.path_regex.match(path)]
        if taken := set().union(*there):
            allow = ", ".join(sorted(taken | ({"HEAD"} if "GET" in taken else set())))
            raise Problem("method_not_allowed", f"{path} takes {allow}, not {method}", {"allow": allow})
        raise Problem(Code.NOT_FOUND, f"no path {path!r} is served; see /openapi.json")

    def _meter(self, route: str) -> RouteMetrics:
        meters = self._services.load.meters
        if route not in meters:
            method, path = route.split(" ", 1)
            meters[route] = RouteMetrics(method, path)
        return meters[route]


def create_app(services: Services) -> Api:
    """The HTTP API of one node."""
    services.links.own_app = app = Api(services)
    return app
