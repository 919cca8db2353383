"""Every revert still applies to the product, and its directed scenario detects it."""

from __future__ import annotations

import pytest

from statemachine.feature_levels import DEAD_NODE_RETENTION
from tests.simulation.cluster.directed.runner import DirectedRun, run_scenario
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.patch_targets import check_patch
from tests.simulation.cluster.reverts import REVERTS, revert_fix
from tests.simulation.cluster.reverts.revert import NEVER

#: A scenario must work with every seed. Several seeds expose a scenario that works only by chance.
SEEDS = range(3)


@pytest.mark.parametrize("fault", REVERTS)
def test_a_revert_still_applies(fault):
    assert REVERTS[fault].patches
    for target, replacement in REVERTS[fault].patches.items():
        check_patch(target, replacement)


@pytest.mark.parametrize(
    ("target", "replacement", "error"),
    [
        pytest.param("statemachine.nodes.membership.NO_SUCH_RULE", NEVER, AttributeError, id="missing"),
        pytest.param(
            "statemachine.nodes.membership.DEAD_NODE_RETENTION", DEAD_NODE_RETENTION, ValueError, id="unchanged"
        ),
        pytest.param("statemachine.feature_levels.DEAD_NODE_RETENTION", NEVER, LookupError, id="unused"),
        pytest.param(
            "statemachine.nodes.membership.record_heartbeats", lambda txn: {}, LookupError, id="read-at-import"
        ),
        pytest.param("statemachine.work.eligibility.is_pipeline_item", lambda: False, TypeError, id="signature"),
    ],
)
def test_an_outdated_patch_is_refused(target, replacement, error):
    with pytest.raises(error):
        check_patch(target, replacement)


def test_reverts_cover_every_assertion_about_a_feature():
    assert {revert.rule for revert in REVERTS.values()} == set(Rule) - {Rule.CONSISTENCY}


@pytest.mark.system
def test_a_scenario_fails_if_it_does_not_reach_its_situation():
    def wait_for_training_without_config(run: DirectedRun) -> None:
        run.start_cluster(gpu_nodes=0)
        run.wait_for_running_job("training")

    with pytest.raises(TimeoutError):
        run_scenario(wait_for_training_without_config)


@pytest.mark.long("simulate-cluster")
@pytest.mark.parametrize("fault", {revert.scenario: fault for fault, revert in REVERTS.items()}.values())
def test_the_product_passes_a_scenario(fault):
    assert run_scenario(REVERTS[fault].scenario, trace=print) == []


@pytest.mark.long("simulate-reverts")
@pytest.mark.parametrize("fault", REVERTS)
def test_a_scenario_violates_its_rule_only_without_the_fix(fault):
    revert = REVERTS[fault]
    for seed in SEEDS:
        print(f"seed {seed} with the fix")
        assert run_scenario(revert.scenario, seed, trace=print) == []
        print(f"seed {seed} without the fix")
        with revert_fix(fault):
            findings = run_scenario(revert.scenario, seed, trace=print)
        print(*findings, sep="\n")
        assert {finding.rule for finding in findings} == {revert.rule, *revert.other_rules}
