"""Sends a request to every route as every kind of caller, and compares the result with the table in the manual."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import httpx
import msgspec
import pytest

from executors.storage.batches import BATCH_HEADER, hash_batch_request
from ringrift_cluster.api import examples, owner_guards
from ringrift_cluster.api.app import list_api_routes
from ringrift_cluster.api.context import Services
from ringrift_cluster.compat.proofs import build_proof_header
from ringrift_cluster.node.credentials import NodeAuth
from ringrift_cluster.relay.server import TunnelServer
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.tokens import RevokeToken
from statemachine.commands.work import AddWork, ClaimWork, PlaceWork, RunCommand
from statemachine.types import Scope
from tests.ringrift_cluster.api.conftest import JOIN_WORKER
from tests.ringrift_cluster.api.guarded import add_node_with_key, bearer, sign_request
from tests.ringrift_cluster.api.route_access import ROUTES_BY_ROW
from tests.ringrift_cluster.api.test_openapi import KNOWN, encode_example_request
from tests.ringrift_cluster.api.test_owner_guards import serve
from tests.support.endpoints import Endpoint
from tests.support.extensions import EXTENSION_PARTS
from tests.support.memory_replica import MemoryReplica
from tests.support.unix_users import STRANGER

MANUAL = Path(__file__).parents[3] / "docs/reference/security.md"
#: Unlike `ENDPOINTS`, this includes the routes that the OpenAPI document omits.
ALL_ENDPOINTS = {str(endpoint): endpoint for endpoint in map(Endpoint, list_api_routes(EXTENSION_PARTS))}
WORKER, OTHER_WORKER = "gpu-1", "gpu-2"
SECRET_IDS = {WORKER: "1.1", OTHER_WORKER: "1.2"}
OUTPUT, CODE = b"an output", b"project code"


def read_access_table() -> dict[str, dict[str, str]]:
    """Return the cells of the manual's table, by caller and by the key of their row in `ROUTES_BY_ROW`."""
    lines = ("| Access |" + MANUAL.read_text().partition("| Access |")[2]).partition("\n\n")[0].splitlines()
    (_, *callers), _, *rows = ([cell.strip(" `") for cell in line.strip("|").split("|")] for line in lines)
    table: dict[str, dict[str, str]] = {caller: {} for caller in callers}
    for title, *cells in rows:
        row = next((key for key in ROUTES_BY_ROW if re.sub(r"[][]", "", title).startswith(key)), title)
        for caller, cell in zip(callers, cells, strict=True):
            table[caller][row] = cell
    return table


TABLE = read_access_table()


def test_every_route_belongs_to_a_row_of_the_table() -> None:
    classified = {route for routes in ROUTES_BY_ROW.values() for route in routes}
    assert ALL_ENDPOINTS.keys() == classified, "list each route in route_access.py"
    assert TABLE["Worker"].keys() == ROUTES_BY_ROW.keys()
    assert TABLE.keys() == {"Other Unix user", "Network", "Revoked worker", "Worker", *Scope} - {Scope.NODE}


def build_request(row: str, route: str, node: str) -> httpx.Request:
    """Return a valid request for the row's kind of resource. A report is about `node` or its job."""
    endpoint = ALL_ENDPOINTS[route]
    digest = hashlib.sha256(CODE if row == "Download project code" else OUTPUT).hexdigest()
    path = endpoint.template.format(**{**KNOWN, "digest": digest})
    body, headers = encode_example_request(endpoint) if endpoint.bodies else b"", {}
    if route == "POST /artifacts/batch":
        body, headers = msgspec.json.encode({"digests": [digest]}), {BATCH_HEADER: hash_batch_request([digest])}
    elif route == "POST /secrets/read":
        body = msgspec.json.encode({"ids": [SECRET_IDS[node]]})
    elif route == "POST /propose":
        body = msgspec.msgpack.encode([])
    elif route == "POST /relay/forward" and row == "Read job logs":
        body = msgspec.json.encode({"node_id": "a", "path": f"/jobs/{KNOWN['job_id']}/log"})
    elif route == "GET /relay/channel":
        path += f"?node_id={node}"
    elif row == "Claim work":
        for example, value in ((examples.COMPLETION.job, f"on-{node}.1"), ("worker-1", node), ("gpu-1", node)):
            body = body.replace(f'"{example}"'.encode(), f'"{value}"'.encode())
    return httpx.Request(endpoint.method, f"http://node{path}", content=body, headers=headers)


@pytest.fixture
async def worker(guarded: Services, replica: MemoryReplica) -> NodeAuth:
    """The credentials of a worker. The receiver is a follower, which accepts more kinds of credentials than a voter."""
    replica.override_status(role="follower")
    for content, kind in ((OUTPUT, "file"), (CODE, "project")):
        replica.commit_commands(RegisterArtifact(guarded.files.blobs.add(content), len(content), kind, "", "a"))
    for node in (WORKER, OTHER_WORKER):
        replica.commit_commands(AddWork(f"on-{node}", "export"), ClaimWork(f"claim-{node}", node, ("export",)))
        variables = {"KEY": f"<secret:{SECRET_IDS[node]}>"}
        replica.commit_commands(
            msgspec.structs.replace(JOIN_WORKER, peer=node),
            RunCommand(f"run-on-{node}", ("true",), 60_000, variables),
            PlaceWork(f"run-on-{node}", node, JOIN_WORKER.incarnation),
        )
    # A closed server ends each tunnel at once.
    guarded.links.tunnel_server = TunnelServer(guarded.new_id)
    guarded.links.tunnel_server.close()
    await add_node_with_key(replica, "a")
    return await add_node_with_key(replica, WORKER)


def iterate_credentials(
    caller: str, request: httpx.Request, worker: NodeAuth, replica: MemoryReplica
) -> Iterator[dict[str, str]]:
    """Yield the headers of each way in which a caller can try to authenticate."""
    if caller in tuple(Scope):
        yield bearer(caller)
    elif caller in ("Worker", "Revoked worker"):
        batch = request.headers.get(BATCH_HEADER, "")
        yield bearer(f"node:{WORKER}")
        yield sign_request(worker, request.method, request.url.raw_path.decode(), **{BATCH_HEADER: batch})
        # The worker's copy of the state has the hashes of other tokens.
        tokens = replica.machine.state.tokens
        yield {"authorization": f"Bearer {tokens['admin'].sha256}"}
        yield {
            "authorization": build_proof_header("a", tokens["node:a"].sha256, request.method, request.url.path, batch)
        }
    else:
        yield {}


async def find_differences(
    caller: str, http: httpx.AsyncClient, list_credentials: Callable[[httpx.Request], Iterator[dict[str, str]]]
) -> list[str]:
    """Return a line for each route that treats the caller differently than the table says."""

    async def is_admitted(request: httpx.Request) -> bool:
        for credentials in list_credentials(request):
            headers = {**request.headers, **credentials, "host": http.base_url.netloc.decode()}
            url = request.url.raw_path.decode()
            response = await http.request(request.method, url, content=request.content, headers=headers)
            if response.status_code not in (401, 403):
                return True
        return False

    differences = []
    for row, expected in TABLE[caller].items():
        for route in ROUTES_BY_ROW[row]:
            admissions = [await is_admitted(build_request(row, route, WORKER))]
            if TABLE["Worker"][row] == "own":
                admissions.append(await is_admitted(build_request(row, route, OTHER_WORKER)))
            actual = "yes" if all(admissions) else "no" if not any(admissions) else "own" if admissions[0] else "other"
            if actual != expected:
                differences.append(f"{route} ({row}): the table says {expected}, but the node says {actual}")
    return differences


@pytest.mark.parametrize("caller", sorted(TABLE.keys() - {"Other Unix user"}))
async def test_a_node_with_tokens_follows_the_table(
    caller: str, worker: NodeAuth, auth_client: httpx.AsyncClient, replica: MemoryReplica
) -> None:
    if caller == "Revoked worker":
        replica.commit_commands(RevokeToken(f"node:{WORKER}"))
    differences = await find_differences(
        caller, auth_client, lambda request: iterate_credentials(caller, request, worker, replica)
    )
    assert differences == []


async def test_a_node_without_tokens_follows_the_table(services: Services, monkeypatch: pytest.MonkeyPatch) -> None:
    """Only root can connect as another user, which `test_owner_guards.py` does."""
    monkeypatch.setattr(owner_guards, "find_client_user", lambda connection, table: STRANGER)
    async with serve(services) as (port, _), httpx.AsyncClient(base_url=f"http://127.0.0.1:{port}") as http:
        assert await find_differences("Other Unix user", http, lambda request: iter([{}])) == []
