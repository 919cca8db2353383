"""The alerts in deploy/prometheus fire when they should, and only then.

`promtool` (Debian package `prometheus`) evaluates the alerts on sample series. Without it, only the rule text is
checked.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.context import Services
from ringrift_cluster.monitoring.prometheus import collect_cluster_metrics
from statemachine import queries
from tests.ringrift_cluster.api.conftest import orders, replica, services  # noqa: F401 - fixtures
from tests.support.memory_replica import MemoryReplica

pytestmark = pytest.mark.system

PROMETHEUS = Path(__file__).resolve().parents[3] / "deploy" / "prometheus"
RULES = (PROMETHEUS / "rules.yml").read_text()
TESTS = (PROMETHEUS / "rules_test.yml").read_text()
PROMTOOL = shutil.which("promtool")
needs_promtool = pytest.mark.skipif(PROMTOOL is None, reason="promtool is not installed")

#: Gauges that were released with counter-style names. Existing monitoring depends on these names.
OLD_NAMES = {"ringrift_cluster_peers_total", "ringrift_cluster_selfplay_jobs_total"}


def promtool(*words: str, given: str = "") -> subprocess.CompletedProcess[str]:
    assert PROMTOOL is not None
    return subprocess.run([PROMTOOL, *words], input=given, capture_output=True, text=True, check=False)


@needs_promtool
def test_each_alert_fires_when_it_should_and_only_then() -> None:
    ran = promtool("test", "rules", str(PROMETHEUS / "rules_test.yml"))
    assert ran.returncode == 0, ran.stdout + ran.stderr


def test_each_alert_has_a_test_case() -> None:
    alerts = re.findall(r"alert: (\w+)", RULES)
    assert len(alerts) >= 15
    assert [alert for alert in alerts if f'alertname="{alert}"' not in TESTS] == []


def test_no_leader_alert_fires_when_no_voter_is_reachable() -> None:
    """In PromQL, a sum over no series is empty instead of 0."""
    assert "expr: (sum(ringrift_is_leader) or vector(0)) == 0" in RULES


def test_cluster_alerts_use_only_nodes_that_have_caught_up(replica: MemoryReplica) -> None:  # noqa: F811
    told = {family.name for family in collect_cluster_metrics(queries.cluster_overview(replica.machine.state), ())}
    named = re.compile(r"(ringrift_\w+)(?:\{[^}]*\})?( and on \(job, instance\) ringrift:current)?")
    found = [(name, guard) for expr in re.findall(r"expr: (.*)", RULES) for name, guard in named.findall(expr)]
    assert len([name for name, _ in found if name in told]) >= 7
    assert [name for name, guard in found if name in told and not guard] == []


async def test_metrics_are_named_as_prometheus_wants_them(services: Services) -> None:  # noqa: F811
    transport = httpx.ASGITransport(app=create_app(services))
    async with httpx.AsyncClient(transport=transport, base_url="http://node") as client:
        text = (await client.get("/metrics")).text
    gauges = {family.name for family in text_string_to_metric_families(text) if family.type == "gauge"}
    assert {name for name in gauges if name.endswith("_total")} == OLD_NAMES
    if PROMTOOL is not None:
        said = promtool("check", "metrics", given=text).stderr
        assert {line for line in said.splitlines() if not line.startswith(tuple(OLD_NAMES))} == set()
