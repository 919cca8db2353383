"""Parses numbers in the formats that people and programs use, such as 0,7134 or 12,345 or 12.5k or 85 % or 1e-05.

A comma is a thousands separator if it separates groups of three digits, and a decimal separator otherwise. So 12,345 is
an integer, while 1,25 and 0,713 are not. `parse_finite_number`, which also accepts fractions, rejects 1,234 as
ambiguous.
"""

from __future__ import annotations

import math
import re
import unicodedata
from decimal import Decimal
from typing import NamedTuple

from statemachine.types import MAX_COUNT

#: The maximum length of a number. Longer strings are assumed to be hashes or other identifiers.
MAX_CHARS = 64
#: The Unicode minus sign and its common substitutes, the en dash and the full-width hyphen.
_MINUS = "\u2212\u2013\uff0d"
#: Spaces that can separate thousands: regular, no-break, figure, thin and narrow no-break.
_SPACES = " \u00a0\u2007\u2009\u202f"
_SIZES = {"k": 10**3, "K": 10**3, "M": 10**6, "G": 10**9, "T": 10**12}
_BINARY = {f"{size}i": 1 << 10 * power for power, size in enumerate("KMGT", 1)}
UNITS = {"": 1, "%": 1, **_SIZES, **_BINARY, **{f"{size}B": factor for size, factor in (_SIZES | _BINARY).items()}}

_NUMBER = re.compile(
    rf"""(?P<sign>[-+{_MINUS}]?)
    (?: (?P<thousands>[1-9]\d{{0,2}}(?:(?P<mark>[,._'\u2019{_SPACES}])\d{{3}})(?:(?P=mark)\d{{3}})*)
        (?:(?!(?P=mark))(?P<point>[.,])(?P<part>\d*))?
      | (?P<plain>\d+(?:[.,]\d*)?|[.,]\d+)(?:[eE](?P<exponent>[-+{_MINUS}]?\d{{1,4}}))?
      | (?P<other>(?i:nan|inf|infinity))
    )
    [{_SPACES}]?(?P<unit>{"|".join(sorted(UNITS, key=len, reverse=True))})
    [.,;:_]?""",
    re.VERBOSE,
)


class ParsedNumber(NamedTuple):
    """A number parsed from text."""

    #: The number in Python and JSON notation, without its unit. Text already in that notation is unchanged.
    digits: str
    unit: str = ""
    #: Another possible interpretation of the text. Empty if the text is unambiguous.
    alternative: str = ""
    #: Whether the text uses a decimal comma.
    comma: bool = False

    @property
    def exact_value(self) -> Decimal:
        """The exact value, multiplied by the unit's factor."""
        return Decimal(self.digits) * UNITS[self.unit]


def parse_number(text: str) -> ParsedNumber | None:
    """Parse a whole string as a number, ignoring one trailing punctuation mark. Return None if it is not a number."""
    match = _NUMBER.fullmatch(text.strip()) if len(text) <= MAX_CHARS else None
    if match is None:
        return None
    sign, unit = _convert_digits_to_ascii(match["sign"]), match["unit"]
    if match["other"]:
        return ParsedNumber(sign + match["other"], unit)
    thousands, separator, fraction = match["thousands"], match["mark"], match["part"]
    if thousands and (separator != "." or fraction is not None or thousands.count(".") > 1):
        integer_part = sign + _convert_digits_to_ascii(thousands.replace(separator, ""))
        if fraction:
            return ParsedNumber(
                f"{integer_part}.{_convert_digits_to_ascii(fraction)}", unit, comma=match["point"] == ","
            )
        if separator == ",":
            return ParsedNumber(
                integer_part, unit, "" if thousands.count(",") > 1 else sign + thousands.replace(",", ".")
            )
        return ParsedNumber(integer_part, unit, "a version or an address" if separator == "." else "")
    mantissa = (match["plain"] or thousands).removesuffix(",")
    exponent = f"e{_convert_digits_to_ascii(match['exponent'])}" if match["exponent"] else ""
    return ParsedNumber(
        sign + _convert_digits_to_ascii(mantissa.replace(",", ".")) + exponent, unit, comma="," in mantissa
    )


def _convert_digits_to_ascii(part: str) -> str:
    """Convert a Unicode minus sign and digits of any script to ASCII."""
    if part.isascii():
        return part
    return "".join("-" if character in _MINUS else str(unicodedata.decimal(character, character)) for character in part)


def parse_count(text: str) -> int | None:
    """Parse a count such as 12,345 or 12.5k or 1e+06. Return None unless it is an integer from 0 to `MAX_COUNT`.

    A percentage is never a count, because 55 % of the games does not mean 55 games.
    """
    number = parse_number(text)
    if number is None or number.unit == "%":
        return None
    exact = number.exact_value
    if not exact.is_finite() or not 0 <= exact <= MAX_COUNT:
        return None
    return int(exact) if exact == exact.to_integral_value() else None


def parse_finite_number(text: str, *, percent: bool = False) -> int | float:
    """Parse a finite number. Raises ValueError with a message that follows the value, such as "is not a number".

    If `percent` is set, 85 % is parsed as 85. Use that for values that are compared only with other percentages.
    """
    number = parse_number(text)
    if number is None:
        raise ValueError("is not a number")
    if number.alternative:
        raise ValueError(f"could mean {number.digits} or {number.alternative}; remove the digit separators")
    if number.unit == "%" and not percent:
        raise ValueError("could mean a percentage or a fraction; write the number without the % sign")
    exact, scaled = number.exact_value, UNITS[number.unit] > 1
    as_float = float(exact if scaled else number.digits)
    if not math.isfinite(as_float):
        raise ValueError("is not a finite number")
    if scaled:
        return int(exact) if exact == exact.to_integral_value() else as_float
    return int(number.digits) if number.digits.lstrip("+-").isdecimal() else as_float
