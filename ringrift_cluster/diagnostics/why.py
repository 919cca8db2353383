"""Explains why a work item is pending and why a node is idle.

The explanations come from computing the scheduler's next pass. If no reason is reported, that pass places the item or
assigns a job to the node.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.diagnostics import gangs, requirements
from ringrift_cluster.diagnostics.input_transfers import (
    advise_on_unavailable_input,
    find_input_transfer_obstacle,
    find_output_upload_obstacle,
)
from ringrift_cluster.diagnostics.node_survey import (
    SURPLUS_TEXT,
    NodeRestrictions,
    NodeSurvey,
    SchedulingForecast,
    append_node_remedy,
    find_node_restrictions,
    find_suspended_nodes,
    is_job_on_unreachable_node,
    list_active_jobs_on_node,
    sample_evenly,
)
from ringrift_cluster.diagnostics.pipeline import PipelineInspector, describe_automatic_retry
from ringrift_cluster.diagnostics.sprt_limits import explain_sprt_tests_at_game_limit
from ringrift_cluster.diagnostics.unreachable_jobs import describe_replaced_job, describe_wait_for_unreachable_node
from ringrift_cluster.diagnostics.waiting_tests import explain_tests_that_avoid_node
from ringrift_cluster.scheduler.critical_path import CriticalPathRank
from ringrift_cluster.scheduler.fair_share import UrgencyKey
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.node_selection import NodeRequirements, build_node_requirements
from ringrift_cluster.scheduler.shortfalls import Shortfall, sort_shortfalls_by_closeness
from statemachine.commands.origins import Creator, Purpose
from statemachine.commands.work import AddWork
from statemachine.feature_levels import OUTPUT_UPLOADS
from statemachine.origins import get_item_origin, is_pipeline_item
from statemachine.query_results import Reason, Why
from statemachine.schema.jobs import Actual, Job
from statemachine.schema.peers import SSH, Peer
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.settings.game_configs import Stage
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import (
    Obstacle,
    find_item_obstacle,
    find_node_obstacle,
    find_unavailable_input_obstacle,
)
from statemachine.work.project_versions import describe_build_job_waits_for
from statemachine.work.shared_memory import find_nodes_short_of_shared_memory

#: Maximum number of items per queue that are searched for one that is waiting only for a node.
MAX_ITEMS = 16
#: Maximum number of reasons listed in one message.
MAX_LISTED_REASONS = 3
#: The codes of the obstacles that apply to all nodes and do not end by themselves.
BLOCKING_OBSTACLES = ("placement_off", "input_unserved", "dependency_missing")


class _Refusal(NamedTuple):
    """The reasons why no node accepts an item."""

    explanation: Why
    #: The requirement to lower. None if the item only waits for busy nodes.
    shortfall: Shortfall | None = None


class SchedulingExplainer:
    """Explains the status of items and nodes in one cluster state.

    The scheduling pass and the findings about each node are computed on first use, and are reused even if the state
    changes later.
    """

    def __init__(self, state: State) -> None:
        self._state = state
        self._forecast = SchedulingForecast(state)
        self.pipelines = PipelineInspector(state)
        self._surveys: dict[tuple[str, NodeRequirements], NodeSurvey] = {}
        #: The refusals of the items that have no node restrictions.
        self._refusals: dict[NodeSurvey, _Refusal] = {}
        self._occupied_by_urgent_work: dict[tuple[NodeSurvey, UrgencyKey, frozenset[str], bool], bool] = {}

    def _get_survey(self, item: Work) -> NodeSurvey:
        return self._get_survey_of_class(item.spec.work_type, item.spec.config, item.spec)

    def _get_survey_of_class(self, work_type: str, config: str, spec: AddWork | Stage) -> NodeSurvey:
        state = self._state
        demand = build_node_requirements(state, work_type, config, state.resource_needs(spec), spec.template)
        key = work_type, demand
        if key not in self._surveys:
            self._surveys[key] = NodeSurvey(state, self._forecast, work_type, demand)
        return self._surveys[key]

    # --- Work items -------------------------------------------------------------------------------------------------

    def explain_item(self, item: Work) -> Why:
        """Explain a work item's current status."""
        if item.status is WorkStatus.PENDING:
            explanation = self._explain_pending_item(item)
            return replace(explanation, sentence=explanation.sentence + describe_replaced_job(self._state, item))
        if item.status not in LIVE_WORK:
            reason = item.reason or f"it is {item.status}"
            return Why(item.status, reason + describe_automatic_retry(self._state, item))
        job = self._state.jobs[item.job]
        if job.gang:
            message = f"{item.status} {gangs.describe_live_gang(self._state, job)}"
            return self._explain_live_item(item, job, message)
        verb = "was last reported as" if is_job_on_unreachable_node(self._state, job) else "is"
        message = f"{item.status} as job {job.job} on {job.peer}, which {verb} {job.actual}"
        if build := describe_build_job_waits_for(self._state, job):
            message += f" ({build})"
        if job.desired == "stop":
            message += f" and has been asked to stop: {job.reason}"
        if restarts := job.restarts:
            message += (
                f"; its process failed and was restarted {restarts.count} time{'s' * (restarts.count != 1)} on that"
                f" node, last error ({restarts.error_class}): {restarts.error}"
            )
        return self._explain_live_item(item, job, message)

    def _explain_live_item(self, item: Work, job: Job, message: str) -> Why:
        """Complete the description of a live job with the file and the node that it waits for."""
        reasons: tuple[Reason, ...] = ()
        if obstacle := find_input_transfer_obstacle(self._state, job) or find_output_upload_obstacle(self._state, job):
            message += f"; {obstacle.detail}"
            reasons = (Reason(obstacle.code, 1, obstacle.detail),)
        message += describe_wait_for_unreachable_node(self._state, job) or self._describe_possible_upload(job)
        message += describe_replaced_job(self._state, item)
        return Why(item.status, message, reasons)

    def _describe_possible_upload(self, job: Job) -> str:
        """Return a message suffix for a running job on an ephemeral node that cannot report its upload yet."""
        if self._state.cluster.supports(OUTPUT_UPLOADS):
            return ""
        if job.claim or job.actual is not Actual.RUNNING or not self._state.peers[job.peer].ephemeral:
            return ""
        return f"; {job.peer} is ephemeral, so the program may have ended while the node is still uploading its outputs"

    def explain_stalled_queue(self) -> Why | None:
        """Explain why the most urgent item is pending, or return None if a job is running or about to start."""
        index = self._state.index
        if index.total_live_jobs > len(index.replaced_jobs) or not index.work_by_status[WorkStatus.PENDING]:
            return None
        if self._find_cluster_wide_obstacle() is None and not all(
            allocation.jobs for allocation in self._forecast.next_pass.allocations.values()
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
        if item.work in self._forecast.next_pass.allocations:
            return False
        node_count = state.resource_needs(spec).nodes
        survey, suspended = self._get_survey(item), find_suspended_nodes(state, item)
        usable_nodes = (peer for name, peer in state.peers.items() if survey.is_usable(peer) and name not in suspended)
        return len(list(islice(usable_nodes, node_count))) < node_count

    def is_delayed_only_by_more_urgent_work(self, item: Work) -> bool:
        """Check whether a pending item is delayed only by more urgent work.

        This is the case if more urgent work occupies, or recently occupied, every node that could run the item.
        The pipeline's self-play, rating games and regression checks also take turns with any other job of the pipeline.
        """
        state, spec = self._state, item.spec
        if self._find_cluster_wide_obstacle() or self._find_item_obstacle(item):
            return False
        allocation = self._forecast.next_pass.allocations.get(item.work)
        if allocation is not None and not allocation.jobs:
            # The item is about to start, unless the cluster has been inactive for a long time.
            return any(usage.at_ms > state.now_ms - state.timing.alarm_after_ms for usage in state.usage.values())
        if state.resource_needs(spec).nodes > 1:
            return allocation is not None  # A gang without a reservation may never fit.
        urgency = self._forecast.next_pass.balance.get_urgency_ignoring_shares(item)
        if self._forecast.expects_urgent_work and urgency.critical_rank >= CriticalPathRank.TRAINING:
            return True
        takes_turns = get_item_origin(item).purpose in (Purpose.SELFPLAY, Purpose.RATING, Purpose.REGRESSION_CHECK)
        key = self._get_survey(item), urgency, frozenset(find_suspended_nodes(state, item)), takes_turns
        if key not in self._occupied_by_urgent_work:
            self._occupied_by_urgent_work[key] = self._are_nodes_occupied_by_more_urgent_work(*key)
        return self._occupied_by_urgent_work[key]

    def _are_nodes_occupied_by_more_urgent_work(
        self, survey: NodeSurvey, urgency: UrgencyKey, suspended: frozenset[str], takes_turns: bool
    ) -> bool:
        def has_precedence(job: Job) -> bool:
            is_pipeline_job = get_item_origin(self._state.work[job.work]).creator is Creator.PIPELINE
            return (takes_turns and is_pipeline_job) or self._get_job_urgency_when_placed(job) < urgency

        allocator = get_node_cache(self._state).for_work
        capable_nodes = [
            peer
            for peer in sample_evenly(list(self._state.peers.values()))
            if survey.has_capacity(peer, ()) and peer.peer not in suspended
        ]
        for peer in capable_nodes:
            jobs = allocator.get_node_jobs(peer.peer)
            if survey.has_capacity(peer, [job for job in jobs if has_precedence(job)]):
                return False
        return bool(capable_nodes)

    def _get_job_urgency_when_placed(self, job: Job) -> UrgencyKey:
        """Return the urgency that a job's work item had when it was placed."""
        item = self._state.work[job.work]
        urgency = self._forecast.next_pass.balance.get_urgency_ignoring_shares(item)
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
        allocation = self._forecast.next_pass.allocations.get(item.work)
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
        if obstacle is not None and obstacle.code == "config_paused":
            # Only the parent of a branch can be resumed. The state machine's text names the branch, and must not
            # change, because it is stored with refused commands.
            config = state.index.root_config(item.spec.config)
            return replace(obstacle, detail=f"{config} is paused; run `ringrift-node resume {config}` to continue")
        if obstacle is not None and obstacle.code == "job_returned":
            return replace(obstacle, detail=f"{obstacle.detail}; the item is about to continue with that job")
        if obstacle is None and not item.spec.template:
            messages = [
                work_defaults.explain_wait_for_external_worker(state, item.spec),
                *work_defaults.list_typo_warnings(state, item.spec),
            ]
            return Obstacle("unclaimed", "; ".join(messages))
        if obstacle is not None:
            return obstacle
        if obstacle := find_unavailable_input_obstacle(item, partial(availability.lacks_reliable_copy, state)):
            return replace(obstacle, detail=obstacle.detail + advise_on_unavailable_input(state, item))
        return self._find_exclusive_item_conflict(item)

    def _find_exclusive_item_conflict(self, item: Work) -> Obstacle | None:
        if item.work in self._forecast.next_pass.allocations or self._forecast.next_pass.is_runnable(item):
            return None
        spec = item.spec
        scope = f"for {spec.config}" if spec.config else "without a config"
        return Obstacle("exclusive", f"another {spec.work_type} item {scope} starts first")

    def _explain_why_no_node_accepts_item(self, item: Work) -> Why:
        """Explain why no node can accept an item that is otherwise ready to run."""
        state, needs = self._state, self._state.resource_needs(item.spec)
        if not state.peers:
            text = "no node has joined the cluster"
            return _build_explanation(item.status, text, [Obstacle("no_peers", text)])
        survey, restrictions = self._get_survey(item), find_node_restrictions(state, item)
        if restrictions.barred or restrictions.suspended:
            refusal = self._collect_refusal(item, needs, survey, restrictions)
        elif survey in self._refusals:
            refusal = self._refusals[survey]
        else:
            refusal = self._refusals[survey] = self._collect_refusal(item, needs, survey, restrictions)
        if refusal.shortfall is None:
            return refusal.explanation
        advice = requirements.describe_requirement_change(state, item, refusal.shortfall)
        return replace(refusal.explanation, sentence=f"{refusal.explanation.sentence}; {advice}")

    def _collect_refusal(
        self, item: Work, needs: Needs, survey: NodeSurvey, restrictions: NodeRestrictions
    ) -> _Refusal:
        state = self._state
        if needs.nodes > 1:
            return self._collect_gang_refusal(item, needs, survey, restrictions)
        temporary: list[Obstacle] = []
        permanent: list[tuple[Peer, Shortfall]] = []
        nodes = _choose_nodes_to_examine(state, survey)
        for peer in nodes:
            shortfall = survey.find_idle_shortfall(peer)
            if shortfall is None:
                temporary.append(survey.explain_not_placed(peer, restrictions))
            else:
                permanent.append((peer, shortfall))
        absent = [Obstacle("host_absent", text) for text in _describe_never_reached_ssh_hosts(state, needs)]
        sample_note = f" (reasons of {len(nodes)} of {len(state.peers)} nodes)" if len(nodes) < len(state.peers) else ""
        if absent or temporary:
            text = f"no node has free capacity for the item{sample_note}"
            return _Refusal(_build_explanation(item.status, text, [*absent, *temporary]))
        shortfalls = sort_shortfalls_by_closeness(permanent, needs)
        obstacles = [shortfall.obstacle for shortfall in shortfalls]
        explanation = _build_explanation(
            item.status, f"no node could run the item, even if idle{sample_note}", obstacles
        )
        return _Refusal(explanation, shortfalls[0])

    def _collect_gang_refusal(
        self, item: Work, needs: Needs, survey: NodeSurvey, restrictions: NodeRestrictions
    ) -> _Refusal:
        short_nodes = find_nodes_short_of_shared_memory(self._state, item)

        def find_member_obstacle(peer: Peer) -> Obstacle | None:
            if peer.peer not in short_nodes and survey.is_free_after_next_pass(peer):
                return restrictions.suspended.get(peer.peer)
            return survey.explain_not_placed(peer, restrictions)

        gang = gangs.explain_unplaced_gang(self._state, needs, survey.find_idle_shortfall, find_member_obstacle)
        return _Refusal(_build_explanation(item.status, gang.text, gang.obstacles), gang.shortfall)

    # --- Nodes ------------------------------------------------------------------------------------------------------

    def has_idle_node(self, key: str, stage: str) -> bool:
        """Return whether a node has room for a job of a config's stage, and no other use for that room."""
        state = self._state
        survey = self._get_survey_of_class(stage, key, state.configs()[key].stages[stage])
        return any(
            survey.has_capacity(peer, list_active_jobs_on_node(state, peer.peer))
            for peer in sample_evenly([*state.peers.values()])
            if not self._is_node_taken(peer.peer, key)
        )

    def _is_node_taken(self, node: str, key: str) -> bool:
        """Return whether a node is about to get another config's item, or is kept free on purpose."""
        assignment = self._forecast.assignment_by_node.get(node)
        if assignment is None:
            next_pass = self._forecast.next_pass
            is_left_idle = key in next_pass.surplus.machine_counts and node in next_pass.surplus.paid_nodes
            return is_left_idle or node in next_pass.awaited_trainers
        work, is_reserved = assignment
        is_making_room = is_reserved and bool(self._state.index.live_jobs_of(node))
        return is_making_room or self._state.work[work].spec.config != key

    def explain_node(self, peer: Peer) -> Why:
        """Explain why a node is not given more work."""
        state, name = self._state, peer.peer
        obstacle = find_node_obstacle(peer, "", Needs(cpu_slots=0), (), state.limits)
        if obstacle is not None:
            obstacle = append_node_remedy(obstacle, peer)
        elif not peer.facts.cpu_slots and not peer.facts.gpus:
            text = (
                f"{name} offers no GPUs and no CPU slots; to add CPU slots, start it with `--cpu-slots N` or set"
                " `cpu_slots = N` in its configuration file"
            )
            obstacle = Obstacle("no_offer", text)
        obstacle = obstacle or self._find_cluster_wide_obstacle()
        if obstacle is not None:
            return _build_explanation(peer.status, obstacle.detail, [obstacle])
        for work, allocation in self._forecast.next_pass.allocations.items():
            if not allocation.jobs and any(part.peer.peer == name for part in allocation.parts):
                return Why(peer.status, f"{work} is about to start on {name}")
        count = len(list_active_jobs_on_node(state, name))
        activity = f"{name} is running {count} job{'s' * (count > 1)}" if count else f"{name} is idle"
        if name in self._forecast.assignment_by_node:
            text = (
                f"{activity} and is reserved for {self._forecast.assignment_by_node[name][0]}, "
                "which starts when the running jobs finish"
            )
            return _build_explanation(peer.status, text, [Obstacle("room_kept", text)])
        waiting = list(self._pick_pending_item_per_queue())
        node_limits = [*explain_tests_that_avoid_node(state, name), *explain_sprt_tests_at_game_limit(state)]
        if name in self._forecast.next_pass.surplus.positions:
            node_limits.insert(0, Obstacle("surplus", f"{name} {SURPLUS_TEXT}"))
        if not waiting:
            text = f"{activity}, and no items are pending"
            idle_reasons = node_limits
            for key, config in sample_evenly([*state.configs().items()]):
                if config.enabled:
                    wait = self.pipelines.explain_idle_stage(key, "selfplay")
                    idle_reasons.append(Obstacle("no_work", f"{key}: {wait.sentence}"))
            if not idle_reasons:
                text += "; run `ringrift-node configs show` to see the next step of each config"
                idle_reasons.append(Obstacle("no_work", text))
            return _build_explanation(peer.status, text, idle_reasons)
        obstacles = node_limits
        for key in sample_evenly([*state.configs()]):
            _, origin = self.pipelines.find_origin_of_wait(key)
            if origin.is_fault:
                obstacles.append(Obstacle("no_work", f"{key}: {origin.sentence}"))
        for item in waiting:
            obstacle = self._find_item_obstacle(item)
            if obstacle is None and state.resource_needs(item.spec).nodes > 1:
                obstacle = Obstacle("gang", self._explain_pending_item(item).sentence)
            obstacle = obstacle or self._get_survey(item).explain_not_placed(peer, find_node_restrictions(state, item))
            obstacles.append(Obstacle(obstacle.code, f"{item.work}: {obstacle.detail}"))
        return _build_explanation(peer.status, f"{activity}, and no pending item can start on it now", obstacles)

    def _pick_pending_item_per_queue(self) -> Iterator[Work]:
        """Yield one item from each queue: the first that is waiting only for a node, or otherwise the queue's head."""
        work = self._state.work
        groups = [group for _, _, group in self._state.index.groups() if len(group.queue)]
        for group in sample_evenly(groups):
            items = [work[name] for _, _, name in islice(group.queue, MAX_ITEMS)]
            yield next((item for item in items if self._find_item_obstacle(item) is None), items[0])


def _choose_nodes_to_examine(state: State, survey: NodeSurvey) -> list[Peer]:
    """Return a sample of the nodes that includes a node that could run the surveyed items, if the cluster has one."""
    nodes = list(state.peers.values())
    sample = list(sample_evenly(nodes))
    if len(sample) == len(nodes) or any(map(survey.is_capable, sample)):
        return sample
    return [*sample, *islice(filter(survey.is_capable, nodes), 1)]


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
