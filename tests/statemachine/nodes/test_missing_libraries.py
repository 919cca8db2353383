"""A node's row lists the libraries of the built-in programs that the node lacks."""

from __future__ import annotations

import pytest
from msgspec import UNSET

from statemachine.commands.peers import RecordHeartbeats
from statemachine.feature_levels import LEARNER_TUNING
from statemachine.types import Beat
from tests.support.state_machine import given, join_node


def report(*libraries: str) -> RecordHeartbeats:
    return RecordHeartbeats((Beat("a", 1, missing_libraries=libraries),))


@pytest.mark.parametrize("later_command", [report(), join_node("a", incarnation=2)], ids=["installed", "restarted"])
def test_the_report_lasts_until_the_libraries_are_installed_or_the_node_restarts(later_command: object) -> None:
    cluster = given(join_node("a"), report("torch", "open_spiel"), RecordHeartbeats((Beat("a", 1),)))
    assert cluster.state.peers["a"].missing_libraries == ("torch", "open_spiel")
    cluster.when(later_command)
    assert cluster.state.peers["a"].missing_libraries == ()


def test_an_earlier_feature_level_stores_no_report() -> None:
    cluster = given(join_node("a"), report("torch"), level=LEARNER_TUNING - 1)
    assert cluster.state.peers["a"].missing_libraries is UNSET
