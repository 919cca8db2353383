"""Items with the same requirements share one survey of the nodes, and get the explanations that they would alone."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from ringrift_cluster.diagnostics import node_survey
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.cluster.pipelines import build_pipeline_status
from ringrift_cluster.scheduler.gpu_affinity import is_large_board
from statemachine.schema.work import Work
from statemachine.state import State
from tests.support.large_states import ClusterSize, build_large_state

#: Every GPU is busy, and each config has a pending evaluation and a pending self-play item.
SIZE = ClusterSize(nodes=6, gpus=1, configs=60, models=120, matches=0, waiting=120, busy=1, files=0)


def list_pending_items(state: State) -> list[Work]:
    return [item for item in state.work.values() if item.status == "pending"]


def count_calls(monkeypatch: pytest.MonkeyPatch, owner: Any, name: str) -> Mock:
    function = Mock(wraps=getattr(owner, name))
    monkeypatch.setattr(owner, name, function)
    return function


def test_each_node_is_examined_once_per_requirement_class(monkeypatch: pytest.MonkeyPatch) -> None:
    state = build_large_state(SIZE).state
    specs = [item.spec for item in list_pending_items(state)]
    class_count = len({(spec.work_type, is_large_board(spec.config)) for spec in specs})
    assert 4 * class_count < len(specs)
    idle_checks = count_calls(monkeypatch, node_survey, "copy_node_as_healthy")
    capacity_checks = count_calls(monkeypatch, node_survey, "explain_lack_of_capacity")

    explainer = SchedulingExplainer(state)
    for key, config in state.configs().items():
        build_pipeline_status(state, key, config, explainer)

    assert 0 < idle_checks.call_count <= class_count * SIZE.nodes
    assert capacity_checks.call_count <= class_count * SIZE.nodes


def test_shared_survey_does_not_spread_the_restrictions_of_one_item() -> None:
    state = build_large_state(SIZE).state
    items = list_pending_items(state)
    explainer = SchedulingExplainer(state)
    first, second, *_ = (item for item in items[20:] if explainer.explain_item(item).reasons)
    failed_item = replace(first, failed_on=("node-0",))

    explainer = SchedulingExplainer(state)
    for item in (failed_item, second, first, failed_item):
        explanation = explainer.explain_item(item)
        assert explanation == SchedulingExplainer(state).explain_item(item)
        assert ("barred" in {reason.code for reason in explanation.reasons}) == (item is failed_item)
