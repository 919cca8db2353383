"""Detects configs whose self-play fails repeatedly, and determines when to queue the next item.

Every failure wastes a process start on some machine, so the pipeline retries with exponential backoff.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice, takewhile

from msgspec import Struct

from statemachine.commands.origins import Purpose
from statemachine.origins import has_purpose
from statemachine.schema.work import Work
from statemachine.state import State

#: Number of consecutive permanently failed items that triggers the backoff. Fewer failures may be coincidence.
MIN_CONSECUTIVE_FAILURES = 3
MIN_BACKOFF_MS, MAX_BACKOFF_MS = 600_000, 4_800_000
#: Maximum length of a quoted error message.
MAX_REASON = 300
#: Number of most recent failures that are examined.
MAX_SCANNED_FAILURES = 1_000


class SelfplayFailures(Struct, frozen=True):
    """The self-play failures of a config since it last produced games or its settings changed."""

    count: int
    retry_at_ms: int
    #: The ID and the error of the item that failed last.
    work: str
    reason: str

    def describe_throttling(self, now_ms: int) -> str:
        """Explain why no self-play is queued and when the next item will be."""
        wait_min = max((self.retry_at_ms - now_ms + 59_999) // 60_000, 0)
        next_step = (
            f"will be queued in {wait_min} min or when the settings change" if wait_min else "is the only one for now"
        )
        return f"the last {self.count} self-play items failed, so the next item {next_step}"

    def describe_throttling_and_last_error(self, now_ms: int) -> str:
        """Return `describe_throttling` followed by the last item's error, which may quote the job's output."""
        return f"{self.describe_throttling(now_ms)}; {self.work}: {self.reason[:MAX_REASON]}"


def find_selfplay_failures(state: State, config: str) -> SelfplayFailures | None:
    """Return the failures that throttle a config's self-play, or None if it is not throttled."""
    since_ms = _last_success_or_settings_change_ms(state, config)
    newest = islice(reversed(state.index.failed.get(("selfplay", config), ())), MAX_SCANNED_FAILURES)
    items = [state.work[name] for _, name in takewhile(lambda entry: entry[0] > since_ms, newest)]
    # Count only the items that the pipeline queued, not those that users submitted.
    failed_items = [item for item in items if has_purpose(item, Purpose.SELFPLAY)]
    if len(failed_items) < MIN_CONSECUTIVE_FAILURES:
        return None
    return SelfplayFailures(
        len(failed_items), next_retry_ms(failed_items[::-1]), failed_items[0].work, failed_items[0].reason
    )


def next_retry_ms(failed: Sequence[Work]) -> int:
    """Return the time of the next retry. The delay equals the duration of the failure streak, within fixed bounds.

    The delay therefore doubles with each retry, regardless of how many items failed concurrently.
    """
    first, last = failed[0].finished_at_ms, failed[-1].finished_at_ms
    return last + min(max(last - first, MIN_BACKOFF_MS), MAX_BACKOFF_MS)


def _last_success_or_settings_change_ms(state: State, key: str) -> int:
    """Return when the config last produced self-play games or its settings last changed.

    A branch inherits the settings of its parent. Restarting a branch also counts as a change.
    """
    change_times_ms = [0]
    if game_files := state.index.artifacts.get(("games", key)):
        _, newest_digest = next(reversed(game_files))
        change_times_ms.append(state.artifacts[newest_digest].created_at_ms)
    if config := state.config(key):
        names = (f"config/{state.index.root_config(key)}", f"template/{config.selfplay.stage.template}")
        change_times_ms += [state.settings[name].at_ms for name in names if name in state.settings]
    if branch := state.branches.get(key):
        change_times_ms.append(branch.started_at_ms)
    return max(change_times_ms)
