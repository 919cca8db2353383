"""Divides a machine's whole price among the jobs that run on it.

At any time, the jobs share the price in proportion to their weights. A job's weight is the fraction of the machine's
GPUs that it reserves or, if it has none, the fraction of the CPU slots. A job that runs alone pays the whole price.

Each machine has a meter, which advances by the elapsed time divided by the total weight. A job's part of the time is
its weight multiplied by the meter's advance, so the start or end of a job changes no other job's row. The meter counts
time instead of money, because a machine's first price also applies to earlier times. A lost job keeps its weight while
it can return, because its program may still be running.
"""

from __future__ import annotations

from msgspec import UNSET, UnsetType

from statemachine.feature_levels import DIVIDED_PRICES
from statemachine.schema.jobs import Job
from statemachine.schema.prices import PriceHistory, PriceShare, ShareMeter
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.types import Needs

#: The share of a job that pays the whole price.
WHOLE = 1_000_000
#: The weight of a job that reserves all GPUs or all CPU slots. The usual fractions of it are integers.
_FULL_WEIGHT = 3_840


def open_share(txn: Txn, node_id: str, needs: Needs, gpus: tuple[str, ...]) -> PriceShare | UnsetType:
    """Return the share of a job that is being assigned to a node."""
    history = txn.prices.get(node_id)
    if history is None or not txn.cluster.supports(DIVIDED_PRICES):
        return UNSET
    meter = _update_meter(txn, history)
    return PriceShare(_compute_weight(txn.state, history, needs, gpus), meter.elapsed_ms, meter.reading)


def close_share(txn: Txn, job: Job) -> dict[str, PriceShare]:
    """Return the field with the average share of a job that reports its end. The job's row must store it."""
    if not job.price_share:
        return {}
    history = txn.prices.get(job.peer)
    meter = _update_meter(txn, history) if history is not None else ShareMeter(0)
    return {"price_share": PriceShare(millionths=_compute_average(txn.state, job.peer, job.price_share, meter))}


def open_shares_of_live_jobs(txn: Txn) -> None:
    """Include the existing jobs when the cluster reaches `DIVIDED_PRICES`. Their earlier time keeps its cost."""
    index = txn.state.index
    for node_id in sorted(index.live_jobs.keys() | index.awaited_jobs.keys()):
        for name in (*index.live_jobs_of(node_id), *(name for _, name in index.awaited_jobs.get(node_id, ()))):
            job = txn.jobs.require(name)
            if share := open_share(txn, node_id, job.needs, job.gpus):
                age_ms = txn.now_ms - job.granted_at_ms + txn.state.clock.sum_gaps_ms(job.granted_at_ms, txn.now_ms)
                period = txn.prices.require(node_id).periods[-1]
                used, total = (len(job.gpus), period.gpus) if period.gpus else (job.needs.cpu_slots, period.cpu_slots)
                reading = age_ms * WHOLE * used // (max(total, used, 1) * (job.sharers or 1) * share.weight)
                txn.jobs.change(name, price_share=PriceShare(share.weight, -age_ms, -reading))


def measure_share(state: State, job: Job) -> int:
    """Return a job's average share of its machine's price so far, in millionths. The job must have a `price_share`."""
    share = job.price_share
    assert share
    if not share.weight or job.peer not in state.prices:
        return share.millionths
    return _compute_average(state, job.peer, share, _read_meter(state, state.prices[job.peer], state.now_ms))


def _compute_average(state: State, node_id: str, share: PriceShare, meter: ShareMeter) -> int:
    if meter.elapsed_ms <= share.start_ms:
        return WHOLE * share.weight // max(state.index.price_weights.get(node_id, 0), share.weight)
    millionths = share.weight * (meter.reading - share.start_reading) // (meter.elapsed_ms - share.start_ms)
    # The limits apply if the machine's history has expired and started again.
    return min(max(millionths, 0), WHOLE)


def _compute_weight(state: State, history: PriceHistory, needs: Needs, gpus: tuple[str, ...]) -> int:
    period = history.periods[-1]
    if not gpus:
        return max(_FULL_WEIGHT * max(needs.cpu_slots, 1) // max(period.cpu_slots, needs.cpu_slots, 1), 1)
    weight = _FULL_WEIGHT * len(gpus) // max(period.gpus, len(gpus))
    if needs.vram_bytes and (node := state.peers.get(history.machine)):
        memory_bytes = (gpu.memory_bytes for gpu in node.facts.gpus if gpu.uuid in gpus)
        weight = weight * needs.vram_bytes // max([needs.vram_bytes, *memory_bytes])
    return max(weight, 1)


def _read_meter(state: State, history: PriceHistory, now_ms: int) -> ShareMeter:
    wall_clock = state.cluster.wall_clock
    real_ms = state.clock.convert_to_real_ms(now_ms) if wall_clock and wall_clock.gaps else now_ms
    meter = history.meter or ShareMeter(real_ms)
    elapsed_ms = max(real_ms - meter.updated_ms, 0)
    # The index lacks the changes of the current command, so it has the weights that applied during the elapsed time.
    total_weight = state.index.price_weights.get(history.machine)
    advance = elapsed_ms * WHOLE // total_weight if total_weight else 0
    return ShareMeter(real_ms, meter.elapsed_ms + elapsed_ms, meter.reading + advance)


def _update_meter(txn: Txn, history: PriceHistory) -> ShareMeter:
    meter = _read_meter(txn.state, history, txn.now_ms)
    if meter != history.meter:
        txn.prices.change(history.machine, meter=meter)
    return meter
