"""An imported model keeps its file name."""

from __future__ import annotations

from statemachine.commands.artifacts import AddModel
from statemachine.commands.cluster import RaiseFeatureLevel
from tests.support.state_machine import CONFIG, digest_of, given, join_node


def test_model_becomes_one_candidate_with_its_first_name() -> None:
    cluster, digest = given(RaiseFeatureLevel(4), join_node("a")), digest_of("net")
    cluster.apply_steps(AddModel(digest, 5, CONFIG, "a", "net.bin.gz"), AddModel(digest, 5, CONFIG, "a", "copy"))
    assert cluster.state.artifacts[digest].name == "net.bin.gz"
    assert [model.generation for model in cluster.state.models.values()] == [1]
