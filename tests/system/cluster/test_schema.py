"""Sends valid and invalid requests, generated from the OpenAPI document, to a running voter and a follower.

`make test-system` sends one valid request to each operation and invalid requests to a sample of them. `make test-fuzz`
has a case for each operation, which sends up to `RINGRIFT_FUZZ_EXAMPLES` requests to each node. schemathesis is
imported lazily, because every worker collects this module.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from typing import TYPE_CHECKING, Any, TextIO

import msgspec
import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings

from tests.support.endpoints import ENDPOINTS
from tests.support.node_launchers import allow_connections_only_to, build_launcher
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.selection import FUZZ_EXAMPLES
from tests.support.waiting import TIMEOUT_SCALE, wait_until

if TYPE_CHECKING:
    import requests
    from schemathesis import Case

pytestmark = pytest.mark.cluster

EXAMPLES_PER_MODE = max(FUZZ_EXAMPLES // 2, 1)
TOKEN = "the token of this test"
WITH_TOKEN = {"authorization": f"Bearer {TOKEN}"}
REQUEST_TIMEOUT_S = 30 * TIMEOUT_SCALE
LONG = pytest.mark.long("test-fuzz")
#: Error codes that are allowed in 502, 503 and 504 responses.
UNAVAILABLE = {
    "no_leader", "stale", "read_only", "halted", "not_ready", "outcome_unknown", "unreachable", "no_channel",
}  # fmt: skip
#: Operations that by design stop the node, run arbitrary commands, or stream until the client disconnects.
NOT_CALLED = {"POST /admin/shutdown", "POST /admin/restart", "POST /workload/try", "GET /relay/channel"}
OPERATIONS = [str(endpoint) for endpoint in ENDPOINTS if str(endpoint) not in NOT_CALLED]
WRITES = [name for name in OPERATIONS if not name.startswith(("GET ", "HEAD "))]


def packed(context: object, value: object) -> bytes:
    return value if isinstance(value, bytes) else msgspec.msgpack.encode(value, enc_hook=str)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    made = TestCluster(tmp_path_factory.mktemp("schema"), voters=1, followers=1, token=TOKEN)
    made.configure_nodes()
    addresses = [(node.host, node.port) for node in made.nodes.values()]
    for node in made.nodes.values():
        # Generated requests contain arbitrary addresses, for example that of a new voter.
        node.launcher = build_launcher(allow_connections_only_to, *addresses)
    try:
        made.start_nodes()
        # Each node creates its own token after startup.
        voter = made.nodes["v1"]
        wait_until(lambda: voter.get("/tokens")["total"] == 2, "the tokens of both nodes")
        yield made
    finally:
        made.stop()


@pytest.fixture(scope="module")
def logs(cluster: TestCluster) -> Iterator[list[TextIO]]:
    """Open the nodes' logs. Each case reads only the new lines, so that a traceback fails only one case."""
    with ExitStack() as stack:
        yield [stack.enter_context(node.log_path.open(errors="replace")) for node in cluster.nodes.values()]


def short(case: Case) -> Case:
    """Return the request with waiting disabled; other tests cover waiting."""
    query: dict[str, Any] = dict(case.query or {})
    for name in ("wait", "timeout"):
        if isinstance(query.get(name), int | float) and query[name] > 0.2:
            query[name] = 0.2
    if query.get("follow") in (True, "true"):
        query["wait"] = 0.2
    # A linearizable read waits several seconds for a future index, regardless of `wait`.
    if query.get("consistency") == "linearizable" and isinstance(query.get("index"), int):
        query["index"] = min(query["index"], 1)
    case.query = query
    return case


@pytest.fixture(scope="module")
def operations(cluster: TestCluster) -> dict[str, Any]:
    """Load the operations once for both nodes; each caches its strategies, which are expensive to build."""
    import schemathesis

    url = cluster.nodes["v1"].url
    schemathesis.serializer("application/msgpack")(packed)
    # The first request builds the document, which takes several seconds on a busy machine.
    assert cluster.nodes["f1"].get("/openapi.json", 120) == cluster.nodes["v1"].get("/openapi.json", 120)
    schema = schemathesis.openapi.from_url(f"{url}/openapi.json", headers=WITH_TOKEN)
    schema.config.update(base_url=url)
    operations = {result.ok().label: result.ok() for result in schema.get_all_operations()}
    assert operations.keys() == {*OPERATIONS, *NOT_CALLED}
    return operations


def fuzz(selected: list[Any], mode: str, examples: int, judge: Callable[[requests.Session, Case], None]) -> None:
    """Generate "positive" or "negative" requests for the operations, and let `judge` send and check them."""
    import requests
    from schemathesis import GenerationMode

    with requests.Session() as session:
        for operation in selected:
            cases = operation.as_strategy(generation_mode=GenerationMode(mode))
            if mode == "negative":
                # An operation without parameters has no invalid request.
                cases |= operation.as_strategy(generation_mode=GenerationMode.POSITIVE)

            @seed(1)
            @settings(
                max_examples=examples,
                deadline=None,
                database=None,
                phases=[Phase.explicit, Phase.generate],
                suppress_health_check=list(HealthCheck),
            )
            @given(case=cases)
            def ask(case: Case) -> None:
                judge(session, short(case))

            ask()


def assert_response_conforms(node: NodeProcess, session: requests.Session, case: Case) -> None:
    from schemathesis.checks import not_a_server_error
    from schemathesis.specs.openapi import checks

    answer = case.call(base_url=node.url, session=session, headers=WITH_TOKEN, timeout=REQUEST_TIMEOUT_S)
    if answer.status_code in (502, 503, 504):
        assert answer.json()["code"] in UNAVAILABLE, answer.text
    else:
        case.validate_response(answer, checks=[not_a_server_error])
    documented = [
        checks.status_code_conformance,
        checks.content_type_conformance,
        checks.response_headers_conformance,
        checks.response_schema_conformance,
    ]
    case.validate_response(answer, checks=documented)


def assert_nodes_are_healthy(cluster: TestCluster, logs: list[TextIO]) -> None:
    new_lines = "".join(log.read() for log in logs)
    assert "Traceback" not in new_lines, new_lines
    for node in cluster.nodes.values():
        assert node.alive, new_lines
        assert node.get("/health")["healthy"], new_lines


# This test comes first, because accepted requests make the controllers add rows at any later time.
@pytest.mark.parametrize(
    ("names", "examples"),
    [
        pytest.param(WRITES, 1, id="all"),
        *(pytest.param([name], EXAMPLES_PER_MODE, id=name, marks=LONG) for name in WRITES),
    ],
)
def test_without_the_token_nothing_is_written(
    cluster: TestCluster, operations: dict[str, Any], names: list[str], examples: int
) -> None:
    refused: list[int] = []

    def judge(session: requests.Session, case: Case) -> None:
        for headers in ({}, {"authorization": "Bearer wrong"}):
            answer = case.call(session=session, headers=headers, timeout=REQUEST_TIMEOUT_S)
            assert answer.status_code == 401, f"{case.method} {case.path} answered {answer.status_code}"
            refused.append(answer.status_code)

    # Heartbeats, the clock and running jobs change the state anyway, so compare only the tables that requests add rows
    # to.
    tables = ("work", "models", "matches", "gauntlets", "artifacts", "tokens")
    voter = cluster.nodes["v1"]

    def made() -> list[object]:
        settings = voter.get("/state/dump?table=settings")["tables"]
        return [settings, *(set(voter.get(f"/state/dump?table={table}")["tables"][table]) for table in tables)]

    before = made()
    fuzz([operations[name] for name in names], "positive", examples, judge)
    assert refused
    assert made() == before


@pytest.mark.parametrize(
    ("node", "mode", "stride", "examples"),
    [("v1", "positive", 1, 1), ("v1", "negative", 10, 3), ("f1", "positive", 5, 1)],
)
def test_no_request_crashes_a_node_and_responses_match_the_schema(
    cluster: TestCluster,
    operations: dict[str, Any],
    logs: list[TextIO],
    node: str,
    mode: str,
    stride: int,
    examples: int,
) -> None:
    sample = [operations[name] for name in OPERATIONS[::stride]]
    fuzz(sample, mode, examples, partial(assert_response_conforms, cluster.nodes[node]))
    assert_nodes_are_healthy(cluster, logs)


@LONG
@pytest.mark.parametrize("name", OPERATIONS)
def test_operation_answers_generated_requests_as_documented(
    cluster: TestCluster, operations: dict[str, Any], logs: list[TextIO], name: str
) -> None:
    nodes = list(cluster.nodes.values())

    def send_to_both_nodes(session: requests.Session, case: Case) -> None:
        for node in nodes:
            assert_response_conforms(node, session, case)
        # The second node sees a repeated write, so the nodes take turns at being first.
        nodes.reverse()

    for mode in ("positive", "negative"):
        fuzz([operations[name]], mode, EXAMPLES_PER_MODE, send_to_both_nodes)
    assert_nodes_are_healthy(cluster, logs)
