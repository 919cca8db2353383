"""Keeps samples of each node's self-play jobs, from which the leader finds the nodes whose games deviate.

A broken node can finish a hundred jobs while another node finishes one. Each node therefore has its own row, which
also keeps a few jobs of earlier models: the slow nodes may still be playing those.
"""

from __future__ import annotations

from collections import Counter
from zlib import crc32

import msgspec

from statemachine.accounting import game_statistics, speeds
from statemachine.schema.game_statistics import GameSpan
from statemachine.schema.jobs import Job
from statemachine.schema.selfplay_nodes import SelfplaySample, SelfplaySamples, selfplay_node_key
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.types import PeerFacts
from statemachine.work.eligibility import count_node_cores
from statemachine.work.excluded_nodes import is_node_in_service

#: A row keeps its newest jobs until they have `RECENT_GAMES` games, but within these limits.
MIN_RECENT_JOBS, MAX_RECENT_JOBS, RECENT_GAMES = 6, 32, 256
#: It also keeps this many older jobs, with at most `JOBS_PER_TASK` for one model.
MAX_OLDER_JOBS, JOBS_PER_TASK = 15, 3
#: A job counts as at least this long, because a shorter run time is mostly noise.
MIN_RUN_MS = 500
#: The row of a node that has left is kept for this long, because slower nodes may not have played its models yet.
DEPARTED_NODE_MS = 2 * speeds.HOUR_MS


def record_selfplay_sample(txn: Txn, work: Work, job: Job, run_ms: int) -> None:
    """Sample a self-play job whose result has just been accepted."""
    template = txn.settings.get(f"template/{work.spec.template}")
    # Nothing records which program a template had before its change.
    is_program_unknown = template is not None and template.at_ms > job.granted_at_ms
    if is_program_unknown or not game_statistics.is_whole_pipeline_job(work, job):
        return
    sample = _build_sample(txn, work, job, run_ms, template.value if template else "")
    key = selfplay_node_key(job.config, job.peer)
    row = txn.selfplay_samples.get(key)
    if row is None:
        _delete_rows_of_departed_nodes(txn)
        speeds.evict_oldest_row_if_table_full(txn.selfplay_samples)
        txn.selfplay_samples.put(key, SelfplaySamples(job.config, job.peer, (sample,), txn.now_ms, txn.now_ms))
    else:
        txn.selfplay_samples.change(key, samples=_thin_out((*row.samples, sample)), at_ms=txn.now_ms)


def _delete_rows_of_departed_nodes(txn: Txn) -> None:
    rows, cutoff_ms = txn.selfplay_samples.rows, txn.now_ms - DEPARTED_NODE_MS
    for key in sorted(key for key, row in rows.items() if row.at_ms < cutoff_ms):
        if not is_node_in_service(txn.state, rows[key].node):
            txn.selfplay_samples.delete(key)


def _build_sample(txn: Txn, work: Work, job: Job, run_ms: int, template: str) -> SelfplaySample:
    state, spec = txn.state, work.spec
    params = sorted(item for item in spec.params.items() if item[0] not in ("games", "seed"))
    model = state.artifacts.get(spec.model)
    model_scale = model.size_bytes.bit_length() if model else 0
    setup = _compute_checksum(template, job.version or "", params, job.needs.cpu_slots, job.needs.gpus, model_scale)
    facts = state.peers[job.peer].facts if job.peer in state.peers else PeerFacts()
    span = game_statistics.read_job_span(txn, work, job)
    return SelfplaySample(
        setup=setup,
        task=_compute_checksum(setup, [file.digest for file in spec.inputs]),
        device=_identify_device(state, job, facts),
        cores=max(count_node_cores(facts), 1),
        slots=max(len(facts.gpus) if job.gpus else facts.cpu_slots, 1),
        sharers=max(job.sharers or 1, speeds.count_jobs_sharing_gpus(txn, job.peer, job.gpus, job.job)),
        granted_at_ms=job.granted_at_ms,
        finished_at_ms=job.finished_at_ms,
        run_ms=run_ms and max(run_ms, MIN_RUN_MS),
        games=job.counts["games"],
        moves=span.moves.total if span else 0,
        outcomes=_count_outcomes(span) if span and span.draws.games else (),
    )


def _identify_device(state: State, job: Job, facts: PeerFacts) -> int:
    """Nodes report no CPU model. Machines with other GPUs or another architecture are likely to have other CPUs."""
    name = speeds.job_device_name(state, job.peer, job.gpus, job.claim)
    machine = [] if job.gpus else [facts.platform, *sorted({gpu.name for gpu in facts.gpus})]
    return _compute_checksum(name, machine)


def _compute_checksum(*values: object) -> int:
    return crc32(msgspec.json.encode(values))


def _count_outcomes(span: GameSpan) -> tuple[int, ...]:
    """Return the games that were cut off, the draws, and the wins of each seat or else of all seats together."""
    cut_off_games, draws = span.cut_off_games.total, span.draws.total
    wins = [(points.total - draws) // len(span.seat_points) for points in span.seat_points]
    return cut_off_games, draws, *(wins or [span.games - cut_off_games - draws])


def _thin_out(samples: tuple[SelfplaySample, ...]) -> tuple[SelfplaySample, ...]:
    # The fastest job shows what the node can do, however long it has been overloaded since.
    fastest = max(
        (sample for sample in reversed(samples) if sample.setup == samples[-1].setup),
        key=lambda sample: sample.run_ms and sample.games * speeds.HOUR_MS // sample.run_ms,
    )
    kept: list[SelfplaySample] = []
    older_jobs: Counter[int] = Counter()
    newer_games = 0
    for newer_jobs, sample in enumerate(reversed(samples)):
        is_recent = newer_jobs < (MAX_RECENT_JOBS if newer_games < RECENT_GAMES else MIN_RECENT_JOBS)
        newer_games += sample.games
        if is_recent or sample is fastest:
            kept.append(sample)
        elif older_jobs[sample.task] < JOBS_PER_TASK and older_jobs.total() < MAX_OLDER_JOBS:
            older_jobs[sample.task] += 1
            kept.append(sample)
    return tuple(reversed(kept))
