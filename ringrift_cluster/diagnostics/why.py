"""Explains the status of a work item, and why a pending item does not start.

The explanations come from computing the scheduler's next pass. If no reason is reported, that pass places the item.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.diagnostics import gangs, requirements
from ringrift_cluster.diagnostics.error_lines import advise_on_item_error, append_advice
from ringrift_cluster.diagnostics.input_transfers import (
    advise_on_unavailable_input,
    find_input_transfer_obstacle,
    find_output_upload_obstacle,
)
from ringrift_cluster.diagnostics.node_survey import (
    NodeRestrictions,
    NodeSurvey,
    SchedulingForecast,
    find_node_restrictions,
    is_job_on_unreachable_node,
    sample_evenly,
)
from ringrift_cluster.diagnostics.pipeline import PipelineInspector, describe_automatic_retry
from ringrift_cluster.diagnostics.unreachable_jobs import describe_replaced_job, describe_wait_for_unreachable_node
from ringrift_cluster.scheduler.node_selection import NodeRequirements, build_node_requirements
from ringrift_cluster.scheduler.shortfalls import Shortfall, sort_shortfalls_by_closeness
from statemachine.commands.work import AddWork
from statemachine.jobs.time_limits import describe_stops, find_nodes_short_of_time
from statemachine.query_results import Reason, Why
from statemachine.schema.jobs import Job
from statemachine.schema.peers import SSH, Peer
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.settings.game_configs import Stage
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import (
    Obstacle,
    find_item_obstacle,
    find_unavailable_input_obstacle,
)
from statemachine.work.project_versions import describe_build_job_waits_for
from statemachine.work.shared_memory import find_nodes_short_of_shared_memory

#: Maximum number of items per queue that are searched for one that is waiting only for a node.
MAX_ITEMS = 16
#: Maximum number of reasons listed in one message.
MAX_LISTED_REASONS = 3


class _Refusal(NamedTuple):
    """The reasons why no node accepts an item."""

    explanation: Why
    #: The requirement to lower. None if the item only waits for busy nodes.
    shortfall: Shortfall | None = None


class SchedulingExplainer:
    """Explains the status of items in one cluster state.

    The scheduling pass and the findings about each node are computed on first use, and are reused even if the state
    changes later.
    """

    def __init__(self, state: State) -> None:
        self.state = state
        self.forecast = SchedulingForecast(state)
        self.pipelines = PipelineInspector(state)
        self._surveys: dict[tuple[str, NodeRequirements], NodeSurvey] = {}
        #: The refusals of the items that have no node restrictions.
        self._refusals: dict[NodeSurvey, _Refusal] = {}

    def get_survey(self, item: Work) -> NodeSurvey:
        return self.get_survey_of_class(item.spec.work_type, item.spec.config, item.spec)

    def get_survey_of_class(self, work_type: str, config: str, spec: AddWork | Stage) -> NodeSurvey:
        state = self.state
        demand = build_node_requirements(state, work_type, config, state.resource_needs(spec), spec.template)
        key = work_type, demand
        if key not in self._surveys:
            self._surveys[key] = NodeSurvey(state, self.forecast, work_type, demand)
        return self._surveys[key]

    def explain_item(self, item: Work) -> Why:
        """Explain a work item's current status."""
        if item.status is WorkStatus.PENDING:
            explanation = self.explain_pending_item(item)
            sentence = explanation.sentence + describe_replaced_job(self.state, item)
            if explanation.reasons and (wait := describe_stops(self.state, item)) not in sentence:
                sentence += f"; {wait}"
            if explanation.reasons and self.is_postponed(item):
                remaining_ms = self.forecast.next_pass.postponed_training[item.spec.config].until_ms - self.state.now_ms
                sentence += (
                    f"; the job is postponed for at most {remaining_ms // 60_000 + 1} min, "
                    "because it needs more machines than its config's share"
                )
            return replace(explanation, sentence=sentence)
        if item.status not in LIVE_WORK:
            reason = item.reason or f"it is {item.status}"
            if item.status is WorkStatus.FAILED:
                reason = append_advice(reason, advise_on_item_error(self.state, item))
            return Why(item.status, reason + describe_automatic_retry(self.state, item))
        job = self.state.jobs[item.job]
        if job.gang:
            message = f"{item.status} {gangs.describe_live_gang(self.state, job)}"
            return self._explain_live_item(item, job, message)
        verb = "was last reported as" if is_job_on_unreachable_node(self.state, job) else "is"
        message = f"{item.status} as job {job.job} on {job.peer}, which {verb} {job.actual}"
        if build := describe_build_job_waits_for(self.state, job):
            message += f" ({build})"
        if job.desired == "stop":
            message += f" and has been asked to stop: {job.reason}"
        if restarts := job.restarts:
            message += (
                f"; its process failed and was restarted {restarts.count} time{'s' * (restarts.count != 1)} on that"
                f" node, last error ({restarts.error_class}): {restarts.error}"
            )
        return self._explain_live_item(item, job, message)

    def is_postponed(self, item: Work) -> bool:
        """Return whether a training item gives way to the shares of other configs."""
        if item.spec.work_type != "training" or self.find_cluster_wide_obstacle() or self.find_item_obstacle(item):
            return False
        postponement = self.forecast.next_pass.postponed_training.get(item.spec.config)
        return postponement is not None and postponement.item is item

    def _explain_live_item(self, item: Work, job: Job, message: str) -> Why:
        """Complete the description of a live job with the file and the node that it waits for."""
        reasons: tuple[Reason, ...] = ()
        if obstacle := find_input_transfer_obstacle(self.state, job) or find_output_upload_obstacle(self.state, job):
            message += f"; {obstacle.detail}"
            reasons = (Reason(obstacle.code, 1, obstacle.detail),)
        message += describe_wait_for_unreachable_node(self.state, job)
        message += describe_replaced_job(self.state, item)
        return Why(item.status, message, reasons)

    def explain_pending_item(self, item: Work) -> Why:
        obstacle = self.find_cluster_wide_obstacle() or self.find_item_obstacle(item)
        if obstacle is not None:
            return build_explanation(item.status, obstacle.detail, [obstacle])
        allocation = self.forecast.next_pass.allocations.get(item.work)
        if allocation is None:
            return self._explain_why_no_node_accepts_item(item)
        node = gangs.describe_gang_allocation(allocation) if allocation.gang else allocation.peer.peer
        if not allocation.jobs:
            return Why(item.status, f"the item is about to start on {node}")
        location = f"{' and '.join(allocation.gpus)} of {node}" if allocation.gpus and not allocation.gang else node
        others = f" and {len(allocation.jobs) - 1} more" if len(allocation.jobs) > 1 else ""
        text = f"the item has reserved {location} and is waiting for {allocation.jobs[0].job}{others} to finish"
        return build_explanation(item.status, text, [Obstacle("room_kept", text)])

    def find_cluster_wide_obstacle(self) -> Obstacle | None:
        """Return the obstacle that blocks all scheduling, if there is one."""
        cluster = self.state.cluster
        if cluster.paused:
            reason = cluster.pause_reason or "by an operator"
            return Obstacle("paused", f"the cluster is paused: {reason}; run `ringrift-node resume` to continue")
        if not self.state.controller("placement").enabled:
            text = (
                "scheduling is disabled; to enable it, run "
                "`ringrift-node settings change controller/placement enabled=true`"
            )
            return Obstacle("placement_off", text)
        return None

    def find_item_obstacle(self, item: Work) -> Obstacle | None:
        """Return the obstacle that blocks an item regardless of the available nodes, if there is one."""
        state = self.state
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
        if item.work in self.forecast.next_pass.allocations or self.forecast.next_pass.is_runnable(item):
            return None
        spec = item.spec
        scope = f"for {spec.config}" if spec.config else "without a config"
        return Obstacle("exclusive", f"another {spec.work_type} item {scope} starts first")

    def _explain_why_no_node_accepts_item(self, item: Work) -> Why:
        """Explain why no node can accept an item that is otherwise ready to run."""
        state, needs = self.state, self.state.resource_needs(item.spec)
        if not state.peers:
            text = "no node has joined the cluster"
            return build_explanation(item.status, text, [Obstacle("no_peers", text)])
        survey, restrictions = self.get_survey(item), find_node_restrictions(state, item)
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
        state = self.state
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
            return _Refusal(build_explanation(item.status, text, [*absent, *temporary]))
        shortfalls = sort_shortfalls_by_closeness(permanent, needs)
        obstacles = [shortfall.obstacle for shortfall in shortfalls]
        explanation = build_explanation(
            item.status, f"no node could run the item, even if idle{sample_note}", obstacles
        )
        return _Refusal(explanation, shortfalls[0])

    def _collect_gang_refusal(
        self, item: Work, needs: Needs, survey: NodeSurvey, restrictions: NodeRestrictions
    ) -> _Refusal:
        short_nodes = find_nodes_short_of_shared_memory(self.state, item).union(
            find_nodes_short_of_time(self.state, item)
        )

        def find_member_obstacle(peer: Peer) -> Obstacle | None:
            if peer.peer not in short_nodes and survey.is_free_after_next_pass(peer):
                return restrictions.suspended.get(peer.peer)
            return survey.explain_not_placed(peer, restrictions)

        gang = gangs.explain_unplaced_gang(self.state, needs, survey.find_idle_shortfall, find_member_obstacle)
        return _Refusal(build_explanation(item.status, gang.text, gang.obstacles), gang.shortfall)


def _choose_nodes_to_examine(state: State, survey: NodeSurvey) -> list[Peer]:
    """Return a sample of the nodes that includes a node that could run the surveyed items, if the cluster has one."""
    nodes = list(state.peers.values())
    sample = list(sample_evenly(nodes))
    if len(sample) == len(nodes) or any(map(survey.is_capable, sample)):
        return sample
    return [*sample, *islice(filter(survey.is_capable, nodes), 1)]


def build_explanation(status: str, text: str, obstacles: Sequence[Obstacle]) -> Why:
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
