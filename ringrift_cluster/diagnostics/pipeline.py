"""Asks the controllers what each stage of a pipeline waits for, and follows those waits to their origin."""

from __future__ import annotations

from collections.abc import Iterator
from functools import cached_property
from itertools import islice

from msgspec.structs import replace

from ringrift_cluster.controllers.experiments.growth import plan_attempt
from ringrift_cluster.controllers.obstacles import Decision, find_pause
from ringrift_cluster.controllers.training.promotion import plan_gating
from ringrift_cluster.controllers.training.selfplay import plan_first_model, plan_selfplay
from ringrift_cluster.controllers.training.train import plan_training
from ringrift_cluster.controllers.training.validation import advance_baseline_checks_of_config
from ringrift_cluster.controllers.work_items import find_queue_obstacle
from ringrift_cluster.diagnostics.bad_games import suggest_game_files_to_remove
from ringrift_cluster.diagnostics.growth import describe_attempt_step
from ringrift_cluster.diagnostics.node_survey import is_job_on_unreachable_node
from ringrift_cluster.diagnostics.unreachable_jobs import advise_on_enabling_replacement
from statemachine.accounting.program_limits import get_program_limits
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.origins import Purpose
from statemachine.conditions import Condition, Wait, join_clauses
from statemachine.jobs import input_waits
from statemachine.origins import has_purpose, is_pipeline_item
from statemachine.schema.jobs import Job
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.work.gang_members import list_gang_members

#: Number of a stage's queued items that are examined.
MAX_CHECKED_ITEMS = 16
_ANNOUNCED = Condition(Wait.LEADER, "the leader will queue the next step shortly")


def find_stage_obstacle(state: State, key: str, stage: str) -> Condition:
    """Return the reason why a stage gets no new work item."""
    try:
        decision = _ask_controller(state, key, stage)
    except Exception as error:  # noqa: BLE001 - the views must report a crashing controller, not crash with it
        remedy = "report the traceback in the leader's log as a bug"
        return Condition(Wait.RETRY, f"the controller of {stage} crashes", remedy, repr(error))
    if not isinstance(decision, Condition):
        return _ANNOUNCED
    item = state.work.get(decision.work)
    if item is not None and item.status is WorkStatus.FAILED and has_purpose(item, Purpose.TRAINING):
        # This advice reads the whole training window, which is too slow for every run of the controller.
        return replace(decision, remedy=suggest_game_files_to_remove(state, item) or decision.remedy)
    return decision


def describe_automatic_retry(state: State, item: Work) -> str:
    """Say how the pipeline continues after its latest failed item of a stage. Return "" for any other item."""
    key, stage = item.spec.config, item.spec.work_type
    newest_failure = next(reversed(state.index.failed.get((stage, key), ())), None)
    if not newest_failure or newest_failure[1] != item.work or not is_pipeline_item(item) or not state.config(key):
        return ""
    obstacle = find_stage_obstacle(state, key, stage)
    if obstacle.work == item.work:
        return join_clauses(obstacle.cause, obstacle.remedy)
    if get_program_limits(state, key).failed_work == item.work:
        return f"the pipeline retries automatically ({obstacle.cause})"
    return ""


def _ask_controller(state: State, key: str, stage: str) -> Decision:
    if pause := find_pause(state, key):
        return pause
    config, parent = state.configs()[key], state.index.growth_parents.get(key)
    if parent and stage == "selfplay":
        return Condition(Wait.NOTHING, f"the larger network trains on the games of {parent}")
    if parent:
        attempt = state.branches[key]
        return plan_attempt(state, attempt) or Condition(Wait.TURN, describe_attempt_step(state, attempt))
    if stage == "evaluation":
        # Several controllers queue matches.
        obstacle = find_queue_obstacle(state, key, stage, config.gate.stage)
        return obstacle or advance_baseline_checks_of_config(state, key, config) or plan_gating(state, key, config)
    plan = {"initial": plan_first_model, "selfplay": plan_selfplay}.get(stage, plan_training)
    return plan(state, key, config)


class PipelineInspector:
    """Inspects the pipelines in one state. The live jobs are collected once, even if the state changes later."""

    def __init__(self, state: State) -> None:
        self._state = state

    @cached_property
    def _live_item_ids(self) -> dict[tuple[str, str], list[str]]:
        item_ids: dict[tuple[str, str], list[str]] = {}
        for names in self._state.index.live_jobs.values():
            for name in names:
                job = self._state.jobs[name]
                if not job.replaced:
                    item_ids.setdefault((job.config, job.work_type), []).append(job.work)
        return item_ids

    def iter_live_items(self, key: str, stage: str) -> Iterator[Work]:
        items = map(self._state.work.get, self._live_item_ids.get((key, stage), ()))
        return (item for item in items if item is not None and item.status in LIVE_WORK)

    def list_first_queued_items(self, key: str, stage: str) -> list[Work]:
        group = self._state.index.group(stage, key)
        return [self._state.work[name] for _, _, name in islice(group.queue, MAX_CHECKED_ITEMS)] if group else []

    def explain_idle_stage(self, key: str, stage: str) -> Condition:
        """Return the obstacle of a stage. Behind a stuck stage, its own remedy would not help, and is replaced."""
        obstacle = find_stage_obstacle(self._state, key, stage)
        if stage in ("initial", "selfplay") and obstacle.code is Wait.STAGE:
            _, origin = self.find_origin_of_wait(key)
            if origin.remedy and origin.code is not Wait.STAGE:
                return replace(obstacle, remedy=origin.sentence)
        return obstacle

    def find_origin_of_wait(self, key: str) -> tuple[str, Condition]:
        """Return the stage on which a config's next model depends now, and the obstacle of that stage."""
        stage = "training" if key in self._state.index.champions else "initial"
        obstacles = {stage: self.examine_stage(key, stage)}
        while obstacles[stage].code is Wait.STAGE:
            awaited_stage = obstacles[stage].subject
            obstacle = obstacles[awaited_stage] = self.examine_stage(key, awaited_stage)
            if obstacle.subject in obstacles:
                # The stages wait for each other.
                return (awaited_stage, obstacle) if obstacle.remedy else (stage, obstacles[stage])
            stage = awaited_stage
        return stage, obstacles[stage]

    def examine_stage(self, key: str, stage: str) -> Condition:
        """Return the wait for a stage's most promising item or, if it has none, the obstacle of its controller."""
        state = self._state
        if stage in ("selfplay", "evaluation"):
            items = [*self.iter_live_items(key, stage), *self.list_first_queued_items(key, stage)]
            items = [item for item in items if is_pipeline_item(item) or item.spec.gauntlet in state.gauntlets]
            if items:
                waits = (_describe_open_item(state, item) for item in items)
                return next((wait for wait in waits if not wait.is_fault), _describe_open_item(state, items[0]))
        obstacle = find_stage_obstacle(state, key, stage)
        return _describe_open_item(state, state.work[obstacle.work]) if obstacle.code is Wait.WORK else obstacle


def _describe_open_item(state: State, last_item: Work) -> Condition:
    """Describe the first unfinished item of the chain that ends with `last_item`."""
    dependencies = (state.work.get(name) for name in last_item.spec.depends_on)
    if dependency := next((item for item in dependencies if item and item.status in OPEN_WORK), None):
        return _describe_open_item(state, dependency)
    name = last_item.work
    remedy = f"run `ringrift-node why {name}`"
    if last_item.status is WorkStatus.PENDING:
        return Condition(Wait.WORK, f"{name} is queued", remedy, work=name)
    for job in list_gang_members(state.jobs, state.jobs[last_item.job]):
        if is_job_on_unreachable_node(state, job):
            remedy = advise_on_enabling_replacement(state, last_item) or remedy
            return Condition(Wait.NODE, f"{name} is on {job.peer}, which is unreachable", remedy, work=name)
        if _waits_for_file_of_unreachable_node(state, job):
            return Condition(Wait.NODE, f"{name} waits for a file of an unreachable node", remedy, work=name)
    return Condition(Wait.WORK, f"{name} is on {state.jobs[last_item.job].peer}", work=name)


def _waits_for_file_of_unreachable_node(state: State, job: Job) -> bool:
    if not input_waits.is_preparing(job):
        return False
    unreachable_nodes = {name for name, node in state.peers.items() if not is_node_reliable(node)}
    if not unreachable_nodes:
        return False
    return any(unreachable_nodes.issuperset(file.holders) for file in input_waits.iter_missing_files(state, job))
