"""The rules of a population: branches learn side by side, and now and then the strongest takes a weak one's place.

A copy of the strongest learns with settings that are varied around its own. Each varied setting has a range, such as
1e-4..1e-2,log or 2..8 or 64|128. Its ends are limits, as in a search: no value leaves them.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from decimal import Decimal
from functools import lru_cache
from random import Random
from statistics import NormalDist
from typing import NamedTuple

from msgspec.structs import replace

from executors.text import numbers
from ringrift_cluster.protocol.ranges import dimension, parse_range
from statemachine.experiments.searches import problem_of
from statemachine.types import Dimension

#: equally strong branches seem to differ in at most this share of the rounds
ERROR = 0.05
#: a variation changes the value by this factor where factors matter
FACTOR = 2.0
#: and else by this part of the range, which is what doubling is of two decades
STEP = 0.15
#: a longer step would reach the ends of a narrow range only
LONGEST_STEP = 1 / 3
#: whole numbers above it are not told apart everywhere
MOST = 10**15
#: digits of a value that was chosen
DIGITS = 3


class Replacement(NamedTuple):
    """A branch that goes on as a copy of another one."""

    weakest: str
    strongest: str


def games_of_round(members: int) -> int:
    """The games that each member of a population plays against the others in a round.

    The one that is then rated first is within 10 Elo of the truly strongest on average, where strengths spread by 40.
    """
    return 10 * math.ceil((55 * math.log2(max(members, 2)) - 20) / 10)


def replacement(ratings: Mapping[str, tuple[float, float]], *, always: bool = False) -> Replacement | None:
    """Which member goes on as a copy of which; none while they may all be equally strong.

    Each has its Elo and standard error, from the games that the members played against each other alone. With `always`
    the weakest is replaced whatever the games are worth.
    """
    if len(ratings) < 2:
        return None
    weakest, strongest = (choose(ratings, key=lambda name: ratings[name][0]) for choose in (min, max))
    (low, low_error), (high, high_error) = ratings[weakest], ratings[strongest]
    # Errors of ratings around their common mean cancel each other in part, those of differences do not.
    stderr = math.hypot(low_error, high_error) * math.sqrt(len(ratings) / (len(ratings) - 1))
    if weakest != strongest and (always or high - low > least_difference(len(ratings)) * stderr):
        return Replacement(weakest, strongest)
    return None


@lru_cache
def least_difference(members: int) -> float:
    """By how many standard errors the strongest and the weakest member must differ: the studentised range."""
    places = [k / 10 for k in range(-80, 81)]
    normal = NormalDist()
    weights = [members * normal.pdf(place) / 10 for place in places]
    below = [normal.cdf(place) for place in places]
    low, high = 0.0, 20.0
    for _ in range(30):
        width = (low + high) / 2
        inside = (normal.cdf(place + width) - at for place, at in zip(places, below, strict=True))
        if sum(weight * part ** (members - 1) for weight, part in zip(weights, inside, strict=True)) < 1 - ERROR:
            low = width
        else:
            high = width
    return high / math.sqrt(2)


def varied_setting(name: str, text: str) -> Dimension:
    """A setting that a population varies, from its range. Raises ValueError, which says what is wrong with it.

    Ends that are whole numbers mean whole numbers, so 0.0..2.0 is written where those in between are meant.
    """
    try:
        found = parse_range(name, text)
        if found.start is not None:
            raise ValueError("a population begins all over the range, so leave out start")
        if isinstance(found.low, int) and isinstance(found.high, int) and not (found.choices or found.integer):
            if found.high - found.low == 1:
                low, high = found.low, found.high
                raise ValueError(f"write {low}.0..{high}.0 for what lies between, or {low}|{high} for one of the two")
            found = replace(found, integer=True)
        one = dimension(name, found)
        if problem := problem_of(one):
            raise ValueError(f"it {problem}")
        largest = max(abs(found.low), abs(found.high))
        if largest > MOST or found.high - found.low < largest / 1e9:
            raise ValueError("its ends must be below 1e15, and differ in their first nine digits")
    except ValueError as error:
        raise ValueError(f"{name}={text!r}: {error}") from error
    return one


def first_values(one: Dimension, members: int, rng: Random) -> tuple[str, ...]:
    """A first value for each member, spread over the range: each part of it has one."""
    if one.choices:
        choices = rng.sample(one.choices, len(one.choices))
        values = [choices[k % len(choices)] for k in range(members)]
    else:
        scale = _Scale(one)
        values = [scale.text(scale.number((k + rng.random()) / members)) for k in range(members)]
    rng.shuffle(values)
    return tuple(values)


def vary(one: Dimension, value: str, rng: Random) -> str:
    """The value of a copy: a step up or down from that of the strongest, which keeps its own.

    Where factors matter it is doubled or halved, else changed by 15 % of the range, and a whole number by one or more.
    A choice has no neighbours, so it becomes any other one. What is no number is drawn anew.
    """
    if one.choices:
        return rng.choice([choice for choice in one.choices if choice != value])
    try:
        number = float(numbers.value(value))
    except ValueError:
        return first_values(one, 1, rng)[0]
    return _Scale(one).moved(number, rng.random() < 0.5)


class _Scale:
    """A range laid out from 0 to 1, so that equal steps matter equally."""

    def __init__(self, one: Dimension) -> None:
        self.one = one
        self.low, self.high = float(one.low), float(one.high)
        # Each whole number has its part of the range, the first and the last too.
        rim = 0.5 if one.integer else 0.0
        self.start = self._laid(self.low - rim)
        self.length = self._laid(self.high + rim) - self.start

    def _laid(self, number: float) -> float:
        return math.log(number) if self.one.log else number

    def place(self, number: float) -> float:
        return (self._laid(number) - self.start) / self.length

    def number(self, place: float) -> float:
        laid = self.start + place * self.length
        return self.within(math.exp(laid) if self.one.log else laid)

    def within(self, number: float) -> float:
        return min(max(number, self.low), self.high)

    def moved(self, number: float, up: bool) -> str:
        """The value a step from a number, or in the other direction where the end is near."""
        number = self.within(number)
        step = min(math.log(FACTOR) / self.length, LONGEST_STEP) if self.one.log else STEP
        at, first, last = map(self.place, (number, self.low, self.high))
        if (last - at if up else at - first) < step / 2:
            up = not up
        moved = self.number(at + step if up else at - step)
        if self.one.integer and round(moved) == round(number):
            moved = self.within(number + 1 if up else number - 1)
        return self.text(moved)

    def text(self, number: float) -> str:
        """A number as people write it, with no more digits than tell it from its neighbours."""
        number = round(number) if self.one.integer else number
        for digits in range(DIGITS, 18):
            text = f"{number:.{digits}g}"
            if self.low <= float(text) <= self.high and abs(float(text) - number) <= (self.high - self.low) / 100:
                break
        if self.one.integer or 1e-3 <= abs(number) < 1e15 or not number:
            return f"{Decimal(text):f}"
        mantissa, _, exponent = f"{Decimal(text).normalize():e}".partition("e")
        return f"{mantissa}e{int(exponent)}"
