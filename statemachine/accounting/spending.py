"""What each config has spent on learning: machine time that counts the speed of the machine, and money.

Ways of learning are compared at equal spending. An hour of the fastest kind of machine that plays the game counts
whole, one of a machine that plays half as fast counts half. Ratings, tournaments and what people test count nothing:
they teach a config nothing.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from statemachine.accounting import costs, speeds
from statemachine.accounting.usage import totals_of
from statemachine.schema.figures import Spent
from statemachine.schema.jobs import Job
from statemachine.state import State, Txn

LEVEL = 3
#: of an hour on the fastest machine
WHOLE = 1_000


def teaches(state: State, job: Job) -> bool:
    """Whether a job is one of the loop of its config: it makes games or models, or decides about one."""
    return job.work_type != "evaluation" or state.work[job.work].spec.gauntlet in state.gauntlets


def of_job(state: State, job: Job) -> Spent:
    """What a job has spent until now, or until its end."""
    if not teaches(state, job):
        return Spent()
    cost = costs.of_job(state, job)
    device = speeds.device_of(state, job.peer, job.gpus, job.claim)
    return Spent(cost.machine_ms * speed_of(state, state.index.game_of(job.config), device) // WHOLE, cost.cent_ms)


def until_now(state: State, configs: Collection[str]) -> dict[str, Spent]:
    """What each of some configs has spent, with the jobs that run."""
    rows = ((key, state.totals.get(key)) for key in configs)
    found = {key: (row.spent if row is not None else None) or Spent() for key, row in rows}
    for names in state.index.live_jobs.values():
        for name in names:
            job = state.jobs[name]
            if job.config in found:
                found[job.config] = added(found[job.config], of_job(state, job))
    return found


def added(spent: Spent, more: Spent) -> Spent:
    return Spent(spent.machine_ms + more.machine_ms, spent.cent_ms + more.cent_ms)


def speed_of(state: State, game: str, device: str) -> int:
    """How fast a machine plays a game beside the fastest, in thousandths; one that nobody has measured is as fast."""
    known: dict[str, int] = {}
    for row in state.index.speeds.get(game, {}).values():
        if row.work_type == "selfplay":
            known[row.device] = max(known.get(row.device, 0), speeds.median(row) * row.sharers)
    fastest = max(known.values(), default=0)
    return WHOLE * known.get(device, fastest) // fastest if fastest else WHOLE


def count(txn: Txn, job: Job) -> None:
    """Add a job that ends now to what its config has spent."""
    level = txn.cluster.feature_level
    # Spending is only ever compared between configs, so from level 4 on a job without a config is not counted.
    if level < LEVEL or (level >= 4 and not job.config):
        return
    row, more = totals_of(txn, job.config), of_job(txn.state, job)
    txn.totals.put(job.config, replace(row, spent=added(row.spent or Spent(), more)))
