"""The log events, fields, loops, events and client calls that docs/reference/migrating.md mentions exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from ringrift_cluster.client import AsyncClient, Client
from ringrift_cluster.compat.loops import OLD_LOOPS
from ringrift_cluster.compat.names import EVENTS
from tests.support.node_processes import TestCluster

ROOT = Path(__file__).resolve().parents[2]
TEXT = (ROOT / "docs" / "reference" / "migrating.md").read_text()
ROOMS = ("ringrift_cluster", "executors", "statemachine")
SOURCE = "".join(path.read_text() for room in ROOMS for path in (ROOT / room).rglob("*.py"))


def test_each_directory_of_a_former_component_exists() -> None:
    directories = set(re.findall(rf"`((?:{'|'.join(ROOMS)})/[\w/]*)`", TEXT))
    assert directories
    assert {name for name in directories if not any((ROOT / name).glob("*.py"))} == set()


def test_each_log_event_is_written() -> None:
    named = set(re.findall(r"`event=(\w+)", TEXT))
    assert named
    assert {name for name in named if f"event={name}" not in SOURCE} == set()


def test_each_former_event_and_its_successors_are_documented() -> None:
    names = {*EVENTS, *(kind for successors in EVENTS.values() for kind in successors)}
    assert names - set(re.findall(r"\w+", TEXT)) == set()


def test_each_former_loop_and_its_successor_are_documented() -> None:
    classes = {name.lower() for name in re.findall(r"(\w+)Loop\b", TEXT)}
    assert {name.replace("_", "") for name in OLD_LOOPS} - classes == set()
    assert {successor for successor, _ in OLD_LOOPS.values() if successor not in TEXT} == set()


def test_each_call_of_the_client_exists() -> None:
    calls = set(re.findall(r"\bcluster\.(\w+)\(", TEXT))
    assert calls
    assert {name for name in calls if not (hasattr(Client, name) and hasattr(AsyncClient, name))} == set()


@pytest.mark.cluster
def test_the_calls_run(tmp_path: Path) -> None:
    calls = [call for call in re.findall(r"`(cluster\.[^`]+)`", TEXT) if "..." not in call]
    assert calls
    cluster = TestCluster(tmp_path, voters=1, followers=0, cpu_slots=0)
    try:
        cluster.start()
        with Client(cluster.leader().url) as client:
            for call in calls:
                eval(call, {"cluster": client})
    finally:
        cluster.stop()
