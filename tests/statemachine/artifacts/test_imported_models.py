"""An imported model keeps its file name, and only the first untrained model is generation 0."""

from __future__ import annotations

from statemachine.commands.artifacts import AddInitialModel, AddModel
from tests.support.state_machine import CONFIG, digest_of, given, join_node


def test_model_becomes_one_candidate_with_its_first_name() -> None:
    cluster, digest = given(join_node("a")), digest_of("net")
    cluster.apply_steps(AddModel(digest, 5, CONFIG, "a", "net.bin.gz"), AddModel(digest, 5, CONFIG, "a", "copy"))
    assert cluster.state.artifacts[digest].name == "net.bin.gz"
    assert [model.generation for model in cluster.state.models.values()] == [1]


def test_only_the_first_model_of_a_config_is_generation_0() -> None:
    cluster = given(join_node("a"))
    first, second = digest_of("first"), digest_of("second")
    cluster.apply_steps(*(AddInitialModel(digest, 5, CONFIG, "a", "net") for digest in (first, first, second)))
    assert {digest: model.generation for digest, model in cluster.state.models.items()} == {first: 0, second: 1}
