"""Explains why a work item is pending and why a node is idle.

The explanations come from computing the scheduler's next pass. If no reason is reported, that pass places the item or
assigns a job to the node.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property, partial
from itertools import islice
from typing import TypeVar

from msgspec.structs import replace

from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.diagnostics import gangs, requirements
from ringrift_cluster.diagnostics.pipeline import explain_idle_stage
from ringrift_cluster.diagnostics.sprt_limits import explain_sprt_tests_at_game_limit
from ringrift_cluster.diagnostics.waiting_tests import explain_tests_that_avoid_node
from ringrift_cluster.scheduler.critical_path import CriticalPathRank, is_gating_work_about_to_be_queued
from ringrift_cluster.scheduler.fair_share import UrgencyKey
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.node_selection import build_node_requirements
from ringrift_cluster.scheduler.placement import SchedulingPass, plan_scheduling_pass
from ringrift_cluster.scheduler.shortfalls import Shortfall, describe_shortfall, sort_shortfalls_by_closeness
from statemachine.indexes.deadlines import lease_end_ms
from statemachine.jobs import start_failures
from statemachine.query_results import Reason, Why
from statemachine.schema.jobs import LIVE_JOB, Job
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability, gang_members
from statemachine.work.eligibility import (
    Obstacle,
    find_item_obstacle,
    find_node_obstacle,
    find_placement_obstacle,
    find_unavailable_input_obstacle,
    is_pipeline_item,
)
from statemachine.work.project_versions import describe_build_job_waits_for, programs_missing_on_nodes
from statemachine.work.shared_memory import find_nodes_short_of_shared_memory

#: Maximum number of nodes examined per item, and of queues examined per node. Larger sets are sampled evenly.
MAX_SAMPLE_SIZE = 1_000
#: Maximum number of items per queue that are searched for one that is waiting only for a node.
MAX_ITEMS = 16
#: Maximum number of reasons listed in one message.
MAX_LISTED_REASONS = 3
#: The codes of the obstacles that apply to all nodes and do not end by themselves.
BLOCKING_OBSTACLES = ("placement_off", "input_unserved", "dependency_missing")
#: Advice for each node obstacle code whose own message does not include a remedy.
REMEDIES = {
    "draining": "run `ringrift-node nodes undrain {node}` to resume scheduling",
    "held": "run `ringrift-node nodes undrain {node}` to lift the quarantine",
    "peer_suspect": "scheduling resumes when the node sends heartbeats again; if its process has exited, restart it",
    "peer_dead": "restart the node",
    "peer_left": "restart the node",
    "disk": "free disk space on the node",
}


T = TypeVar("T")


class SchedulingExplainer:
    """Explains the status of items and nodes in one cluster state.

    The scheduling pass is computed on first use and is reused even if the state changes later.
    """

    def __init__(self, state: State) -> None:
        self._state = state

    @cached_property
    def _next_scheduling_pass(self) -> SchedulingPass:
        return plan_scheduling_pass(self._state, everywhere=True)

    # --- Work items -------------------------------------------------------------------------------------------------

    def explain_item(self, item: Work) -> Why:
        """Explain a work item's current status."""
        if item.status is WorkStatus.PENDING:
            return self._explain_pending_item(item)
        if item.status not in LIVE_WORK:
            return Why(item.status, item.reason or f"it is {item.status}")
        job = self._state.jobs[item.job]
        if job.gang:
            message = f"{item.status} {gangs.describe_live_gang(self._state, job)}"
            return Why(item.status, message + self._describe_wait_for_unreachable_node(job))
        message = f"{item.status} as job {job.job} on {job.peer}, which is {job.actual}"
        if build := describe_build_job_waits_for(self._state, job):
            message += f" ({build})"
        if job.desired == "stop":
            message += f" and has been asked to stop: {job.reason}"
        if restarts := job.restarts:
            message += (
                f"; its process failed and was restarted {restarts.count} time{'s' * (restarts.count != 1)} on that"
                f" node, last error ({restarts.error_class}): {restarts.error}"
            )
        return Why(item.status, message + self._describe_wait_for_unreachable_node(job))

    def _describe_wait_for_unreachable_node(self, first_job: Job) -> str:
        """Return a message suffix that says when an item leaves a node without heartbeats, or "" if there is none."""
        state = self._state
        jobs = (
            job
            for job in gang_members.list_gang_members(state.jobs, first_job)
            if job.actual in LIVE_JOB and not job.claim
        )
        unreachable_jobs = [job for job in jobs if state.peers[job.peer].status is not PeerStatus.ALIVE]
        if not unreachable_jobs:
            return ""
        job = max(unreachable_jobs, key=lambda job: lease_end_ms(job, state.peers))
        node = state.peers[job.peer]
        wait_s = max(lease_end_ms(job, state.peers) - state.now_ms + 999, 0) // 1000
        text = f"; {node.peer} is {node.status}, and unless it returns, the item is requeued within {wait_s} s"
        if node.status is PeerStatus.DEAD:
            text += f"; if the machine is gone for good, `ringrift-node nodes retire {node.peer}` releases the item"
        return text

    def explain_stalled_queue(self) -> Why | None:
        """Explain why the most urgent item is pending, or return None if a job is running or about to start."""
        if self._state.index.total_live_jobs or not self._state.index.work_by_status[WorkStatus.PENDING]:
            return None
        if self._find_cluster_wide_obstacle() is None and not all(
            allocation.jobs for allocation in self._next_scheduling_pass.allocations.values()
        ):
            return None
        first_item = self._find_most_urgent_unpaused_item()
        if first_item is None:
            return None
        explanation = self.explain_item(first_item)
        if not explanation.reasons:
            return None
        return replace(explanation, sentence=f"{first_item.work}: {explanation.sentence}")

    def _find_most_urgent_unpaused_item(self) -> Work | None:
        """Return the first pending item, except those that are waiting because their config is paused."""
        state = self._state
        heads = []
        for _, config, group in state.index.groups():
            entries = islice(group.queue, MAX_ITEMS)
            if config in state.paused_configs:
                heads += [entry for entry in entries if not is_pipeline_item(state.work[entry[2]])][:1]
            else:
                heads += islice(entries, 1)
        return state.work[min(heads)[2]] if heads else None

    def is_item_blocked(self, item: Work) -> bool:
        """Return whether a pending item needs more than time and free capacity to start. A pause does not count."""
        state, spec = self._state, item.spec
        if obstacle := self._find_cluster_wide_obstacle() or self._find_item_obstacle(item):
            return obstacle.code in BLOCKING_OBSTACLES
        if item.work in self._next_scheduling_pass.allocations:
            return False
        needs = state.resource_needs(spec)
        lacked = programs_missing_on_nodes(state, spec.template, spec.config)
        usable_nodes = (
            peer
            for peer in state.peers.values()
            if find_node_obstacle(peer, spec.work_type, needs, (), state.limits, lacked) is None
            and self._find_shortfall_if_idle(peer, item, lacked) is None
            and self._find_start_failure_obstacle(peer, item) is None
        )
        return len(list(islice(usable_nodes, needs.nodes))) < needs.nodes

    def is_delayed_only_by_more_urgent_work(self, item: Work) -> bool:
        """Check whether a pending item is delayed only by more urgent work.

        This is the case if more urgent work occupies, or recently occupied, every node that could run the item.
        """
        state, spec = self._state, item.spec
        if self._find_cluster_wide_obstacle() or self._find_item_obstacle(item):
            return False
        allocation = self._next_scheduling_pass.allocations.get(item.work)
        if allocation is not None and not allocation.jobs:
            # The item is about to start, unless the cluster has been inactive for a long time.
            return any(usage.at_ms > state.now_ms - state.timing.alarm_after_ms for usage in state.usage.values())
        if state.resource_needs(spec).nodes > 1:
            return allocation is not None  # A gang without a reservation may never fit.
        urgency = self._next_scheduling_pass.balance.get_urgency_ignoring_shares(item)
        if is_gating_work_about_to_be_queued(state) and urgency.critical_rank >= CriticalPathRank.TRAINING:
            return True
        demand = build_node_requirements(state, spec.work_type, spec.config, state.resource_needs(spec), spec.template)
        allocator = get_node_cache(state).for_work
        capable_nodes = [
            peer
            for peer in _sample_evenly(list(state.peers.values()))
            if allocator.compute_offer(state, demand, peer, ()) and not self._find_start_failure_obstacle(peer, item)
        ]
        urgent_jobs = {
            peer.peer: [
                job for job in allocator.get_node_jobs(peer.peer) if self._get_job_urgency_when_placed(job) < urgency
            ]
            for peer in capable_nodes
        }
        return bool(capable_nodes) and not any(
            allocator.compute_offer(state, demand, peer, urgent_jobs[peer.peer]) for peer in capable_nodes
        )

    def _get_job_urgency_when_placed(self, job: Job) -> UrgencyKey:
        """Return the urgency that a job's work item had when it was placed."""
        item = self._state.work[job.work]
        urgency = self._next_scheduling_pass.balance.get_urgency_ignoring_shares(item)
        # The training job that was waiting for this self-play job may have received enough games since then.
        is_selfplay = item.spec.work_type == "selfplay" and self._state.config(item.spec.config) is not None
        return (
            urgency._replace(blocked_result=min(urgency.blocked_result, CriticalPathRank.TRAINING))
            if is_selfplay
            else urgency
        )

    def _explain_pending_item(self, item: Work) -> Why:
        obstacle = self._find_cluster_wide_obstacle() or self._find_item_obstacle(item)
        if obstacle is not None:
            return _build_explanation(item.status, obstacle.detail, [obstacle])
        allocation = self._next_scheduling_pass.allocations.get(item.work)
        if allocation is None:
            return self._explain_why_no_node_accepts_item(item)
        node = gangs.describe_gang_allocation(allocation) if allocation.gang else allocation.peer.peer
        if not allocation.jobs:
            return Why(item.status, f"the item is about to start on {node}")
        location = f"{' and '.join(allocation.gpus)} of {node}" if allocation.gpus and not allocation.gang else node
        others = f" and {len(allocation.jobs) - 1} more" if len(allocation.jobs) > 1 else ""
        text = f"the item has reserved {location} and is waiting for {allocation.jobs[0].job}{others} to finish"
        return _build_explanation(item.status, text, [Obstacle("room_kept", text)])

    def _find_cluster_wide_obstacle(self) -> Obstacle | None:
        """Return the obstacle that blocks all scheduling, if there is one."""
        cluster = self._state.cluster
        if cluster.paused:
            reason = cluster.pause_reason or "by an operator"
            return Obstacle("paused", f"the cluster is paused: {reason}; run `ringrift-node resume` to continue")
        if not self._state.controller("placement").enabled:
            text = (
                "scheduling is disabled; to enable it, run "
                "`ringrift-node settings change controller/placement enabled=true`"
            )
            return Obstacle("placement_off", text)
        return None

    def _find_item_obstacle(self, item: Work) -> Obstacle | None:
        """Return the obstacle that blocks an item regardless of the available nodes, if there is one."""
        state = self._state
        obstacle = find_item_obstacle(state, item, state.now_ms)
        if obstacle is None and not item.spec.template:
            messages = [
                work_defaults.explain_wait_for_external_worker(state, item.spec),
                *work_defaults.list_typo_warnings(state, item.spec),
            ]
            return Obstacle("unclaimed", "; ".join(messages))
        return (
            obstacle
            or find_unavailable_input_obstacle(item, partial(availability.is_artifact_unavailable, state))
            or self._find_exclusive_item_conflict(item)
        )

    def _find_exclusive_item_conflict(self, item: Work) -> Obstacle | None:
        if item.work in self._next_scheduling_pass.allocations or self._next_scheduling_pass.is_runnable(item):
            return None
        spec = item.spec
        scope = f"for {spec.config}" if spec.config else "without a config"
        return Obstacle("exclusive", f"another {spec.work_type} item {scope} starts first")

    def _explain_why_no_node_accepts_item(self, item: Work) -> Why:
        """Explain why no node can accept an item that is otherwise ready to run."""
        state, needs = self._state, self._state.resource_needs(item.spec)
        lacked = programs_missing_on_nodes(state, item.spec.template, item.spec.config)
        if not state.peers:
            text = "no node has joined the cluster"
            return _build_explanation(item.status, text, [Obstacle("no_peers", text)])

        if needs.nodes > 1:
            find_idle_shortfall = partial(self._find_shortfall_if_idle, item=item, lacked=lacked)
            find_member_obstacle = partial(self._find_gang_member_obstacle, item=item)
            gang = gangs.explain_unplaced_gang(state, needs, find_idle_shortfall, find_member_obstacle)
            explanation = _build_explanation(item.status, gang.text, gang.obstacles)
            return self._append_requirement_advice(explanation, item, gang.shortfall) if gang.shortfall else explanation
        temporary: list[Obstacle] = []
        permanent: list[tuple[Peer, Shortfall]] = []
        for peer in _sample_evenly(list(state.peers.values())):
            shortfall = self._find_shortfall_if_idle(peer, item, lacked)
            if shortfall is None:
                temporary.append(self._explain_not_placed_on_node(peer, item))
            else:
                permanent.append((peer, shortfall))
        absent = [Obstacle("host_absent", text) for text in _describe_never_reached_ssh_hosts(state, needs)]
        if absent or temporary:
            return _build_explanation(item.status, "no node has free capacity for the item", [*absent, *temporary])
        shortfalls = sort_shortfalls_by_closeness(permanent, needs)
        obstacles = [shortfall.obstacle for shortfall in shortfalls]
        explanation = _build_explanation(item.status, "no node could run the item, even if idle", obstacles)
        return self._append_requirement_advice(explanation, item, shortfalls[0])

    def _append_requirement_advice(self, explanation: Why, item: Work, shortfall: Shortfall) -> Why:
        advice = requirements.describe_requirement_change(self._state, item, shortfall)
        return replace(explanation, sentence=f"{explanation.sentence}; {advice}")

    def _find_shortfall_if_idle(self, peer: Peer, item: Work, lacked: tuple[str, ...]) -> Shortfall | None:
        """Return what a node would lack for an item if the node were healthy and had no jobs."""
        limits, work_type, needs = self._state.limits, item.spec.work_type, self._state.resource_needs(item.spec)
        # Only the disk space that jobs have reserved can be expected to become free.
        reserved_bytes = sum(job.needs.disk_bytes for job in self._list_active_jobs_on_node(peer.peer))
        free_bytes = min(peer.facts.disk_free_bytes + reserved_bytes, peer.facts.disk_bytes)
        healthy_node = copy_node_as_healthy(peer)
        idle_node = replace(healthy_node, facts=replace(healthy_node.facts, disk_free_bytes=free_bytes))
        obstacle = find_placement_obstacle(idle_node, work_type, needs, (), limits, lacked)
        return describe_shortfall(obstacle, idle_node, work_type, needs, (), limits) if obstacle else None

    def _find_gang_member_obstacle(self, peer: Peer, item: Work) -> Obstacle | None:
        """Explain why a node cannot run one member of a gang in the next scheduling pass, or return None if it can."""
        state, spec = self._state, item.spec
        demand = build_node_requirements(state, spec.work_type, spec.config, state.resource_needs(spec), spec.template)
        allocator = get_node_cache(state).for_work
        if peer.peer in find_nodes_short_of_shared_memory(state, item):
            return self._explain_not_placed_on_node(peer, item)
        is_free = peer.peer in allocator.peers and allocator.compute_offer(
            state, demand, peer, allocator.get_node_jobs(peer.peer)
        )
        return (
            self._find_start_failure_obstacle(peer, item) if is_free else self._explain_not_placed_on_node(peer, item)
        )

    def _find_start_failure_obstacle(self, peer: Peer, item: Work) -> Obstacle | None:
        """Return an obstacle if the scheduler keeps an item off a node because jobs fail to start there."""
        state = self._state
        failures = get_node_cache(state).for_work.get_avoided_nodes(state, item).suspended.get(peer.peer)
        if failures is None:
            return None
        wait_s = (start_failures.node_backoff_end_ms(failures) - state.now_ms + 999) // 1000
        text = f"{peer.peer} is avoided for another {wait_s} s because jobs fail to start on it ({failures.reason})"
        return Obstacle("not_starting", f"{text}; check the node's log and restart the node")

    def explain_lack_of_capacity(self, peer: Peer, work_type: str, needs: Needs, lacked: tuple[str, ...]) -> Obstacle:
        """Explain why a node has no capacity for the given resource needs, and suggest a remedy."""
        name, limits = peer.peer, self._state.limits
        text = f"measurements show that another job on the GPUs of {name} would not increase their throughput"
        jobs = self._list_active_jobs_on_node(name)
        obstacle = find_placement_obstacle(peer, work_type, needs, jobs, limits, lacked)
        if obstacle is None:
            obstacle = Obstacle("sharing", text)
        else:
            obstacle = describe_shortfall(obstacle, peer, work_type, needs, jobs, limits).obstacle
        if find_placement_obstacle(peer, work_type, needs, (), limits, lacked) is None:
            return _append_remedy(obstacle, "a job on that node must finish first")
        return _append_remedy(obstacle, REMEDIES.get(obstacle.code, "").format(node=name))

    def _explain_not_placed_on_node(self, peer: Peer, item: Work) -> Obstacle:
        """Explain why the next scheduling pass does not assign an item to a node."""
        state, spec, name = self._state, item.spec, peer.peer
        needs = state.resource_needs(spec)
        allocator = get_node_cache(state).for_work
        if reason := allocator.get_barred_nodes(state, item).get(name):
            return Obstacle("barred", f"{name} does not get the item, because {reason}")
        demand = build_node_requirements(state, spec.work_type, spec.config, needs, spec.template)
        if allocator.compute_offer(state, demand, peer, self._list_active_jobs_on_node(name)) is None:
            return self.explain_lack_of_capacity(peer, spec.work_type, needs, demand.missing_programs)
        if suspension := self._find_start_failure_obstacle(peer, item):
            return suspension
        assignment = self._next_assignment_by_node.get(name)
        if (
            assignment is None
            or allocator.compute_offer(state, demand, peer, allocator.get_node_jobs(name)) is not None
        ):
            if is_gating_work_about_to_be_queued(state):
                return Obstacle("verdict", "the next gating match of a new model is about to be queued and runs first")
            other_count = len(self._next_scheduling_pass.allocations)
            return Obstacle(
                "turn", f"{other_count} other {'item is' if other_count == 1 else 'items are'} scheduled first"
            )
        other_item, is_reserved = assignment
        if is_reserved:
            return Obstacle("room_kept", f"{name} is reserved for {other_item}")
        return Obstacle("turn", f"{other_item} is scheduled first and takes the free capacity on {name}")

    @cached_property
    def _next_assignment_by_node(self) -> dict[str, tuple[str, bool]]:
        """The first item that the next pass assigns to each node, and whether that item must wait for running jobs."""
        assignments: dict[str, tuple[str, bool]] = {}
        for work, allocation in self._next_scheduling_pass.allocations.items():
            for part in allocation.parts:
                assignments.setdefault(part.peer.peer, (work, bool(allocation.jobs)))
        return assignments

    # --- Nodes ------------------------------------------------------------------------------------------------------

    def explain_node(self, peer: Peer) -> Why:
        """Explain why a node is not given more work."""
        state, name = self._state, peer.peer
        obstacle = find_node_obstacle(peer, "", Needs(cpu_slots=0), (), state.limits)
        if obstacle is not None:
            obstacle = _append_remedy(obstacle, REMEDIES.get(obstacle.code, "").format(node=name))
        elif not peer.facts.cpu_slots and not peer.facts.gpus:
            text = (
                f"{name} offers no GPUs and no CPU slots; to add CPU slots, start it with `--cpu-slots N` or set"
                " `cpu_slots = N` in its configuration file"
            )
            obstacle = Obstacle("no_offer", text)
        obstacle = obstacle or self._find_cluster_wide_obstacle()
        if obstacle is not None:
            return _build_explanation(peer.status, obstacle.detail, [obstacle])
        for work, allocation in self._next_scheduling_pass.allocations.items():
            if not allocation.jobs and any(part.peer.peer == name for part in allocation.parts):
                return Why(peer.status, f"{work} is about to start on {name}")
        count = len(self._list_active_jobs_on_node(name))
        activity = f"{name} is running {count} job{'s' * (count > 1)}" if count else f"{name} is idle"
        if name in self._next_assignment_by_node:
            text = (
                f"{activity} and is reserved for {self._next_assignment_by_node[name][0]}, "
                "which starts when the running jobs finish"
            )
            return _build_explanation(peer.status, text, [Obstacle("room_kept", text)])
        waiting = list(self._pick_pending_item_per_queue())
        test_limits = [*explain_tests_that_avoid_node(state, name), *explain_sprt_tests_at_game_limit(state)]
        if not waiting:
            text = f"{activity}, and no items are pending"
            configs = [(key, config) for key, config in _sample_evenly([*state.configs().items()]) if config.enabled]
            idle_reasons = test_limits
            for key, config in configs:
                idle_reasons.append(Obstacle("no_work", f"{key}: {explain_idle_stage(state, key, config, 'selfplay')}"))
            if not idle_reasons:
                text += "; run `ringrift-node configs show` to see the next step of each config"
                idle_reasons.append(Obstacle("no_work", text))
            return _build_explanation(peer.status, text, idle_reasons)
        obstacles = test_limits
        for item in waiting:
            obstacle = self._find_item_obstacle(item)
            if obstacle is None and state.resource_needs(item.spec).nodes > 1:
                obstacle = Obstacle("gang", self._explain_pending_item(item).sentence)
            obstacle = obstacle or self._explain_not_placed_on_node(peer, item)
            obstacles.append(Obstacle(obstacle.code, f"{item.work}: {obstacle.detail}"))
        return _build_explanation(peer.status, f"{activity}, and no pending item can start on it now", obstacles)

    def _pick_pending_item_per_queue(self) -> Iterator[Work]:
        """Yield one item from each queue: the first that is waiting only for a node, or otherwise the queue's head."""
        work = self._state.work
        groups = [group for _, _, group in self._state.index.groups() if len(group.queue)]
        for group in _sample_evenly(groups):
            items = [work[name] for _, _, name in islice(group.queue, MAX_ITEMS)]
            yield next((item for item in items if self._find_item_obstacle(item) is None), items[0])

    def _list_active_jobs_on_node(self, node: str) -> list[Job]:
        return [self._state.jobs[job] for job in self._state.index.live_jobs_of(node)]


def _append_remedy(obstacle: Obstacle, remedy: str) -> Obstacle:
    return Obstacle(obstacle.code, f"{obstacle.detail}; {remedy}") if remedy else obstacle


def _build_explanation(status: str, text: str, obstacles: Sequence[Obstacle]) -> Why:
    """Build an explanation that lists the most frequent obstacles, with temporary obstacles first."""
    first_details = {entry.code: entry.detail for entry in reversed(obstacles)}
    reasons = [
        Reason(code, count, first_details[code]) for code, count in Counter(entry.code for entry in obstacles).items()
    ]
    order = sorted(reasons, key=lambda entry: (entry.code not in ("turn", "room_kept", "host_absent"), -entry.count))
    summary = "; ".join(map(_format_reason, order[:MAX_LISTED_REASONS]))
    return Why(status, text if summary == text else f"{text}: {summary}", tuple(order))


def _format_reason(reason: Reason) -> str:
    """Format a reason, including the number of similar obstacles."""
    problem, semicolon, remedy = reason.detail.partition("; ")
    others = f" (and {reason.count - 1} similar)" if reason.count > 1 else ""
    return f"{problem}{others}{semicolon}{remedy}"


def _sample_evenly(values: Sequence[T]) -> Iterable[T]:
    """Return all the values, or an evenly spaced sample if there are more than `MAX_SAMPLE_SIZE`."""
    step = max(math.ceil(len(values) / MAX_SAMPLE_SIZE), 1)
    return islice(values, 0, None, step)


def copy_node_as_healthy(peer: Peer) -> Peer:
    """Return a copy of a node as if it were healthy, and no process other than a desktop used its GPUs or disk."""
    gpus = []
    for gpu in peer.facts.gpus:
        # The size of a GPU that the driver has never described is unknown, so its fault is the only explanation.
        fault = "" if gpu.memory_bytes else gpu.fault
        gpus.append(replace(gpu, fault=fault, foreign_bytes=peer.get_gpu_sharing(gpu.uuid).desktop_bytes))
    facts = replace(peer.facts, not_ready="", gpus=tuple(gpus), disk_free_bytes=peer.facts.disk_bytes)
    healthy = replace(peer, left="", status=PeerStatus.ALIVE, draining=False, held_until_ms=0, gpu_drains=())
    return replace(healthy, facts=facts)


def _describe_never_reached_ssh_hosts(state: State, needs: Needs) -> list[str]:
    """Describe each SSH host that could run an item but that its gateway has never reached."""
    messages = []
    for name, setting in state.hosts().items():
        if not setting.enabled or name in state.peers:
            continue
        # An SSH host runs only the items that request it, by name or through the SSH label.
        is_requested = name in needs.peers if needs.peers else SSH in needs.labels
        if is_requested and {SSH, *setting.labels}.issuperset(needs.labels):
            messages.append(f"gateway {setting.gateway} has never reached SSH host {name} (see the gateway's node log)")
    return messages
