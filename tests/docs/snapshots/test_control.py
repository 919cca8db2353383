"""Whole wait reasons, alerts, scaling decisions and experiment verdicts.

Regenerate with `pytest tests/docs/snapshots/test_control.py --snapshot-update`.
"""

from __future__ import annotations

from collections.abc import Mapping

import pytest
from msgspec.structs import replace
from syrupy.assertion import SnapshotAssertion

from ringrift_cluster.controllers.experiments.comparison import compare_champions, compare_mean_elo_of_runs
from ringrift_cluster.controllers.experiments.population_rules import parse_setting_range
from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.extensions.autoscaler.instances import ProviderInstance, explain_why_termination_is_blocked
from ringrift_cluster.monitoring.alerts import trends
from ringrift_cluster.monitoring.alerts.late_work import find_late_work_alerts
from ringrift_cluster.monitoring.alerts.rating_declines import RatingDecline, build_decline_alerts
from statemachine.commands.cluster import ChangeSetting, ConfigureVoters, PauseCluster
from statemachine.commands.jobs import StopJob
from statemachine.commands.peers import DrainPeer, RecordHeartbeats
from statemachine.schema.branches import BranchStatus
from statemachine.settings import Controller, Rental, Rentals
from statemachine.types import Beat, Needs, VoterInfo
from tests.ringrift_cluster.controllers.experiments.test_branch_results import branch, family, read
from tests.ringrift_cluster.controllers.experiments.test_population_rules import INVALID_RANGES
from tests.ringrift_cluster.diagnostics.test_why import placed
from tests.ringrift_cluster.extensions.autoscaler import test_instances as instances
from tests.ringrift_cluster.extensions.autoscaler import test_policy as policy
from tests.ringrift_cluster.extensions.autoscaler.cloud_site import MINUTE_MS, Site
from tests.ringrift_cluster.monitoring.alerts.test_late_work import LATE_MS, late
from tests.ringrift_cluster.monitoring.test_history import falling
from tests.support.state_machine import (
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    define_game_config,
    define_template,
    given,
    join_node,
    start_job,
    train_candidate,
)

GIB = 1 << 30
WITHOUT_PROGRAM = RecordHeartbeats((Beat("a", 1, programs={"run": "/opt/tree is missing"}),))


def listing(messages: Mapping[str, str]) -> str:
    """Format messages, each below the name of its case."""
    return "\n".join(f"{case}:\n  {message}" for case, message in messages.items())


def test_why_an_item_waits(snapshot: SnapshotAssertion) -> None:
    full = (
        join_node("a", slots=1),
        join_node("b", slots=1),
        add_work("x"),
        add_work("y"),
        assign_work("x", "a"),
        assign_work("y", "b"),
    )
    running = (join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"))
    host = ChangeSetting("host/far", '{"gateway": "a", "address": "10.0.0.9", "user": "u"}')
    cases = {
        "no nodes": placed(),
        "paused": placed(join_node("a"), PauseCluster(True, "new racks")),
        "placement off": placed(join_node("a"), change_setting("controller/placement", Controller(enabled=False))),
        "no template": given(add_claimable_work("w1")),
        "no template, misspelled config": given(
            define_template(), define_game_config(), add_claimable_work("w1", config="hex_2p")
        ),
        "dependency": placed(add_work("w0"), depends_on=("w0",)),
        "missing label": placed(join_node("a"), needs=Needs(labels=("x",))),
        "missing GPU": placed(join_node("a"), needs=Needs(gpus=1)),
        "missing program": placed(join_node("a"), WITHOUT_PROGRAM),
        "unreached host": placed(join_node("a"), host, needs=Needs(labels=("ssh",))),
        "all nodes full": placed(*full),
        "node not ready": placed(join_node("a", not_ready="no shim")),
        "node drained": placed(join_node("a"), DrainPeer("a", True)),
        "node suspect": placed(join_node("a")).advance_time(46_000),
        "lower priority": placed(join_node("a", slots=1), add_work("urgent", priority=90), priority=10),
        "reserved for a training": given(
            define_template(),
            join_node("a", slots=1),
            add_work("s"),
            assign_work("s", "a"),
            add_work("w1", "training", template="run"),
        ),
        "new model first": given(define_template(), join_node("a"), *train_candidate("m"), add_work("w1")),
        "starting": placed(join_node("a")),
        "running": given(*running),
        "stopping": given(*running, StopJob("w1.1", 1, "preempted")),
        "completed": given(*running, complete_job("w1")),
    }
    reasons = {
        case: SchedulingExplainer(cluster.state).explain_item(cluster.state.work["w1"])
        for case, cluster in cases.items()
    }
    assert listing({case: why.sentence for case, why in reasons.items()}) == snapshot


def test_why_a_node_is_idle(snapshot: SnapshotAssertion) -> None:
    cases = {
        "no configs": given(join_node("a")),
        "no model": given(define_template(), define_game_config(), join_node("a")),
        "no resources": given(join_node("a", slots=0)),
        "drained": placed(join_node("a"), DrainPeer("a", True, "new disk")),
        "missing GPU": placed(join_node("a"), needs=Needs(gpus=1)),
        "full": placed(join_node("a", slots=1), add_work("w0"), assign_work("w0", "a")),
        "starting": placed(join_node("a")),
    }
    reasons = {
        case: explain_node(SchedulingExplainer(cluster.state), cluster.state.peers["a"])
        for case, cluster in cases.items()
    }
    assert listing({case: why.sentence for case, why in reasons.items()}) == snapshot


def test_alerts(snapshot: SnapshotAssertion) -> None:
    def busy(*steps):
        return given(
            define_template(), join_node("a", slots=1), add_work("s"), assign_work("s", "a"), start_job("s"), *steps
        )

    trainings = (add_work("t1", "training", template="run"), add_work("t2", "training", "hex8_3p", template="run"))
    shrinking = falling(100 * GIB, 4 * GIB)
    alerts = (
        *late(busy(*trainings)),
        *late(busy(add_work("w", config="hex8_3p", needs=Needs(labels=("x",)))), 9 * LATE_MS),
        *find_late_work_alerts(given(define_template(), join_node("a"), WITHOUT_PROGRAM).state),
        *trends.find_trend_alerts(
            {"node/gpu-1/disk_free": shrinking, "node/gpu-1/memory_free": shrinking, "pending": falling(10, -4)},
        ),
        *build_decline_alerts([RatingDecline(125.0, "hex8_2p", 780.0, 12)]),
    )
    assert listing({alert.kind: alert.sentence for alert in alerts}) == snapshot


def test_scaling_decisions(snapshot: SnapshotAssertion) -> None:
    site, decided, hour_ms = policy.site, policy.decided, policy.HOUR_MS
    never_joined = Rentals({"r": Rental("cpu", 5, 0, "failed")}, {}, {"cpu": 1})
    removed = replace(policy.PROVEN, machines={"r": Rental("cpu", 5, 0, "joined")})
    hour_later = site(0, None, policy.rented()).advance_time(hour_ms, beating=["n0", "n1"])
    decisions = {
        "long queue": decided(site(21)),
        "no node fits": decided(site(1, Needs(gpus=1))),
        "no machine fits": decided(site(1, Needs(gpus=4))),
        "paused": decided(site(50, None, PauseCluster(True))),
        "hourly budget": decided(site(50), replace(policy.POLICY, budget_cents=12)),
        "monthly budget": decided(site(50), replace(policy.POLICY, month_budget_cents=1)),
        "max_nodes": decided(site(50), replace(policy.POLICY, max_nodes=2)),
        "failing type": decided(site(50), replace(policy.POLICY, types=("cpu",)), rentals=Rentals(failures={"cpu": 2})),
        "idle machine": decided(policy.silent(), idle_ms=hour_ms),
        "never joined": decided(hour_later, rentals=never_joined),
        "node removed": decided(hour_later, idle_ms=hour_ms, rentals=removed),
    }
    assert listing({case: decision.because for case, decision in decisions.items()}) == snapshot


def test_why_a_machine_is_not_terminated_yet(snapshot: SnapshotAssertion) -> None:
    cases = {
        "voter": given(join_node("r"), ConfigureVoters((VoterInfo("r", "r:1"),))),
        "jobs": given(join_node("r"), add_work("w"), assign_work("w", "r")),
        "last copy": instances.holding(),
    }
    assert (
        listing({case: explain_why_termination_is_blocked(cluster.state, "r") for case, cluster in cases.items()})
        == snapshot
    )


async def test_autoscaler_reports(snapshot: SnapshotAssertion) -> None:
    sites = {
        "renting": Site(),
        "dry run": Site(dry_run=True),
        "disabled": Site(enabled=False),
        "no provider": Site(provider=()),
        "unknown type": Site(types=("Small",)),
        "sold out": Site(),
        "unknown machine": Site(pending_per_node=100),
        "duplicate name": Site(),
        "unlisted machine": Site(),
    }
    sites["sold out"].cloud.sold_out.add("small")
    sites["unknown machine"].cloud.machines["rented-0badcafe"] = ProviderInstance("rented-0badcafe", "7")
    for site in sites.values():
        await site.poll()
    await sites["sold out"].poll(times=2)
    duplicate, unlisted = sites["duplicate name"], sites["unlisted machine"]
    duplicate.cloud.twins = [ProviderInstance(name, "i-twin") for name in duplicate.machines]
    await duplicate.poll()
    unlisted.join(*unlisted.machines)
    unlisted.cloud.hidden.update(unlisted.machines)
    await unlisted.poll(times=10, each_ms=MINUTE_MS)
    reports = listing({case: site.report.does for case, site in sites.items()})
    # The names of rented machines are random.
    for name in (*duplicate.machines, *unlisted.machines):
        reports = reports.replace(name, "MACHINE")
    assert reports == snapshot


def test_comparisons(snapshot: SnapshotAssertion) -> None:
    comparisons = {
        "stronger champion": compare_champions("g31", "g28", 62, 17.2),
        "weaker champion": compare_champions("g31", "g28", -62, 17.2),
        "equal champions": compare_champions("g31", "g28", 12, 17.2),
        "same champion": compare_champions("g28", "g28", 0, 0),
        "better settings": compare_mean_elo_of_runs("fast", [130, 165, 95], [0, 20, -20], spent="40 GPU hours"),
        "worse settings": compare_mean_elo_of_runs("slow", [0, 20, -20, 0], [130, 165, 95]),
        "undecided settings": compare_mean_elo_of_runs("fast", [40, 85, -5], [0, 30, -30]),
        "one run of each": compare_mean_elo_of_runs("fast", [40], [0]),
    }
    messages = {case: comparison.sentence for case, comparison in comparisons.items()}
    assert listing(messages) == snapshot


def test_branch_results(snapshot: SnapshotAssertion) -> None:
    completed_run, running = branch("slow"), branch("slow", status=BranchStatus.RUNNING)
    both = "slow:15:ours :14:theirs"
    families = {
        "stronger": family([completed_run], both, "ours-theirs:80-20"),
        "undecided": family([completed_run], both, "ours-theirs:50-50"),
        "not met": family([completed_run], both, "theirs-first:60-40"),
        "initial champion is weaker": family([completed_run], ":14:theirs", "theirs-first:80-20"),
        "no champion of its own": family([running], "", ""),
        "no champion": family([replace(branch("slow", anew=True, status=BranchStatus.RUNNING), model="")], "", ""),
    }
    messages = {}
    for case, runs in families.items():
        readings, advice = read(runs)
        messages[case] = " ".join(filter(None, (*(reading.comparison.sentence for reading in readings), advice)))
    assert listing(messages) == snapshot


def test_invalid_ranges(snapshot: SnapshotAssertion) -> None:
    errors = []
    for text in INVALID_RANGES:
        with pytest.raises(ValueError, match="lr") as error:
            parse_setting_range("lr", text)
        errors.append(str(error.value))
    assert "\n".join(errors) == snapshot
