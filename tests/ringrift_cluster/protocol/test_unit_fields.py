"""Durations and sizes with units in settings, `ringrift.toml` and options."""

from __future__ import annotations

import inspect
import json
from typing import Annotated, get_args, get_type_hints

import click
import jsonschema_rs
import msgspec
import pytest

from ringrift_cluster.cli.core.parameters import Option, build_click_parameter
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.config.settings_profiles import Profile, build_profile_settings
from ringrift_cluster.projects.manifest_schema import build_project_file_schema
from ringrift_cluster.projects.manifest_tables import convert_toml_table_to_struct
from ringrift_cluster.protocol.decoding import decode_written_setting
from ringrift_cluster.protocol.setting_fields import change_field
from ringrift_cluster.protocol.unit_fields import (
    add_units_to_unusual_numbers,
    find_quantity,
    format_setting_units,
    parse_units,
)
from statemachine.quantities import DAYS, HOURS, SECONDS
from statemachine.settings import Rented, Timing
from statemachine.settings.codec import GROUPS, KEYED, encode_all_fields
from statemachine.settings.templates import Template
from statemachine.types import Needs


@pytest.mark.parametrize(
    ("text", "expected_ms"),
    [
        ("8h", 28_800_000),
        ("5m", 300_000),
        ("5 MIN", 300_000),
        ("1h30m", 5_400_000),
        ("1.1s", 1_100),
        ("250ms", 250),
        ("90000", 90_000),
        ("9e4", 90_000),
        ("90 000", 90_000),
    ],
)
@pytest.mark.parametrize("path", ["grace_ms", "timeout_ms.training"])
def test_a_field_takes_a_duration(path, text, expected_ms):
    assert change_field("timing", msgspec.to_builtins(Timing()), path, text) == expected_ms


@pytest.mark.parametrize("fields", [{"grace_ms": "60"}, {"grace_ms": "8GiB"}, {"needs": {"ram_bytes": "8h"}}])
def test_a_missing_or_wrong_unit_is_refused_with_the_name_of_the_field(fields):
    with pytest.raises(ValueError, match=r"grace_ms|needs\.ram_bytes"):
        decode_written_setting("template/t", json.dumps({"argv": ["x"], **fields}))


def test_settings_and_project_files_convert_fields_but_not_parameters():
    fields = {"grace_ms": "2m", "needs": {"ram_bytes": "8GiB", "disk_bytes": "4GB"}, "defaults": {"think_ms": "5s"}}
    template = decode_written_setting("template/t", json.dumps({"argv": ["x"], **fields}))
    assert template == convert_toml_table_to_struct({"argv": ["x"], **fields}, Template, "training")
    assert (template.grace_ms, template.needs.ram_bytes, template.needs.disk_bytes) == (120_000, 8 << 30, 4 * 10**9)
    assert template.defaults == {"think_ms": "5s"}
    validator = jsonschema_rs.validator_for(build_project_file_schema())
    assert validator.is_valid({"configs": ["a"], "evaluation": {"run": "x", **fields}})
    assert not validator.is_valid({"configs": ["a"], "evaluation": {"run": "x", "grace_ms": "60"}})


@pytest.mark.parametrize(
    "fields", [{"grace_ms": 60}, {"grace_ms": "2M"}, {"needs": {"ram_bytes": 16}}, {"needs": {"ram_bytes": "8G"}}]
)
def test_a_project_file_and_its_schema_refuse_a_mistake(fields):
    with pytest.raises(ValueError):
        convert_toml_table_to_struct({"argv": ["x"], **fields}, Template, "training")
    validator = jsonschema_rs.validator_for(build_project_file_schema())
    assert not validator.is_valid({"configs": ["a"], "evaluation": {"run": "x", **fields}})


def test_an_accepted_tiny_value_is_accepted_again_after_sending():
    template = Template(("x",), grace_ms=8, needs=Needs(ram_bytes=16, disk_bytes=2**30))
    sent = msgspec.json.encode(add_units_to_unusual_numbers(template, Template)).decode()
    assert decode_written_setting("template/t", sent) == template


def test_every_default_and_preset_is_in_its_range():
    settings = [kind() for name, kind in GROUPS.items() if name not in KEYED]
    for profile in Profile:
        settings += build_profile_settings(profile).values()
    assert [parse_units(setting, type(setting)) for setting in settings] == settings


def iter_struct_types(hint):
    if isinstance(hint, msgspec.StructMeta):
        yield hint
    for part in get_type_hints(hint).values() if isinstance(hint, msgspec.StructMeta) else get_args(hint):
        yield from iter_struct_types(part)


def test_every_duration_and_size_of_a_setting_declares_its_unit():
    # The autoscaler and the upload of a project write the excluded types, whose `_ms` fields are points in time.
    groups = (kind for name, kind in GROUPS.items() if name not in ("rentals", "project"))
    kinds = {nested for kind in groups for nested in iter_struct_types(kind)} - {Rented}
    fields = [
        (kind, name) for kind in kinds for name in kind.__struct_fields__ if name.endswith(("_ms", "_bytes", "_gb"))
    ]
    assert len(fields) > 30
    assert [field for field in fields if find_quantity(*field) is None] == []


def test_displayed_settings_parse_back_to_the_same_values():
    settings = {"timing": Timing(grace_ms=60_001), **build_profile_settings(Profile.FLEET)}
    for name, value in settings.items():
        displayed = format_setting_units(name, json.loads(encode_all_fields(value)))
        assert decode_written_setting(name, json.dumps(displayed)) == value
    assert format_setting_units("timing", {"lease_ms": {"default": 300_000}}) == {"lease_ms": {"default": "5m"}}


def test_a_quoted_number_of_seats_is_not_offered_only_the_name_both():
    with pytest.raises(ValueError, match="integer"):
        convert_toml_table_to_struct({"argv": ["x"], "seats_a": "1"}, Template, "evaluation")


def convert_option(quantity, kind: type, text: str) -> object:
    annotation = Annotated[kind, Option(max=1_000, quantity=quantity)]
    parameter = inspect.Parameter("option", inspect.Parameter.KEYWORD_ONLY, default=0, annotation=annotation)
    return build_click_parameter(parameter).type.convert(text, None, None)


@pytest.mark.parametrize(
    ("quantity", "kind", "text", "expected"),
    [(HOURS, float, "90m", 1.5), (HOURS, float, "1e1", 10), (SECONDS, float, "2m", 120), (DAYS, int, "48h", 2)],
)
def test_an_option_converts_a_duration_to_its_own_unit(quantity, kind, text, expected):
    assert convert_option(quantity, kind, text) == expected


@pytest.mark.parametrize(
    ("quantity", "kind", "text"),
    [(SECONDS, float, "1h"), (DAYS, int, "1h"), (SECONDS, float, "2M"), (None, float, "2m")],
)
def test_an_option_refuses_a_value_that_does_not_fit(quantity, kind, text):
    with pytest.raises(click.BadParameter):
        convert_option(quantity, kind, text)


def test_node_settings_take_units():
    settings = Settings.model_validate({"stop_grace_s": "2m", "progress_every_s": "1e1", "disk_floor_gib": "512MiB"})
    assert (settings.stop_grace_s, settings.progress_every_s, settings.disk_floor_gib) == (120, 10, 0.5)
