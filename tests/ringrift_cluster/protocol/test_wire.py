"""Requests omit unused fields, and responses may have unknown fields."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest
from msgspec import Raw, Struct

from ringrift_cluster.api.examples import EXAMPLES
from ringrift_cluster.client import NewWork
from ringrift_cluster.protocol.wire import decode_response, encode_request
from statemachine.commands.work import AddWork, AddWork3
from statemachine.settings.templates import OutputRule, Template
from statemachine.types import Needs
from tests.docs.client_methods import list_request_types


class Response(Struct):
    templates: dict[str, Template]
    items: list[AddWork | AddWork3]
    pair: tuple[int, Needs]
    untyped: Raw


def test_every_kind_of_request_means_the_same_without_its_defaults():
    declared_examples = {kind: msgspec.convert(kind.route.example, kind) for kind in list_request_types()}
    for kind, example in (EXAMPLES | declared_examples).items():
        complete = msgspec.json.decode(msgspec.json.encode(example), type=kind)
        assert msgspec.json.decode(encode_request(example), type=kind) == complete


def test_defaults_are_omitted_at_any_depth():
    template = Template(("true",), env={"EMPTY": ""}, outputs=(OutputRule("*", "games"),), needs=Needs(cpu_slots=0))
    assert json.loads(encode_request([NewWork(work_type="export"), {"template": template}])) == [
        {"work_type": "export"},
        {
            "template": {
                "argv": ["true"],
                "env": {"EMPTY": ""},
                "outputs": [{"glob": "*", "kind": "games"}],
                "needs": {"cpu_slots": 0},
            }
        },
    ]


def test_unknown_fields_are_ignored_at_any_depth():
    template = Template(("true",), env={"later": "kept"}, outputs=(OutputRule("*", "games"),), exit_codes={3: "oom"})
    item = AddWork3("w", "training", needs=Needs(gpus=1), window_games=9)
    expected = Response({"later": template}, [item], (1, Needs()), Raw(b'{"later":1}'))
    data: Any = json.loads(msgspec.json.encode(expected))
    template_data, item_data = data["templates"]["later"], data["items"][0]
    for part in (data, template_data, template_data["outputs"][0], item_data, item_data["needs"], data["pair"][1]):
        part["later"] = {"added": [1]}
        assert decode_response(json.dumps(data, separators=(",", ":")), Response) == expected


@pytest.mark.parametrize("body", ['{"argv": 1, "later": 1}', '{"later": 1}', "[]", "{"])
def test_an_invalid_response_is_still_an_error(body):
    with pytest.raises(msgspec.DecodeError):
        decode_response(body, Template)
