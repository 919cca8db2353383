"""The selection and mutation rules of population-based training (PBT).

Experiment branches train in parallel, and a weak branch is periodically replaced by a copy of the strongest, with
perturbed settings. Each varied setting has a range, such as 1e-4..1e-2,log or 2..8 or 64|128. As in a parameter search,
values never leave their range.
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
from ringrift_cluster.protocol.ranges import parse_range, range_to_dimension
from statemachine.experiments.searches import describe_invalid_search_parameter
from statemachine.types import Dimension

#: The significance level: the maximum fraction of rounds in which equally strong branches appear to differ.
SIGNIFICANCE_LEVEL = 0.05
#: A mutation multiplies or divides a value on a logarithmic scale by this factor.
LOG_STEP_FACTOR = 2.0
#: A mutation moves a value on a linear scale by this fraction of its range. Doubling covers the same fraction of two
#: orders of magnitude.
LINEAR_STEP_FRACTION = 0.15
#: Maximum step as a fraction of the range. In a narrow range, longer steps would reach only the bounds.
MAX_STEP_FRACTION = 1 / 3
#: Maximum magnitude of a bound. Larger integers cannot be represented exactly everywhere.
MAX_MAGNITUDE = 10**15
#: Minimum number of significant digits in a generated value.
MIN_SIGNIFICANT_DIGITS = 3


class MemberReplacement(NamedTuple):
    """The weakest branch, and the strongest branch whose copy replaces it."""

    weakest: str
    strongest: str


def count_round_games_per_member(members: int) -> int:
    """Return the number of games that each population member plays against the others in one round.

    If the members' strengths have a spread of 40 Elo, the top-rated member is then within 10 Elo of the truly strongest
    member on average.
    """
    return 10 * math.ceil((55 * math.log2(max(members, 2)) - 20) / 10)


def choose_member_replacement(
    ratings: Mapping[str, tuple[float, float]], *, always: bool = False
) -> MemberReplacement | None:
    """Choose the member to replace and the member to copy. Return None if their ratings do not differ significantly.

    `ratings` holds each member's Elo and standard error, computed only from games between members. If `always` is true,
    the weakest member is replaced regardless of significance.
    """
    if len(ratings) < 2:
        return None
    weakest = min(ratings, key=lambda name: ratings[name][0])
    strongest = max(ratings, key=lambda name: ratings[name][0])
    weakest_elo, weakest_error = ratings[weakest]
    strongest_elo, strongest_error = ratings[strongest]
    # Ratings relative to their common mean have partly cancelling errors, so scale up the error of a difference.
    stderr = math.hypot(weakest_error, strongest_error) * math.sqrt(len(ratings) / (len(ratings) - 1))
    if weakest == strongest:
        return None
    if always or strongest_elo - weakest_elo > compute_significant_rating_gap(len(ratings)) * stderr:
        return MemberReplacement(weakest, strongest)
    return None


@lru_cache
def compute_significant_rating_gap(members: int) -> float:
    """Return the significant gap between the strongest and weakest member, in standard errors (studentized range)."""
    points = [k / 10 for k in range(-80, 81)]
    normal = NormalDist()
    weights = [members * normal.pdf(point) / 10 for point in points]
    cumulative = [normal.cdf(point) for point in points]
    low, high = 0.0, 20.0
    for _ in range(30):
        width = (low + high) / 2
        inside = (normal.cdf(point + width) - lower_cdf for point, lower_cdf in zip(points, cumulative, strict=True))
        coverage = sum(
            weight * probability ** (members - 1) for weight, probability in zip(weights, inside, strict=True)
        )
        if coverage < 1 - SIGNIFICANCE_LEVEL:
            low = width
        else:
            high = width
    return high / math.sqrt(2)


def parse_setting_range(name: str, text: str) -> Dimension:
    """Parse the range of a setting that a population varies. Raise ValueError if the range is invalid.

    Integer bounds define an integer range, so write 0.0..2.0 to include fractional values.
    """
    try:
        parsed_range = parse_range(name, text)
        if parsed_range.start is not None:
            raise ValueError("remove `start`; the initial values of a population are spread over the whole range")
        low, high = parsed_range.low, parsed_range.high
        has_integer_bounds = isinstance(low, int) and isinstance(high, int)
        if has_integer_bounds and not parsed_range.choices and not parsed_range.integer:
            if high - low == 1:
                raise ValueError(f"ambiguous range; use {low}.0..{high}.0 for fractions or {low}|{high} for a choice")
            parsed_range = replace(parsed_range, integer=True)
        setting = range_to_dimension(name, parsed_range)
        if problem := describe_invalid_search_parameter(setting):
            raise ValueError(f"the setting {problem}")
        magnitude = max(abs(low), abs(high))
        if magnitude > MAX_MAGNITUDE or high - low < magnitude / 1e9:
            raise ValueError("the bounds must be below 1e15 in magnitude and differ within their first 9 digits")
    except ValueError as error:
        raise ValueError(f"{name}={text!r}: {error}") from error
    return setting


def draw_initial_setting_values(setting: Dimension, members: int, rng: Random) -> tuple[str, ...]:
    """Return an initial value for each member, drawing one value from each equal part of the range."""
    if setting.choices:
        choices = rng.sample(setting.choices, len(setting.choices))
        values = [choices[k % len(choices)] for k in range(members)]
    else:
        scale = _SettingRangeNormalizer(setting)
        positions = [(index + rng.random()) / members for index in range(members)]
        values = [scale.format_number(scale.position_to_number(position)) for position in positions]
    rng.shuffle(values)
    return tuple(values)


def mutate_setting_value(setting: Dimension, value: str, rng: Random) -> str:
    """Return a mutated value for a copied member, one step above or below the original `value`.

    A value on a logarithmic scale is doubled or halved. Other numbers move by 15 % of the range, and integers by at
    least 1. Choices are unordered, so any other choice may be picked. A non-numeric value is replaced by a random
    value.
    """
    if setting.choices:
        return rng.choice([choice for choice in setting.choices if choice != value])
    try:
        number = float(numbers.parse_finite_number(value))
    except ValueError:
        return draw_initial_setting_values(setting, 1, rng)[0]
    return _SettingRangeNormalizer(setting).move_value_by_one_step(number, rng.random() < 0.5)


class _SettingRangeNormalizer:
    """Maps a linear or logarithmic range to the interval from 0 to 1."""

    def __init__(self, setting: Dimension) -> None:
        self.setting = setting
        self.low, self.high = float(setting.low), float(setting.high)
        # Widen an integer range so that its bounds cover the same share as the other integers.
        margin = 0.5 if setting.integer else 0.0
        self.start = self._apply_log_if_logarithmic(self.low - margin)
        self.length = self._apply_log_if_logarithmic(self.high + margin) - self.start

    def _apply_log_if_logarithmic(self, number: float) -> float:
        return math.log(number) if self.setting.log else number

    def number_to_position(self, number: float) -> float:
        return (self._apply_log_if_logarithmic(number) - self.start) / self.length

    def position_to_number(self, position: float) -> float:
        number = self.start + position * self.length
        if self.setting.log:
            number = math.exp(number)
        return self.clamp_to_range(number)

    def clamp_to_range(self, number: float) -> float:
        return min(max(number, self.low), self.high)

    def move_value_by_one_step(self, number: float, up: bool) -> str:
        """Return the value one step above or below `number`, reversing the direction if a bound is too close."""
        number = self.clamp_to_range(number)
        step = LINEAR_STEP_FRACTION
        if self.setting.log:
            step = min(math.log(LOG_STEP_FACTOR) / self.length, MAX_STEP_FRACTION)
        position = self.number_to_position(number)
        if up:
            direction = 1
            distance_to_bound = self.number_to_position(self.high) - position
        else:
            direction = -1
            distance_to_bound = position - self.number_to_position(self.low)
        if distance_to_bound < step / 2:
            direction = -direction
        new_number = self.position_to_number(position + direction * step)
        if self.setting.integer and round(new_number) == round(number):
            new_number = self.clamp_to_range(number + direction)
        return self.format_number(new_number)

    def format_number(self, number: float) -> str:
        """Format a number with the fewest digits that distinguish it from nearby values."""
        if self.setting.integer:
            number = round(number)
        tolerance = (self.high - self.low) / 100
        for digits in range(MIN_SIGNIFICANT_DIGITS, 18):
            text = f"{number:.{digits}g}"
            rounded = float(text)
            if self.low <= rounded <= self.high and abs(rounded - number) <= tolerance:
                break
        if self.setting.integer or 1e-3 <= abs(number) < 1e15 or not number:
            return f"{Decimal(text):f}"
        mantissa, _, exponent = f"{Decimal(text).normalize():e}".partition("e")
        return f"{mantissa}e{int(exponent)}"
