"""The alert for configs whose self-play fails repeatedly."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from ringrift_cluster.diagnostics.error_lines import summarize_item_error
from ringrift_cluster.monitoring.alerts.failed_work import advise_on_failed_item
from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_configs
from ringrift_cluster.scheduler.selfplay_failures import find_selfplay_failures
from statemachine.query_results import Alarm
from statemachine.state import State

FAILING_SELFPLAY = AlertKind("failing_selfplay", "The self-play jobs of a config keep failing.")


def find_failing_selfplay_alerts(state: State) -> Iterator[Alarm]:
    """Report configs whose self-play keeps failing, in O(configs). Failing branches are stopped, not reported."""
    enabled = [key for key, config in state.configs().items() if config.enabled and key not in state.branches]
    throttled = [(key, failing) for key in enabled if (failing := find_selfplay_failures(state, key))]
    # A dismissal lasts until the pipeline's next attempt fails, which `MAX_BACKOFF_MS` bounds.
    failing_configs = [(key, failing) for key, failing in throttled if not state.work[failing.work].cleared]
    if failing_configs:
        key, first = failing_configs[0]
        text = (
            f"self-play keeps failing for {len(failing_configs)} "
            f"{'config' if len(failing_configs) == 1 else 'configs'}; "
            f"{key}: {first.describe_throttling(state.now_ms)}{format_other_configs(key, dict(failing_configs))}"
        )
        item = state.work[first.work]
        module, next_step = advise_on_failed_item(state, item)
        details = f"; {summarize_item_error(state, item)}; {next_step}"
        alert = FAILING_SELFPLAY.build_alert(len(failing_configs), text, details, work_type="selfplay")
        yield replace(alert, config=key, work=item.work, missing_module=module)
