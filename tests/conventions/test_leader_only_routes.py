"""Every route works through any node, so a route that needs the leader must use `serve_on_leader`."""

from __future__ import annotations

import ast
from pathlib import Path

import pytest

from ringrift_cluster import api

API = Path(api.__file__).parent
#: Members of the replica and of the services that give a result only on the leader.
LEADER_ONLY_MEMBERS = {"add_voter", "remove_voter", "voter_states", "scaling"}
#: Functions that report their own node's view on purpose. Their callers ask the leader for the leader's view.
LOCAL_VIEWS = {"build_local_voter_list"}


def needs_leader(function: ast.AST) -> bool:
    """Check whether a function uses a leader-only member, or refuses a request on other nodes."""
    for node in ast.walk(function):
        if isinstance(node, ast.Attribute) and node.attr in LEADER_ONLY_MEMBERS:
            return True
        if isinstance(node, ast.Raise) and any(name in ast.unparse(node) for name in ("NoLeader", "'no_leader'")):
            return True
        if isinstance(node, ast.If) and any(isinstance(part, ast.Raise) for part in (*node.body, *node.orelse)):
            condition = ast.unparse(node.test)
            if "'leader'" in condition or "leader_id" in condition or "is_leader" in condition:
                return True
    return False


def find_unrelayed_functions(source: str) -> list[str]:
    """Return the functions that need the leader and are not used solely as an argument of `serve_on_leader`."""
    nodes = list(ast.walk(ast.parse(source)))
    relays = [node for node in nodes if isinstance(node, ast.Call) and ast.unparse(node.func) == "serve_on_leader"]
    relayed_uses = {part for relay in relays for part in ast.walk(relay) if isinstance(part, ast.Name)}
    other_names = {node.id for node in nodes if isinstance(node, ast.Name) and node not in relayed_uses}
    accepted = ({name.id for name in relayed_uses} - other_names) | LOCAL_VIEWS
    functions = (node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
    return [function.name for function in functions if function.name not in accepted and needs_leader(function)]


@pytest.mark.system
def test_code_that_needs_the_leader_runs_through_the_relay() -> None:
    paths = [*API.rglob("*.py"), *API.with_name("extensions").glob("*/routes.py")]
    sources = {f"{path.parent.name}/{path.name}": path.read_text() for path in paths if path.name != "leader_relay.py"}
    suspects = {
        name: text for name, text in sources.items() if any(map(text.__contains__, ("eader", *LEADER_ONLY_MEMBERS)))
    }
    assert {"routes/voters.py", "autoscaler/routes.py"} <= suspects.keys()
    unrelayed = {name: functions for name, text in suspects.items() if (functions := find_unrelayed_functions(text))}
    assert not unrelayed, "pass these functions to serve_on_leader, so that they work through a forwarded port"


@pytest.mark.parametrize(
    "statement",
    [
        "raise NoLeader('ask the leader')",
        "raise Problem('no_leader', 'ask the leader')",
        "if status.role != 'leader': raise Problem('forbidden', 'ask the leader')",
        "await call.services.replica.remove_voter('a')",
    ],
)
def test_a_new_leader_only_route_is_found(statement: str) -> None:
    handler = f"async def handle(call):\n    {statement}\n"
    relay = "async def route(call): await serve_on_leader(call, partial(handle, call), Response)\n"
    assert find_unrelayed_functions(handler) == ["handle"]
    assert find_unrelayed_functions(handler + relay) == []
    assert find_unrelayed_functions(f"{handler}{relay}async def other(call): await handle(call)") == ["handle"]
