"""One simulation run: a period with clients and faults, a period without faults, and the final checks."""

from __future__ import annotations

import gc
import logging
import random
import tempfile
import time
from asyncio import events
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest.mock import patch

import anyio.to_thread

from executors.pacing import LoopTimer
from ringrift_cluster.controllers import manager
from ringrift_cluster.raft import pysyncobj_adapter
from ringrift_cluster.raft.pysyncobj_adapter import environment
from statemachine import table_copies
from tests.simulation.raft.cluster import SimulatedRaftCluster
from tests.simulation.raft.fault_plan import PlannedFault, draw_fault_plan
from tests.simulation.raft.faults import Faults
from tests.simulation.raft.old_log import OldLogUpgrade
from tests.simulation.raft.switches import disable_corrections
from tests.simulation.raft.world import START_TIME_S, InvariantError, World

#: The duration of a run, and of the fault-free period at its end.
VIRTUAL_S = 20.0
QUIET_S = 6.0
_MEMORY = Path("/dev/shm")
#: The number of runs between garbage collections.
CLEAN_EVERY = 9


@dataclass(frozen=True, slots=True)
class Options:
    """The duration of a run and the faults to inject."""

    virtual_s: float = VIRTUAL_S
    #: The fault kinds to inject. Empty means all kinds.
    kinds: tuple[str, ...] = ()
    #: The numbers of the planned faults to inject. None means all faults.
    only: tuple[int, ...] | None = None
    #: corrections that are switched off
    disabled: tuple[str, ...] = ()
    #: The number of voters. 0 lets the seed choose.
    size: int = 0
    #: The maximum delay between a turn's clock reading and pysyncobj's own clock reading.
    held_up_s: float = 0.0
    #: Whether work also runs on several nodes at once. This changes every seed's run, so it is optional.
    gangs: bool = False
    #: Whether the voters start with the log of a cluster that needs the upgrade in one step.
    old_log: bool = False

    def plan(self, seed: int) -> list[PlannedFault]:
        drawn = draw_fault_plan(seed, self.virtual_s - QUIET_S, self.kinds)
        return [s for s in drawn if self.only is None or s.number in self.only]

    def as_arguments(self) -> str:
        """Return the command-line arguments that reproduce these options."""
        arguments = f" --seconds {self.virtual_s:g}" if self.virtual_s != VIRTUAL_S else ""
        arguments += f" --faults {','.join(self.kinds)}" if self.kinds else ""
        arguments += f" --voters {self.size}" if self.size else ""
        arguments += f" --held-up {self.held_up_s:g}" if self.held_up_s else ""
        arguments += " --gangs" if self.gangs else ""
        arguments += " --old-log" if self.old_log else ""
        arguments += f" --disable {','.join(self.disabled)}" if self.disabled else ""
        if self.only is not None:
            arguments += f" --only {','.join(map(str, self.only)) or 'none'}"
        return arguments


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a run."""

    seed: int
    broken: str | None
    history: list[str]
    virtual_s: float
    cpu_s: float
    #: Event counts by name.
    counts: dict[str, int]
    #: virtual second of the failure, or of the end
    failed_at: float


def simulate(seed: int, options: Options = Options(), *, trace: bool = False) -> Outcome:
    """Run one seed. Every fourth has 5 voters, the others 3."""
    logging.disable(logging.CRITICAL)
    world = World(seed, trace, held_up_s=options.held_up_s, gangs=options.gangs)
    environment.rng = random.Random(seed)
    random.seed(seed)
    size = options.size or (5 if seed % 4 == 0 else 3)
    started = time.process_time()
    # A run is short and creates few reference cycles, so garbage collection would only rescan the rows.
    gc.disable()
    broken: str | None = None
    with (
        tempfile.TemporaryDirectory(dir=_MEMORY if _MEMORY.is_dir() else None) as directory,
        _scale_down_constants(),
        disable_corrections(options.disabled),
    ):
        cluster = SimulatedRaftCluster(world, size, Path(directory))
        try:
            _run_phases(cluster, options, options.plan(seed))
        except Exception as error:
            broken = f"{type(error).__name__}: {error}"
            world.log(broken)
            if trace:
                raise
        finally:
            cluster.end()
            events._set_running_loop(None)
    outcome = Outcome(
        seed,
        broken,
        world.history,
        world.now - START_TIME_S,
        time.process_time() - started,
        _collect_event_counts(cluster),
        world.now,
    )
    gc.enable()
    if seed % CLEAN_EVERY == 0:
        gc.collect()
    return outcome


def _collect_event_counts(cluster: SimulatedRaftCluster) -> dict[str, int]:
    checks = cluster.checks
    job_checks = checks.job_checks
    return {
        "acknowledged": len(checks.acknowledged),
        "unknown": checks.unknown,
        "refused": len(checks.refused),
        "linearizable reads": checks.reads,
        "applies": checks.applied,
        "installs": checks.installs,
        "terms": max(checks.leaders, default=0),
        "changes of voters": cluster.membership.changed,
        "disks lost": cluster.membership.wipes,
        "voters replaced": cluster.membership.replaced,
        "messages": cluster.network.messages,
        "digests of followers": checks.followed,
        "times caught up": cluster.progress.caught_up,
        "jobs started": job_checks.started,
        "gang members started": job_checks.members_started,
        "gangs completed": sum(bool(job_checks.machine.state.jobs[job].gang) for job in job_checks.completed.values()),
        "completed": len(job_checks.completed),
        "games": sum(job_checks.games.values()),
    }


@contextmanager
def _scale_down_constants() -> Iterator[None]:
    """Scale the product's constants down for a small, short-lived cluster, and replace threads with inline calls."""

    async def inline(func: Callable[..., Any], *args: Any, **options: Any) -> Any:
        return func(*args)

    with (
        # Limit an append to a few entries, so that catching up takes several appends.
        patch.object(pysyncobj_adapter, "APPEND_BYTES", 8 * 1024),
        # Controller passes slow down the simulation, and a few per second are enough.
        patch.object(LoopTimer, "compute_pause_s", lambda timer, cpu_s, factor: 0.3),
        patch.object(manager, "MAX_BATCH_COMMANDS", 4),
        # Exercise both snapshot paths: large tables that change during the write, and small tables copied as lists.
        patch.object(table_copies, "LARGE_TABLE_ROWS", 5),
        patch.object(table_copies, "MAX_WRITES", 3),
        # Run the worker thread calls of file responses inline.
        patch.object(anyio.to_thread, "run_sync", inline),
    ):
        yield


def _run_phases(cluster: SimulatedRaftCluster, options: Options, plan: Sequence[PlannedFault]) -> None:
    world = cluster.world
    upgrade = OldLogUpgrade(cluster)
    if options.old_log:
        upgrade.start()
    cluster.start()
    faults = Faults(cluster, plan)
    faults.start()
    world.run_until(START_TIME_S + options.virtual_s - QUIET_S)
    faults.stop()
    cluster.end_all_faults()
    end = world.now + QUIET_S
    world.run_until(end - 4.0)
    cluster.check_transfer_under_load()
    world.run_until(end - 3.2)
    cluster.check_entries_are_sent_once()
    world.run_until(end - 2.0)
    for client in cluster.clients:
        client.stopped = True
    world.run_until(end)
    deadline_s = world.now + 10.0
    while world.now < deadline_s and (cluster.describe_unconverged_nodes() or not all(c.idle for c in cluster.clients)):
        world.run_until(world.now + 0.1)
    unfinished = cluster.describe_unconverged_nodes()
    if unfinished:
        raise InvariantError(f"not converged after the faults: {unfinished}")
    if not all(c.idle for c in cluster.clients):
        raise InvariantError("a client waits for an answer for ever")
    names = cluster.membership.names()
    cluster.checks.finish([v for v in cluster.voters if v.name in names])
    if options.old_log:
        upgrade.check_result()
