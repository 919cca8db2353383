"""Collects the reasons to keep work off a node from the records of failures. `node_judgement` weighs them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from enum import Enum, auto
from typing import NamedTuple

from ringrift_cluster.scheduler.evaluation_nodes import EVALUATION, MAX_CONSECUTIVE_FAILURES, find_nodes_with_games
from ringrift_cluster.scheduler.failing_sweeps import MIN_FAILURES, find_nodes_that_fail_sweep, find_suspected_nodes
from statemachine.commands.work import AddWork
from statemachine.conditions import Condition
from statemachine.evaluation import reviews
from statemachine.jobs import late_nodes, program_failures, start_failures
from statemachine.jobs.quarantine import node_failure_count
from statemachine.jobs.time_limits import find_nodes_short_of_time
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import ANY_WORK_TYPE
from statemachine.schema.selfplay_nodes import SelfplayVerdict
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import HoldKind
from statemachine.work.excluded_nodes import find_excluded_nodes
from statemachine.work.gang_members import list_jobs_since_manual_retry
from statemachine.work.project_versions import identify_program
from statemachine.work.replaced_jobs import list_reinstatable_jobs
from statemachine.work.shared_memory import find_nodes_short_of_shared_memory

#: A node comes last from this many recent failures. Fewer failures can happen by chance.
MIN_PENALIZED_FAILURES = 4
#: How long a test avoids a node after `MAX_CONSECUTIVE_FAILURES`.
FAILURE_BACKOFF_MS = 600_000
#: If a verdict depends on more nodes than this, avoiding them all would slow the test for no gain.
MAX_AVOIDED_SUSPECTS = 2
#: The penalties for failures of any work, and for failures of the work in question. Each failed start adds one.
GENERAL_PENALTY, SPECIFIC_PENALTY = 1, 2
SHARED_MEMORY_REASON = (
    "the item ran out of shared memory there; enlarge /dev/shm (`--shm-size`, or a memory emptyDir) and restart the "
    "node, or run `work cancel` and then `work retry`"
)


class Force(Enum):
    #: The work must not run there, even if it can run nowhere else.
    ABSOLUTE = auto()
    #: The work waits for the other nodes.
    BAR = auto()
    #: The same, unless the other nodes are the minority, because the cause is then unlikely to be the nodes.
    BAR_OF_MINORITY = auto()
    #: The work prefers the other nodes.
    PREFERENCE = auto()


class Objection(NamedTuple):
    """One reason to keep work off some nodes."""

    force: Force
    conditions: Mapping[str, Condition]
    #: Among the last choices, the node with the lowest penalty gets the work.
    penalty: int = SPECIFIC_PENALTY


def _build_objection(force: Force, reasons: Mapping[str, str], penalty: int = SPECIFIC_PENALTY) -> Objection:
    effect = "is a last choice" if force is Force.PREFERENCE else "does not get the item"
    conditions = {node: Condition("barred", f"{node} {effect}, because {reason}") for node, reason in reasons.items()}
    return Objection(force, conditions, penalty)


def find_general_objection(state: State) -> Objection:
    """Return the objection that applies to all work. Further failures lead to a quarantine."""
    counts = {
        name: node_failure_count(peer, state.now_ms, state.timing)
        for name, peer in state.peers.items()
        if peer.failures
    }
    reasons = {
        name: f"{count} recent jobs there have failed"
        for name, count in counts.items()
        if count >= MIN_PENALIZED_FAILURES
    }
    return _build_objection(Force.PREFERENCE, reasons, GENERAL_PENALTY)


def describe_exclusion(row: SelfplayVerdict) -> Condition:
    remedy = (
        f"repair the node and run `ringrift-node nodes readmit {row.node}`; if its games are sound, run "
        f"`ringrift-node nodes readmit {row.node} --trust`"
    )
    return Condition("barred", f"{row.node} is excluded from the jobs of {row.config}, because {row.reason}", remedy)


def iter_class_objections(state: State, spec: AddWork) -> Iterator[Objection]:
    """Yield the objections that apply to all items of a work type, config and program."""
    if excluded_nodes := find_excluded_nodes(state, spec.config):
        yield Objection(Force.ABSOLUTE, {node: describe_exclusion(row) for node, row in excluded_nodes.items()})
    yield from _iter_start_objections(state, spec.work_type)
    for name in state.index.with_lost_races:
        if state.now_ms < late_nodes.find_avoidance_end_ms(state.peers[name], spec.work_type):
            reasons = {name: "a replacement has overtaken its late job"}
            yield _build_objection(Force.PREFERENCE, reasons, SPECIFIC_PENALTY + 1)
    if state.index.program_failures:
        series = program_failures.find_nodes_where_program_keeps_failing(state, identify_program(state, spec))
        reasons = {
            name: f"the program's last {failures.count} jobs there have failed, most recently for {failures.work}"
            for name, failures in series.items()
        }
        yield _build_objection(Force.BAR_OF_MINORITY, reasons)
    if reasons := find_nodes_that_fail_sweep(state, spec):
        yield _build_objection(Force.BAR, reasons)


def _iter_start_objections(state: State, work_type: str) -> Iterator[Objection]:
    """A node is a last choice after one job has failed to start there, and is suspended after more."""
    work_types = (work_type, ANY_WORK_TYPE)
    suspended: dict[str, Condition] = {}
    for name in {name for key in work_types for name in state.index.start_failures.get(key, ())}:
        for failures in start_failures.list_active_start_failures(state.peers[name], state.now_ms):
            if failures.work_type not in work_types:
                continue
            reason = f"jobs fail to start on it ({failures.reason})"
            yield _build_objection(Force.PREFERENCE, {name: reason}, SPECIFIC_PENALTY + failures.count)
            if (wait_s := (start_failures.node_backoff_end_ms(failures) - state.now_ms + 999) // 1000) > 0:
                cause = f"{name} is avoided for another {wait_s} s because {reason}"
                suspended[name] = Condition("not_starting", cause, "check the node's log and restart the node")
    if suspended:
        yield Objection(Force.BAR_OF_MINORITY, suspended)


def iter_test_objections(state: State, spec: AddWork) -> Iterator[Objection]:
    """Yield the objections of an evaluation's two-player test, which keep one node from deciding that test."""
    test = reviews.find_two_player_test(state, spec.gauntlet) if spec.work_type == EVALUATION else None
    if test is None or not test.review:
        return
    review = test.review
    excluded = {entry.node: f"it is excluded from the test: {entry.reason}" for entry in review.excluded}
    yield _build_objection(Force.ABSOLUTE, excluded)
    failing = {
        entry.node: f"the test's last {entry.count} jobs there have failed: {entry.error}"
        for entry in review.failing
        if entry.count >= MAX_CONSECUTIVE_FAILURES and state.now_ms < entry.at_ms + FAILURE_BACKOFF_MS
    }
    yield _build_objection(Force.BAR, failing)
    if failing and (nodes_with_games := find_nodes_with_games(state, test)):
        # The players are known to work, so the test waits even if the nodes that played are away.
        yield _build_objection(Force.ABSOLUTE, {node: failing[node] for node in failing.keys() - nodes_with_games})
    hold = review.hold
    if hold is not None and (hold.kind is not HoldKind.SUSPECT_NODE or len(hold.nodes) <= MAX_AVOIDED_SUSPECTS):
        reason = f"the test needs games from other nodes, because {hold.reason}"
        yield _build_objection(Force.BAR, dict.fromkeys(hold.nodes, reason))


def iter_item_objections(state: State, item: Work) -> Iterator[Objection]:
    """Yield the objections that follow from an item's earlier jobs."""
    if not (item.grants or item.failed_on):
        return
    spec = item.spec
    reasons = dict.fromkeys(find_nodes_short_of_shared_memory(state, item), SHARED_MEMORY_REASON)
    reasons |= {job.peer: f"it runs the late job {job.job}" for job in list_reinstatable_jobs(state, item) if job.late}
    yield _build_objection(Force.ABSOLUTE, reasons | find_nodes_short_of_time(state, item))
    failed_nodes = find_nodes_where_item_failed(state, item)
    yield _build_objection(Force.PREFERENCE, dict.fromkeys(failed_nodes, "the item has failed there"))
    if spec.work_type == EVALUATION or item.attempts + 1 >= spec.max_attempts:
        reason = "the item has failed there, so its next attempt is reserved for another node"
        yield _build_objection(Force.BAR, dict.fromkeys(item.failed_on, reason))
    if item.failed_on and item.has_single_attempt:
        for min_failures in (MIN_FAILURES, 1):
            yield _build_objection(Force.BAR, find_suspected_nodes(state, spec, min_failures))


def find_nodes_where_item_failed(state: State, item: Work) -> set[str]:
    """Return the nodes on which an item has failed, in whichever phase."""
    jobs = list_jobs_since_manual_retry(state.jobs, item)
    return {*item.failed_on, *(job.peer for job in jobs if job.actual is Actual.FAILED or _missed_start(state, job))}


def _missed_start(state: State, job: Job) -> bool:
    """A node that lacks an input is not blamed for a missed start, so only the item can learn from it."""
    waited_ms = job.finished_at_ms - job.granted_at_ms
    return not job.started_at_ms and not job.input_transfer and waited_ms >= state.timing.start_within_ms
