"""A queued import awaits training until a training item of its config's pipeline has read it."""

from __future__ import annotations

from statemachine.commands.artifacts import AddGames, QueueGames
from statemachine.commands.origins import Purpose
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.types import Input
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    complete_job,
    define_template,
    digest_of,
    given,
    join_node,
    model_file,
)


def test_only_the_queued_files_that_the_config_has_read_leave_the_queue() -> None:
    queued = {"read": CONFIG, "unread": CONFIG, "foreign": "other"}
    commands = [QueueGames(digest_of(name), 9, key, "a", 5) for name, key in queued.items()]
    cluster = given(define_template(), join_node("a"), *commands, AddGames(digest_of("plain"), 9, CONFIG, "a", 5))
    inputs = tuple(Input(name, digest_of(name)) for name in ("read", "foreign", "plain"))
    item = add_work("train", "training", inputs=inputs)
    cluster.apply_steps(
        add_item_origin(item, build_pipeline_origin(Purpose.TRAINING)),
        assign_work("train", "a"),
        complete_job("train", counts={}, outputs=(model_file("m"),)),
    )
    assert cluster.apply_steps(commands[0]) is False
    states = {name: cluster.state.artifacts[digest_of(name)].awaits_training for name in (*queued, "plain")}
    assert states == {"read": False, "unread": True, "foreign": True, "plain": None}
    assert cluster.state.totals[CONFIG].games == 15
