"""The annotation with which a field, an option or a node setting declares that it is a duration or a size."""

from __future__ import annotations

from typing import Literal, NamedTuple

SECOND, MINUTE, HOUR, DAY = 1_000, 60_000, 3_600_000, 86_400_000
KIB, MIB, GIB, PIB = 2**10, 2**20, 2**30, 2**50
GB = 10**9


class Quantity(NamedTuple):
    """The unit and the range of a number that is written without a unit. All amounts are milliseconds or bytes.

    A number outside the range was probably meant in another unit, so the interfaces refuse it, except for 0. The range
    does not apply to a value that is written with its unit. The state machine ignores this annotation, so a range can
    change without a feature level, and stored values always decode.
    """

    dimension: Literal["duration", "size"]
    #: The amount that the number 1 stands for.
    unit: int = 1
    minimum: int = 0
    maximum: int | None = None


ANY_DURATION = Quantity("duration")
SHORT_DURATION = Quantity("duration", minimum=100)
DURATION = Quantity("duration", minimum=SECOND)
LONG_DURATION = Quantity("duration", minimum=10 * SECOND)
SECONDS = Quantity("duration", SECOND)
TIME_LIMIT_IN_SECONDS = Quantity("duration", SECOND, minimum=100)
TOKEN_LIFETIME_IN_SECONDS = Quantity("duration", SECOND, minimum=MINUTE)
MINUTES = Quantity("duration", MINUTE)
HOURS = Quantity("duration", HOUR)
DAYS = Quantity("duration", DAY)
ANY_SIZE = Quantity("size")
SIZE = Quantity("size", minimum=MIB, maximum=PIB)
SIZE_IN_GB = Quantity("size", GB, maximum=PIB)
