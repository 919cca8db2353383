"""How fast jobs play, learnt from those that ended, and the number of games that follows from it.

A speed belongs to a work type, a config, a device and the number of jobs that share the GPU. It is the median of the
last jobs. A job counts only if as many shared its GPU at its end as at its start.

An item whose parameter `games` is `auto` gets its number when a node or a worker takes it: what that plays in the time
that its config names. A retry elsewhere gets another number.
"""

from __future__ import annotations

from statistics import median_high
from typing import Any

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine.commands.work import AddWork
from statemachine.schema.figures import Speed, speed_key
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.state import State, TableWrites, Txn
from statemachine.types import Params

#: the feature level from which speeds are learnt
LEVEL = 2
#: the value of `games` that leaves the number to the machine
AUTO = "auto"
#: jobs that a speed is the median of
MAX_JOBS = 5
#: rows of a table that is kept short; a new one then takes the place of the one not written for longest
MAX_ROWS = 4_096
#: the first job of a config on a device plays this part of `games_per_job`, so that its speed is known soon
FIRST_PART = 8
#: a job plays this part of `job_ms` at least, however many configs wait, since each start takes time
LEAST_PART = 4
#: games of a job whose config has no settings
GAMES = 50
HOUR_MS = 3_600_000


def params_of(work: Work, job: Job) -> Params:
    """The parameters of an item as this job runs it."""
    params = work.spec.params
    return {**params, "games": str(job.games)} if job.games else params


def settled(work: Work, job: Job) -> Work:
    """The item as this job runs it."""
    params = params_of(work, job)
    return work if params is work.spec.params else replace(work, spec=replace(work.spec, params=params))


def sharers(txn: Txn, peer: str, gpus: tuple[str, ...], job: str = "") -> int:
    """How many jobs hold these GPUs of a peer, with the one that is asked about; 1 without a GPU."""
    if not gpus or txn.cluster.feature_level < LEVEL:
        return 1
    others = (txn.jobs.rows[name].gpus for name in txn.state.index.live_jobs_of(peer) if name != job)
    return 1 + sum(not set(gpus).isdisjoint(held) for held in others)


def device_of(state: State, peer: str, gpus: tuple[str, ...], claim: str) -> str:
    """What a job runs on: the name of its first GPU, `cpu`, or the worker that claimed it."""
    if claim:
        return f"worker {peer}"
    row = state.peers.get(peer)
    return next((gpu.name for gpu in row.facts.gpus if gpu.uuid == gpus[0]), "gpu") if row and gpus else "cpu"


def median(row: Speed | None) -> int:
    """Games an hour; 0 while nothing is known."""
    return median_high(row.games_per_hour) if row else 0


def games_for(txn: Txn, spec: AddWork, device: str, sharers: int) -> int | UnsetType:
    """How many games a job plays that is about to be granted; unset where its item says it."""
    if spec.params.get("games") != AUTO or txn.cluster.feature_level < LEVEL:
        return UNSET
    config = txn.state.config(spec.config)
    if config is None:
        return GAMES
    rules = config.selfplay
    if not rules.job_ms:
        return rules.games_per_job
    known, alone = (txn.speeds.get(speed_key(spec.work_type, spec.config, device, n)) for n in (sharers, 1))
    speed = median(known) or median(alone) // sharers
    games = speed * _job_ms(txn, spec, rules.job_ms) // HOUR_MS if speed else rules.games_per_job // FIRST_PART
    # More than a training waits for would keep it waiting.
    return max(min(games, config.training.games_between), 1)


def _job_ms(txn: Txn, spec: AddWork, whole_ms: int) -> int:
    """How long a job plays: less while more configs wait than jobs run, or each would wait long for its turn."""
    configs = txn.state.index.classes[spec.work_type]
    jobs = 1 + sum(group.live for group in configs.values())
    return max(whole_ms * min(jobs, len(configs)) // len(configs), whole_ms // LEAST_PART)


def record(txn: Txn, job: Job, games: int) -> None:
    """Remember how fast a job was that ends now."""
    spent_ms = txn.now_ms - job.started_at_ms
    if not (games and job.started_at_ms and spent_ms and txn.state.config(job.config)):
        return
    shared = job.sharers or 1
    if txn.cluster.feature_level < LEVEL or sharers(txn, job.peer, job.gpus, job.job) != shared:
        return
    device = device_of(txn.state, job.peer, job.gpus, job.claim)
    key = speed_key(job.work_type, job.config, device, shared)
    speed = games * HOUR_MS // spent_ms
    row = txn.speeds.get(key)
    if row is None:
        make_room(txn.speeds)
        txn.speeds.put(key, Speed(job.work_type, job.config, device, shared, (speed,), txn.now_ms))
    else:
        txn.speeds.change(key, games_per_hour=(*row.games_per_hour, speed)[-MAX_JOBS:], at_ms=txn.now_ms)


def make_room(table: TableWrites[Any]) -> None:
    """Delete the row that was not written for longest, if a table is full."""
    if len(table) >= MAX_ROWS:
        table.delete(min(table.rows, key=lambda key: (table.rows[key].at_ms, key)))
