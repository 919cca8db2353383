"""Formats the output of `status`: the summary of the cluster, the configs and the alerts."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.cli.render.format import format_duration, format_key_values
from ringrift_cluster.cli.render.machine_time import format_accounts, format_machine_time
from ringrift_cluster.cli.render.money import HOUR_MS, format_money
from ringrift_cluster.cli.render.overview import build_overview_table
from ringrift_cluster.cli.render.styles import Style, join_styled, style_text
from ringrift_cluster.cli.render.table import Fields, Printable
from ringrift_cluster.monitoring.alerts.availability import NODE_UNREACHABLE, VOTER_SILENT
from ringrift_cluster.monitoring.alerts.failing_tasks import TASK_FAILING
from ringrift_cluster.monitoring.alerts.responding_node import NODE_DEGRADED
from ringrift_cluster.protocol.overview import BottleneckKind, ConfigOverview, ConfigState, Overview
from ringrift_cluster.protocol.reviews import describe_unchecked_versions
from ringrift_cluster.protocol.status import Status
from statemachine.query_results import Alarm
from statemachine.replica import NEVER_MS
from statemachine.types import NodeProblemCode

if TYPE_CHECKING:  # The module loads most row types, and only `-o wide` needs it.
    from ringrift_cluster.protocol.peers import GpuView

#: A node that is this many entries behind, or has had no contact for this long, shows its Raft details.
NOTABLE_LAG, NOTABLE_SILENCE_MS = 100, 5_000
#: Maximum number of quarantined or slow nodes that are listed by name.
MAX_LISTED_NODES = 5
#: Maximum number of configs whose bottlenecks are listed. Those that leave machines unused come first.
MAX_LISTED_BOTTLENECKS = 3
#: The kinds of alerts with which the cluster is shown as degraded.
DEGRADING_KINDS = frozenset(
    {
        VOTER_SILENT.name,
        NODE_UNREACHABLE.name,
        NODE_DEGRADED.name,
        TASK_FAILING.name,
        # Importing the modules of these kinds would slow down the start of every `status`.
        "unserved_champion",
        "lease_wait",
        "lost_time",
        "gpu_faults",
        "build_failing",
        "deviating_nodes",
        "silent_job",
        *NodeProblemCode,
    }
)
#: Separates an alert from its advice, which is any later clause with a command.
ADVICE = re.compile(r"; (?=[^;`]*`ringrift-node )")


def format_cluster_status(
    value: Status, reported: Overview | None, url: str, gpus: Sequence[GpuView] = ()
) -> Iterator[Printable]:
    """Yield the summary, the configs and the alerts. `reported` is None if the node has sent no overview."""
    overview = reported or _build_partial_overview(value)
    yield Fields(
        {
            "Cluster": join_styled(_rate_health(value, overview), f": {_summarize_resources(value, overview)}"),
            "Work": _summarize_work(value),
            "Time": format_accounts(overview.machine_time),
            "Dashboard": url,
            "Network": style_text(value.exposure, Style.WARNING),
            **_describe_raft_state(value),
            "+Jobs": format_key_values(value.jobs),
            "+Queue": format_key_values(value.work_queue.by_status),
            "+GPUs": _describe_gpu_utilization(gpus),
        }
    )
    yield ""
    if overview.configs:
        yield build_overview_table(overview.configs)
    if reported is None:
        yield "This node has not reported the ratings and the activity of the configs."
    elif not overview.configs:
        yield "No config exists yet. To train a first game, run `ringrift-node train othello`."
    if versions := sorted({digest for digests in value.unchecked_versions.values() for digest in digests}):
        yield f"warning: {describe_unchecked_versions(versions)}"
    yield from _format_pause(value, overview)
    yield from _format_bottlenecks(overview.configs)
    yield from _format_required_actions(overview.configs)
    yield from _format_quarantined_nodes(overview)
    yield from _format_avoided_nodes(overview)
    if overview.lost_files:
        # This is no alert, because nothing brings the files back. A loss that blocks training has its own alert.
        yield ""
        yield style_text(format_count(overview.lost_files, "lost file"), Style.WARNING)
        yield "  No node has a copy. See `ringrift-node artifacts status`."
    if value.stalled is not None and not value.paused:
        yield ""
        yield f"No jobs are running: {value.stalled.sentence.splitlines()[0]}"
    if value.alarms:
        yield ""
        alerts = _merge_alerts_of_missing_modules(value.alarms)
        yield style_text(format_count(len(alerts), "alert"), Style.BAD)
        yield from _format_alerts(alerts)


def _build_partial_overview(value: Status) -> Overview:
    """Return the part of the overview that the status contains."""
    rows = [
        ConfigOverview(
            config=key,
            state=ConfigState.IDLE,
            activity="unknown",
            champion=value.champion_names.get(key) or value.champions.get(key, ""),
            is_rating_pending=key in value.champions,
            games=totals.games,
            generations=totals.generations,
            promotions=totals.promotions,
        )
        for key, totals in sorted(value.totals.items())
        if key  # Work items without a config are counted under the empty name.
    ]
    return Overview(configs=rows, clock_ms=value.clock_ms)


def _rate_health(value: Status, overview: Overview) -> str:
    if value.halted:
        return style_text("halted", Style.BAD)
    if value.leader_id is None:
        return style_text("no leader", Style.BAD)
    if any(alert.kind == "stalled" for alert in value.alarms):
        return style_text("stalled", Style.WARNING)
    if any(alert.kind in DEGRADING_KINDS or (alert.missing_module and alert.config) for alert in value.alarms):
        return style_text("degraded", Style.WARNING)
    return style_text("paused", Style.WARNING) if _is_paused(value, overview) else style_text("healthy", Style.GOOD)


def _is_paused(value: Status, overview: Overview) -> bool:
    """Return whether the cluster, or every config that would otherwise train, is paused."""
    states = {row.state for row in overview.configs if not row.parent}
    return value.paused or states - {ConfigState.IDLE} == {ConfigState.PAUSED}


def _format_pause(value: Status, overview: Overview) -> Iterator[str]:
    price = _format_hourly_price(overview)
    # The pause of the whole cluster has an alert, which lacks only the price.
    if not _is_paused(value, overview) or (value.paused and not price):
        return
    cost = f", and the machines still cost {price}" if price else ""
    config = "" if value.paused else next(row.config for row in overview.configs if row.state is ConfigState.PAUSED)
    command = f"ringrift-node resume {config}".strip()
    yield ""
    yield style_text(f"All training is paused{cost}.", Style.WARNING)
    yield f"  To continue, run `{command}`."


def _format_hourly_price(overview: Overview) -> str:
    if not overview.cents_per_hour:
        return ""
    qualifier = "at least " if overview.unpriced_machines else ""
    return f"{qualifier}{format_money(overview.cents_per_hour * HOUR_MS)} {overview.currency}/h"


def _summarize_resources(value: Status, overview: Overview) -> str:
    parts = [
        f"{value.alive_peers} of {format_count(value.total_peers, 'node')}",
        f"{len(value.voters_heard)} of {format_count(len(value.voters), 'voter')}",
    ]
    if overview.gpus:
        parts.append(f"{overview.busy_gpus} of {format_count(overview.gpus, 'GPU')} busy")
    return ", ".join(filter(None, [*parts, _format_hourly_price(overview)]))


def _summarize_work(value: Status) -> str:
    queue = value.work_queue.by_status
    starting = f"{queue['claimed']} starting, " if queue.get("claimed") else ""
    return f"{queue.get('running', 0)} running, {starting}{queue.get('pending', 0)} queued"


def _describe_raft_state(value: Status) -> dict[str, str]:
    """Return the fields of the responding node's Raft state. They are wide fields unless something is wrong."""
    is_following = value.leader_id is not None and value.ready and not value.halted
    is_current = value.lag < NOTABLE_LAG and value.contact_age_ms < NOTABLE_SILENCE_MS
    mark = "+" if is_following and is_current else ""
    leader = f"{value.leader_id} at {value.leader_address or '?'}" if value.leader_id else "unknown"
    behind = f" ({value.lag} behind)" if value.lag else ""
    has_contact = value.contact_age_ms < NEVER_MS
    contact = f"last contact {format_duration(value.contact_age_ms)} ago" if has_contact else "no contact yet"
    return {
        f"{mark}Node": f"{value.node_id} ({value.role}) of cluster {value.cluster_id or '?'}, release {value.version}",
        f"{mark}Leader": f"{leader}, {contact}",
        f"{mark}Raft": f"term {value.term}, applied {value.applied}{behind}, digest {value.digest[:16]}",
    }


def _describe_gpu_utilization(gpus: Sequence[GpuView]) -> str:
    percentages = [view.gpu.busy_percent for view in gpus if view.node_status == "alive" and not view.gpu.fault]
    return f"measured utilization {sum(percentages) / len(percentages):.0f} %" if percentages else ""


def _format_bottlenecks(rows: Sequence[ConfigOverview]) -> Iterator[str]:
    """Yield what limits each config. A limit does not fail `--check`, because every config has one."""
    limits = [(row.config, row.bottleneck) for row in rows if row.bottleneck is not None]
    actions = {row.config: row.required_action for row in rows}
    limits = [(config, limit) for config, limit in limits if not limit.advice or limit.advice not in actions[config]]
    limits.sort(key=lambda entry: entry[1].kind is BottleneckKind.SELFPLAY)
    if limits:
        yield ""
    for config, limit in limits[:MAX_LISTED_BOTTLENECKS]:
        yield f"{config} is limited by {limit.summary}; {limit.advice}."
        if limit.machine_time is not None:
            yield f"  Machine time: {format_machine_time(limit.machine_time)}"
    if len(limits) > MAX_LISTED_BOTTLENECKS:
        yield "For the bottleneck of another config, run `ringrift-node configs show CONFIG`."


def _format_required_actions(rows: Sequence[ConfigOverview]) -> Iterator[str]:
    for row in rows:
        if row.required_action:
            yield ""
            yield f"{row.config} needs your action: {row.required_action}."


def _format_quarantined_nodes(overview: Overview) -> Iterator[str]:
    """Yield the quarantined nodes. They do not fail `--check`, because a quarantine ends by itself."""
    nodes = overview.quarantined_nodes
    if not nodes:
        return
    yield ""
    yield style_text(format_count(len(nodes), "quarantined node"), Style.WARNING)
    for node in nodes[:MAX_LISTED_NODES]:
        remaining = format_duration(max(node.until_ms - overview.clock_ms, 0))
        yield f"  {node.node_id} gets no new jobs for {remaining}: {node.reason}"
    if len(nodes) > MAX_LISTED_NODES:
        yield f"  and {len(nodes) - MAX_LISTED_NODES} more; see `ringrift-node nodes`"
    yield f"    To end a quarantine now, run `ringrift-node nodes undrain {nodes[0].node_id}`."


def _format_avoided_nodes(overview: Overview) -> Iterator[str]:
    """Yield the nodes whose late jobs were overtaken. They do not fail `--check`, because their work has moved."""
    nodes = overview.avoided_nodes
    if nodes:
        yield ""
        yield style_text(format_count(len({node.node_id for node in nodes}), "slow node"), Style.WARNING)
    for node in nodes[:MAX_LISTED_NODES]:
        remaining = format_duration(max(node.until_ms - overview.clock_ms, 0))
        yield f"  {node.node_id} is avoided for {remaining}: another node has overtaken its late {node.work_type} job"


def _merge_alerts_of_missing_modules(alerts: Sequence[Alarm]) -> list[Alarm]:
    """Return one alert for each module that a config's jobs lack, and all other alerts unchanged."""
    groups: dict[tuple[str, str] | int, list[Alarm]] = {}
    for position, alert in enumerate(alerts):
        groups.setdefault((alert.config, alert.missing_module) if alert.missing_module else position, []).append(alert)
    merged_alerts = []
    for members in groups.values():
        shown = next((alert for alert in members if alert.kind == "dead_letters"), members[0])
        if other_stages := sorted({alert.work_type for alert in members} - {"", shown.work_type}):
            headline = f"{shown.headline} (also {', '.join(other_stages)})"
            shown = replace(shown, sentence=headline + shown.sentence.removeprefix(shown.headline))
        merged_alerts.append(shown)
    return merged_alerts


def _format_alerts(alerts: Sequence[Alarm]) -> Iterator[str]:
    """Yield the alerts, with a heading above those that concern the same node or config."""
    groups: dict[str | int, list[Alarm]] = {}
    for position, alert in enumerate(alerts):
        subject = f"Node {alert.faulty_node}" if alert.faulty_node else alert.config and f"Config {alert.config}"
        groups.setdefault(subject or position, []).append(alert)
    for heading, members in groups.items():
        lines = [line for alert in members for line in _format_problem(alert.sentence)]
        yield from lines if len(members) == 1 else (f"  {heading}:", *(f"  {line}" for line in lines))


def _format_problem(sentence: str) -> Iterator[str]:
    """Yield the problem and, below it, each command that it recommends."""
    problem, *advice = ADVICE.split(sentence)
    yield f"  {problem}"
    for text in advice:
        yield f"    {text[0].upper()}{text[1:].rstrip('.')}."
