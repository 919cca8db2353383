"""Alerts about stages whose work items have failed permanently, or that cannot queue work at all."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from executors.text.plurals import format_count
from ringrift_cluster.diagnostics.bad_games import suggest_game_files_to_remove
from ringrift_cluster.diagnostics.error_lines import advise_on_item_error, find_last_job, summarize_item_error
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.projects.missing_modules import find_missing_module
from statemachine.commands.origins import Purpose
from statemachine.conditions import join_clauses
from statemachine.origins import has_purpose, is_pipeline_item
from statemachine.queries import champion_digest
from statemachine.reasons import get_test_reason_code
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import ReasonCode

#: Maximum number of stages with their own alert. One more alert counts the items of the others.
MAX_LISTED_STAGES = 5
#: Number of a stage's newest open failures that are examined. Older failures are only counted.
MAX_SCANNED_FAILURES = 200


class StageFailures(NamedTuple):
    latest: Work
    item_count: int


DEAD_LETTERS = AlertKind(
    "dead_letters", "Work items of a stage have failed permanently. Its next success or `jobs dismiss` ends the alert."
)


def find_failed_work(state: State) -> Iterator[AlertCondition]:
    """Report the open failures, newest first. The counts of the alerts add up to the number of these items."""
    stages = sorted(_iter_failing_stages(state), key=lambda stage: (-stage.latest.finished_at_ms, stage.latest.seq))
    for stage in stages[:MAX_LISTED_STAGES]:
        yield _describe_stage_failures(state, stage)
    if other_count := sum(stage.item_count for stage in stages[MAX_LISTED_STAGES:]):
        cause = f"{format_count(other_count, 'more work item')} failed"
        remedy = "run `ringrift-node jobs list --status failed` to see the errors"
        yield AlertCondition(DEAD_LETTERS.name, cause, remedy, count=other_count)


def _iter_failing_stages(state: State) -> Iterator[StageFailures]:
    for entries in state.index.open_failures.values():
        newest_items = [state.work[name] for _, name in islice(reversed(entries), MAX_SCANNED_FAILURES)]
        needed_items = [item for item in newest_items if not _is_work_no_longer_needed(state, item)]
        if needed_items:
            yield StageFailures(needed_items[0], len(entries) - len(newest_items) + len(needed_items))


def _is_work_no_longer_needed(state: State, item: Work) -> bool:
    """Return whether the purpose of a failed item has ended, so that no later success may come to clear it."""
    spec = item.spec
    test = state.gauntlets.get(spec.gauntlet) or state.plans.get(spec.gauntlet)
    if test is not None:
        if isinstance(test, Gauntlet) and get_test_reason_code(test) is ReasonCode.CANCELLED:
            return True
        # A test is abandoned because of these failures, which the user has yet to learn about.
        return test.status not in ("running", "abandoned")
    branch = state.branches.get(spec.config)
    if branch is not None and branch.finished_at_ms >= item.created_at_ms:
        return True
    if has_purpose(item, Purpose.INITIAL):
        return spec.config in state.index.champions
    config = state.config(spec.config)
    is_in_training_chain = has_purpose(item, Purpose.TRAINING)
    return is_in_training_chain and config is not None and spec.work_type not in config.stages


def _describe_stage_failures(state: State, stage: StageFailures) -> AlertCondition:
    item, count = stage
    spec = item.spec
    subject = f"{spec.config}: {spec.work_type}" if spec.config else spec.work_type
    module, remedy = advise_on_failed_item(state, item)
    if not module and has_purpose(item, Purpose.TRAINING):
        remedy = join_clauses(remedy, suggest_game_files_to_remove(state, item))
    # The pipeline repeats its work after the remedy, which ends the alert.
    if not (module and is_pipeline_item(item)):
        selection = item.work if count == 1 else f"{spec.config} --type {spec.work_type}".lstrip()
        remedy += f"; to clear this alert, run `ringrift-node jobs dismiss {selection}`"
    return AlertCondition(
        DEAD_LETTERS.name,
        f"{subject} failed" if count == 1 else f"{subject} failed in {count} work items",
        remedy,
        summarize_item_error(state, item),
        work=item.work,
        scope=subject,
        count=count,
        config=spec.config,
        work_type=spec.work_type,
        missing_module=module,
    )


def advise_on_failed_item(state: State, item: Work) -> tuple[str, str]:
    """Return a missing Python module and its remedy, or else an empty string and the commands to find the cause."""
    if remedy := advise_on_item_error(state, item):
        return find_missing_module(find_last_job(state, item).error), remedy
    return "", _format_next_commands(item)


def _format_next_commands(item: Work) -> str:
    """Return the commands with which a user investigates a failed item."""
    if not item.spec.template:
        return f"run `ringrift-node jobs show {item.work}`"  # An external worker ran it and has its log.
    return f"run `ringrift-node logs {item.work}`; to debug locally, run `ringrift-node jobs rerun {item.work}`"


NO_TEMPLATE = AlertKind("no_template", "A pipeline stage names a job template that does not exist.")


def find_missing_templates(state: State) -> Iterator[AlertCondition]:
    for key, config in state.configs().items():
        if not config.enabled:
            continue
        for name, stage in config.stages.items():
            is_done = name == "initial" and champion_digest(state, key)
            if not is_done and state.template(stage.template) is None:
                cause = f"{key} needs the missing setting template/{stage.template}, so its {name} stage gets no work"
                remedy = f"add it with `ringrift-node settings set template/{stage.template} VALUE`"
                yield AlertCondition(NO_TEMPLATE.name, cause, remedy, subject=key)
