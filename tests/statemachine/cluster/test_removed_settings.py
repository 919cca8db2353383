"""Tests that the setting `autoscaling` of earlier releases is stored and opened as before."""

from __future__ import annotations

import pytest

from ringrift_cluster.protocol.decoding import decode_written_setting
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel
from statemachine.errors import Code
from statemachine.feature_levels import IDLE_MACHINE_RETURN, SUPPORTED_FEATURE_LEVEL
from statemachine.settings import Autoscaling
from tests.support.state_machine import given

STORED = '{"failed_checks":5,"max_nodes":7,"min_nodes":2}'


def test_a_stored_setting_keeps_its_other_fields() -> None:
    cluster = given(ChangeSetting("autoscaling", STORED), level=IDLE_MACHINE_RETURN - 1)
    cluster.apply_steps(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))
    assert cluster.copy_via_snapshot().state.autoscaling == Autoscaling(min_nodes=2, max_nodes=7)


@pytest.mark.parametrize("value", ['{"max_nodes":1}', '{"failed_checks":-1}'])
def test_an_earlier_level_refuses_what_its_release_refused(value: str) -> None:
    given(level=IDLE_MACHINE_RETURN - 1).assert_refused(ChangeSetting("autoscaling", value), Code.INVALID)


def test_one_node_is_a_valid_maximum() -> None:
    assert given(ChangeSetting("autoscaling", '{"max_nodes":1}')).state.autoscaling.max_nodes == 1


def test_a_user_cannot_write_the_removed_field() -> None:
    with pytest.raises(ValueError, match="failed_checks"):
        decode_written_setting("autoscaling", STORED)
    assert decode_written_setting("billing", "{}") == given().state.billing
