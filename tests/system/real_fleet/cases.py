"""The fleets and workloads that can be run by name."""

from __future__ import annotations

from typing import NamedTuple

from tests.system.real_fleet.workload import Workload


class Case(NamedTuple):
    workers: int
    minutes: float = 25
    voters: int = 3
    configs: int = 1
    has_bucket: bool = False
    #: The interval at which a random worker is destroyed and replaced.
    loss_every_s: float | None = None
    #: The bandwidth of the first worker in each direction, which is not scaled.
    slow_link_bytes_per_s: int | None = None
    #: None trains the starter project, whose programs compute and record no times.
    workload: Workload | None = Workload()
    #: If set, the run ends early when it has this many promotions of trained models and games from every worker.
    until_promotions: int | None = None


SHORT_WORKLOAD = Workload(start_ms=1_000, game_ms=50, training_ms=5_000, model_bytes=500_000, state_bytes=500_000)
CASES = {
    **{f"workers-{count}": Case(count) for count in (1, 10, 25, 50)},
    "losses": Case(50, loss_every_s=120),
    "slow-worker": Case(50, minutes=15, slow_link_bytes_per_s=10_000),
    "one-voter": Case(25, minutes=15, voters=1),
    "bucket": Case(25, minutes=15, has_bucket=True),
    "twelve-configs": Case(25, minutes=30, configs=12),
    "learning": Case(10, minutes=30, workload=None, until_promotions=3),
    "short": Case(10, minutes=6, workload=SHORT_WORKLOAD, until_promotions=2),
}
