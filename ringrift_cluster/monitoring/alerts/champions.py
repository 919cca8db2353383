"""The alerts about champions that are unavailable or were rolled back, and about candidates without a verdict."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from ringrift_cluster.controllers.config_advice import describe_champion_replacement
from ringrift_cluster.diagnostics.error_lines import summarize_error
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.conditions import join_clauses
from statemachine.evaluation.gauntlets import get_regression_check_name_and_opponent
from statemachine.evaluation.validations import iter_candidates_with_failed_evaluation
from statemachine.models.names import format_model_name
from statemachine.queries import champion_digest
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.state import State
from statemachine.work.availability import is_artifact_unavailable

#: Maximum number of candidate models per config that are checked for a missing gating decision.
MAX_ITEMS = 16
#: Maximum number of models per config that are searched for the most recent promotion.
MAX_MODELS = 100


FAILED_TESTS = AlertKind("failed_tests", "Candidate models have no gating decision because their evaluations failed.")


def find_undecided_candidates(state: State) -> Iterator[AlertCondition]:
    """Report candidate models whose gating tests failed, unless a later model of the config has been decided."""
    undecided = [
        (failure, key)
        for key, config in state.configs().items()
        # A paused config waits for no verdict, so only its open failures keep the alert.
        if config.enabled or ("evaluation", key) in state.index.open_failures
        for failure in iter_candidates_with_failed_evaluation(state, key, MAX_ITEMS)
    ]
    for (_, digest, reason), key in sorted(undecided, reverse=True):
        name = format_model_name(state, key, digest)
        retry = f"to retry now, run `ringrift-node tests start {key} {name} --gating`"
        yield AlertCondition(
            FAILED_TESTS.name,
            f"the candidate {name} of {key} is undecided, because gating failed",
            join_clauses(
                "gating is retried when the config or its template changes",
                retry if champion_digest(state, key) else "",
            ),
            summarize_error(reason),
            subject=key,
        )


UNSERVED_CHAMPION = AlertKind("unserved_champion", "No reachable node has the file of a champion.")


def find_unavailable_champions(state: State) -> Iterator[AlertCondition]:
    """Report champions whose file no node can serve, which blocks self-play and gating tests."""
    for key, digest in sorted(state.index.champions.items()):
        file = state.artifacts.get(digest)
        if is_artifact_unavailable(state, digest) or (file is None and state.config(key) is not None):
            holders = ", ".join(file.holders) if file else ""
            reason = f"the nodes that store it ({holders}) are unavailable" if holders else "no node stores it"
            yield AlertCondition(
                UNSERVED_CHAMPION.name,
                f"no live node has the champion {format_model_name(state, key, digest)} of {key}: {reason}",
                f"start a node that has the file, or {describe_champion_replacement(state, key)}",
                subject=key,
            )


ROLLED_BACK = AlertKind("rolled_back", "A new champion lost to its predecessor, which was restored.")


def find_rollbacks(state: State) -> Iterator[AlertCondition]:
    """Report configs whose latest promotion was rolled back because the new champion lost to its predecessor."""
    rollbacks = []
    for key, digest in state.index.champions.items():
        latest = (state.models[d] for _, d in islice(reversed(state.index.models.get(key, ())), MAX_MODELS))
        row = next((row for row in latest if row.promoted_at_ms), None)
        watch = get_regression_check_name_and_opponent(state, row) if row is not None and row.digest != digest else None
        gauntlet = state.gauntlets.get(watch[0]) if watch else None
        if row is not None and gauntlet is not None and gauntlet.status is GauntletStatus.REJECTED:
            rollbacks.append((gauntlet.finished_at_ms, key, row.generation, gauntlet.spec.gauntlet))
    for _, key, generation, name in sorted(rollbacks, reverse=True):
        cause = (
            f"{key} was rolled back to the previous champion, because generation {generation} lost to its predecessor "
            f"(see `ringrift-node tests show {name}`)"
        )
        yield AlertCondition(ROLLED_BACK.name, cause, "the next promotion clears this alert", subject=key)
