"""The ASGI application of a node: collects the routes, dispatches requests and serves the OpenAPI document."""

from __future__ import annotations

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from importlib import import_module
from pkgutil import iter_modules

import msgspec
from fastapi import APIRouter, Response
from fastapi.openapi.utils import get_openapi
from starlette.responses import RedirectResponse
from starlette.types import Message, Receive, Scope, Send

from ringrift_cluster.api import openapi, reference_page
from ringrift_cluster.api import routes as route_files
from ringrift_cluster.api.call import RequestContext, format_route_name
from ringrift_cluster.api.compression import CompressibleResponse
from ringrift_cluster.api.context import RouteMetrics, Services
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.errors import build_cluster_response_headers, build_problem_response, exception_to_problem
from ringrift_cluster.api.extension_parts import ExtensionParts
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.compat.paths import ALIASES, describe_removed_route_replacement
from ringrift_cluster.protocol.problems import ClientDisconnected, Problem, StreamInterrupted
from statemachine.errors import Code

log = logging.getLogger("ringrift.api")

TITLE = "ringrift-cluster"
DESCRIPTION = """\
A Raft-replicated control plane for self-play training. This example works on a new cluster. It submits a command, \
polls the command until it has finished, and reads the log of its job:

```sh
API=http://127.0.0.1:8770
curl -H 'Content-Type: application/json' $API/commands -d '{"work_id": "hello-1", "argv": ["echo", "hello"]}'
until curl -fsS $API/commands/hello-1 | grep '"finished":true'; do sleep 1; done
curl $API/jobs/hello-1.1/log
```

Any node can serve requests. Reads choose their consistency with `consistency`, `index` and `wait`, and every \
response has a `Ringrift-Index` header. Errors are problem documents (RFC 9457) with a stable `code`; GET /problems \
lists the codes."""
#: The groups of operations, with the most used groups first.
TAGS = {
    "work": "Commands and the work queue: items, their order, and why they are waiting.",
    "jobs": "Executions of work items. Each job has one node, one fencing token and one outcome.",
    "status": "The status of this node and of the cluster.",
    "configs": "Configs: their parameters, pauses and limits.",
    "models": "Trained models: candidates, champions and former champions.",
    "elo": "Elo ratings of models and baselines, computed from integer match results.",
    "games": "Recorded games, and interactive games against models.",
    "events": "The history of cluster events.",
    "nodes": "The nodes of the cluster, with their last heartbeats and their resources.",
    "gpus": "GPU memory, health and jobs, and draining of individual GPUs.",
    "projects": "Code that is distributed to the nodes: its versions, and the version that new jobs use.",
    "artifacts": "Content-addressed files.",
    "tests": "Gating tests, regression tests and A/B tests in one form.",
    "gauntlets": "Gating tests: sequential tests (SPRT) that decide whether a model is promoted.",
    "abtests": "A/B tests, which measure the Elo difference between two models or two search settings.",
    "tournaments": "Tournaments of models and baselines, played in rounds or in a bracket.",
    "branches": "Experiment branches, which fork a config with other training settings, and their results.",
    "searches": "Parameter searches with CMA-ES, and text search in the tables of jobs, work items, nodes and models.",
    "settings": "Versioned cluster settings, replicated through the Raft log.",
    "schedule": "Scheduling shares, priorities and measured speeds, which decide what runs next and where.",
    "probes": "Liveness and readiness probes.",
    "metrics": "Prometheus metrics.",
    "tokens": "API tokens and their scopes. A token's secret is shown only once; the cluster stores only its hash.",
    "fleet": "The machine inventory, and the status of the node on each machine.",
    "admin": "Administrative operations.",
    "deletion": "Deletion of configs, projects and templates, with a dry run and a confirmation.",
    "voters": "Raft membership. A change is a Raft log entry and takes effect as soon as it is appended.",
    "raft": "Raft status: the leader, the commit index and this node's applied index.",
    "sync": "Artifact replication: where artifacts are stored and which replicas are missing.",
    "state": "Raw access to the replicated cluster state.",
    "workload": "Job templates and the commands that they run.",
    "ssh-tournaments": "Tournaments that run on SSH hosts, which have no node installed.",
    "relay": "Reverse tunnels to nodes that do not accept inbound connections, and requests forwarded through them.",
    "feed": "The replication stream of committed Raft log entries, for non-voting nodes.",
}

document_router = Router(include_in_schema=False)

#: All routers defined in `routes/`. Within a file, a path with a parameter shadows matching paths declared after it.
ROUTERS = (
    *(
        router
        for module in iter_modules(route_files.__path__)
        for router in vars(import_module(f"{route_files.__name__}.{module.name}")).values()
        if isinstance(router, APIRouter)
    ),
    document_router,
)


def list_api_routes(extensions: ExtensionParts) -> list[ApiRoute]:
    """Return all routes of the API, including aliases."""
    declared = [route for router in (*ROUTERS, *extensions.routers) for route in router.routes]
    api_routes = [route for route in declared if isinstance(route, ApiRoute)]
    if len(api_routes) < len(declared):
        unserved = next(route for route in declared if not isinstance(route, ApiRoute))
        raise TypeError(f"{unserved} would not be served; declare it on an APIRouter with route_class=ApiRoute")
    return api_routes + [
        route.create_alias_at_path(path)
        for path, current_path in ALIASES.items()
        for route in api_routes
        if route.path == current_path
    ]


@cache
def build_openapi_json(version: str, extensions: ExtensionParts) -> bytes:
    """Return the OpenAPI document as JSON."""
    tags = [{"name": name, "description": text} for name, text in TAGS.items()]
    routes = list_api_routes(extensions)
    schema = get_openapi(title=TITLE, version=version, description=DESCRIPTION, tags=tags, routes=routes)
    return msgspec.json.encode(openapi.complete_openapi_document(schema, list_api_routes(extensions)))


@document_router.get("/openapi.json", dependencies=[READ])
async def serve_openapi_document(call: RequestContext) -> Response:
    """Serve the OpenAPI document. It is built in a thread, because the first call is slow."""
    services = call.services
    document = await asyncio.to_thread(build_openapi_json, services.process.version, services.extensions)
    return CompressibleResponse(document, media_type="application/json")


@cache
def _build_reference_html(version: str, extensions: ExtensionParts) -> bytes:
    document = msgspec.json.decode(build_openapi_json(version, extensions))
    return reference_page.render_reference_page(document).encode()


#: Keeps concurrent first requests, which need no token, from each building the page.
_reference_builder = ThreadPoolExecutor(1, "api-reference")


@document_router.get("/docs")
async def serve_reference_page(call: RequestContext) -> Response:
    """Serve the API reference. It needs no token, because a browser sends none and the page has no cluster data."""
    services = call.services
    building = _reference_builder.submit(_build_reference_html, services.process.version, services.extensions)
    page = await asyncio.wrap_future(building)
    response = CompressibleResponse(page, media_type="text/html")
    response.headers["content-security-policy"] = reference_page.CONTENT_SECURITY_POLICY
    return response


@document_router.get("/redoc")
async def redirect_to_api_docs(call: RequestContext) -> Response:
    return RedirectResponse("docs")


class ApiApplication:
    """The ASGI application. It routes requests, converts exceptions to error responses and records metrics.

    Every response has a header with the applied Raft log index.
    """

    def __init__(self, services: Services) -> None:
        self._services = services
        all_routes = list_api_routes(services.extensions)
        self._static_routes = {
            (method, route.path): route
            for route in all_routes
            if not route.param_convertors
            for method in route.methods
        }
        self._parameterized_routes = [route for route in all_routes if route.param_convertors]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        services = self._services
        started_s = services.monotonic_s()
        call = RequestContext(services, scope, receive)

        async def send_with_cluster_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                call.sent_status = message["status"]
                message["headers"] = [*message["headers"], *build_cluster_response_headers(call, message["headers"])]
            await send(message)

        route: ApiRoute | None = None
        try:
            route = scope["route"] = self._match_route(scope)
            await route.serve_request(call, send_with_cluster_headers)
        except ClientDisconnected:
            call.sent_status = 499
        except StreamInterrupted as broken:
            # Returning without finishing the response closes the connection.
            call.sent_status = 502
            log.info("event=answer_broke_off path=%s reason=%s", scope["path"], broken)
        except Exception as error:
            # Every exception gets an error response. Unexpected exceptions are also re-raised, so that they are logged.
            if call.sent_status:
                raise  # The response headers have already been sent.
            problem = exception_to_problem(error, call)
            await build_problem_response(problem, services, scope["path"])(scope, receive, send_with_cluster_headers)
            if problem.code == "unexpected":
                raise  # The server logs the traceback.
        finally:
            if route is not None and route.include_in_schema:
                self._get_route_metrics(format_route_name(scope)).record_request(
                    call.sent_status or 500, services.monotonic_s() - started_s
                )

    def _match_route(self, scope: Scope) -> ApiRoute:
        """Return the route for a request and store its path parameters in `scope`. Raises Problem if there is none."""
        path: str = scope["path"]
        # HEAD is handled as GET; the server omits the body.
        method = "GET" if scope["method"] == "HEAD" else scope["method"]
        scope["path_params"] = {}
        if (fixed := self._static_routes.get((method, path))) is not None:
            return fixed
        if (replacement_hint := describe_removed_route_replacement(path)) is not None:
            raise Problem("gone", replacement_hint)
        for route in self._parameterized_routes:
            if method in route.methods and (match := route.path_regex.match(path)):
                scope["path_params"] = {
                    name: route.param_convertors[name].convert(text) for name, text in match.groupdict().items()
                }
                return route
        method_sets = [
            route.methods
            for route in (*self._static_routes.values(), *self._parameterized_routes)
            if route.path_regex.match(path)
        ]
        if allowed_methods := set().union(*method_sets):
            allow = ", ".join(sorted(allowed_methods | ({"HEAD"} if "GET" in allowed_methods else set())))
            raise Problem(
                "method_not_allowed", f"{path} does not support {method}; allowed methods: {allow}", {"allow": allow}
            )
        raise Problem(Code.NOT_FOUND, f"unknown path {path!r}; see /docs or /openapi.json for the available paths")

    def _get_route_metrics(self, route: str) -> RouteMetrics:
        meters = self._services.load.meters
        if route not in meters:
            method, path = route.split(" ", 1)
            meters[route] = RouteMetrics(method, path)
        return meters[route]


def create_app(services: Services) -> ApiApplication:
    """Create the ASGI application of a node."""
    services.links.own_app = app = ApiApplication(services)
    return app
