"""Helpers that controllers use to build work items and to check that their input files are still available."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from itertools import chain, count, islice
from typing import NamedTuple

from msgspec import structs

from executors.jobs.templates import derive_seed_from_id
from statemachine import generated_ids
from statemachine.cluster.tombstones import find_config_tombstone
from statemachine.commands import Command
from statemachine.commands.work import AddWork, AddWork2, CancelWork
from statemachine.conditions import Condition, Wait
from statemachine.reasons import add_reason_code, get_item_reason_code
from statemachine.schema.artifacts import HEURISTIC, STORE
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus, get_last_job_id
from statemachine.settings.game_configs import ParamsByGames, Stage
from statemachine.state import State
from statemachine.types import Input, ReasonCode, Take
from statemachine.work import availability
from statemachine.work.chains import list_item_and_later_stages, select_outputs

#: Delay before a permanently failed work item is queued again under the next number.
RETRY_AFTER_MS = 600_000

LOST_INPUT_REASON = "no node has one of its input files any more"

#: Each deletion of a config moves the numbers of its items up by this much.
NUMBERS_PER_DELETION = 1_000


class ItemSeries(NamedTuple):
    """Work items that repeat or continue each other. Their IDs consist of a stem and a number."""

    stem: str
    first_number: int = 0


def is_available(state: State, digest: str) -> bool:
    """Return whether an artifact is registered and has a holder that is not dead, so that it is worth waiting for.

    An object store and an external worker have no status, and always count.
    """
    artifact = state.artifacts.get(digest)
    for peer in map(state.peers.get, artifact.holders if artifact is not None else ()):
        if peer is None or peer.status in availability.REACHABLE:
            return True
        # A node that leaves is dead at once, but may only be restarting.
        if not peer.ephemeral and state.now_ms - peer.heard_at_ms < state.timing.dead_after_ms:
            return True
    return False


def is_readable_now(state: State, digest: str) -> bool:
    """Return whether a reliable node can serve an artifact, or an external worker has the artifact for its own jobs."""
    artifact = state.artifacts.get(digest)
    if artifact is None:
        return False
    is_on_worker = any(name not in state.peers and not name.startswith(STORE) for name in artifact.holders)
    return is_on_worker or not availability.lacks_reliable_copy(state, digest)


def is_promotable_file(state: State, digest: str) -> bool:
    """Return whether the copies of a model allow its promotion, so that a gating match is worth playing."""
    return is_available(state, digest) and not availability.lacks_copy_for_promotion(state, digest)


def has_lost_input(state: State, item: Work) -> bool:
    """Return whether a pending work item needs an input file that is no longer available."""
    return item.status is WorkStatus.PENDING and not all(is_available(state, digest) for digest in item.reads)


def filter_models_read_by_unfinished_work(state: State, key: str, predicate: Callable[[State, str], bool]) -> set[str]:
    """Return the models and heuristic weights of a config that unfinished work items read and `predicate` accepts.

    The result is small regardless of the number of pending items.
    """
    readers = state.index.readers
    # An intersection of key views iterates over the smaller view.
    models = (digest for digest in readers.keys() & state.models.keys() if state.models[digest].config == key)
    weights = (digest for _, digest in state.index.artifacts.get((HEURISTIC, key), ()) if digest in readers)
    return {digest for digest in chain(models, weights) if predicate(state, digest)}


def list_transitive_dependencies(state: State, item: Work) -> list[Work]:
    """Return the direct and transitive dependencies of a work item."""
    direct = [state.work[name] for name in item.spec.depends_on if name in state.work]
    indirect: list[Work] = []
    for dependency in direct:
        indirect += list_transitive_dependencies(state, dependency)
    return direct + indirect


def describe_failed_dependency(state: State, item: Work) -> str:
    """Describe the first dependency of a pending work item that ended without a result. Return "" if there is none."""
    if item.status is not WorkStatus.PENDING:
        return ""
    for name in item.spec.depends_on:
        dependency = state.work.get(name)
        if dependency is None:
            return f"{name} no longer exists"
        if dependency.status not in OPEN_WORK | {WorkStatus.COMPLETED}:
            return f"{name} is {dependency.status}: {dependency.reason}"
    return ""


def cancel_item_with_lost_input(item: Work) -> Command:
    return add_reason_code(CancelWork(item.work, LOST_INPUT_REASON), ReasonCode.LOST_INPUT)


def was_chain_cancelled_for_lost_input(state: State, item: Work) -> bool:
    """Return whether an item or one of its later stages was cancelled because of a lost input."""
    links = list_item_and_later_stages(state, item)
    return any(get_item_reason_code(link) is ReasonCode.LOST_INPUT for link in links)


def build_initial_series(state: State, key: str) -> ItemSeries:
    return ItemSeries(generated_ids.build_initial_stem(key), _choose_first_item_number(state, key))


def build_training_series(state: State, key: str, generation: int = 0) -> ItemSeries:
    """Return the series of the training items that may produce a generation of a config, by default the next."""
    stem = generated_ids.build_training_stem(key, generation or get_next_generation(state, key))
    return ItemSeries(stem, _choose_first_item_number(state, key))


def get_next_generation(state: State, key: str) -> int:
    totals = state.totals.get(key)
    return totals.generations + 1 if totals else 1


def _choose_first_item_number(state: State, key: str) -> int:
    """Return 0, unless a config of this name was deleted before.

    Nodes keep checkpoint directories by work item ID, and seeds are derived from it, so the IDs must not repeat.
    """
    tombstone = find_config_tombstone(state, key) if state.tombstones else None
    return tombstone.count * NUMBERS_PER_DELETION if tombstone else 0


def list_numbered_items_and_next_names(state: State, series: ItemSeries, more: int = 1) -> tuple[list[Work], list[str]]:
    """Return the existing work items of a series, oldest first, and the next `more` names."""
    numbered_ids = (generated_ids.build_numbered_id(series.stem, number) for number in count(series.first_number))
    names = (generated_ids.skip_taken_id(name, state.work) for name in numbered_ids)
    items: list[Work] = []
    while (name := next(names)) in state.work:
        items.append(state.work[name])
    return items, list(islice(chain([name], names), max(more, 0)))


def choose_next_item_name(state: State, series: ItemSeries) -> str | Condition:
    """Return the name for the next work item of a series.

    The item waits while the previous item is unfinished, and for a delay after it ends, which leaves time to fix the
    cause of a failure. An item that was cancelled because of its inputs, or that produced no new model, is replaced
    without a delay, since the next item reads other files.
    """
    items, (name,) = list_numbered_items_and_next_names(state, series)
    if not items:
        return name
    previous = items[-1]
    if get_item_reason_code(previous) in (ReasonCode.OUTDATED_INPUT, ReasonCode.UNCHANGED_MODEL):
        return name
    if previous.status in OPEN_WORK:
        return build_wait_for_item(previous)
    if was_chain_cancelled_for_lost_input(state, previous):
        return name
    wait_ms = compute_retry_time_ms(state, previous) - state.now_ms
    if wait_ms <= 0:
        return name
    links = [*reversed(list_transitive_dependencies(state, previous)), *list_item_and_later_stages(state, previous)]
    # The later items of a chain are cancelled with the item that fails, and need a retry too.
    unsuccessful_items = [link for link in links if link.status not in (*OPEN_WORK, WorkStatus.COMPLETED)]
    item = next(iter(unsuccessful_items), previous)
    cause = f"{item.work} ({item.status}) will be retried in {math.ceil(wait_ms / 60_000)} min"
    item_ids = " ".join(link.work for link in unsuccessful_items)
    remedy = f"to retry now, run `ringrift-node jobs retry {item_ids}`" if item_ids else ""
    return Condition(Wait.RETRY, cause, remedy, item.reason[:300], work=item.work)


def build_wait_for_item(item: Work) -> Condition:
    return Condition(Wait.WORK, f"waiting for {item.work}", work=item.work)


def find_queue_obstacle(state: State, key: str, work_type: str, stage: Stage) -> Condition | None:
    """Return the reason why the state machine would refuse another item of a stage."""
    if state.template(stage.template) is None:
        remedy = f"run `ringrift-node settings set template/{stage.template} JSON`"
        return Condition(Wait.PERSON, f"the setting template/{stage.template} is missing", remedy)
    pending_count = state.index.count_open_items(work_type, key, WorkStatus.PENDING)
    if pending_count >= state.limits.pending_per_class:
        remedy = f"cancel items, or run `ringrift-node settings change limits pending_per_class={2 * pending_count}`"
        return Condition(Wait.PERSON, f"the {work_type} queue of {key} is full", remedy)
    return None


def count_items_of_series(state: State, series: ItemSeries) -> int:
    items, _ = list_numbered_items_and_next_names(state, series)
    return len(items)


def compute_retry_time_ms(state: State, item: Work) -> int:
    """Return when a finished work item may be replaced, or 0 if it may be replaced at once.

    The delay does not apply after a cancellation, a restart of the item's experiment branch, or a change that may fix
    a failure.
    """
    branch = state.branches.get(item.spec.config)
    branch_started_at_ms = branch.started_at_ms if branch is not None else 0
    if item.finished_at_ms <= branch_started_at_ms or _has_failed_stage_changed(state, item):
        return 0
    return 0 if _was_cancelled_without_failure(state, item) else item.finished_at_ms + RETRY_AFTER_MS


def _was_cancelled_without_failure(state: State, item: Work) -> bool:
    """A chain is also cancelled when one of its items fails, or completes without an output for the next one."""
    links = [*list_transitive_dependencies(state, item), *list_item_and_later_stages(state, item)]
    cancelled_items = [link for link in links if link.status is WorkStatus.CANCELLED]
    if not cancelled_items or any(link.status is WorkStatus.FAILED for link in links):
        return False
    return all(
        get_item_reason_code(link) is ReasonCode.OTHER and not _lacks_output(state, link) for link in cancelled_items
    )


def _lacks_output(state: State, item: Work) -> bool:
    """Return whether a dependency has completed without an output that the item takes from it."""
    for take in item.takes or ():
        producer = state.work.get(take.work)
        if producer is None or producer.status is not WorkStatus.COMPLETED:
            continue
        if not select_outputs(take, state.jobs[producer.job].outputs, state.cluster.feature_level):
            return True
    return False


def _has_failed_stage_changed(state: State, item: Work) -> bool:
    """Return whether an item or a dependency has failed, and its config, template or code has changed since."""
    failed_items = (
        link for link in (item, *list_transitive_dependencies(state, item)) if link.status is WorkStatus.FAILED
    )
    return any(have_settings_changed_since(state, link) for link in failed_items)


def have_settings_changed_since(state: State, item: Work) -> bool:
    """Return whether the config, template or code of an item that has run has changed since."""
    template = state.template(item.spec.template)
    # An item keeps the parameters with which it was queued, but each job gets the current template and code.
    last_job = state.jobs[get_last_job_id(item)]
    read_at_ms = {
        f"config/{state.index.root_config(item.spec.config)}": item.created_at_ms,
        f"template/{item.spec.template}": last_job.granted_at_ms,
        f"project/{template.project if template else ''}": last_job.granted_at_ms,
    }
    return any(name in state.settings and state.settings[name].at_ms > at_ms for name, at_ms in read_at_ms.items())


def get_params_scheduled_at_game_count(schedule: ParamsByGames, games: int) -> dict[str, str]:
    """Return the scheduled parameters that apply after `games` games. The latest value of each parameter wins."""
    params: dict[str, str] = {}
    for threshold in sorted(schedule):
        if threshold <= games:
            params |= schedule[threshold]
    return params


def build_stage_item(
    name: str,
    work_type: str,
    config: str,
    stage: Stage,
    *,
    params: dict[str, str] | None = None,
    inputs: tuple[Input, ...] = (),
    unique: str = "",
    gauntlet: str = "",
    takes: Sequence[Take] = (),
) -> AddWork:
    """Build a work item for a pipeline stage. `params` override the stage's parameters.

    The item waits for the work items in `takes`, and receives their outputs as inputs.
    """
    item = AddWork(
        work=name,
        work_type=work_type,
        config=config,
        priority=stage.priority,
        template=stage.template,
        params={**stage.params, "seed": str(derive_seed_from_id(name)), **(params or {})},
        inputs=inputs,
        needs=stage.needs,
        max_attempts=stage.max_attempts,
        timeout_ms=stage.timeout_ms,
        unique=unique,
        gauntlet=gauntlet,
    )
    return add_upstream_inputs(item, *takes) if takes else item


def add_upstream_inputs(command: AddWork, *takes: Take) -> AddWork2:
    """Return the work item with additional inputs that other items produce, and with dependencies on those items."""
    item = command if isinstance(command, AddWork2) else AddWork2(**structs.asdict(command))
    producers = [take.work for take in takes]
    depends_on = tuple(dict.fromkeys([*item.depends_on, *producers]))
    return structs.replace(item, depends_on=depends_on, takes=(*item.takes, *takes))
