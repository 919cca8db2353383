"""The values of sizes and durations, in node settings and on the command line."""

from __future__ import annotations

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st
from pydantic import ByteSize, TypeAdapter

from executors.text import units
from ringrift_cluster.cli.commands.work import parse_byte_size_option as parse_size_option
from ringrift_cluster.cli.core.durations import parse_duration_seconds as parse_duration_option
from ringrift_cluster.config.setting_values import Bytes, Seconds

parse_size_setting = TypeAdapter(Bytes).validate_python
parse_duration_setting = TypeAdapter(Seconds).validate_python

AMOUNTS = st.from_regex(r"[0-9]{1,12}(\.[0-9]{1,9})?", fullmatch=True)
SPACES = st.sampled_from(["", " ", "  "])
CASES = st.sampled_from([str.lower, str.upper, str.title])


@pytest.mark.parametrize(
    ("text", "in_settings", "in_options"),
    [
        ("8G", 8 * 10**9, 2**33),
        ("8GB", 8 * 10**9, 8 * 10**9),
        ("8GiB", 2**33, 2**33),
        ("8Gbit", 10**9, 10**9),
        ("1,5GB", 1_500_000_000, 1_500_000_000),
        ("12 MB/s", 12_000_000, 12_000_000),
        ("1e3", 1000, 1000),
        ("1.9", 1, 2),
    ],
)
def test_settings_and_options_differ_only_in_short_units_and_rounding(
    text: str, in_settings: int, in_options: int
) -> None:
    assert (parse_size_setting(text), parse_size_option(text)) == (in_settings, in_options)


@pytest.mark.system
@seed(1)
@given(amount=AMOUNTS, space=SPACES, unit=st.sampled_from(["", *sorted(ByteSize.byte_sizes)]), case=CASES)
def test_a_size_setting_has_the_value_that_pydantic_gives_it(amount, space, unit, case) -> None:
    released = TypeAdapter(ByteSize).validate_python(f"{float(amount):f}{unit}")
    assert parse_size_setting(f"{amount}{space}{case(unit)}") == released


@pytest.mark.system
@seed(2)
@given(
    amount=AMOUNTS,
    space=SPACES,
    power=st.integers(1, 4),
    suffix=st.sampled_from(["", "b", "i", "ib"]),
    case=CASES,
)
def test_a_size_option_is_binary_unless_its_unit_is_decimal(amount, space, power, suffix, case) -> None:
    base = 1000 if suffix.startswith("b") else 1024
    unit = case("kmgt"[power - 1] + suffix)
    assert parse_size_option(f"{amount}{space}{unit}") == round(float(amount) * base**power)


@pytest.mark.system
@seed(3)
@given(
    amount=AMOUNTS,
    space=SPACES,
    unit=st.sampled_from([("", 1), ("s", 1), ("m", 60), ("h", 3600), ("d", 86_400)]),
    case=CASES,
)
def test_a_duration_has_the_same_value_in_settings_and_options(amount, space, unit, case) -> None:
    letter, seconds = unit
    text = f"{space}{amount}{space}{case(letter)}"
    assert parse_duration_setting(text) == parse_duration_option(text) == pytest.approx(float(amount) * seconds)


@pytest.mark.parametrize("base", [1000, 1024])
@pytest.mark.parametrize("text", ["", "GB", "-1", "nan", "inf", "5%", "8X", "8iB", "1,500MB", "8GB/h", "9" * 400])
def test_an_invalid_size_is_rejected(text, base) -> None:
    with pytest.raises(ValueError):
        units.parse_size(text, base=base)


@pytest.mark.parametrize("text", ["8G.", "8G B"])
def test_a_short_unit_is_never_read_as_decimal_if_the_base_is_binary(text: str) -> None:
    assert parse_size_setting(text) == 8 * 10**9
    with pytest.raises(ValueError):
        units.parse_size(text, base=1024)


@pytest.mark.parametrize("text", ["", "h", "-1", "1w", "30m1h", "1h30", "1,5h", "1e3", "nan"])
def test_an_invalid_duration_is_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        units.parse_duration_seconds(text)
