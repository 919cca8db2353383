"""The row type for the machine time of jobs that have been deleted early."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import DIVIDED_PRICES
from statemachine.versioned_structs import SinceLevel

HOUR_MS = 3_600_000


class JobTime(Struct, frozen=True, gc=False):
    """The sum of a config's deleted jobs that had the same resources on one node, and ended in the same hour.

    The row has no cost, because a price that is set later also applies to earlier time.
    """

    config: str
    peer: str
    gpus: int
    cpu_slots: int
    sharers: int
    #: When the first job was assigned, and when the last job ended.
    start_ms: int
    end_ms: int
    jobs: int
    #: The total time from assignment to end, without lost jobs.
    run_ms: int
    #: The sum of each job's time multiplied by its share of the price in millionths. Unset for jobs without a share.
    weighted_shares: Annotated[int | UnsetType, SinceLevel(DIVIDED_PRICES)] = UNSET

    @property
    def key(self) -> str:
        key = f"{self.end_ms // HOUR_MS} {self.gpus} {self.cpu_slots} {self.sharers} {self.config} {self.peer}"
        return key if self.weighted_shares is UNSET else f"{key} divided"
