"""A route is a typed function with one of FastAPI's decorators."""

from __future__ import annotations

from collections.abc import AsyncIterator
from types import SimpleNamespace

import httpx
import msgspec
import pytest
from fastapi import APIRouter, Depends, Security
from msgspec import Struct

from ringrift_cluster.api import app as api
from ringrift_cluster.api import examples
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import ADMIN, READ, STREAM
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.operations.planning import Planner, Proposal
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.commands.cluster import PauseCluster
from statemachine.types import Scope
from tests.docs.client_methods import list_request_types
from tests.support.extensions import EXTENSION_PARTS

router = Router("zoo", prefix="/zoo")


class Cage(Struct, frozen=True):
    size: int
    animals: list[str] = []


class Wish(Struct, frozen=True, forbid_unknown_fields=True):
    loud: bool = False


@router.post("/cages", status_code=201, dependencies=[READ])
async def build(call: RequestContext, body: Cage) -> Cage:
    """Build a cage.

    It is empty at first.
    """
    return Cage(body.size, [call.services.replica.status().node_id])


@router.get("/cages/{name}", dependencies=[READ, STREAM])
async def show(call: RequestContext, name: str, query: Wish) -> Cage:
    """Which animals are there?"""
    if call.services.load.streams != 1:
        call.status = 500
    return Cage(1, [name.upper() if query.loud else name])


@pytest.fixture
async def zoo(services: Services, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[httpx.AsyncClient]:
    monkeypatch.setattr(api, "ROUTERS", (*api.ROUTERS, router))
    monkeypatch.setitem(examples.EXAMPLES, Cage, Cage(3))
    transport = httpx.ASGITransport(app=api.create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://node/zoo") as made:
        yield made


async def test_a_body_is_read_and_what_the_function_returns_is_the_answer(zoo: httpx.AsyncClient) -> None:
    answer = await zoo.post("/cages", json={"size": 2})
    assert (answer.status_code, answer.json()) == (201, {"size": 2, "animals": ["a"]})
    assert int(answer.headers["ringrift-index"]) > 0


async def test_a_wrong_field_is_named_and_for_a_missing_one_the_example_is_shown(zoo: httpx.AsyncClient) -> None:
    wrong = await zoo.post("/cages", json={"size": "big"})
    assert (wrong.status_code, wrong.json()["code"]) == (400, "invalid")
    assert "$.size" in wrong.json()["detail"]
    assert '{"size":3' in (await zoo.post("/cages")).json()["detail"]


async def test_names_of_the_path_and_the_query_are_given_and_a_stream_ends_with_its_answer(
    zoo: httpx.AsyncClient, services: Services
) -> None:
    answer = await zoo.get("/cages/ida?loud=true")
    assert (answer.status_code, answer.json()) == (200, {"size": 1, "animals": ["IDA"]})
    assert services.load.streams == 0
    wrong = await zoo.get("/cages/ida?loud=perhaps")
    assert (wrong.status_code, wrong.json()["code"]) == (400, "invalid")
    assert "loud" in wrong.json()["detail"]


async def test_unsupported_route_parameter_is_a_programming_error() -> None:
    async def one(call: RequestContext, number: int) -> Cage:
        raise AssertionError("it is not asked")

    with pytest.raises(TypeError, match=r"/cage\b.*number"):
        APIRouter(route_class=ApiRoute).get("/cage")(one)


@pytest.mark.system
async def test_the_document_has_the_docstring_the_types_the_example_and_the_problems(zoo: httpx.AsyncClient) -> None:
    document = msgspec.json.decode(api.build_openapi_json.__wrapped__("1", EXTENSION_PARTS))
    built = document["paths"]["/zoo/cages"]["post"]
    assert built["summary"] == "Build a cage"
    assert built["description"].startswith("It is empty at first.")
    assert built["requestBody"]["content"]["application/json"] == {
        "schema": {"$ref": "#/components/schemas/Cage"},
        "example": {"size": 3, "animals": []},
    }
    assert built["responses"]["201"]["content"]["application/json"]["schema"] == {"$ref": "#/components/schemas/Cage"}
    assert "`no_leader`" in built["responses"]["503"]["description"]
    shown = document["paths"]["/zoo/cages/{name}"]["get"]
    assert (shown["summary"], shown["x-scope"]) == ("Which animals are there?", "read")
    assert [one["name"] for one in shown["parameters"]] == ["name", "loud"]
    assert "`not_found`" in shown["responses"]["404"]["description"]
    assert "`too_many_streams`" in shown["responses"]["429"]["description"]


def check() -> None:
    raise AssertionError("a dependency that a route ignores")


async def plain(call: RequestContext) -> Cage:
    return Cage(1)


@pytest.mark.parametrize(
    ("on_router", "on_route", "endpoint"),
    [
        ([], [Depends(check)], plain),
        ([], [READ, Security(check, scopes=["read"])], plain),
        ([Depends(check)], [READ], plain),
        ([READ], [ADMIN], plain),
    ],
    ids=["route", "security", "router", "second scope"],
)
def test_a_dependency_that_would_not_run_is_refused_when_the_route_is_declared(on_router, on_route, endpoint):
    with pytest.raises(TypeError):
        APIRouter(route_class=ApiRoute, dependencies=on_router).post("/x", dependencies=on_route)(endpoint)
    APIRouter(route_class=ApiRoute).post("/x", dependencies=[READ])(plain)


def test_a_stock_fastapi_route_is_refused_instead_of_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    stock = APIRouter()
    stock.get("/x")(check)
    monkeypatch.setattr(api, "ROUTERS", (stock,))
    with pytest.raises(TypeError):
        api.list_api_routes(EXTENSION_PARTS)


class Feeding(Write[Cage], frozen=True):
    """Feed an animal."""

    route = Post("/zoo/feed", Scope.ADMIN, "zoo", example={})


def test_a_planner_must_reply_with_the_declared_type() -> None:
    def plan_outcome(request: Feeding) -> PauseCluster:
        raise AssertionError("it is not asked")

    def plan_cage(request: Feeding) -> Proposal[Cage]:
        raise AssertionError("it is not asked")

    with pytest.raises(TypeError):
        Router().add_planners(SimpleNamespace(planner=Planner(plan_outcome)))
    planned = Router()
    planned.add_planners(SimpleNamespace(planner=Planner(plan_cage)))
    assert [(route.path, route.scope, route.response_types) for route in planned.routes] == [
        ("/zoo/feed", Scope.ADMIN, (Cage,))
    ]


def test_every_declared_write_is_served() -> None:
    served_types = {kind for route in api.list_api_routes(EXTENSION_PARTS) for kind in route.request_body_types}
    assert set(list_request_types()) <= served_types
