"""Generates the reference of the metrics, alerts and events."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.resources import files

import yaml
from prometheus_client.parser import text_string_to_metric_families

from ringrift_cluster.monitoring.process_metrics import PROCESS_METRICS
from ringrift_cluster.monitoring.prometheus import build_process_metric
from ringrift_cluster.protocol.event_kinds import KINDS
from tests.docs.reference.alert_kinds import list_alert_kinds
from tests.docs.reference.markdown import code, paragraph, table
from tests.docs.reference.sample_node import responses


def metrics_page() -> Iterator[str]:
    yield "# Metrics reference"
    yield paragraph(
        "Every node serves Prometheus metrics at `/metrics`. A node omits the metrics of roles and hardware that it "
        "does not have. See [Monitoring](../operations/monitoring.md) for the scrape configuration."
    )
    families = [*text_string_to_metric_families(responses()["/metrics"])]
    families += [build_process_metric(name, 0) for name in PROCESS_METRICS]
    rows = {}
    for family in families:
        name = f"{family.name}_total" if family.type == "counter" else family.name
        labels = sorted({label for sample in family.samples for label in sample.labels} - {"le"})
        # A metric without a help text is exported with its name instead.
        description = "" if name.endswith(family.documentation) else family.documentation
        rows[name] = (code(name), family.type, ", ".join(map(code, labels)), description)
    yield table(("Metric", "Type", "Labels", "Description"), sorted(rows.values()))


def alerts_page() -> Iterator[str]:
    yield "# Alerts reference"
    yield paragraph(
        "[Alerts and log events](diagnostics.md#alerts-and-log-events) says what to do about each alert. To start from "
        "a symptom, see [Troubleshooting](../operations/troubleshooting.md)."
    )
    yield "## Built-in alerts"
    yield (
        "`ringrift-node status`, the dashboard and, with [three exceptions](diagnostics.md#webhook-messages), the "
        "webhook report these alerts. They do not need Prometheus."
    )
    yield table(("Kind", "Condition"), ((code(kind), text) for kind, text in list_alert_kinds()))
    yield "## Prometheus alerts"
    yield "The rules are in `deploy/prometheus/rules.yml`."
    groups = yaml.safe_load((files("ringrift_cluster") / "deploy/prometheus/rules.yml").read_text())["groups"]
    rules = [rule for group in groups for rule in group["rules"] if "alert" in rule]
    yield table(
        ("Alert", "Severity", "Fires after", "Summary"),
        (
            (code(rule["alert"]), rule["labels"]["severity"], rule.get("for", "0s"), rule["annotations"]["summary"])
            for rule in rules
        ),
    )


def events_page() -> Iterator[str]:
    yield "# Events reference"
    yield paragraph(
        "The cluster records these events in its replicated state. Read them with `ringrift-node events` or "
        "`GET /events`. In event names, a peer is a node and a gauntlet is a gating test."
    )
    yield table(("Event", "Meaning"), ((code(kind), text) for kind, text in KINDS.items()))
