"""Distinguishes work that only waits for its turn from work that is stuck."""

from __future__ import annotations

from itertools import islice

from msgspec.structs import replace

from ringrift_cluster.diagnostics.node_survey import (
    NodeSurvey,
    list_active_jobs_on_node,
    sample_evenly,
)
from ringrift_cluster.diagnostics.why import MAX_ITEMS, SchedulingExplainer
from ringrift_cluster.scheduler.critical_path import CriticalPathRank
from ringrift_cluster.scheduler.fair_share import UrgencyKey
from ringrift_cluster.scheduler.node_cache import get_node_cache
from ringrift_cluster.scheduler.node_judgement import NodeJudge, build_spec_of_stage
from statemachine.commands.origins import Creator, Purpose
from statemachine.origins import get_item_origin, is_pipeline_item
from statemachine.query_results import Why
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State

#: The codes of the obstacles that apply to all nodes and do not end by themselves.
BLOCKING_OBSTACLES = ("placement_off", "input_unserved", "dependency_missing")
#: The pipeline's items whose delay does not hold up a config.
TURN_TAKING_PURPOSES = (Purpose.SELFPLAY, Purpose.RATING, Purpose.REGRESSION_CHECK, Purpose.AUDIT)


def explain_stalled_queue(state: State) -> Why | None:
    """Explain why the most urgent item is pending, or return None if a job is running or about to start."""
    index = state.index
    if index.total_live_jobs > len(index.replaced_jobs) or not index.work_by_status[WorkStatus.PENDING]:
        return None
    explainer = SchedulingExplainer(state)
    if explainer.find_cluster_wide_obstacle() is None and not all(
        allocation.jobs for allocation in explainer.forecast.next_pass.allocations.values()
    ):
        return None
    first_item = _find_most_urgent_unpaused_item(state)
    if first_item is None:
        return None
    explanation = explainer.explain_item(first_item)
    if not explanation.reasons:
        return None
    return replace(explanation, sentence=f"{first_item.work}: {explanation.sentence}")


def _find_most_urgent_unpaused_item(state: State) -> Work | None:
    """Return the first pending item, except those that are waiting because their config is paused."""
    heads = []
    for _, config, group in state.index.groups():
        entries = islice(group.queue, MAX_ITEMS)
        if config in state.paused_configs:
            heads += [entry for entry in entries if not is_pipeline_item(state.work[entry[2]])][:1]
        else:
            heads += islice(entries, 1)
    return state.work[min(heads)[2]] if heads else None


def is_item_blocked(explainer: SchedulingExplainer, item: Work) -> bool:
    """Return whether a pending item needs more than time and free capacity to start. A pause does not count."""
    state = explainer.state
    if obstacle := explainer.find_cluster_wide_obstacle() or explainer.find_item_obstacle(item):
        return obstacle.code in BLOCKING_OBSTACLES
    if item.work in explainer.forecast.next_pass.allocations:
        return False
    node_count = state.resource_needs(item.spec).nodes
    survey, barred = explainer.get_survey(item), get_node_cache(state).judge.find_barred_nodes(state, item)
    usable_nodes = (peer for name, peer in state.peers.items() if survey.is_usable(peer) and name not in barred)
    return len(list(islice(usable_nodes, node_count))) < node_count


def has_idle_node(explainer: SchedulingExplainer, key: str, stage: str) -> bool:
    """Return whether a node has room for a job of a config's stage, and no other use for that room."""
    state = explainer.state
    spec = build_spec_of_stage(stage, key, state.configs()[key].stages[stage])
    survey, barred = explainer.get_survey_of_class(spec), NodeJudge().find_barred_nodes(state, spec)
    return any(
        survey.has_capacity(peer, list_active_jobs_on_node(state, peer.peer))
        for peer in sample_evenly([*state.peers.values()])
        if peer.peer not in barred and not _is_node_taken(explainer, peer.peer, key)
    )


def _is_node_taken(explainer: SchedulingExplainer, node: str, key: str) -> bool:
    """Return whether a node is about to get another config's item, or is kept free on purpose."""
    state, next_pass = explainer.state, explainer.forecast.next_pass
    assignment = explainer.forecast.assignment_by_node.get(node)
    if assignment is None:
        is_left_idle = key in next_pass.surplus.machine_counts and node in next_pass.surplus.paid_nodes
        return is_left_idle or node in next_pass.awaited_trainers
    work, is_reserved = assignment
    is_making_room = is_reserved and bool(state.index.live_jobs_of(node))
    return is_making_room or state.work[work].spec.config != key


class PrecedenceCheck:
    """Finds the items that only give way to other work. Items with equal requirements share one search of the nodes."""

    def __init__(self, explainer: SchedulingExplainer) -> None:
        self._explainer = explainer
        self._state = explainer.state
        self._forecast = explainer.forecast
        self._occupied_by_urgent_work: dict[tuple[NodeSurvey, UrgencyKey, frozenset[str], bool], bool] = {}

    def is_delayed_only_by_more_urgent_work(self, item: Work) -> bool:
        """Check whether a pending item is delayed only by more urgent work.

        This is the case if more urgent work occupies, or recently occupied, every node that could run the item.
        An item with one of the `TURN_TAKING_PURPOSES` also gives way to any other job of the pipeline.
        """
        state, spec = self._state, item.spec
        if self._explainer.find_cluster_wide_obstacle() or self._explainer.find_item_obstacle(item):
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
        takes_turns = get_item_origin(item).purpose in TURN_TAKING_PURPOSES
        barred = frozenset(get_node_cache(state).judge.find_barred_nodes(state, item))
        key = self._explainer.get_survey(item), urgency, barred, takes_turns
        if key not in self._occupied_by_urgent_work:
            self._occupied_by_urgent_work[key] = self._are_nodes_occupied_by_more_urgent_work(*key)
        return self._occupied_by_urgent_work[key]

    def _are_nodes_occupied_by_more_urgent_work(
        self, survey: NodeSurvey, urgency: UrgencyKey, barred: frozenset[str], takes_turns: bool
    ) -> bool:
        def has_precedence(job: Job) -> bool:
            is_pipeline_job = get_item_origin(self._state.work[job.work]).creator is Creator.PIPELINE
            return (takes_turns and is_pipeline_job) or self._get_job_urgency_when_placed(job) < urgency

        allocator = get_node_cache(self._state).for_work
        capable_nodes = [
            peer
            for peer in sample_evenly(list(self._state.peers.values()))
            if survey.has_capacity(peer, ()) and peer.peer not in barred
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
