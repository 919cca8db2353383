"""Work items that consume outputs of other items: waiting, receiving each file once, and missing outputs."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from statemachine.commands.work import AddWork, AddWork2, CancelWork, RetryWork
from statemachine.errors import Code
from statemachine.settings.codec import decode_setting_json, encode
from statemachine.settings.game_configs import Step
from statemachine.types import Input, Take
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.messages import mentions
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_claimable_work,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    games_file,
    given,
)

EXPORT = AddWork2("export", "export", CONFIG, depends_on=("play",), takes=(Take("games", "play", "g.npz"),))


def done(work: str, work_type: str = "selfplay") -> tuple:
    return claim_work(f"c-{work}", work_types=(work_type,)), complete_job(work, outputs=(games_file("g", 10),))


def check(cluster: StateMachineCluster) -> None:
    check_rows(cluster.state)
    check_indexes(cluster.state)


def test_an_item_gets_the_file_of_another_when_that_completes():
    cluster = given(add_claimable_work("play"), EXPORT)
    assert cluster.state.work["export"].spec.inputs == ()
    cluster.apply_steps(*done("play"))
    assert cluster.state.work["export"].spec.inputs == (Input("games", digest_of("g")),)
    assert cluster.state.index.readers == {digest_of("g"): 1}
    check(cluster)
    check(cluster.copy_via_snapshot())
    assert cluster.apply_steps(replace(EXPORT, at_ms=7)) == {"work": "export", "status": "pending", "repeat": True}
    cluster.assert_refused(replace(EXPORT, priority=51), Code.CONFLICT, "'export'")


def test_a_file_that_is_there_already_is_taken_at_once_by_its_kind_or_as_the_first_one():
    cluster = given(add_claimable_work("play"), *done("play"))
    takes = (Take("a", "play"), Take("b", "play", "games"))
    cluster.apply_steps(
        AddWork2("x", "export", CONFIG, depends_on=("play",), takes=takes, inputs=(Input("c", "0" * 64),))
    )
    assert [i.name for i in cluster.state.work["x"].spec.inputs] == ["c", "a", "b"]
    cluster.assert_refused(
        replace(EXPORT, takes=(Take("a", "play", "model"),)), Code.INVALID, "'play'", "model", "g.npz"
    )
    check(cluster)


def test_an_item_whose_file_was_not_made_is_cancelled_with_the_reason():
    cluster = given(add_claimable_work("play"), replace(EXPORT, takes=(Take("m", "play", "model"),)), *done("play"))
    row = cluster.state.work["export"]
    assert row.status == "cancelled"
    assert mentions(row.reason, "'play'", "model", "g.npz")
    cluster.assert_refused(RetryWork("export"), Code.INVALID, "'play'", "model")


def test_a_retried_item_gets_what_was_made_meanwhile():
    cluster = given(add_claimable_work("play"), EXPORT, CancelWork("export"), *done("play"))
    assert cluster.state.work["export"].spec.inputs == ()
    cluster.apply_steps(RetryWork("export"))
    assert cluster.state.work["export"].spec.inputs == (Input("games", digest_of("g")),)
    check(cluster)


def test_a_replica_that_came_from_a_snapshot_hands_files_over_in_the_same_order():
    queued = (add_claimable_work("play"), EXPORT, replace(EXPORT, work="second"))
    cluster = given(*queued, CancelWork("export"), RetryWork("export"))
    twin = cluster.copy_via_snapshot()
    for replica in (cluster, twin):
        replica.apply_steps(*done("play"))
    assert cluster.machine.chain == twin.machine.chain


def test_a_consumed_output_needs_a_dependency_and_a_unique_name():
    cluster = given(add_claimable_work("play"))
    cluster.assert_refused(replace(EXPORT, depends_on=()), Code.INVALID, "'play'")
    cluster.assert_refused(replace(EXPORT, inputs=(Input("games", "0" * 64),)), Code.INVALID, "'export'")
    assert AddWork.__struct_fields__ == AddWork2.__struct_fields__[:-1]


@pytest.mark.parametrize("names", [("export", "training"), ("a", "a")])
def test_the_steps_of_a_config_have_names_of_their_own(names: tuple[str, ...]):
    cluster = given(define_template(), define_game_config())
    config = cluster.state.configs()[CONFIG]
    steps = tuple(Step(name, config.initial) for name in names)
    decode_setting_json(f"config/{CONFIG}", encode(replace(config, steps=steps[:1])))
    with pytest.raises(ValueError, match=f"config/{CONFIG}"):
        decode_setting_json(f"config/{CONFIG}", encode(replace(config, steps=steps)))
