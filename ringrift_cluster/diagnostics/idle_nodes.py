"""Explains why a node is not given more work. If no reason is reported, the scheduler's next pass gives it a job."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.diagnostics.node_survey import (
    SURPLUS_TEXT,
    add_node_remedy,
    find_node_restrictions,
    list_active_jobs_on_node,
    sample_evenly,
)
from ringrift_cluster.diagnostics.sprt_limits import explain_sprt_tests_at_game_limit
from ringrift_cluster.diagnostics.waiting_tests import explain_tests_that_avoid_node
from ringrift_cluster.diagnostics.why import MAX_ITEMS, SchedulingExplainer, build_explanation, explain_obstacle
from ringrift_cluster.scheduler.node_objections import describe_exclusion
from statemachine.conditions import Condition
from statemachine.query_results import Why
from statemachine.schema.peers import Peer
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Needs
from statemachine.work.eligibility import find_node_obstacle
from statemachine.work.excluded_nodes import list_exclusions


def explain_node(explainer: SchedulingExplainer, peer: Peer) -> Why:
    """Explain why a node is not given more work."""
    state, forecast, name = explainer.state, explainer.forecast, peer.peer
    if obstacle := _find_own_obstacle(state, peer) or explainer.find_cluster_wide_obstacle():
        return explain_obstacle(peer.status, obstacle)
    for work, allocation in forecast.next_pass.allocations.items():
        if not allocation.jobs and any(part.peer.peer == name for part in allocation.parts):
            return Why(peer.status, f"{work} is about to start on {name}")
    count = len(list_active_jobs_on_node(state, name))
    activity = f"{name} is running {format_count(count, 'job')}" if count else f"{name} is idle"
    if name in forecast.assignment_by_node:
        work, _ = forecast.assignment_by_node[name]
        cause = f"{activity} and is reserved for {work}, which starts when the running jobs finish"
        return explain_obstacle(peer.status, Condition("room_kept", cause))
    obstacles = [describe_exclusion(row) for row in list_exclusions(state) if row.node == name]
    obstacles += [*explain_tests_that_avoid_node(state, name), *explain_sprt_tests_at_game_limit(state)]
    if name in forecast.next_pass.surplus.positions:
        obstacles.insert(0, Condition("surplus", f"{name} {SURPLUS_TEXT}"))
    if pending_items := list(_pick_pending_item_per_queue(explainer)):
        obstacles += _iter_pipeline_faults(explainer)
        obstacles += (_explain_item_not_placed_on_node(explainer, item, peer) for item in pending_items)
        return build_explanation(peer.status, f"{activity}, and no pending item can start on it now", obstacles)
    text = f"{activity}, and no items are pending"
    obstacles += _iter_reasons_for_no_selfplay(explainer)
    if not obstacles:
        remedy = "run `ringrift-node configs show` to see the next step of each config"
        return explain_obstacle(peer.status, Condition("no_work", text, remedy))
    return build_explanation(peer.status, text, obstacles)


def _find_own_obstacle(state: State, peer: Peer) -> Condition | None:
    """Return the reason why a node accepts no job at all, if there is one."""
    if obstacle := find_node_obstacle(peer, "", Needs(cpu_slots=0), (), state.limits):
        return add_node_remedy(obstacle, peer)
    if peer.facts.cpu_slots or peer.facts.gpus:
        return None
    remedy = "to add CPU slots, start it with `--cpu-slots N` or set `cpu_slots = N` in its configuration file"
    return Condition("no_offer", f"{peer.peer} offers no GPUs and no CPU slots", remedy)


def _pick_pending_item_per_queue(explainer: SchedulingExplainer) -> Iterator[Work]:
    """Yield one item from each queue: the first that is waiting only for a node, or otherwise the queue's head."""
    state = explainer.state
    groups = [group for _, _, group in state.index.groups() if len(group.queue)]
    for group in sample_evenly(groups):
        items = [state.work[name] for _, _, name in islice(group.queue, MAX_ITEMS)]
        yield next((item for item in items if explainer.find_item_obstacle(item) is None), items[0])


def _iter_pipeline_faults(explainer: SchedulingExplainer) -> Iterator[Condition]:
    for key in sample_evenly([*explainer.state.configs()]):
        _, origin = explainer.pipelines.find_origin_of_wait(key)
        if origin.is_fault:
            yield replace(origin, code="no_work", cause=f"{key}: {origin.cause}")


def _iter_reasons_for_no_selfplay(explainer: SchedulingExplainer) -> Iterator[Condition]:
    for key, config in sample_evenly([*explainer.state.configs().items()]):
        if config.enabled:
            obstacle = explainer.pipelines.explain_idle_stage(key, "selfplay")
            yield replace(obstacle, code="no_work", cause=f"{key}: {obstacle.cause}")


def _explain_item_not_placed_on_node(explainer: SchedulingExplainer, item: Work, peer: Peer) -> Condition:
    state = explainer.state
    obstacle = explainer.find_item_obstacle(item)
    if obstacle is None and state.resource_needs(item.spec).nodes > 1:
        obstacle = Condition("gang", explainer.explain_pending_item(item).sentence)
    obstacle = obstacle or explainer.get_survey(item).explain_not_placed(peer, find_node_restrictions(state, item))
    return replace(obstacle, cause=f"{item.work}: {obstacle.cause}")
