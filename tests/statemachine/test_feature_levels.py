"""Two releases agree on every settings change, even if only the newer release knows a field."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Any
from unittest import mock

import hypothesis
import msgspec
import pytest
from hypothesis import strategies
from msgspec import Meta, Struct

from statemachine.commands import IdempotentCommand, SignedCommand
from statemachine.commands.cluster import ChangeSetting, RaiseFeatureLevel
from statemachine.errors import Code, Halt
from statemachine.machine import StateMachine
from statemachine.settings import codec as settings_codec
from statemachine.settings.codec import GROUPS, KEYED
from statemachine.snapshot_format import SnapshotDamaged
from statemachine.types import Natural, Short, Value
from statemachine.versioned_structs import (
    SinceLevel,
    convert_to_feature_level,
    find_field_above_feature_level,
    minimum_feature_level,
    struct_type_at_level,
)
from tests.support.state_machine import given

LATER = 2


class Resources(Value, frozen=True):
    """A value that both releases define in the same way."""

    gpus: Natural = 0


class OldPart(Struct, frozen=True, forbid_unknown_fields=True):
    size: Natural = 0


class Old(Struct, frozen=True, forbid_unknown_fields=True):
    """A settings group as the older release defines it."""

    part: OldPart
    enabled: bool = True
    perhaps: OldPart | None = None
    either: Annotated[int, Meta(ge=0)] | None = None
    many: Annotated[tuple[OldPart, ...], Meta(max_length=2)] = ()
    named: dict[Short, OldPart] = {}
    needs: Resources | None = None


class Part(Struct, frozen=True, forbid_unknown_fields=True):
    size: Natural = 0
    colour: Annotated[Short, SinceLevel(LATER)] = "red"


class Now(Struct, frozen=True, forbid_unknown_fields=True):
    """The same group in the later release."""

    part: Part
    limit: Annotated[int, Meta(ge=1, le=9), SinceLevel(LATER)] = 5
    enabled: bool = True
    perhaps: Part | None = None
    either: Annotated[int, Meta(ge=0)] | None = None
    many: Annotated[tuple[Part, ...], Meta(max_length=2)] = ()
    named: dict[Short, Part] = {}
    needs: Resources | None = None


NAME = "controller/x"


@contextmanager
def release(kind: type[Struct] = Now, supports: int = LATER, **groups: type[Struct]) -> Iterator[None]:
    """The state machine of one of the two releases."""
    newer = dict.fromkeys(groups, LATER)
    with (
        mock.patch.dict(GROUPS, {"controller": kind, **groups}),
        mock.patch("statemachine.settings.codec.GROUP_LEVELS", newer),
        mock.patch("statemachine.settings.codec.KEYED", KEYED | groups.keys()),
        mock.patch("statemachine.machine.SUPPORTED_FEATURE_LEVEL", supports),
    ):
        yield


def older() -> Any:
    return release(Old, 1)


def changed(value: object, name: str = NAME) -> ChangeSetting:
    return ChangeSetting(name, value if isinstance(value, str) else json.dumps(value))


WITH_A_LATER_FIELD: list[Any] = [
    {"part": {}, "limit": 5},
    {"part": {}, "limit": 77},
    {"limit": 7},
    {"limit": 7, "part": {"size": -1}},
    {"part": {"size": -1}, "limit": 7},
    {"part": {"colour": "blue"}},
    {"part": {}, "perhaps": {"colour": "red"}},
    {"part": {}, "many": [{}, {"colour": "blue"}]},
    {"part": {}, "named": {"a": {"colour": "blue"}}},
]


@pytest.mark.parametrize("value", WITH_A_LATER_FIELD, ids=json.dumps)
def test_a_field_above_the_clusters_level_is_refused_in_the_words_of_the_release_without_it(value):
    with older():
        before = given(level=LATER - 1)
        said = before.assert_refused(changed(value), Code.INVALID, NAME)
    with release():
        after = given(level=LATER - 1)
        assert after.assert_refused(changed(value), Code.INVALID) == said
    assert before.machine.chain == after.machine.chain


_parts = strategies.dictionaries(
    strategies.sampled_from(("size", "colour", "other")), strategies.sampled_from((0, 3, -1, "red", "blue"))
)
_values = strategies.dictionaries(
    strategies.sampled_from(("part", "limit", "enabled", "perhaps", "either", "many", "named", "needs", "other")),
    strategies.one_of(
        _parts,
        strategies.lists(_parts, max_size=3),
        strategies.dictionaries(strategies.sampled_from(("a", "b")), _parts, max_size=2),
        strategies.sampled_from((5, 99, True, None, "red")),
    ),
)
_histories = strategies.lists(
    strategies.one_of(
        _values.map(lambda value: changed({"part": {}, **value})),
        _values.map(changed),
        strategies.sampled_from(("controler/x", "extra/x", "controller")).map(lambda name: changed("{}", name)),
    ),
    max_size=8,
)


@pytest.mark.system
@pytest.mark.many_cases
@hypothesis.settings(max_examples=50)
@hypothesis.given(_histories)
def test_two_releases_agree_on_every_change_at_the_older_level(commands):
    with older():
        before = given(level=LATER - 1).when(*commands)
    with release(extra=Part):
        after = given(level=LATER - 1).when(*commands)
    assert before.results == after.results
    assert before.machine.chain == after.machine.chain
    assert before.state.settings == after.state.settings


def test_a_field_is_taken_once_the_level_is_raised():
    with release():
        cluster = given(level=LATER)
        cluster.apply_steps(changed({"part": {"colour": "blue"}, "limit": 7}))
        cluster.assert_refused(changed({"part": {}, "limit": 10}), Code.INVALID, "limit")
        held: Any = cluster.copy_via_snapshot().state.controller("x")
        assert (held.part.colour, held.limit) == ("blue", 7)


def test_a_group_above_the_clusters_level_is_no_setting_and_is_not_named():
    with release(extra=Part):
        cluster = given(level=LATER - 1)
        assert "extra" not in cluster.assert_refused(changed("{}", "extra/x"), Code.INVALID).replace("'extra/x'", "")
        assert settings_codec.required_feature_level("extra/x", Part()) == LATER
        assert cluster.apply_steps(RaiseFeatureLevel(LATER), changed("{}", "extra/x")) == {"version": 1}


@pytest.mark.parametrize(
    "wrap", [lambda c: c, lambda c: SignedCommand("root", IdempotentCommand("r1", 60_000, c))], ids=["bare", "wrapped"]
)
def test_a_release_below_the_clusters_level_stops_at_a_setting_that_it_does_not_know(wrap):
    with release():
        cluster = given(changed({"part": {}}), level=LATER)
        cluster.apply_steps(IdempotentCommand("r0", 60_000, changed({"part": {"size": 1}}, "controller/y")))
        cluster.when(wrap(changed({"part": {}, "limit": 7})))
    with older():
        behind = StateMachine()
        with pytest.raises(Halt, match=r"controller/x.*`limit`"):
            for index, term, entry in cluster.log:
                behind.apply(index, term, entry)
        # The replica remains at the previous entry.
        assert behind.index == cluster.log[-2][0]
        assert set(behind.state.settings) == {"controller/x", "controller/y"}


def test_a_snapshot_with_a_setting_that_a_release_does_not_know_says_so():
    with release():
        cluster = given(changed({"part": {}, "limit": 7}), level=LATER)
    with older(), pytest.raises(SnapshotDamaged, match=r"controller/x.*`limit`"):
        cluster.copy_via_snapshot()


def test_an_encoded_setting_needs_only_the_level_of_its_values():
    usual = Now(Part(3), named={"a": Part(1)}, many=(Part(),), needs=Resources(gpus=1))
    assert minimum_feature_level(usual) == 1
    with older():
        assert given(level=LATER - 1).apply_steps(changed(settings_codec.encode(usual)))
    for later in (
        Now(Part(), limit=6),
        Now(Part(colour="blue")),
        Now(Part(), many=(Part(), Part(2, "blue"))),
        Now(Part(), named={"a": Part(2, "blue")}),
        Now(Part(), perhaps=Part(colour="")),
    ):
        assert minimum_feature_level(later) == LATER
        assert msgspec.json.decode(settings_codec.encode(later), type=Now) == later
        with older():
            given(level=LATER - 1).assert_refused(changed(settings_codec.encode(later)), Code.INVALID, "unknown field")


def test_a_shape_without_later_fields_is_the_same_at_every_level():
    assert struct_type_at_level(Old, 1) is Old
    assert struct_type_at_level(Now, LATER) is Now
    assert convert_to_feature_level(Now(Part()), LATER) == Now(Part())
    assert minimum_feature_level(Old(OldPart())) == 1


def test_the_first_field_that_an_older_release_would_lose_is_named():
    assert find_field_above_feature_level(Now(Part()), 1) == ""
    assert find_field_above_feature_level(Now(Part(), limit=7), 1) == "limit"
    assert find_field_above_feature_level(Now(Part(colour="blue")), 1) == "part.colour"
