"""The agent reads time only from its clock, and its tests neither sleep nor change the internals of a running agent."""

from __future__ import annotations

import ast
import re
from collections.abc import Callable
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
GATEWAY = ROOT / "ringrift_cluster/extensions/ssh_hosts/gateway.py"
CLOCK_READ = re.compile(
    r"\btime\.(time|monotonic|perf_counter|clock_gettime)(_ns)?\b|\.time\(\)|seconds_since_boot|datetime\.now"
    r"|^from time import"
)
#: The object store compares the time with timestamps of an S3 server. A trial also runs without an agent.
REAL_TIME_FILES = {ROOT / "executors/agent/artifacts/object_store.py", ROOT / "executors/agent/interactive/trial.py"}
AGENT_HARNESS = re.compile(r"\b(run_agent_node|AgentNode|run_ssh_gateway)\b")
AGENT_INTERNAL = re.compile(
    r"\.(agent|gateway)\.|^(?!self\.).*\._[a-z]|^(agent|runner|attempt|runtime|storage|driver)\."
)


def find_clock_reads(source: str) -> list[int]:
    return [number for number, line in enumerate(source.splitlines(), 1) if CLOCK_READ.search(line)]


def find_fixed_sleeps(source: str) -> list[int]:
    """Return the lines that sleep. `sleep(0)` only yields, and the programs of jobs are strings, so neither counts."""
    if "sleep(" not in source:
        return []
    return [
        node.lineno
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call)
        and ast.unparse(node.func) in ("sleep", "time.sleep", "asyncio.sleep")
        and ast.unparse(node.args[0]) != "0"
    ]


def find_changed_internals(source: str) -> list[int]:
    """Return the lines that set a private attribute or a part of an agent, in functions that use a live agent."""
    if not AGENT_HARNESS.search(source):
        return []
    lines = []
    for function in ast.parse(source).body:
        if not re.search(rf"{AGENT_HARNESS.pattern}|\.agent\b", ast.unparse(function)):
            continue
        for node in ast.walk(function):
            match node:
                case ast.Attribute(ctx=ast.Store()) | ast.Subscript(ctx=ast.Store()):
                    target = ast.unparse(node)
                case ast.Call(args=[owner, ast.Constant(value=name), _]) if "setattr" in ast.unparse(node.func):
                    target = f"{ast.unparse(owner)}.{name}"
                case _:
                    continue
            is_class_attribute = target[0].isupper()
            if AGENT_INTERNAL.search(target) and not is_class_attribute:
                lines.append(node.lineno)
    return lines


def list_executor_test_files() -> set[Path]:
    return {*ROOT.glob("tests/executors/**/*.py"), *ROOT.glob("tests/ringrift_cluster/extensions/ssh_hosts/*.py")}


def list_findings(paths: set[Path], find_lines: Callable[[str], list[int]]) -> list[str]:
    return [f"{path.relative_to(ROOT)}:{line}" for path in sorted(paths) for line in find_lines(path.read_text())]


def test_the_agent_reads_only_its_injected_clock() -> None:
    paths = {*ROOT.glob("executors/agent/**/*.py"), GATEWAY} - REAL_TIME_FILES
    assert list_findings(paths, find_clock_reads) == [], "use resources.clock"


def test_no_agent_test_sleeps_for_a_fixed_time() -> None:
    paths = set(ROOT.glob("tests/executors/agent/**/*.py"))
    paths |= {path for path in list_executor_test_files() if AGENT_HARNESS.search(path.read_text())}
    assert list_findings(paths, find_fixed_sleeps) == [], "advance the clock, or wait for a condition"


def test_no_test_changes_the_internals_of_a_running_agent() -> None:
    paths = list_executor_test_files()
    assert list_findings(paths, find_changed_internals) == [], "advance the clock, or change the agent's environment"


@pytest.mark.parametrize(
    ("find_lines", "statement"),
    [
        (find_clock_reads, "time.monotonic()"),
        (find_clock_reads, "loop.time()"),
        (find_fixed_sleeps, "await asyncio.sleep(0.3)"),
        (find_changed_internals, "runner.started_at_s, before = -1e6, 0"),
        (find_changed_internals, "node.agent.runtime.last_heartbeat_s -= 60"),
        (find_changed_internals, "monkeypatch.setattr(projects, '_clock', clock)"),
    ],
)
def test_a_violation_is_found(find_lines: Callable[[str], list[int]], statement: str) -> None:
    assert find_lines(f"async def check(node: AgentNode):\n    {statement}") == [2]
