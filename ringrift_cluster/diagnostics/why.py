"""Explains the status of a work item, and why a pending item does not start.

The explanations come from computing the scheduler's next pass. If no reason is reported, that pass places the item.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from itertools import islice

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.controllers.obstacles import describe_cluster_pause, describe_config_pause
from ringrift_cluster.diagnostics import gangs, requirements
from ringrift_cluster.diagnostics.error_lines import advise_on_item_error, append_advice
from ringrift_cluster.diagnostics.full_store import find_full_store_obstacle
from ringrift_cluster.diagnostics.input_transfers import (
    advise_on_unavailable_input,
    find_input_transfer_obstacle,
    find_output_upload_obstacle,
)
from ringrift_cluster.diagnostics.node_survey import (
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
from statemachine.conditions import Condition, join_clauses
from statemachine.jobs.time_limits import describe_stops
from statemachine.query_results import MAX_LISTED_REASONS, Reason, Why
from statemachine.schema.jobs import Job
from statemachine.schema.peers import SSH, Peer
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work import availability
from statemachine.work.eligibility import find_item_obstacle, find_unavailable_input_obstacle
from statemachine.work.project_versions import describe_build_job_waits_for

#: Maximum number of items per queue that are searched for one that is waiting only for a node.
MAX_ITEMS = 16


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
        #: The explanation and the requirement to lower, for the items that have no node restrictions.
        self._refusals: dict[NodeSurvey, tuple[Why, Shortfall | None]] = {}

    def get_survey(self, item: Work) -> NodeSurvey:
        return self.get_survey_of_class(item.spec)

    def get_survey_of_class(self, spec: AddWork) -> NodeSurvey:
        key = spec.work_type, build_node_requirements(self.state, spec)
        if key not in self._surveys:
            self._surveys[key] = NodeSurvey(self.state, self.forecast, *key)
        return self._surveys[key]

    def explain_item(self, item: Work) -> Why:
        """Explain a work item's current status."""
        state = self.state
        if item.status is WorkStatus.PENDING:
            explanation = self.explain_pending_item(item)
            delays = self._describe_delays(item, explanation) if explanation.reasons else ""
            sentence = join_clauses(explanation.sentence, describe_replaced_job(state, item), delays)
            return replace(explanation, sentence=sentence)
        if item.status not in LIVE_WORK:
            reason = item.reason or f"it is {item.status}"
            if item.status is WorkStatus.FAILED:
                reason = append_advice(reason, advise_on_item_error(state, item))
            return Why(item.status, join_clauses(reason, describe_automatic_retry(state, item)))
        job = state.jobs[item.job]
        obstacle = find_input_transfer_obstacle(state, job) or find_output_upload_obstacle(state, job)
        sentence = join_clauses(
            f"{item.status} {gangs.describe_live_gang(state, job) if job.gang else _describe_live_job(state, job)}",
            obstacle.sentence if obstacle else "",
            describe_wait_for_unreachable_node(state, job),
            describe_replaced_job(state, item),
        )
        return Why(item.status, sentence, (Reason.from_condition(obstacle),) if obstacle else ())

    def _describe_delays(self, item: Work, explanation: Why) -> str:
        """Describe an item's wait for a node with more time, and for its config's share."""
        # The reason of a node that is barred for its time limit is this same text.
        stops = describe_stops(self.state, item)
        clauses = [] if stops in explanation.sentence else [stops]
        if self.is_postponed(item):
            remaining_ms = self.forecast.next_pass.postponed_training[item.spec.config].until_ms - self.state.now_ms
            clauses.append(
                f"the job is postponed for at most {remaining_ms // 60_000 + 1} min, "
                "because it needs more machines than its config's share"
            )
        return join_clauses(*clauses)

    def is_postponed(self, item: Work) -> bool:
        """Return whether a training item gives way to the shares of other configs."""
        if item.spec.work_type != "training" or self.find_cluster_wide_obstacle() or self.find_item_obstacle(item):
            return False
        postponement = self.forecast.next_pass.postponed_training.get(item.spec.config)
        return postponement is not None and postponement.item is item

    def explain_pending_item(self, item: Work) -> Why:
        obstacle = self.find_cluster_wide_obstacle() or self.find_item_obstacle(item)
        if obstacle is not None:
            return explain_obstacle(item.status, obstacle)
        allocation = self.forecast.next_pass.allocations.get(item.work)
        if allocation is None:
            return self._explain_why_no_node_accepts_item(item)
        node = gangs.describe_gang_allocation(allocation) if allocation.gang else allocation.peer.peer
        if not allocation.jobs:
            return Why(item.status, f"the item is about to start on {node}")
        location = f"{' and '.join(allocation.gpus)} of {node}" if allocation.gpus and not allocation.gang else node
        others = f" and {len(allocation.jobs) - 1} more" if len(allocation.jobs) > 1 else ""
        text = f"the item has reserved {location} and is waiting for {allocation.jobs[0].job}{others} to finish"
        return explain_obstacle(item.status, Condition("room_kept", text))

    def find_cluster_wide_obstacle(self) -> Condition | None:
        """Return the obstacle that blocks all scheduling, if there is one."""
        if self.state.cluster.paused:
            return replace(describe_cluster_pause(self.state), code="paused")
        if not self.state.controller("placement").enabled:
            remedy = "to enable it, run `ringrift-node settings change controller/placement enabled=true`"
            return Condition("placement_off", "scheduling is disabled", remedy)
        return None

    def find_item_obstacle(self, item: Work) -> Condition | None:
        """Return the obstacle that blocks an item regardless of the available nodes, if there is one."""
        state = self.state
        obstacle = find_item_obstacle(state, item, state.now_ms)
        if obstacle is not None and obstacle.code == "config_paused":
            # Only the parent of a branch can be resumed. The state machine's text names the branch, and must not
            # change, because it is stored with refused commands.
            return replace(describe_config_pause(state, item.spec.config), code=obstacle.code)
        if obstacle is not None and obstacle.code == "job_returned":
            return replace(obstacle, remedy="the item is about to continue with that job")
        if obstacle is None and not item.spec.template:
            cause = work_defaults.explain_wait_for_external_worker(state, item.spec)
            return Condition("unclaimed", cause, join_clauses(*work_defaults.list_typo_warnings(state, item.spec)))
        if obstacle is not None:
            return obstacle
        if obstacle := find_unavailable_input_obstacle(item, partial(availability.lacks_reliable_copy, state)):
            return replace(obstacle, remedy=advise_on_unavailable_input(state, item))
        if item.line and (obstacle := find_full_store_obstacle(state)):
            return obstacle
        return self._find_exclusive_item_conflict(item)

    def _find_exclusive_item_conflict(self, item: Work) -> Condition | None:
        if item.work in self.forecast.next_pass.allocations or self.forecast.next_pass.is_runnable(item):
            return None
        spec = item.spec
        scope = f"for {spec.config}" if spec.config else "without a config"
        return Condition("exclusive", f"another {spec.work_type} item {scope} starts first")

    def _explain_why_no_node_accepts_item(self, item: Work) -> Why:
        """Explain why no node can accept an item that is otherwise ready to run."""
        state = self.state
        if not state.peers:
            return explain_obstacle(item.status, Condition("no_peers", "no node has joined the cluster"))
        survey, restrictions = self.get_survey(item), find_node_restrictions(state, item)
        refusals = {} if restrictions else self._refusals
        if survey not in refusals:
            text, obstacles, shortfall = self._collect_refusal(item, survey, restrictions)
            refusals[survey] = build_explanation(item.status, text, obstacles), shortfall
        explanation, shortfall = refusals[survey]
        remedy = requirements.describe_requirement_change(state, item, shortfall) if shortfall else ""
        return replace(explanation, sentence=join_clauses(explanation.sentence, remedy))

    def _collect_refusal(self, item: Work, survey: NodeSurvey, restrictions: Mapping[str, Condition]) -> gangs.Refusal:
        state, needs = self.state, self.state.resource_needs(item.spec)

        def find_member_obstacle(peer: Peer) -> Condition | None:
            is_free = peer.peer not in restrictions and survey.is_free_after_next_pass(peer)
            return None if is_free else survey.explain_not_placed(peer, restrictions)

        if needs.nodes > 1:
            return gangs.explain_unplaced_gang(state, needs, survey.find_idle_shortfall, find_member_obstacle)
        temporary: list[Condition] = []
        permanent: list[tuple[Peer, Shortfall]] = []
        nodes = _choose_nodes_to_examine(state, survey)
        for peer in nodes:
            shortfall = survey.find_idle_shortfall(peer)
            if shortfall is None:
                temporary.append(survey.explain_not_placed(peer, restrictions))
            else:
                permanent.append((peer, shortfall))
        absent = list(_find_never_reached_ssh_hosts(state, needs))
        sample_note = f" (reasons of {len(nodes)} of {len(state.peers)} nodes)" if len(nodes) < len(state.peers) else ""
        if absent or temporary:
            return gangs.Refusal(f"no node has free capacity for the item{sample_note}", [*absent, *temporary])
        shortfalls = sort_shortfalls_by_closeness(permanent, needs)
        return gangs.Refusal(f"no node could run the item, even if idle{sample_note}", shortfalls, shortfalls[0])


def _choose_nodes_to_examine(state: State, survey: NodeSurvey) -> list[Peer]:
    """Return a sample of the nodes that includes a node that could run the surveyed items, if the cluster has one."""
    nodes = list(state.peers.values())
    sample = list(sample_evenly(nodes))
    if len(sample) == len(nodes) or any(map(survey.is_capable, sample)):
        return sample
    return [*sample, *islice(filter(survey.is_capable, nodes), 1)]


def _describe_live_job(state: State, job: Job) -> str:
    verb = "was last reported as" if is_job_on_unreachable_node(state, job) else "is"
    text = f"as job {job.job} on {job.peer}, which {verb} {job.actual}"
    if build := describe_build_job_waits_for(state, job):
        text += f" ({build})"
    if job.desired == "stop":
        text += f" and has been asked to stop: {job.reason}"
    if restarts := job.restarts:
        text += (
            f"; its process failed and was restarted {format_count(restarts.count, 'time')} on that node, "
            f"last error ({restarts.error_class}): {restarts.error}"
        )
    return text


def explain_obstacle(status: str, obstacle: Condition) -> Why:
    return build_explanation(status, obstacle.sentence, [obstacle])


def build_explanation(status: str, text: str, obstacles: Sequence[Condition]) -> Why:
    """Build an explanation that lists the most frequent obstacles, with temporary obstacles first."""
    examples = {obstacle.code: obstacle for obstacle in reversed(obstacles)}
    counts = Counter(obstacle.code for obstacle in obstacles)
    codes = sorted(counts, key=lambda code: (code not in ("turn", "room_kept", "host_absent"), -counts[code]))
    summary = join_clauses(*(_format_obstacle(examples[code], counts[code]) for code in codes[:MAX_LISTED_REASONS]))
    reasons = tuple(Reason.from_condition(examples[code], counts[code]) for code in codes)
    return Why(status, text if summary == text else f"{text}: {summary}", reasons)


def _format_obstacle(example: Condition, count: int) -> str:
    others = f" (and {count - 1} similar)" if count > 1 else ""
    return replace(example, cause=example.cause + others).sentence


def _find_never_reached_ssh_hosts(state: State, needs: Needs) -> Iterator[Condition]:
    """Describe each SSH host that could run an item but that its gateway has never reached."""
    for name, setting in state.hosts().items():
        if not setting.enabled or name in state.peers:
            continue
        # An SSH host runs only the items that request it, by name or through the SSH label.
        is_requested = name in needs.peers if needs.peers else SSH in needs.labels
        if is_requested and {SSH, *setting.labels}.issuperset(needs.labels):
            cause = f"gateway {setting.gateway} has never reached SSH host {name}"
            yield Condition("host_absent", cause, "see the gateway's node log")
