"""The fleets and workloads that can be run by name."""

from __future__ import annotations

from typing import NamedTuple

from tests.system.real_fleet import faults
from tests.system.real_fleet.faults import Fault
from tests.system.real_fleet.fleet import Fleet
from tests.system.real_fleet.wide_area import SCALE
from tests.system.real_fleet.workload import AUTOMATIC_SIZES, FIXED_SIZES, Workload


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
    sizes: str = AUTOMATIC_SIZES
    #: The GPU of each of the first workers. If some workers have none, a second project trains on CPUs.
    gpu_models: tuple[str, ...] = ()
    #: How many times as long the programs of each worker take.
    slowdowns: tuple[int, ...] = ()
    fault: Fault | None = None

    @property
    def has_two_projects(self) -> bool:
        return 0 < len(self.gpu_models) < self.workers


H100, RTX_4090, GTX_1650 = "NVIDIA H100 80GB HBM3", "NVIDIA GeForce RTX 4090", "NVIDIA GeForce GTX 1650"
SHORT_WORKLOAD = Workload(start_ms=1_000, game_ms=50, training_ms=5_000, model_bytes=500_000, state_bytes=500_000)
#: A generation takes about a minute, so that a short run has several before and after a fault.
QUICK_WORKLOAD = Workload(5_000, 100, 30_000, model_bytes=20_000_000 // SCALE, state_bytes=40_000_000 // SCALE)
QUICK_CASE = Case(10, minutes=15, workload=QUICK_WORKLOAD)
FAULTS = {
    "slow-trainer": Fault(faults.choose_trainer, faults.slow_down_programs),
    "stalled-uplink": Fault(faults.choose_trainer, faults.stall_uplink),
    "slow-uplink": Fault(faults.choose_trainer, faults.slow_down_uplink),
    "full-disk": Fault(faults.choose_trainer, faults.fill_disk),
    "slow-leader": Fault(faults.choose_leader, faults.slow_down_voter),
    "slow-voter": Fault(faults.choose_other_voter, faults.slow_down_voter),
}
CASES = {
    **{f"workers-{count}": Case(count) for count in (1, 10, 25, 50)},
    "losses": Case(50, loss_every_s=120),
    "slow-worker": Case(50, minutes=15, slow_link_bytes_per_s=10_000),
    "one-voter": Case(25, minutes=15, voters=1),
    "bucket": Case(25, minutes=15, has_bucket=True),
    "twelve-configs": Case(25, minutes=30, configs=12),
    "learning": Case(10, minutes=30, workload=None, until_promotions=3),
    "mixed-speeds": QUICK_CASE._replace(slowdowns=(10, 1, 5, 2, 10, 3, 7, 1, 4, 10)),
    **{name: QUICK_CASE._replace(sizes=FIXED_SIZES, fault=fault) for name, fault in FAULTS.items()},
    "slower-program": QUICK_CASE._replace(fault=Fault(Fleet.list_workers, faults.slow_down_slightly, is_local=False)),
    "broken-gpu": QUICK_CASE._replace(
        workers=4, gpu_models=(RTX_4090,) * 4, fault=Fault(faults.choose_last_worker, faults.break_gpus)
    ),
    "one-move-games": QUICK_CASE._replace(fault=Fault(faults.choose_player, faults.shorten_games, spoils_games=True)),
    "fast-nonsense": QUICK_CASE._replace(fault=Fault(faults.choose_player, faults.speed_up_games, spoils_games=True)),
    "mixed-devices": QUICK_CASE._replace(
        workload=Workload(200, 20, 3_000, model_bytes=500_000, state_bytes=500_000),
        gpu_models=(H100, RTX_4090, RTX_4090, GTX_1650, GTX_1650, GTX_1650),
        slowdowns=(1, 3, 4, 50, 45, 50, 50, 50, 25, 50),
    ),
    "short": Case(10, minutes=6, workload=SHORT_WORKLOAD, until_promotions=2),
}
