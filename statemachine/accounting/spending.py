"""The resources that each config has spent on its training pipeline: speed-weighted machine time, and money.

Experiments are compared at equal spending. An hour on the fastest device type for the game counts as one hour, and an
hour on a device with half that speed counts as half an hour. Rating games, tournaments and manual tests are not
counted, because they do not improve the config's models. A running job on a silent node counts only until the node's
last heartbeat, so that a dead machine cannot use up a branch's budget.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from statemachine.accounting import costs, speeds
from statemachine.accounting.usage import config_totals
from statemachine.feature_levels import BRANCH_VERDICTS, REAL_TIME_COSTS, SPENDING_ACCOUNTING, SPENDING_REQUIRES_CONFIG
from statemachine.schema.figures import Spent
from statemachine.schema.jobs import Job
from statemachine.schema.peers import PeerStatus
from statemachine.state import State
from statemachine.txn import Txn

#: The relative speed of the fastest device, in thousandths.
FULL_SPEED = 1_000


def is_training_pipeline_job(state: State, job: Job) -> bool:
    """Return whether a job is part of its config's pipeline: it produces games or models, or plays a gating match."""
    return job.work_type != "evaluation" or state.work[job.work].spec.gauntlet in state.gauntlets


def compute_job_spending(state: State, job: Job) -> Spent:
    """Return a job's spending until it finished, or until now if it is running."""
    if not is_training_pipeline_job(state, job):
        return Spent()
    if state.cluster.supports(BRANCH_VERDICTS):
        end_ms = max(_find_end_of_charge_ms(state, job), job.granted_at_ms)
        if end_ms != job.finished_at_ms:
            job = replace(job, finished_at_ms=end_ms)
    cost = costs.job_cost(state, job)
    device = speeds.job_device_name(state, job.peer, job.gpus, job.claim)
    speed = device_speed_relative_to_fastest(state, state.index.root_config(job.config), device)
    return Spent(cost.machine_ms * speed // FULL_SPEED, cost.cent_ms)


def _find_end_of_charge_ms(state: State, job: Job) -> int:
    node, branch = state.peers.get(job.peer), state.branches.get(job.config)
    known_until_ms = state.now_ms if node is None or node.status is PeerStatus.ALIVE else node.heard_at_ms
    end_ms = job.finished_at_ms or known_until_ms
    # The cancelled jobs of a finished branch can take long to report.
    return min(end_ms, branch.finished_at_ms or end_ms) if branch else end_ms


def compute_spending_by_config(state: State, configs: Collection[str]) -> dict[str, Spent]:
    """Return the current spending of each config, including its running jobs."""
    spending = {}
    for key in configs:
        totals = state.totals.get(key)
        spending[key] = totals.spent if totals is not None and totals.spent else Spent()
    for names in state.index.live_jobs.values():
        for name in names:
            job = state.jobs[name]
            if job.config in spending:
                spending[job.config] = sum_spending(spending[job.config], compute_job_spending(state, job))
    return spending


def sum_spending(spent: Spent, increment: Spent) -> Spent:
    return Spent(spent.machine_ms + increment.machine_ms, spent.cent_ms + increment.cent_ms)


def device_speed_relative_to_fastest(state: State, game: str, device: str) -> int:
    """Return a device's speed for a game in thousandths of the top speed. Unmeasured devices count as fastest."""
    speed_by_device: dict[str, int] = {}
    for row in state.index.speeds.get(game, {}).values():
        if row.work_type == "selfplay":
            device_speed = speeds.median_games_per_hour(row) * row.sharers
            speed_by_device[row.device] = max(speed_by_device.get(row.device, 0), device_speed)
    fastest = max(speed_by_device.values(), default=0)
    return FULL_SPEED * speed_by_device.get(device, fastest) // fastest if fastest else FULL_SPEED


def record_job_spending(txn: Txn, job: Job) -> None:
    """Add a job that has just finished to its config's spending."""
    # Spending is only ever compared between configs.
    if not job.config and txn.cluster.supports(SPENDING_REQUIRES_CONFIG):
        return
    if not txn.cluster.supports(REAL_TIME_COSTS):
        if not txn.cluster.supports(SPENDING_ACCOUNTING):
            return
        job = replace(job, finished_at_ms=0)  # The earlier levels charge a job only until the previous log entry.
    totals = config_totals(txn, job.config)
    job_spending = compute_job_spending(txn.state, job)
    txn.totals.put(job.config, replace(totals, spent=sum_spending(totals.spent or Spent(), job_spending)))
