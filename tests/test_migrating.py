"""What docs/migrating.md names exists: log events, fields, loops, events, calls of the client."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from ringrift_cluster.client import AsyncClient, Client
from ringrift_cluster.compat.loops import OLD_LOOPS
from ringrift_cluster.compat.names import EVENTS
from tests.support.cluster import TestCluster

ROOT = Path(__file__).resolve().parents[1]
TEXT = (ROOT / "docs" / "migrating.md").read_text()
ROOMS = ("ringrift_cluster", "executors", "statemachine")
SOURCE = "".join(path.read_text() for room in ROOMS for path in (ROOT / room).rglob("*.py"))


def section(name: str) -> str:
    return TEXT.partition(f"\n## {name}\n")[2].partition("\n## ")[0]


def test_each_log_event_is_written() -> None:
    named = set(re.findall(r"`event=(\w+)", section("Log lines")))
    assert len(named) >= 3
    assert {name for name in named if f"event={name}" not in SOURCE} == set()


def test_each_former_event_stands_for_what_the_page_says() -> None:
    told: dict[str, dict[str, str]] = {}
    for line in section("Events").splitlines():
        names, _, successors = line.removeprefix("| ").partition(" | ")
        kinds = re.findall(r"`([A-Z][a-z]+[A-Z]\w+)`(?: of type `(\w+)`)?", successors)
        told.update((name, dict(kinds)) for name in re.findall(r"`([A-Z_]+)`", names))
    assert told == EVENTS


def test_each_loop_is_shown_by_the_name_it_had() -> None:
    loops = dict(
        re.findall(r"^\| ((?:`\w+Loop`(?:, )?)+) \| (?:`(\w+)`)?", section("Fields of `/status`"), re.MULTILINE)
    )
    told = {name: done_by for names, done_by in loops.items() for name in re.findall(r"`(\w+)Loop`", names)}
    words = re.compile(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
    assert {words.sub("_", name).lower(): by for name, by in told.items()} == {
        n: by for n, (by, _) in OLD_LOOPS.items()
    }


def test_each_call_of_the_client_exists() -> None:
    calls = set(re.findall(r"\bcluster\.(\w+)\(", section("Python")))
    assert len(calls) >= 10
    assert {name for name in calls if not (hasattr(Client, name) and hasattr(AsyncClient, name))} == set()


@pytest.mark.cluster
def test_the_calls_run(tmp_path: Path) -> None:
    calls = [call for call in re.findall(r"`(cluster\.[^`]+)`", section("Python")) if "..." not in call]
    assert len(calls) >= 10
    cluster = TestCluster(tmp_path, voters=1, followers=0, cpu_slots=0)
    try:
        cluster.start()
        with Client(cluster.leader().url) as client:
            for call in calls:
                eval(call, {"cluster": client})
    finally:
        cluster.stop()
