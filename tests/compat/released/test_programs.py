"""Programs that were written against a released version run unchanged."""

import json
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

from ringrift_cluster import client
from tests.compat.released.interface import types
from tests.support.node_processes import TestCluster

pytestmark = pytest.mark.system

RELEASES = sorted(path.parent for path in Path(__file__).parent.glob("*/program.py"))


@pytest.fixture
def node(tmp_path):
    """Each program expects an empty cluster."""
    cluster = TestCluster(tmp_path, voters=1, followers=0)
    try:
        cluster.start()
        yield cluster.leader()
    finally:
        cluster.stop()


@pytest.mark.cluster
@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_a_program_of_a_release_runs_against_a_node_of_today(release, node):
    ran = subprocess.run(
        [sys.executable, "-W", "error", release / "program.py", node.url], capture_output=True, text=True, timeout=60
    )
    assert ran.returncode == 0, ran.stderr


@pytest.mark.parametrize("release", RELEASES, ids=lambda path: path.name)
def test_every_type_that_the_client_took_or_gave_can_be_imported_from_where_it_was(release):
    """`types.json` lists them by the modules of the release."""
    for module, name in (said.split(":") for said in json.loads((release / "types.json").read_text())):
        assert getattr(import_module(module), name).__name__ == name


def test_an_old_module_loads_nothing_until_a_name_is_asked_for_and_refuses_unknown_ones():
    code = """
import sys
import statemachine.values
assert "statemachine.types" not in sys.modules
from statemachine.values import Needs
assert "statemachine.types" in sys.modules and "msgspec" in sys.modules
try:
    from ringrift_cluster.api.work import Nothing
except ImportError as error:
    print(error)
import statemachine.nothing
"""
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert "cannot import name 'Nothing' from 'ringrift_cluster.api.work'" in ran.stdout
    assert "No module named 'statemachine.nothing'" in ran.stderr


def test_the_types_of_all_arguments_of_the_client_are_exported_by_it():
    needed = {kind.__name__ for kind in types(taken=True)}
    assert {"NewWork", "Needs", "JobProgress", "Tally"} <= needed
    assert needed <= set(client.__all__)
