"""Reads numbers as people and programs write them: 0,7134 and 12,345, 12.5k, 85 % and 1e-05. Pure.

A comma before three digits separates thousands; any other one is a decimal sign. So 12,345 is a whole number, and 1,25
and 0,713 are none. Where a number need not be whole, `value` refuses 1,234, which could mean both.
"""

from __future__ import annotations

import math
import re
import unicodedata
from decimal import Decimal
from typing import NamedTuple

from statemachine.types import MAX_COUNT

#: longer texts are hashes and the like
MAX_CHARS = 64
#: the minus sign and what is set in its place: the en dash and the full-width hyphen
_MINUS = "\u2212\u2013\uff0d"
#: blanks that separate thousands: the usual one, no-break, figure, thin and narrow no-break
_BLANKS = " \u00a0\u2007\u2009\u202f"
_SIZES = {"k": 10**3, "K": 10**3, "M": 10**6, "G": 10**9, "T": 10**12}
_BINARY = {f"{size}i": 1 << 10 * power for power, size in enumerate("KMGT", 1)}
UNITS = {"": 1, "%": 1, **_SIZES, **_BINARY, **{f"{size}B": factor for size, factor in (_SIZES | _BINARY).items()}}

_NUMBER = re.compile(
    rf"""(?P<sign>[-+{_MINUS}]?)
    (?: (?P<thousands>[1-9]\d{{0,2}}(?:(?P<mark>[,._'\u2019{_BLANKS}])\d{{3}})(?:(?P=mark)\d{{3}})*)
        (?:(?!(?P=mark))(?P<point>[.,])(?P<part>\d*))?
      | (?P<plain>\d+(?:[.,]\d*)?|[.,]\d+)(?:[eE](?P<exponent>[-+{_MINUS}]?\d{{1,4}}))?
      | (?P<other>(?i:nan|inf|infinity))
    )
    [{_BLANKS}]?(?P<unit>{"|".join(sorted(UNITS, key=len, reverse=True))})
    [.,;:_]?""",
    re.VERBOSE,
)


class Number(NamedTuple):
    """A number as it stands in a text."""

    #: in the notation of Python and JSON, without the unit; unchanged where it was written so
    digits: str
    unit: str = ""
    #: what else the text may mean; empty when it is clear
    otherwise: str = ""
    #: it has a decimal comma
    comma: bool = False

    @property
    def exact(self) -> Decimal:
        """The value, with its unit."""
        return Decimal(self.digits) * UNITS[self.unit]


def read(text: str) -> Number | None:
    """The number that a whole text is, with or without a punctuation mark at its end; None for any other text."""
    found = _NUMBER.fullmatch(text.strip()) if len(text) <= MAX_CHARS else None
    if found is None:
        return None
    sign, unit = _python(found["sign"]), found["unit"]
    if found["other"]:
        return Number(sign + found["other"], unit)
    thousands, mark, part = found["thousands"], found["mark"], found["part"]
    if thousands and (mark != "." or part is not None or thousands.count(".") > 1):
        whole = sign + _python(thousands.replace(mark, ""))
        if part:
            return Number(f"{whole}.{_python(part)}", unit, comma=found["point"] == ",")
        if mark == ",":
            return Number(whole, unit, "" if thousands.count(",") > 1 else sign + thousands.replace(",", "."))
        return Number(whole, unit, "a version or an address" if mark == "." else "")
    written = (found["plain"] or thousands).removesuffix(",")
    power = f"e{_python(found['exponent'])}" if found["exponent"] else ""
    return Number(sign + _python(written.replace(",", ".")) + power, unit, comma="," in written)


def _python(part: str) -> str:
    """A sign or digits of any script as Python writes them."""
    if part.isascii():
        return part
    return "".join("-" if one in _MINUS else str(unicodedata.decimal(one, one)) for one in part)


def count(text: str) -> int | None:
    """The whole number that a text is, such as 12,345 or 12.5k or 1e+06; None when it is none that can be counted.

    A percentage is none: 55 % of the games are not 55 games.
    """
    number = read(text)
    if number is None or number.unit == "%" or not (exact := number.exact).is_finite() or not 0 <= exact <= MAX_COUNT:
        return None
    return int(exact) if exact == exact.to_integral_value() else None


def value(text: str, *, percent: bool = False) -> int | float:
    """The finite number that a text is. Raises ValueError, which says what is wrong with it: "is no number".

    With `percent` 85 % is 85, for values that are only compared with others of their kind.
    """
    number = read(text)
    if number is None:
        raise ValueError("is no number")
    if number.otherwise:
        raise ValueError(f"could mean {number.digits} or {number.otherwise}; leave out what separates the digits")
    if number.unit == "%" and not percent:
        raise ValueError("could mean a number of hundredths or a share; leave out the sign")
    exact, scaled = number.exact, UNITS[number.unit] > 1
    found = float(exact if scaled else number.digits)
    if not math.isfinite(found):
        raise ValueError("is no finite number")
    if scaled:
        return int(exact) if exact == exact.to_integral_value() else found
    return int(number.digits) if number.digits.lstrip("+-").isdecimal() else found
