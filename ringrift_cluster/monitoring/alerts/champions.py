"""The alerts about champions that are unavailable or were rolled back, and about candidates without a verdict."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from ringrift_cluster.controllers.config_advice import describe_champion_replacement
from ringrift_cluster.diagnostics.error_lines import summarize_error
from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_configs
from statemachine.evaluation.gauntlets import get_regression_check_name_and_opponent
from statemachine.evaluation.validations import iter_candidates_with_failed_evaluation
from statemachine.models.names import format_model_name
from statemachine.queries import champion_digest
from statemachine.query_results import Alarm
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.state import State
from statemachine.work.availability import is_artifact_unavailable

#: Maximum number of candidate models per config that are checked for a missing gating decision.
MAX_ITEMS = 16
#: Maximum number of models per config that are searched for the most recent promotion.
MAX_MODELS = 100


FAILED_TESTS = AlertKind("failed_tests", "Candidate models have no gating decision because their evaluations failed.")


def find_failed_gating_alerts(state: State) -> Iterator[Alarm]:
    """Report candidate models whose gating tests failed, unless a later model of the config has been decided."""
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
        text += format_other_configs(key, (config for _, config in undecided))
        cause = f": {summarize_error(reason) or 'no reason was given'}"
        advice = f"; gating is retried when the config or its template changes{retry_hint}"
        yield FAILED_TESTS.build_alert(len(undecided), text, cause + advice)


def find_unavailable_champion_alerts(state: State) -> Iterator[Alarm]:
    configs = [
        config
        for config, digest in state.index.champions.items()
        if is_artifact_unavailable(state, digest)
        or (digest not in state.artifacts and state.config(config) is not None)
    ]
    if configs:
        yield _build_unavailable_champion_alert(state, configs)


UNSERVED_CHAMPION = AlertKind("unserved_champion", "No reachable node has the file of a champion.")


def _build_unavailable_champion_alert(state: State, configs: list[str]) -> Alarm:
    """Build the alert for champions whose file no node can serve, which blocks self-play and gating tests."""
    config, count = min(configs), len(configs)
    digest = state.index.champions[config]
    holders = state.artifacts[digest].holders if digest in state.artifacts else ()
    cause = f"the nodes that store it ({', '.join(holders)}) are unavailable" if holders else "no node stores it"
    name = format_model_name(state, config, digest)
    subject = "model is" if count == 1 else "models are"
    text = f"{count} champion {subject} not available from any live node; {name} of {config}: {cause}"
    text += format_other_configs(config, configs)
    alternative = describe_champion_replacement(state, config)
    return UNSERVED_CHAMPION.build_alert(count, text, f"; start a node that has the file, or {alternative}")


ROLLED_BACK = AlertKind("rolled_back", "A new champion lost to its predecessor, which was restored.")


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
        text += format_other_configs(key, (config for _, config, _, _ in rollbacks))
        yield ROLLED_BACK.build_alert(len(rollbacks), text, "; the next promotion clears this alert")
