"""Parsing numbers in text, removing terminal codes, and extracting the values of a summary."""

from __future__ import annotations

import math
import re

import pytest
import regex
from hypothesis import example, given
from hypothesis import strategies as st

from executors.jobs import output_patterns
from executors.results import collect, result_format, summary
from executors.text import numbers, terminal
from statemachine.commands.work import AddWork
from statemachine.settings.templates import Template
from statemachine.types import MAX_COUNT

counts = st.integers(0, MAX_COUNT)
#: Pairs of thousands separator and decimal separator.
STYLES = [(",", "."), (".", ","), (" ", ","), ("\u00a0", ","), ("\u202f", ","), ("'", "."), ("\u2019", "."), ("_", ".")]
PLAYERS = {"participant_a": "heuristic", "participant_b": "random"}
texts = st.text(st.sampled_from("0123456789.,_' \u2009-+\u2212eEkMGiB%naif")) | st.text()


@given(counts, st.sampled_from(STYLES), st.sampled_from(["", ".", ",", ";"]))
def test_a_whole_number_is_read_however_its_thousands_are_separated(number, style, end):
    grouped = f"{number:,}".replace(",", style[0])
    if style[0] == "." and grouped.count(".") == 1:
        return  # 1.234 is a fraction
    assert numbers.parse_count(grouped + end) == number


@given(counts, st.integers(1, 9999), st.sampled_from(STYLES), st.sampled_from(["", "-", "\u2212", "+"]))
def test_a_fraction_is_read_with_either_decimal_sign(whole, part, style, sign):
    grouped = f"{whole:,}".replace(",", style[0])
    value = float(f"{whole}.{part:04}") * (-1 if sign in ("-", "\u2212") else 1)
    assert numbers.parse_finite_number(f"{sign}{grouped}{style[1]}{part:04}") == value
    assert numbers.parse_finite_number(f"{sign}{whole}{style[1]}{part:04}") == value


@given(st.floats(allow_nan=False, allow_infinity=False), st.sampled_from([repr, "{:.3e}".format, "{:.4f}".format]))
def test_what_a_program_prints_is_kept_and_a_decimal_comma_changes_nothing(number, write):
    text = write(number)
    if len(text) > numbers.MAX_CHARS:
        return
    assert numbers.parse_number(text).digits == text
    assert summary.parse_summary_counts_and_metrics({"loss": text}) == ({}, {"loss": text})
    assert summary.parse_summary_counts_and_metrics({"loss": text.replace(".", ",", 1)}) == (
        {},
        {"loss": text},
    ) or re.search(r"^-?[1-9]\d{0,2}\.\d{3}$", text)


@given(texts)
@example("1e9999")
@example("-nan")
@example("9" * 64)
@example("inf GB")
def test_any_text_is_a_number_or_is_refused(text):
    whole, number = numbers.parse_count(text), numbers.parse_number(text)
    assert whole is None or 0 <= whole <= MAX_COUNT
    if number is None or number.alternative or not math.isfinite(number.exact_value):
        with pytest.raises(ValueError):
            numbers.parse_finite_number(text)
    elif abs(number.exact_value) < 10**300:
        assert math.isclose(numbers.parse_finite_number(text, percent=True), number.exact_value)
        assert whole is None or whole == numbers.parse_finite_number(text)
    found = summary.parse_summary_counts_and_metrics({"n": text})
    assert len(found.counts) + len(found.metrics) == 1


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("0,7134", 0.7134), ("0,5", 0.5), ("0,05", 0.05), ("0,713", 0.713), ("1,25", 1.25), ("7,134e-01", 0.7134),
        ("12.5k", 12_500), ("1.5M", 1_500_000), ("3 GB", 3 * 10**9), ("4 KiB", 4096), ("1,5 GiB", 1.5 * 2**30),
        ("\u22123", -3), ("1e+06", 1e6), ("-0.0", 0.0), ("0", 0), ("5.", 5),
        ("0.71,", 0.71),
    ],
)  # fmt: skip
def test_a_number_is_read_as_people_read_it(text, value):
    assert numbers.parse_finite_number(text) == value


@pytest.mark.parametrize(
    ("text", "meanings"),
    [
        ("12,345", r"12345.*12\.345"), ("1.234.567", "1234567"), ("12,34,567", None),
        ("2026_12_22", None), ("nan", None), ("-inf", None), ("1e999", None),
        ("", None),
        ("1.2.3", None), ("3m", None), ("7B", None), ("1/3", None), ("0x1f", None),
    ],
)  # fmt: skip
def test_invalid_or_ambiguous_number_is_rejected(text, meanings):
    with pytest.raises(ValueError, match=meanings):
        numbers.parse_finite_number(text)


def test_a_percentage_is_no_count_and_no_share_but_can_be_compared():
    assert [numbers.parse_finite_number(text, percent=True) for text in ("85 %", "85,5%")] == [85, 85.5]
    assert summary.parse_summary_counts_and_metrics({"wins": "55%", "score": "85 %"}) == (
        {},
        {"wins": "55%", "score": "85 %"},
    )
    with pytest.raises(ValueError):
        numbers.parse_finite_number("85 %")


@pytest.mark.parametrize(
    ("groups", "found"),
    [
        ({"games": "12,345", "loss": "0,7134"}, ({"games": 12345}, {"loss": "0.7134"})),
        ({"games": "12.5k", "memory": "3 GB"}, ({"games": 12500}, {"memory": "3 GB"})),
        ({"games": "256.0", "epoch": "3.0", "loss": "0"}, ({"games": 256, "loss": 0}, {"epoch": "3.0"})),
        ({"steps": "1,234", "rate": "0.01"}, ({"steps": 1234}, {"rate": "0.01"})),
        ({"loss": "1,234", "rate": "0,01"}, ({}, {"loss": "1,234", "rate": "0.01"})),
        ({"day": "2026_12_22", "node": "192.168.100.200"}, ({}, {"day": "2026_12_22", "node": "192.168.100.200"})),
        ({"at": "1795735654254"}, ({}, {"at": "1795735654254"})),
        ({"loss": "nan", "best": "-inf", "who": "me"}, ({}, {"loss": "nan", "best": "-inf", "who": "me"})),
    ],
)
def test_a_summary_has_whole_numbers_as_counts_and_the_others_as_metrics(groups, found):
    assert summary.parse_summary_counts_and_metrics(groups) == found


@pytest.mark.parametrize(
    ("item", "line", "wrong"),
    [
        (AddWork("w", "selfplay"), "1,25 games 1 wins", "games.*'1.25'"),
        (AddWork("w", "other"), "1,25 games 1 wins", ""),
        (
            AddWork("w", "evaluation", params=PLAYERS),
            "9 games 3,5 wins",
            "wins.*'3.5'",
        ),
        (AddWork("w", "evaluation", params=PLAYERS), "9 games 10 wins", "10 wins.*9 games"),
        (AddWork("w", "evaluation", params=PLAYERS), "9 games 0 wins", ""),
    ],
)
def test_a_figure_that_an_item_needs_is_refused_with_its_line(tmp_path, item, line, wrong):
    (tmp_path / "stdout.log").write_text(f"{line}\n")
    template = Template(argv=("p",), summary=r"(?P<games>\S+) games (?P<wins>\S+) wins")
    given = (
        tmp_path,
        template,
        bytes,
        summary.get_strictly_validated_count_names(item, template),
    )
    if wrong:
        with pytest.raises(result_format.NoUsableResult, match=wrong) as raised:
            collect.collect_result(*given)
        assert line in str(raised.value)
    else:
        assert collect.collect_result(*given)


@pytest.mark.parametrize(
    ("written", "seen"),
    [
        ("played \x1b[32m5\x1b[0m games", ["played 5 games"]),
        ("\x1b[1;38;5;208mloss\x1b[m 0.5\x1b[K", ["loss 0.5"]),
        ("played \x1b(B\x1b[m5 games", ["played 5 games"]),
        ("\x1b]0;title 9\x07\x1b]8;;http://x/9\x1b\\5 games\x1b]8;;\x1b\\", ["5 games"]),
        ("1/9\r2/9\r\n3/9", ["1/9", "2/9", "3/9"]),
        ("1/9\x1b[2K\x1b[1G2/9\x1b[1A\x1b[2K3/9", ["1/9", "", "2/9", "", "3/9"]),
        ("games\x1b[30G5\x1b[4C7", ["games 5 7"]),
        ("done 9\b10%\b\b\b20%", ["done 20%"]),
        ("\u2068\u200f5\u2069 games", ["5 games"]),
    ],
)
def test_terminal_codes_are_removed(written, seen):
    assert terminal.split_visible_lines(written) == seen


@given(st.text(st.sampled_from("ab5 \t\n\x1b[]()0;1mKGAH\b\r\x07\\")))
def test_no_escape_code_remains_in_any_text(text):
    assert not set(terminal.strip_escape_codes(text)) & set("\x1b\x07\b")


def test_pattern_with_color_codes_still_matches():
    output = "played \x1b[32m5\x1b[0m games"
    for pattern in (r"played (?P<n>\d+) games", r"\x1b\[32m(?P<n>\d+)", r"\[32m(?P<n>\d+)", "\x1b.32m(?P<n>[0-9]+)"):
        compiled = regex.compile(pattern)
        found = output_patterns.find_last_match(compiled, output_patterns.split_output_lines(compiled, output), 1.0)
        assert found is not None, pattern
        assert found["n"] == "5"
