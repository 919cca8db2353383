"""The alert for configs whose self-play fails repeatedly."""

from __future__ import annotations

from collections.abc import Iterator

from ringrift_cluster.diagnostics.error_lines import summarize_item_error
from ringrift_cluster.monitoring.alerts.failed_work import advise_on_failed_item
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from ringrift_cluster.scheduler.selfplay_failures import find_selfplay_failures
from statemachine.state import State

FAILING_SELFPLAY = AlertKind("failing_selfplay", "The self-play jobs of a config keep failing.")


def find_failing_selfplay(state: State) -> Iterator[AlertCondition]:
    """Report configs whose self-play keeps failing, in O(configs). Failing branches are stopped, not reported."""
    enabled = [key for key, config in state.configs().items() if config.enabled and key not in state.branches]
    for key in enabled:
        failing = find_selfplay_failures(state, key)
        # A dismissal lasts until the pipeline's next attempt fails, which `MAX_BACKOFF_MS` bounds.
        if failing and not (item := state.work[failing.work]).cleared:
            module, remedy = advise_on_failed_item(state, item)
            yield AlertCondition(
                FAILING_SELFPLAY.name,
                f"self-play keeps failing for {key}: {failing.describe_throttling(state.now_ms)}",
                remedy,
                summarize_item_error(state, item),
                subject=key,
                work=item.work,
                config=key,
                work_type="selfplay",
                missing_module=module,
            )
