"""The level of a command follows from the annotations of its fields, at any depth."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Any, Literal, get_args, get_type_hints

import msgspec
import pytest
from msgspec import UNSET, Meta, Struct

from statemachine.commands import COMMAND_TYPES, encode_command, required_feature_level, unwrap_command
from statemachine.commands.peers import RecordHeartbeats
from statemachine.entries import decode_entry
from statemachine.feature_levels import BASE_LEVEL, IDLE_GPU_REPORTS, SUPPORTED_FEATURE_LEVEL
from statemachine.types import Beat
from statemachine.versioned_structs import (
    NarrowerBelowLevel,
    SinceLevel,
    minimum_feature_level,
    read_field_default,
    reset_later_fields,
    struct_type_at_level,
)
from tests.support.histories import generate_history

LATER = SUPPORTED_FEATURE_LEVEL + 1


class Leaf(Struct, frozen=True):
    labels: Annotated[dict[str, str], SinceLevel(LATER)] = {}
    modes: tuple[Literal["old"] | Annotated[Literal["new"], SinceLevel(LATER)], ...] = ()
    size: Annotated[int, NarrowerBelowLevel(LATER, Annotated[int, Meta(le=10)])] = 0


class Root(Struct, frozen=True):
    leaves: dict[str, tuple[Leaf | None, ...]]


@pytest.mark.parametrize("leaf", [Leaf(labels={"a": ""}), Leaf(modes=("old", "new")), Leaf(size=11)])
def test_a_later_field_or_value_counts_inside_any_container(leaf):
    old_leaf = Leaf(modes=("old",), size=10)
    assert minimum_feature_level(Root({"a": (None, old_leaf), "b": ()})) == BASE_LEVEL
    assert minimum_feature_level(Root({"a": (None, old_leaf), "b": (old_leaf, leaf)})) == LATER


def test_only_the_fields_above_a_level_are_reset():
    beat = Beat("a", 1, idle_gpus=("GPU-0",))
    assert reset_later_fields(beat, SUPPORTED_FEATURE_LEVEL) == beat
    assert reset_later_fields(beat, IDLE_GPU_REPORTS - 1) == Beat("a", 1)


def test_one_heartbeat_sets_the_level_of_its_batch():
    assert required_feature_level(RecordHeartbeats((Beat("a", 1),))) == BASE_LEVEL
    assert required_feature_level(RecordHeartbeats((Beat("a", 1), Beat("b", 1, idle_gpus=())))) == IDLE_GPU_REPORTS


@pytest.mark.system
@pytest.mark.many_cases
def test_a_release_of_the_required_level_decodes_every_random_command():
    for _, _, entry in generate_history(seed=5, entries=400):
        for command in map(unwrap_command, decode_entry(entry).commands):
            encoded = encode_command(command)
            kind = struct_type_at_level(type(command), required_feature_level(command))
            decoded = msgspec.msgpack.decode(encoded, type=kind)
            assert msgspec.to_builtins(decoded) == msgspec.to_builtins(command)


def walk_struct_types(hint: Any) -> Iterator[type[Struct]]:
    parts = get_args(hint)
    if isinstance(hint, msgspec.StructMeta):
        yield hint
        parts = tuple(get_type_hints(hint).values())
    for part in parts:
        yield from walk_struct_types(part)


def test_an_unused_later_field_of_a_command_is_never_encoded():
    """msgspec omits a default by identity, so a string or a large number that merely equals it would be written."""
    for kind in {nested for command in COMMAND_TYPES for nested in walk_struct_types(command)}:
        first_names = struct_type_at_level(kind, BASE_LEVEL).__struct_fields__
        for info in msgspec.structs.fields(kind):
            if info.name not in first_names and info.default is not UNSET:
                assert kind.__struct_config__.omit_defaults, (kind, info.name)
                assert read_field_default(info) in (None, 0, 1, "", (), {}), (kind, info.name)
