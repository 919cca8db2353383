"""Decoding errors name the source, the field and the required value."""

from pathlib import Path
from typing import Annotated, Literal

import msgspec
import pytest

from ringrift_cluster.config import settings_loader
from ringrift_cluster.projects import manifest
from ringrift_cluster.protocol.decoding import RequestDecodeError, decode_json


class Sample(msgspec.Struct, forbid_unknown_fields=True):
    size: Annotated[int, msgspec.Meta(ge=7)]
    tags: dict[Annotated[str, msgspec.Meta(max_length=3)], int | None] = {}
    mode: Literal["fast", "slow"] = "fast"


@pytest.mark.parametrize(
    ("body", "mentions"),
    [
        (b"[]", ["object", "list"]),
        (b"{}", ["size"]),
        (b'{"size": "x"}', ["size", "integer", "string"]),
        (b'{"size": 1}', ["size", "7"]),
        (b'{"size": 7, "tags": {"long": 1}}', ["key", "tags", "3"]),
        (b'{"size": 7, "tags": {"a": []}}', ["tags", "integer", "null"]),
        (b'{"size": 7, "mode": "x"}', ["mode", "fast", "slow"]),
        (b'{"sise": 7}', ["sise", "size"]),
    ],
)
def test_a_request_error_names_the_field_and_the_requirement(body: bytes, mentions: list[str]):
    with pytest.raises(RequestDecodeError) as caught:
        decode_json(msgspec.json.Decoder(Sample).decode, body, Sample)
    message = str(caught.value)
    assert all(word in message for word in mentions), message
    assert not any(raw in message for raw in ("Expected", " - at ", "Object ")), message


def test_a_stage_error_names_the_table_and_the_field(tmp_path: Path):
    with pytest.raises(ValueError, match=r"training\.run.*string"):
        manifest.validate_stage_table("training", {"run": 5}, tmp_path)


def test_a_node_setting_error_names_the_file_only_if_the_value_comes_from_it(tmp_path: Path):
    file = tmp_path / "node.toml"
    file.write_text('cpu_slots = "many"\n')
    with pytest.raises(settings_loader.SettingsError, match=r"cpu_slots.*node\.toml"):
        settings_loader.load_node_settings({}, file)
    with pytest.raises(settings_loader.SettingsError, match="cpu_slots") as caught:
        settings_loader.load_node_settings({"cpu_slots": "few"}, file)
    assert file.name not in str(caught.value)


@pytest.mark.parametrize("name", ["data_dir", "notice_file"])
def test_an_empty_path_is_refused_instead_of_meaning_the_current_directory(tmp_path: Path, name: str):
    file = tmp_path / "node.toml"
    file.write_text(f'{name} = ""\n')
    with pytest.raises(settings_loader.SettingsError, match=name):
        settings_loader.load_node_settings({}, file)
