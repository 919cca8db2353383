"""The parser of durations and sizes that all interfaces share."""

from __future__ import annotations

import re
from random import Random

import pytest
from pydantic import ByteSize, TypeAdapter

from executors.text import units
from statemachine.quantities import ANY_DURATION, ANY_SIZE, HOURS, LONG_DURATION, SECONDS, SIZE, SIZE_IN_GB


@pytest.mark.parametrize(
    ("quantity", "given", "number"),
    [
        (LONG_DURATION, "8h", 28_800_000),
        (LONG_DURATION, "30m", 1_800_000),
        (LONG_DURATION, "5 MIN", 300_000),
        (LONG_DURATION, "1H30M", 5_400_000),
        (LONG_DURATION, "8ms", 8),
        (LONG_DURATION, "1e4", 10_000),
        (LONG_DURATION, 0, 0),
        (SECONDS, "90", 90),
        (HOURS, "90min", 1.5),
        (HOURS, "1,5", 1.5),
        (SIZE, "8GB", 8 * 10**9),
        (SIZE, "8 gib", 2**33),
        (SIZE, "8Gi", 2**33),
        (SIZE, "8Gbit", 10**9),
        (SIZE, "1,5GB", 1_500_000_000),
        (SIZE, "12 MB/s", 12_000_000),
        (SIZE, "8,589,934,592", 2**33),
        (SIZE, "16B", 16),
        (SIZE_IN_GB, "64GB", 64),
    ],
)
def test_a_value_is_converted_to_the_unit_of_its_field(quantity, given, number):
    assert units.parse_quantity(given, quantity) == number


@pytest.mark.parametrize(
    ("quantity", "given", "meanings"),
    [
        (LONG_DURATION, "30M", {1_800_000, 30_000_000}),
        (SECONDS, "1.5 M", {90, 1_500}),
        (LONG_DURATION, 8, {8, 8_000, 480_000, 28_800_000, 691_200_000}),
        (SIZE, "8G", {2**33, 8 * 10**9}),
        (SIZE, "8 g", {2**33, 8 * 10**9}),
        (SIZE, "12M/s", {12 * 2**20, 12 * 10**6}),
        (SIZE, "16", {16, 16 * 2**20, 16 * 2**30}),
        (SIZE_IN_GB, 64 * 10**9, {64}),
    ],
)
def test_a_mistake_is_refused_with_a_valid_spelling_of_each_meaning(quantity, given, meanings):
    with pytest.raises(ValueError) as error:
        units.parse_quantity(given, quantity)
    spellings = re.findall(r"[0-9.]+[A-Za-z]+", str(error.value))
    assert {units.parse_quantity(spelling, quantity) for spelling in spellings} == meanings


@pytest.mark.parametrize(
    "text",
    ["", "GB", "-1", "-1GB", "nan", "inf", "5%", "8X", "8iB", "1,500MB", "8GB/h", "9" * 400, "8G.", "8G B", "8h"],
)
def test_an_invalid_size_is_refused(text):
    with pytest.raises(ValueError):
        units.parse_quantity(text, ANY_SIZE)


@pytest.mark.parametrize("text", ["", "h", "-1", "1w", "30m1h", "1h30", "1,5h", "1,500", "9k", "nan", "8GiB"])
def test_an_invalid_duration_is_refused(text):
    with pytest.raises(ValueError):
        units.parse_quantity(text, ANY_DURATION)


def test_a_value_is_not_rounded_to_the_zero_that_disables_a_feature():
    with pytest.raises(ValueError):
        units.parse_quantity("0.1ms", ANY_DURATION, is_integer=True)


@pytest.mark.parametrize("unit", sorted(unit for unit in ByteSize.byte_sizes if len(unit) > 1))
def test_a_size_has_the_value_that_pydantic_gives_it(unit):
    assert units.parse_quantity(f"24{unit}", ANY_SIZE) == TypeAdapter(ByteSize).validate_python(f"24{unit}")


def test_an_echo_parses_back_to_the_stored_amount():
    rng = Random(2)
    for _ in range(500):
        amount = rng.randint(1, 999) * rng.choice([1, 1000, 1024, 60_000, 10**6, 2**20, 10**9, 2**30, 2**30 + 1])
        assert units.parse_duration_ms(units.format_readable_duration(amount)) == amount
        for quantity in (LONG_DURATION, SIZE):
            assert units.parse_quantity(units.format_exact_quantity(amount, quantity), quantity) == amount
        for text in units.format_readable_size(amount).removesuffix(")").split(" ("):
            assert units.parse_size_bytes(text) == pytest.approx(amount, rel=0.051 if "." in text else 0), text
