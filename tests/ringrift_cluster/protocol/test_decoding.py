"""Request decoding errors list the valid fields, and field aliases are accepted."""

from __future__ import annotations

from enum import StrEnum
from typing import Literal

import msgspec
import pytest

from ringrift_cluster.operations.work.new_items import decode_submitted_work_items
from ringrift_cluster.protocol.decoding import (
    RequestDecodeError,
    coerce_values_to_type,
    decode_json,
    decode_msgpack,
    decode_setting,
)
from ringrift_cluster.protocol.work import NewItems, NewWork
from statemachine.commands.jobs import CompleteJob


class Inner(msgspec.Struct, forbid_unknown_fields=True):
    config: str = ""
    colour: str = ""


class Outer(msgspec.Struct, forbid_unknown_fields=True):
    config: str = ""
    inner: Inner | None = None
    rows: list[Inner] = []
    named: dict[str, Inner] = {}


class Depth(StrEnum):
    QUICK = "quick"
    THOROUGH = "thorough"


class Worded(msgspec.Struct):
    rows: list[Depth | None] = []
    colour: Literal["red", "green"] = "red"


@pytest.mark.parametrize(
    ("raw", "said"),
    [
        (b'{"rows": ["quick", "thorouh"]}', "thorough, quick"),
        (b'{"colour": "blue"}', "green, red"),
    ],
)
def test_an_unknown_word_names_the_known_ones_with_the_nearest_first(raw: bytes, said: str) -> None:
    with pytest.raises(RequestDecodeError, match=said):
        decode_json(msgspec.json.Decoder(Worded).decode, raw, Worded)


def read(raw: bytes) -> Outer:
    return decode_json(msgspec.json.Decoder(Outer).decode, raw, Outer)


@pytest.mark.parametrize(
    ("raw", "said"),
    [
        (b'{"confg": "x"}', "config, inner, rows, named"),
        (b'{"row": "x"}', "rows, config, inner, named"),
        (b'{"inner": {"color": "x"}}', "colour, config"),
        (b'{"rows": [{}, {"color": "x"}]}', "colour, config"),
        (b'{"named": {"a": {"color": "x"}}}', "colour, config"),
        (b'{"zzz": 1}', "config, inner, rows, named"),
    ],
)
def test_an_unknown_field_names_the_known_ones_with_the_nearest_first(raw: bytes, said: str) -> None:
    with pytest.raises(RequestDecodeError, match=rf"{said}(?!,)"):
        read(raw)


def test_field_aliases_are_accepted_at_any_depth() -> None:
    raw = b'{"config_key": "a", "rows": [{"config_key": "b"}, {}], "named": {"x": {"config_key": "c"}}}'
    assert read(raw) == Outer("a", None, [Inner("b"), Inner()], {"x": Inner("c")})
    assert coerce_values_to_type({"config_key": "a"}, Outer) == Outer("a")
    packed = msgspec.msgpack.encode({"job_id": "sp-1.1", "fence": 3})
    assert decode_msgpack(msgspec.msgpack.Decoder(CompleteJob).decode, packed, CompleteJob).job == "sp-1.1"


@pytest.mark.parametrize(
    ("raw", "config"),
    [
        (b'{"board_type": "hex8", "num_players": 3}', "hex8_3p"),
        (b'{"num_players": "3", "board_type": "hex8"}', "hex8_3p"),
        (b'{"board_type": "hex8"}', "hex8_2p"),
    ],
)
def test_a_board_and_its_seats_are_a_config_wherever_one_is_taken(raw: bytes, config: str) -> None:
    assert read(raw) == coerce_values_to_type(msgspec.json.decode(raw), Outer) == Outer(config)


def test_seats_without_a_board_are_no_config() -> None:
    with pytest.raises(RequestDecodeError, match=r"num_players.*config"):
        read(b'{"num_players": 3}')


def test_a_field_that_is_given_under_both_names_is_refused() -> None:
    with pytest.raises(RequestDecodeError, match="`config_key`"):
        read(b'{"config_key": "a", "config": "b"}')


def test_another_name_beside_a_value_of_the_wrong_type_is_an_error_of_the_value() -> None:
    kind = list[Outer]
    with pytest.raises(RequestDecodeError, match="a list, not an integer"):
        decode_json(msgspec.json.Decoder(kind).decode, b'[{"rows": [{"config_key": "b"}]}, {"rows": 5}]', kind)


def test_items_in_a_list_or_an_object_are_told_of_their_own_fields() -> None:
    kind = NewWork | list[NewWork] | NewItems
    for raw in (b'[{"work_type": "a", "paramz": {}}]', b'{"items": [{"work_type": "a", "paramz": {}}]}'):
        with pytest.raises(RequestDecodeError, match="params, work_type, "):
            decode_json(decode_submitted_work_items, raw, kind)
    (made,) = decode_json(decode_submitted_work_items, b'[{"type": "a", "config_key": "hex8_2p"}]', kind)
    assert (made.work_type, made.config) == ("a", "hex8_2p")


def test_a_setting_names_its_known_fields() -> None:
    with pytest.raises(ValueError, match=r"template/x.*`arg`.*argv, "):
        decode_setting("template/x", '{"arg": ["true"]}')
    with pytest.raises(ValueError, match="tmplate/x"):
        decode_setting("tmplate/x", "{}")
    with pytest.raises(ValueError, match="suspect_after_ms"):
        decode_setting("timing", '{"heartbeat_ms": 10000, "suspect_after_ms": 10000}')


@pytest.mark.parametrize(
    ("raw", "said"),
    [
        (b'{"config": "a",}', r"\b1\b.*\b15\b"),
        ('{"config": "ü"}'.encode("cp1252"), r"(?=.*UTF-8).*\b1\b.*\b13\b"),
        (b'\xef\xbb\xbf{"config": "a",}', r"\b1\b.*\b15\b"),
        (b'{"config": 1}', "a string, not an integer"),
    ],
)
def test_invalid_json_is_explained(raw: bytes, said: str) -> None:
    with pytest.raises(RequestDecodeError, match=said):
        read(raw)
