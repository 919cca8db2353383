"""The weekly hours during which a workstation's owner lends it to the cluster, in the machine's local time."""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import datetime

from statemachine.schema.peers import OWNER_HOURS_PREFIX

DAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
GROUPS = {"daily": range(7), "weekdays": range(5), "weekends": range(5, 7)}
DAY, WEEK = 1_440, 7 * 1_440
#: No job starts in this many minutes before the owner takes the machine back. Most self-play jobs finish in that time.
CLOSING_MINUTES = 15
EXAMPLES = "use a form such as `20:00-08:00`, `Sat Sun` or `Mon-Fri 20:00-08:00, Sat Sun`"

_TIME = r"(\d{1,2})(?:[:.]?(\d{2}))? ?([ap]m)?"
_SPAN = re.compile(rf"{_TIME} ?- ?{_TIME}(?![\w:.])")
_DAYS = re.compile(r"([a-z]{2,})\.?(?: ?- ?([a-z]{2,})\.?)?(?!\w)")
#: Patterns that normalize alternative spellings of the range dash and the separating space.
_SPELLINGS = ((r"\s*[\u2010-\u2015\u2212]\s*|\s+(to|until|till)\s+", "-"), (r"\s+(and|&)\s+|\s+", " "))


class AvailabilitySchedule:
    """A weekly schedule of days, time ranges, or both. A range that crosses midnight belongs to its starting day."""

    def __init__(self, text: str) -> None:
        """Parse a schedule. Raises ValueError with a user-facing message if it is invalid."""
        #: For each minute of the week, 1 if the cluster may use the machine.
        self._available = bytearray(WEEK)
        for days, spans in _parse_schedule_entries(text):
            for day in days or range(7):
                for begin, end in spans or [(0, 0)]:
                    for minute in range(begin, begin + ((end - begin) % DAY or DAY)):
                        self._available[(day * DAY + minute) % WEEK] = 1

    def describe_current_unavailability(self, now: datetime) -> str:
        """Return a message if the machine is currently reserved for its owner, or an empty string otherwise."""
        minute = _compute_minute_of_week(now)
        if self._available[minute]:
            return ""
        return f"{OWNER_HOURS_PREFIX} until {self._format_next_availability_change(minute, 1)}"

    def find_reason_to_refuse_jobs(self, now: datetime) -> str:
        """Return why no job may start because the owner has, or will soon have, the machine. Return "" if jobs may
        start.
        """
        minute = _compute_minute_of_week(now)
        closes_soon = any(not self._available[(minute + n) % WEEK] for n in range(CLOSING_MINUTES))
        closing_message = (
            f"{OWNER_HOURS_PREFIX} from {self._format_next_availability_change(minute, 0)} on, "
            "so no new jobs start shortly before that time"
        )
        return self.describe_current_unavailability(now) or (closing_message if closes_soon else "")

    def compute_remaining_ms(self, now: datetime) -> int | None:
        """Return the time until the owner takes the machine back, or None if that never happens."""
        minutes = (self._available[_compute_minute_of_week(now) :] + self._available).find(0)
        return None if minutes < 0 else max(minutes * 60_000 - now.second * 1000 - now.microsecond // 1000, 0)

    def _format_next_availability_change(self, minute: int, availability: int) -> str:
        """Return the next day and time at which the machine becomes available (1) or unavailable (0)."""
        change_minute = (self._available[minute:] + self._available).find(availability) + minute
        return f"{DAYS[change_minute // DAY % 7][:3].title()} {change_minute // 60 % 24:02}:{change_minute % 60:02}"


def _parse_schedule_entries(text: str) -> list[tuple[list[int], list[tuple[int, int]]]]:
    """Parse a schedule into (days, time ranges) pairs. No days means every day, and no ranges means the whole day."""
    entries: list[tuple[list[int], list[tuple[int, int]]]] = []
    for clause in filter(None, (part.strip(" ,") for part in _normalize_schedule_text(text).split(";"))):
        days: list[int] = []
        spans: list[tuple[int, int]] = []
        entries.append((days, spans))
        saw_comma = False
        for part, after_comma in _tokenize_schedule(clause):
            saw_comma |= after_comma
            if part.re is _DAYS:
                if spans:
                    days, spans = [], []
                    entries.append((days, spans))
                    saw_comma = False
                days += _parse_days(part[1], part[2])
                continue
            if saw_comma and days and not spans:
                raise ValueError(
                    f"ambiguous comma before {part[0]}; remove the comma to apply this time range to all preceding "
                    "days, or replace it with a semicolon to apply the range to every day"
                )
            spans.append((_parse_minute_of_day(*part.group(1, 2, 3)), _parse_minute_of_day(*part.group(4, 5, 6))))
    if not entries:
        raise ValueError(f"no hours are specified; {EXAMPLES}")
    return entries


def _normalize_schedule_text(text: str) -> str:
    text = text.strip().lower()
    for pattern, plain in _SPELLINGS:
        text = re.sub(pattern, plain, text)
    return text


def _tokenize_schedule(rest: str) -> Iterator[tuple[re.Match[str], bool]]:
    """Yield each day or time range in a text, and whether a comma precedes it."""
    while rest:
        after_comma = rest[0] == ","
        rest = rest.lstrip(" ,")
        part = _SPAN.match(rest) or _DAYS.match(rest)
        if part is None:
            raise ValueError(f"invalid day or time range {rest!r}; {EXAMPLES}")
        yield part, after_comma
        rest = rest[part.end() :].lstrip()


def _parse_days(first: str, last: str | None) -> list[int]:
    group = [days for name, days in GROUPS.items() if first in (name, name.removesuffix("s"))]
    if group and last is None:
        return [*group[0]]
    begin, end = _parse_day(first), _parse_day(last or first)
    return [(begin + n) % 7 for n in range((end - begin) % 7 + 1)]


def _parse_day(name: str) -> int:
    matches = [n for n, day in enumerate(DAYS) if day.startswith(name) or name == f"{day}s"]
    if len(matches) != 1:
        raise ValueError(f"invalid day {name!r}; {EXAMPLES}")
    return matches[0]


def _parse_minute_of_day(hour: str, minute: str | None, am_pm: str | None) -> int:
    """Convert a time of day to minutes since midnight."""
    hours, minutes = int(hour), int(minute or 0)
    if minutes > 59 or hours * 60 + minutes > DAY or (am_pm and not 1 <= hours <= 12):
        raise ValueError(f"invalid time of day {hour}:{minutes:02}{am_pm or ''}")
    if am_pm:
        hours %= 12
    if am_pm == "pm":
        hours += 12
    return hours * 60 + minutes


def _compute_minute_of_week(now: datetime) -> int:
    return now.weekday() * DAY + now.hour * 60 + now.minute
