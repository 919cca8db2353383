"""The live view of `train`: a line for each promotion, failure and alert, above the current progress."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Sequence

from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.events import format_event_line
from ringrift_cluster.cli.core.work_names import replace_ids_with_names
from ringrift_cluster.cli.render.format import escape_to_one_line
from ringrift_cluster.cli.render.live_area import can_redraw
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.progress import format_progress_bar
from ringrift_cluster.cli.render.styles import Style, join_styled, style_text
from ringrift_cluster.client import Client
from ringrift_cluster.client.operations._event_stream import stream_events
from ringrift_cluster.monitoring.alerts.failing_selfplay import FAILING_SELFPLAY
from ringrift_cluster.monitoring.alerts.responding_node import NODE_DEGRADED
from ringrift_cluster.protocol.configs import ConfigView
from ringrift_cluster.protocol.events import ANNOUNCED_KINDS, SENTENCE_FIELD, EventQuery
from ringrift_cluster.protocol.overview import ConfigOverview, ConfigState, OverviewQuery, StageOverview, StageState
from statemachine.query_results import Alarm

#: Without a terminal, the progress is printed as a line at this interval.
PROGRESS_LINE_INTERVAL_S = 60.0
STAGE_TITLES = {"selfplay": "Self-play", "training": "Training", "gating": "Gating"}
STAGE_BAR_WIDTH = 16
EVENT_STYLES = {"ModelPromoted": Style.GOOD, "JobFailed": Style.BAD, "WorkFailed": Style.BAD}


class TrainingView:
    """Shows the training of some configs. The methods raise ClientError."""

    def __init__(self, client: Client, configs: Sequence[str], last_seq: int) -> None:
        self._client = client
        self._configs = configs
        self._last_seq = last_seq
        self._alert_keys: set[tuple[str, str]] = set()
        self._next_line_s = 0.0
        self._has_announced_wait = False

    def refresh(self, show_lines: Callable[..., None]) -> None:
        self._print_events()
        self._print_new_alerts()
        rows = fetch_rows(self._client, self._configs)
        show_lines("", *(line for row in rows for line in format_progress(row)))
        if not can_redraw(sys.stderr) and time.monotonic() >= self._next_line_s:
            self._next_line_s = time.monotonic() + PROGRESS_LINE_INTERVAL_S
            for row in rows:
                action = f"; {row.required_action}" if row.required_action else ""
                print_timed_line(f"{format_summary(row)}; {row.activity}{action}")

    def has_finished_at_limit(self) -> bool:
        """Return whether every config has paused itself, and its running jobs have ended."""
        views = [view for view in self._client.configs().configs if view.config in self._configs]
        if not all(map(is_paused_at_limit, views)):
            return False
        job_count = sum(view.running_jobs for view in views)
        if job_count and not self._has_announced_wait:
            self._has_announced_wait = True
            print_timed_line(f"Waiting for {format_count(job_count, 'running job')}; press Ctrl-C to end the wait")
        return not job_count

    def _print_events(self) -> None:
        # All kinds are read, because the position in a filtered list would fall behind the retained events.
        query = EventQuery(since=self._last_seq)
        for event in self._client.stream(stream_events(self._client.session, query, sentences=True)):
            self._last_seq = event.seq
            config = event.detail.get("config", "")
            is_about_other_work = bool(event.detail.get("type")) and not config
            if event.kind in ANNOUNCED_KINDS and config in ("", *self._configs) and not is_about_other_work:
                sentence = event.detail.get(SENTENCE_FIELD) or format_event_line(event, event.at_ms)
                print_timed_line(sentence, EVENT_STYLES.get(event.kind, Style.PLAIN))

    def _print_new_alerts(self) -> None:
        status = self._client.status()
        # One alert covers many occurrences, and its sentence changes with their numbers and ages.
        alerts = (alert for alert in status.alarms if not self._is_about_other_config(alert))
        # A node that `train` has just started is degraded until its agent has joined.
        reported = (alert for alert in alerts if alert.kind != NODE_DEGRADED.name)
        sentences = {(alert.missing_module or alert.kind, alert.config): alert.sentence for alert in reported}
        for key in sentences.keys() - self._alert_keys:
            print_timed_line(f"Alert: {replace_ids_with_names(self._client, sentences[key])}", Style.WARNING)
        self._alert_keys = set(sentences)

    def _is_about_other_config(self, alert: Alarm) -> bool:
        # This alert counts the affected configs, and stores only the first of them.
        covers_several_configs = alert.kind == FAILING_SELFPLAY.name and alert.count > 1
        return alert.config not in ("", *self._configs) and not covers_several_configs


def is_paused_at_limit(view: ConfigView) -> bool:
    return view.paused and bool(view.limits) and not view.paused_by


def fetch_rows(client: Client, configs: Sequence[str]) -> list[ConfigOverview]:
    queries = (OverviewQuery(config=config, stages=True) for config in configs)
    return [row for query in queries for row in client.overview(query).configs if not row.parent]


def print_timed_line(text: str, style: Style = Style.PLAIN) -> None:
    print_text(join_styled(time.strftime("%H:%M:%S"), "  ", style_text(escape_to_one_line(text), style)))


def format_summary(row: ConfigOverview) -> str:
    rating = f", {'' if row.is_anchored else '~'}{row.elo:z,.0f} Elo" if row.elo is not None else ""
    champion = f"champion {row.champion}{rating}" if row.champion else "no champion yet"
    return f"{row.config}: {champion}, {row.games:,} games, {format_count(row.promotions, 'promotion')}"


def format_progress(row: ConfigOverview) -> Iterator[str]:
    yield format_summary(row)
    if not row.stages or row.state is ConfigState.PAUSED:
        yield f"  {row.activity}" if row.activity.endswith(row.detail) else f"  {row.activity}: {row.detail}"
        return
    for stage in row.stages:
        yield f"  {STAGE_TITLES.get(stage.stage, stage.stage):<11}{_format_stage(stage)}"


def _format_stage(stage: StageOverview) -> str:
    # A queued stage only waits for another stage, which the view shows too.
    detail = "queued" if stage.state is StageState.QUEUED else stage.detail
    text = f"{stage.summary}; {detail}" if detail else stage.summary
    if stage.progress is None:
        return text
    return f"{format_progress_bar(stage.progress.count, stage.progress.target, STAGE_BAR_WIDTH)}  {text}"
