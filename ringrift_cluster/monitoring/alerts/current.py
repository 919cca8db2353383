"""Collects the active alerts. Each alert has a message that tells the operator what to do."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from ringrift_cluster.diagnostics.error_lines import summarize_error
from ringrift_cluster.monitoring.alerts import (
    copies,
    deviations,
    failed_work,
    failing_selfplay,
    learning,
    node_problems,
    orphans,
    rented_machines,
    training_states,
    verdicts,
)
from ringrift_cluster.monitoring.alerts.gpu_faults import find_gpu_fault_alerts
from statemachine.evaluation.gauntlets import get_regression_check_name_and_opponent
from statemachine.evaluation.validations import iter_candidates_with_failed_evaluation
from statemachine.models.names import format_model_name
from statemachine.queries import champion_digest, champion_history
from statemachine.query_results import Alarm
from statemachine.reasons import get_not_ready_code
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.peers import Peer
from statemachine.state import State
from statemachine.types import NotReadyCode
from statemachine.work.availability import REACHABLE, is_artifact_unavailable

#: Maximum number of work types or nodes that an alert describes in detail. The rest are only counted.
MAX_EXPLAINED = 3
#: Maximum number of candidate models per config that are checked for a missing gating decision.
MAX_ITEMS = 16
#: Maximum number of models per config that are searched for the most recent promotion.
MAX_MODELS = 100


def find_state_alerts(state: State) -> tuple[Alarm, ...]:
    """Return the active alerts, except those about delayed work. Runs in O(work types + configs)."""
    alerts = list(failed_work.find_failed_work_alerts(state))
    unavailable_champions = [
        (config, digest)
        for config, digest in state.index.champions.items()
        if is_artifact_unavailable(state, digest)
        or (digest not in state.artifacts and state.config(config) is not None)
    ]
    if unavailable_champions:
        alerts.append(_build_unavailable_champion_alert(state, *min(unavailable_champions), len(unavailable_champions)))
    alerts += training_states.find_unavailable_training_state_alerts(state)
    alerts += copies.find_replication_alerts(state)
    alerts += find_unready_node_alerts(state)
    alerts += node_problems.find_node_problem_alerts(state)
    alerts += find_gpu_fault_alerts(state)
    alerts += orphans.find_orphaned_file_alerts(state)
    alerts += find_failed_gating_alerts(state)
    alerts += find_rollback_alerts(state)
    alerts += failing_selfplay.find_failing_selfplay_alerts(state)
    alerts += learning.find_training_progress_alerts(state)
    alerts += deviations.find_match_deviation_alerts(state)
    alerts += verdicts.find_doubtful_verdict_alerts(state)
    alerts += rented_machines.find_rented_machine_alerts(state)
    missing_templates = list(_find_stages_without_template(state))
    if missing_templates:
        config, template = missing_templates[0]
        subject = "stage has" if len(missing_templates) == 1 else "stages have"
        text = (
            f"{len(missing_templates)} pipeline {subject} no job template; {config} needs the missing setting "
            f"template/{template}, so no work is queued for that stage"
        )
        advice = f"; add it with `ringrift-node settings set template/{template} VALUE`"
        alerts.append(Alarm.of("no_template", len(missing_templates), text, advice))
    return tuple(alerts)


def find_unready_node_alerts(state: State) -> Iterator[Alarm]:
    """Report reachable nodes that do not accept jobs, for example because of low disk space or a preemption notice."""
    peers = [state.peers[name] for name in sorted(state.index.not_ready)]
    unready = [peer for peer in peers if peer.status in REACHABLE and not _is_node_intentionally_unready(peer)]
    if unready:
        first, *others = (f"{peer.peer}: {peer.facts.not_ready}" for peer in unready[:MAX_EXPLAINED])
        if len(unready) > MAX_EXPLAINED:
            others.append(f"and {len(unready) - MAX_EXPLAINED} more")
        subject = "node is" if len(unready) == 1 else "nodes are"
        text = f"{len(unready)} {subject} not accepting jobs: {first}"
        yield Alarm.of("not_ready", len(unready), text, "".join(f"; {other}" for other in others))


def _is_node_intentionally_unready(peer: Peer) -> bool:
    code = get_not_ready_code(peer)
    return bool(peer.ephemeral) if code is NotReadyCode.PREEMPTED else code is not NotReadyCode.OTHER


def find_failed_gating_alerts(state: State) -> Iterator[Alarm]:
    """Report candidate models whose gating matches failed, unless a later model of the config has been decided."""
    undecided = [
        (failure, key)
        for key, config in state.configs().items()
        # A paused config waits for no verdict, so only its open failures keep the alert.
        if config.enabled or ("evaluation", key) in state.index.open_failures
        for failure in iter_candidates_with_failed_evaluation(state, key, MAX_ITEMS)
    ]
    if undecided:
        (_, digest, reason), key = max(undecided)
        name = format_model_name(state, key, digest)
        command = f"`ringrift-node tests start {key} {name} --gating`"
        retry_hint = f"; to retry now, run {command}" if champion_digest(state, key) else ""
        subject = "model is" if len(undecided) == 1 else "models are"
        text = f"{len(undecided)} candidate {subject} undecided because gating failed (latest: {name} of {key})"
        cause = f": {summarize_error(reason) or 'no reason was given'}"
        advice = f"; gating is retried when the config or its template changes{retry_hint}"
        yield Alarm.of("failed_tests", len(undecided), text, cause + advice)


def _find_stages_without_template(state: State) -> Iterator[tuple[str, str]]:
    """Yield (config, template) for each pipeline stage whose template does not exist."""
    for key, config in state.configs().items():
        if not config.enabled:
            continue
        for name, stage in config.stages.items():
            is_done = name == "initial" and champion_digest(state, key)
            if not is_done and state.template(stage.template) is None:
                yield key, stage.template


def _build_unavailable_champion_alert(state: State, config: str, digest: str, count: int) -> Alarm:
    """Build the alert for champions whose file no node can serve, which blocks self-play and gating matches."""
    holders = state.artifacts[digest].holders if digest in state.artifacts else ()
    cause = f"the nodes that store it ({', '.join(holders)}) are unavailable" if holders else "no node stores it"
    target = _find_rollback_target_model(state, config)
    name, target_name = format_model_name(state, config, digest), format_model_name(state, config, target)
    command = f"ringrift-node models rollback {config} {target_name} --reason lost"
    rollback = f"roll back to the latest available champion: `{command}`"
    subject = "model is" if count == 1 else "models are"
    text = f"{count} champion {subject} not available from any live node; {name} of {config}: {cause}"
    alternative = rollback if target else "promote another model, because no former champion is available either"
    return Alarm.of("unserved_champion", count, text, f"; start a node that has the file, or {alternative}")


def _find_rollback_target_model(state: State, config: str) -> str:
    """Return the config's latest former champion whose file is available, or an empty string."""
    former = champion_history(state, config)[1:]
    return next(
        (digest for digest in former if digest in state.artifacts and not is_artifact_unavailable(state, digest)), ""
    )


def find_rollback_alerts(state: State) -> Iterator[Alarm]:
    """Report configs whose latest promotion was rolled back because the new champion lost to its predecessor."""
    rollbacks = []
    for key, digest in state.index.champions.items():
        latest = (state.models[d] for _, d in islice(reversed(state.index.models.get(key, ())), MAX_MODELS))
        row = next((row for row in latest if row.promoted_at_ms), None)
        watch = get_regression_check_name_and_opponent(state, row) if row is not None and row.digest != digest else None
        gauntlet = state.gauntlets.get(watch[0]) if watch else None
        if row is not None and gauntlet is not None and gauntlet.status is GauntletStatus.REJECTED:
            rollbacks.append((gauntlet.finished_at_ms, key, row.generation, gauntlet.spec.gauntlet))
    if rollbacks:
        _, key, generation, name = max(rollbacks)
        text = (
            f"{len(rollbacks)} {'config was' if len(rollbacks) == 1 else 'configs were'} rolled back to the previous "
            f"champion (latest: {key}); generation {generation} lost to its predecessor "
            f"(see `ringrift-node tests show {name}`)"
        )
        yield Alarm.of("rolled_back", len(rollbacks), text, "; the next promotion clears this alert")
