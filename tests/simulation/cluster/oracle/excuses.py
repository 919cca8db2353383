"""The cases in which a config may stop: it needs an operator, or no suitable machine remains."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import dropwhile, takewhile

from ringrift_cluster.controllers.training.validation import explain_baseline_check_failure
from ringrift_cluster.scheduler.failing_sweeps import find_nodes_that_fail_sweep
from statemachine.jobs.program_failures import find_nodes_where_program_keeps_failing
from statemachine.jobs.start_failures import list_active_start_failures, node_backoff_end_ms
from statemachine.jobs.time_limits import find_nodes_short_of_time
from statemachine.query_results import Alarm
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.peers import ANY_WORK_TYPE
from statemachine.schema.work import Work
from statemachine.work.excluded_nodes import list_exclusions
from statemachine.work.project_versions import identify_program
from statemachine.work.shared_memory import find_nodes_short_of_shared_memory
from tests.simulation.cluster.inputs import FETCH_FAILURE
from tests.simulation.cluster.machines import GANG_NETWORK
from tests.simulation.cluster.programs import BREAKABLE_STAGES
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The documented delays of training after 3, 4, 5 and more consecutive models have failed their baseline check.
REFUSAL_DELAYS_MS = {3: 10 * MINUTE_MS, 4: 20 * MINUTE_MS, 5: 40 * MINUTE_MS, 6: 80 * MINUTE_MS}


def needs_operator(alerts: Iterable[Alarm], key: str) -> bool:
    """Return whether an alert reports one of the cases that `docs/reference/guarantees.md` leaves to an operator."""
    return any(_asks_for_operator(alert, key) for alert in alerts)


def _asks_for_operator(alert: Alarm, key: str) -> bool:
    if alert.kind == "no_program":
        return True  # Without the code, no config can run, so this alert need not name one.
    if alert.kind == "dead_letters":
        return alert.config == key and alert.work_type in BREAKABLE_STAGES  # No other program keeps failing.
    return alert.kind in ("unserved_champion", "training_state_unavailable") and is_about_config(alert, key)


def is_delayed_by_refused_models(world: World, key: str) -> bool:
    state = world.state
    models = [state.models[digest] for _, digest in reversed(state.index.models.get(key, ()))]
    config = state.configs()[key]

    def is_undecided(model: Model) -> bool:
        is_candidate = model.status is ModelStatus.CANDIDATE
        return is_candidate and explain_baseline_check_failure(state, key, config, model.digest) != ""

    # The delay starts with the newest model, whose check may be undecided. Only trained models count, and only
    # those since the last change of the champion.
    since_ms = max((model.promoted_at_ms for model in models if model.status is ModelStatus.CHAMPION), default=0)
    decided = dropwhile(is_undecided, (model for model in models if model.work and model.created_at_ms >= since_ms))
    refused_models = list(takewhile(lambda model: model.evidence and model.evidence.kind == "validation", decided))
    delay_ms = REFUSAL_DELAYS_MS.get(min(len(refused_models), max(REFUSAL_DELAYS_MS)))
    if delay_ms is None or not config.training.is_independent:
        return False
    return state.now_ms - models[0].created_at_ms <= delay_ms


def is_about_config(alert: Alarm, key: str) -> bool:
    """The name of a branch starts with the name of its parent, but its alerts say nothing about the parent."""
    if alert.config:
        return alert.config == key
    return re.search(rf"{re.escape(key)}(?!\.?\w)", alert.sentence) is not None


def is_healthy_gpu_node(world: World, name: str) -> bool:
    machine, peer = world.machines.get(name), world.state.peers[name]
    if machine is None or not machine.is_reachable or machine.defect or machine.gpu_environment.notebook_bytes:
        return False
    if machine.has_broken_gpus or machine.disk.is_low or _is_suspended_with_full_disk(world, name):
        return False
    if any(verdict.node == name for verdict in list_exclusions(world.state)):
        return False
    is_available = peer.status == "alive" and not (peer.draining or peer.held_until_ms or peer.programs)
    return is_available and len(peer.facts.gpus) > len(peer.gpu_drains)


def _is_suspended_with_full_disk(world: World, name: str) -> bool:
    """Inputs do not fit on a disk that is just above its threshold, so `docs/reference/scheduling.md` suspends it."""
    if world.machines[name].disk.capacity_bytes is None:
        return False
    now_ms = world.state.now_ms
    failures = list_active_start_failures(world.state.peers[name], now_ms)
    return any(
        failure.work_type == ANY_WORK_TYPE and FETCH_FAILURE in failure.reason and now_ms < node_backoff_end_ms(failure)
        for failure in failures
    )


def is_node_idle(world: World, name: str) -> bool:
    """Return whether a healthy node with a free GPU has no job."""
    return not world.state.index.live_jobs_of(name) and is_healthy_gpu_node(world, name)


def can_nodes_run_item(world: World, nodes: Iterable[str], item: Work) -> bool:
    """Return whether enough of these healthy GPU nodes have the memory, disk space and network for an item."""
    needs = world.state.resource_needs(item.spec)
    avoided_nodes = find_nodes_short_of_shared_memory(world.state, item)
    avoided_nodes.update(find_nodes_short_of_time(world.state, item))
    avoided_nodes.update(find_nodes_where_program_keeps_failing(world.state, identify_program(world.state, item.spec)))
    avoided_nodes.update(find_nodes_that_fail_sweep(world.state, item.spec))
    if item.attempts + 1 >= item.spec.max_attempts:
        avoided_nodes.update(item.failed_on)
    machines = [world.machines[name] for name in nodes if name not in avoided_nodes]
    machines = [machine for machine in machines if machine.disk.capacity_bytes is None]
    machines = [machine for machine in machines if machine.facts.gpus[0].memory_bytes >= needs.vram_bytes]
    if needs.nodes > 1:
        machines = [machine for machine in machines if GANG_NETWORK in machine.facts.labels]
    return len(machines) >= needs.nodes
