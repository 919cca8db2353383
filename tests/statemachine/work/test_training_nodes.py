"""The previous node of a stage is the latest node that has run the stage and still can."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.peers import DrainPeer
from statemachine.settings.game_configs import Step
from statemachine.work.training_nodes import find_previous_node, get_work_type_that_reads_games
from tests.support.state_machine import CONFIG
from tests.support.timed_jobs import TimedPipeline


def test_an_earlier_node_replaces_a_draining_node() -> None:
    pipeline = TimedPipeline(dict.fromkeys("ab", ""))
    pipeline.play("a", 20)
    for node in "aab":
        pipeline.train(node)
    for node in "ba":
        assert find_previous_node(pipeline.state, CONFIG, pipeline.config, "training") == node
        pipeline.cluster.apply_steps(DrainPeer(node, True))
    assert find_previous_node(pipeline.state, CONFIG, pipeline.config, "training") is None


def test_a_preprocessing_step_has_its_own_node() -> None:
    pipeline = TimedPipeline(dict.fromkeys("ab", ""))
    config = replace(pipeline.config, steps=(Step("shuffle", pipeline.config.training.stage),))
    training = pipeline.train("a")
    pipeline.start("shuffle", "b", name=f"{training}-shuffle")
    assert find_previous_node(pipeline.state, CONFIG, config, get_work_type_that_reads_games(config)) == "b"
