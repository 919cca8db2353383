"""The warnings about durations and sizes, and the readable form in which commands echo them."""

from __future__ import annotations

from random import Random

import msgspec
import pytest

from executors.text import units
from ringrift_cluster.config import settings_profiles
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.config.unit_values import list_node_unit_values
from ringrift_cluster.protocol.setting_fields import change_field
from ringrift_cluster.protocol.unit_values import list_assigned_setting_values, list_unit_values
from ringrift_cluster.protocol.unit_warnings import Dimension, UnitValue, find_doubt
from statemachine.settings import Machine
from statemachine.settings import codec as settings_codec
from statemachine.settings.cluster import Timing
from statemachine.settings.templates import Template
from statemachine.types import Needs

SETTINGS = {"timing": Timing(), "template/t": Template(("true",), needs=Needs()), "machine/m": Machine()}
TIMEOUT, RAM = ("timing", "timeout_ms.training"), ("template/t", "needs.ram_bytes")
MEMORY_GB = ("machine/m", "memory_gb")


def convert_to_plain_data(setting):
    return msgspec.json.decode(settings_codec.encode_all_fields(setting))


def assign_field(name, path, text):
    """Interpret a value as `settings change` and `configs set` do."""
    data = convert_to_plain_data(SETTINGS[name])
    change_field(name, data, path, text)
    (value,) = list_assigned_setting_values(name, data, {path: text})
    return value


def replace_setting(name, path, text):
    """Interpret a value as `settings set` and `ringrift.toml` do."""
    data = int(text) if text.isdecimal() else text
    for step in reversed(path.split(".")):
        data = {step: data}
    (value,) = list_unit_values(data, type(SETTINGS[name]))
    return value


@pytest.mark.parametrize(
    ("field", "text", "amount", "is_ambiguous", "meant"),
    [
        (TIMEOUT, "30M", 30_000_000, True, [1_800_000, 30_000_000]),
        (TIMEOUT, "8", 8, False, [8_000, 480_000, 28_800_000]),
        (TIMEOUT, "3600", 3_600, False, [3_600_000]),
        (RAM, "16G", 16 * 10**9, True, [16 * 2**30, 16 * 10**9]),
        (RAM, "16g", 16 * 2**30, True, [16 * 2**30, 16 * 10**9]),
        (RAM, "16", 16, False, [16 * 2**30, 16 * 2**20]),
        (RAM, "16384", 16_384, False, [16 * 2**30]),
        (MEMORY_GB, "64G", 64 * 10**18, False, [64 * 10**9]),
    ],
)
def test_a_doubtful_spelling_keeps_its_meaning_and_gets_suggestions(field, text, amount, is_ambiguous, meant):
    value = assign_field(*field, text)
    doubt = find_doubt(value)
    assert value.amount == amount
    assert doubt.is_ambiguous == is_ambiguous
    assert [assign_field(*field, spelling).amount for spelling in doubt.suggestions] == meant


@pytest.mark.parametrize(
    ("field", "texts"),
    [
        (TIMEOUT, "30m 1H30M 5s 60000 8h"),
        (RAM, "0 0G 16GiB 16gb 16Gi 512MB 1073741824"),
        (MEMORY_GB, "0 16"),
        (("timing", "backoff_ms"), "1 50ms"),
        (("timing", "heartbeat_ms"), "200 500ms"),
    ],
)
def test_clear_and_legitimately_small_values_get_no_warning(field, texts):
    assert [text for text in texts.split() if find_doubt(assign_field(*field, text))] == []


@pytest.mark.system
def test_every_suggestion_has_one_meaning_and_gets_no_warning():
    rng = Random(1)
    duration_units, size_units = ["", "M", "m", "k", "ms", "s"], ["", "B", "k", "K", "M", "g", "G", "T", "KB", "PiB"]
    fields = [(TIMEOUT, duration_units), (("timing", "grace_ms"), duration_units), (RAM, size_units)]
    checked_count = 0
    for _ in range(400):
        field, unit_names = rng.choice(fields)
        unit = rng.choice(unit_names)
        fraction = rng.choice(["", ".5"]) if unit else ""
        doubt = find_doubt(assign_field(*field, f"{rng.randint(1, 10 ** rng.randint(1, 3))}{fraction}{unit}"))
        for spelling in doubt.suggestions if doubt else ():
            value = assign_field(*field, spelling)
            assert value.amount == replace_setting(*field, spelling).amount, spelling
            assert find_doubt(value) is None, spelling
            checked_count += 1
    assert checked_count > 100


def test_a_suggestion_for_an_option_without_units_is_a_plain_number():
    hour_ms = 3_600_000
    doubt = find_doubt(UnitValue("--gpu-hours", Dimension.DURATION, "30M", 30e6 * hour_ms, hour_ms))
    assert float(doubt.suggestions[0]) == 0.5


def test_an_echo_parses_back_to_the_stored_amount():
    rng = Random(2)
    for _ in range(2000):
        amount = rng.randint(1, 999) * rng.choice([1, 1000, 1024, 60_000, 10**6, 2**20, 10**9, 2**30, 2**30 + 1])
        assert units.parse_duration_ms(units.format_readable_duration(amount)) == amount
        for text in units.format_readable_size(amount).removesuffix(")").split(" ("):
            size = units.parse_size(text, base=1000)
            tolerance = 0.0501 * size.bytes_per_unit if "." in text else 0
            assert abs(size.amount * size.bytes_per_unit - amount) <= tolerance, text


def test_no_default_gets_a_warning():
    settings = [kind() for name, kind in settings_codec.GROUPS.items() if name not in settings_codec.KEYED]
    for profile in settings_profiles.Profile:
        settings += settings_profiles.build_profile_settings(profile).values()
    values = [value for entry in settings for value in list_unit_values(convert_to_plain_data(entry), type(entry))]
    node_defaults = {name: field.default for name, field in Settings.model_fields.items()}
    values += list_node_unit_values(node_defaults, load_node_settings({}))
    assert len(values) > 50
    assert list(filter(find_doubt, values)) == []
