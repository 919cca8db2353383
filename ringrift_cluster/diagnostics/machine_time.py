"""Divides the recent time of each GPU, or of each CPU slot of a node without GPUs, among six accounts.

Running jobs count, because a job that waits indefinitely never finishes. The accounts are in real time: a gap of the
cluster clock belongs to the programs for as long as they ran, and is otherwise idle.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from itertools import islice, takewhile
from typing import NamedTuple
from weakref import WeakKeyDictionary

from ringrift_cluster.protocol.machine_time import MachineTimeAccounts
from statemachine.accounting.gap_time import measure_run_time_in_gaps
from statemachine.clock import ClusterClock, TimeRange
from statemachine.cluster.reliability import is_node_reliable
from statemachine.jobs.outages import WHOLE_NODE
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import SSH, Peer
from statemachine.state import State
from statemachine.work.retention import compute_job_history_ms

PERIOD_MS = 600_000
#: If more jobs have finished in the period, the period is shortened.
MAX_FINISHED_JOBS = 5_000
#: A shorter wait is the usual cost of a job, even if the program is shorter still.
MIN_FAULTY_WAIT_MS = 30_000
#: For this long after a node has joined or code was uploaded, the first download or build can be expected.
SETUP_MS = 3_600_000
#: A download whose last progress is older is not advancing.
MAX_TRANSFER_SILENCE_MS = 60_000
#: A result that is based on at least this many jobs is reused for `CACHE_MS`.
MIN_CACHED_ROWS, CACHE_MS = 300, 10_000


class Account(IntEnum):
    """A GPU that several jobs share belongs to the first of their accounts. The order is also that of the API type."""

    PROGRAMS = 0
    INPUTS = 1
    OUTPUTS = 2
    DISCARDED = 3
    OUT_OF_SERVICE = 4
    IDLE = 5


LOSSES = (Account.INPUTS, Account.OUTPUTS, Account.DISCARDED, Account.OUT_OF_SERVICE)


class MachineTime(NamedTuple):
    """The time of some GPUs or slots, by `Account`."""

    account_ms: Sequence[int]
    #: The part of each account that suggests a fault.
    faulty_ms: Sequence[int]

    @property
    def largest_loss(self) -> Account:
        return max(LOSSES, key=self.account_ms.__getitem__)

    @property
    def largest_fault(self) -> Account:
        return max(LOSSES, key=self.faulty_ms.__getitem__)

    @property
    def lost_ms(self) -> int:
        return sum(self.account_ms[account] for account in LOSSES)


class FleetTime(NamedTuple):
    period: TimeRange
    #: The reliable nodes that have had a job or an outage. Leaving out the others keeps polled pages from a scan.
    by_node: Mapping[str, MachineTime]
    #: Those of these nodes that have GPUs or, if there are none, all of them.
    total: MachineTime
    #: The nodes that have lost most of a whole period to faults, and that no operator has drained.
    wasteful_nodes: Sequence[str]

    def compute_shares(self, nodes: Iterable[Peer]) -> MachineTimeAccounts | None:
        """Return the accounts of the reliable nodes with GPUs or, if there are none, of all reliable nodes."""
        nodes = _prefer_gpu_nodes(filter(_has_accounts, nodes))
        account_ms = list(sum_machine_time(filter(None, (self.by_node.get(node.peer) for node in nodes))).account_ms)
        for node in nodes:
            if node.peer not in self.by_node:
                account_ms[Account.IDLE] += _count_slots(node) * _measure_membership_ms(node, self.period)
        total_ms = sum(account_ms)
        return MachineTimeAccounts(*(round(100 * ms / total_ms, 1) for ms in account_ms)) if total_ms else None


class _Span(NamedTuple):
    """A part of a job or an outage, in real time since the cluster's start."""

    account: Account
    is_faulty: bool
    start_ms: int
    end_ms: int


_caches: WeakKeyDictionary[State, FleetTime] = WeakKeyDictionary()


def get_fleet_time(state: State) -> FleetTime:
    """Return the accounts of the last `PERIOD_MS`. In a large or busy cluster, they can be some seconds old."""
    cached = _caches.get(state.unwrap())
    if cached is not None and 0 <= state.now_ms - cached.period.end_ms < CACHE_MS:
        return cached
    jobs, period = _list_recent_jobs(state)
    fleet_time = _measure_fleet(state, jobs, period)
    if len(jobs) >= MIN_CACHED_ROWS:
        _caches[state.unwrap()] = fleet_time
    return fleet_time


def _list_recent_jobs(state: State) -> tuple[list[Job], TimeRange]:
    """Return all jobs that were live in a recent period, and that period."""
    period = state.cost_clock.select_recent_period(min(PERIOD_MS, compute_job_history_ms(state)))
    recent_entries = takewhile(lambda entry: entry[0] > period.start_ms, reversed(state.index.finished_jobs))
    entries = list(islice(recent_entries, MAX_FINISHED_JOBS))
    if len(entries) == MAX_FINISHED_JOBS:
        start_ms, _ = entries[-1]
        period = TimeRange(start_ms, period.clock)
    names = [name for _, name in entries] + [name for names in state.index.live_jobs.values() for name in names]
    return [state.jobs[name] for name in names], period


def _measure_fleet(state: State, jobs: Iterable[Job], period: TimeRange) -> FleetTime:
    jobs_by_node = defaultdict(list)
    for job in jobs:
        if not job.claim:
            jobs_by_node[job.peer].append(job)
    names = sorted(state.index.with_outages.union(jobs_by_node))
    nodes = list(filter(_has_accounts, filter(None, map(state.peers.get, names))))
    by_node, wasteful_nodes = {}, []
    for node in nodes:
        time = by_node[node.peer] = _measure_node(state, node, jobs_by_node[node.peer], period)
        if 2 * sum(time.faulty_ms) > _count_slots(node) * PERIOD_MS and not node.draining:
            wasteful_nodes.append(node.peer)
    total = sum_machine_time(by_node[node.peer] for node in _prefer_gpu_nodes(nodes))
    return FleetTime(period, by_node, total, wasteful_nodes)


def _count_slots(node: Peer) -> int:
    return len(node.facts.gpus) or node.facts.cpu_slots


def _has_accounts(node: Peer) -> bool:
    return is_node_reliable(node) and _count_slots(node) > 0


def _measure_membership_ms(node: Peer, period: TimeRange) -> int:
    """Return the real time for which a node's current process has been in the cluster during a period."""
    return max(period.clock.compute_age_ms(max(period.start_ms, node.joined_at_ms)), 0)


def _prefer_gpu_nodes(nodes: Iterable[Peer]) -> list[Peer]:
    """The hours of GPUs and of CPU slots cannot be added."""
    nodes = list(nodes)
    return [node for node in nodes if node.facts.gpus] or nodes


def sum_machine_time(times: Iterable[MachineTime]) -> MachineTime:
    account_ms, faulty_ms = [0] * len(Account), [0] * len(Account)
    for time in times:
        for account in Account:
            account_ms[account] += time.account_ms[account]
            faulty_ms[account] += time.faulty_ms[account]
    return MachineTime(account_ms, faulty_ms)


def _measure_node(state: State, node: Peer, jobs: Sequence[Job], period: TimeRange) -> MachineTime:
    clock = state.cost_clock
    now_ms = clock.convert_to_real_ms(state.now_ms)
    since_ms = now_ms - _measure_membership_ms(node, period)
    gpus = [gpu.uuid for gpu in node.facts.gpus]
    capacity = 1 if gpus else node.facts.cpu_slots
    spans_by_device: dict[str, list[tuple[_Span, int]]] = {device: [] for device in gpus or [WHOLE_NODE]}
    setup_jobs = _find_setup_jobs(state, node, jobs)
    for job in jobs:
        slots = 1 if gpus else job.needs.cpu_slots
        spans = [(span, slots) for span in _divide_job(state, clock, job, is_setup=job.job in setup_jobs)]
        for device in spans_by_device.keys() & (job.gpus if gpus else [WHOLE_NODE]):
            spans_by_device[device] += spans
    for outage in node.outages or ():
        start_ms, end_ms = map(clock.convert_to_real_ms, (outage.started_at_ms, outage.until_ms or state.now_ms))
        span = _Span(Account.OUT_OF_SERVICE, True, start_ms, end_ms)
        for device, spans in spans_by_device.items():
            if outage.gpu in (device, WHOLE_NODE):
                spans.append((span, capacity))
    return sum_machine_time(_fill_slots(spans, capacity, since_ms, now_ms) for spans in spans_by_device.values())


def _divide_job(state: State, clock: ClusterClock, job: Job, *, is_setup: bool) -> Iterator[_Span]:
    end_ms = job.finished_at_ms or state.now_ms
    has_result = job.actual is Actual.SUCCEEDED
    # The result of a very short job can arrive before the report that it runs.
    start_ms = job.started_at_ms or (job.granted_at_ms if has_result else end_ms)
    upload_start_ms = job.output_upload.started_at_ms if job.output_upload else end_ms
    run_gap_ms = measure_run_time_in_gaps(state, job)
    # The reported time since the program's exit includes any wait for a leader.
    idle_gap_ms = max(clock.sum_gaps_ms(start_ms, end_ms) - run_gap_ms, 0)
    reported_output_ms = max((job.output_ms or 0) - idle_gap_ms, 0)
    output_ms = min(max(reported_output_ms, end_ms - upload_start_ms), end_ms - start_ms)
    input_ms, run_ms = start_ms - job.granted_at_ms, end_ms - start_ms - output_ms + run_gap_ms
    start_ms, end_ms = clock.convert_to_real_ms(start_ms), clock.convert_to_real_ms(end_ms)
    exit_ms = start_ms + run_ms
    yield _Span(Account.INPUTS, input_ms >= MIN_FAULTY_WAIT_MS and not is_setup, start_ms - input_ms, start_ms)
    if _is_discarded(state, job):
        # A node is not at fault if it was merely second, either as the replacement or after its return.
        yield _Span(Account.DISCARDED, bool(job.late) or not job.replaced, start_ms, exit_ms)
    else:
        yield _Span(Account.PROGRAMS, False, start_ms, exit_ms)
    yield _Span(Account.OUTPUTS, output_ms >= MIN_FAULTY_WAIT_MS, end_ms - output_ms, end_ms)


def _find_setup_jobs(state: State, node: Peer, jobs: Sequence[Job]) -> set[str]:
    """Return the jobs whose wait is explained by the build of their code, or by the first download of a new node."""
    names: set[str] = set()
    for version in {job.version for job in jobs}:
        users = [job for job in jobs if job.version == version]
        first_start_ms = min((job.started_at_ms for job in users if job.started_at_ms), default=state.now_ms)
        first_jobs = [job for job in users if job.granted_at_ms <= first_start_ms]
        # A setup can outlast several jobs. If none of them gets anywhere, the node is stuck.
        if advancing := {job.job for job in first_jobs if _is_setting_up(state, node, job)}:
            names |= advancing | {job.job for job in first_jobs if job.actual in (Actual.STOPPED, Actual.LOST)}
    return names


def _is_setting_up(state: State, node: Peer, job: Job) -> bool:
    code = state.artifacts.get(job.version or "")
    if job.started_at_ms:
        # The earliest job of the period need not be the node's first one.
        return job.granted_at_ms <= max(node.joined_at_ms, code.created_at_ms if code else 0) + SETUP_MS
    # The gateway of an SSH host is registered as the holder of the host's files.
    if code and (node.peer in code.holders or node.role == SSH) and code.digest not in (node.programs or ()):
        return job.actual not in (Actual.PENDING, Actual.FAILED)  # A build continues after its job has timed out.
    transfer = job.input_transfer
    is_downloading = transfer and transfer.done_bytes and state.now_ms - transfer.at_ms < MAX_TRANSFER_SILENCE_MS
    return bool(is_downloading) and job.granted_at_ms <= node.joined_at_ms + SETUP_MS


def _is_discarded(state: State, job: Job) -> bool:
    if job.replaced:
        return bool(job.finished_at_ms)
    # The outputs of such a job are its checkpoints. The result of a command is its exit code, whatever the value.
    return job.actual in (Actual.FAILED, Actual.LOST) and not job.outputs and not state.work[job.work].is_ad_hoc


def _fill_slots(spans: Iterable[tuple[_Span, int]], capacity: int, since_ms: int, now_ms: int) -> MachineTime:
    """Give each moment of `capacity` slots to the spans that need them, in the order of their accounts."""
    changes = [(now_ms, (Account.IDLE, False), 0)]
    for span, slots in spans:
        start_ms, end_ms = max(span.start_ms, since_ms), min(span.end_ms, now_ms)
        if start_ms < end_ms:
            key = span.account, span.is_faulty
            changes += (start_ms, key, slots), (end_ms, key, -slots)
    account_ms, faulty_ms = [0] * len(Account), [0] * len(Account)
    slots_by_key = {(Account.IDLE, False): capacity}
    previous_ms = since_ms
    for at_ms, key, change in sorted(changes):
        if at_ms > previous_ms:
            free_slots = capacity
            for (account, is_faulty), slots in sorted(slots_by_key.items()):
                used_slots = min(slots, free_slots)
                free_slots -= used_slots
                account_ms[account] += used_slots * (at_ms - previous_ms)
                faulty_ms[account] += is_faulty * used_slots * (at_ms - previous_ms)
            previous_ms = at_ms
        slots_by_key[key] = slots_by_key.get(key, 0) + change
        if not slots_by_key[key]:
            del slots_by_key[key]
    return MachineTime(account_ms, faulty_ms)
