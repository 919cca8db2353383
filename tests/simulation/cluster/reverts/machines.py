"""Reverts of the fixes for machines, and the placement and retries of their jobs."""

from __future__ import annotations

from executors.results.killed_shims import MemorySample
from ringrift_cluster.controllers.evaluation import match_plans
from ringrift_cluster.controllers.manager import Policy
from statemachine.cluster.tokens import set_expiry_on_unused_ephemeral_tokens
from statemachine.commands import Command
from statemachine.commands.plans import EndPlan
from statemachine.state import State
from statemachine.upgrades import _CONVERSIONS
from tests.simulation.cluster.directed import (
    jobs,
    matches,
    nodes,
    restores,
)
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import NEVER, Revert
from tests.support.extensions import ALL_POLICIES

_KILLED_SHIMS = "executors.results.killed_shims"


def _blame_no_job(samples: tuple[MemorySample, ...], fullest: MemorySample) -> None:
    return None


def _blame_smallest_job(samples: tuple[MemorySample, ...], fullest: MemorySample) -> MemorySample:
    return min(samples, key=lambda sample: sample.job_bytes)


def _advance_plans_of_existing_configs(state: State) -> list[Command]:
    def has_no_config(command: Command) -> bool:
        return isinstance(command, EndPlan) and state.config(state.plans[command.plan].spec.config) is None

    return [command for command in match_plans.advance_match_plans(state) if not has_no_config(command)]


def _replace_plan_controller() -> dict[str, tuple[Policy, float]]:
    return {
        name: (_advance_plans_of_existing_configs if policy is match_plans.advance_match_plans else policy, interval_s)
        for name, (policy, interval_s) in ALL_POLICIES.items()
    }


REVERTS = {
    "command-runs-twice": Revert(
        Rule.RETRIES, jobs.stop_running_command, {"statemachine.jobs.retries._has_command_ended": lambda *_: False}
    ),
    "offer-is-trusted": Revert(
        Rule.SPENDING,
        nodes.rent_machines_with_too_little_memory,
        {"ringrift_cluster.extensions.autoscaler.reconcile.assess_machines": lambda *arguments: {}},
    ),
    "automatic-drain-is-silent": Revert(
        Rule.ALERTS,
        nodes.break_gpus_of_permanent_machine,
        {"ringrift_cluster.monitoring.alerts.gpus._describe_fault": lambda *_: ""},
    ),
    "failed-pilot-stays": Revert(
        Rule.SPENDING,
        nodes.submit_pilot_that_fails,
        {"ringrift_cluster.extensions.autoscaler.costs._record_pilot_block": lambda name, old, state, report: old},
    ),
    "restore-forgets-machines": Revert(
        Rule.SPENDING,
        restores.restore_backup_without_rented_machine,
        {
            f"ringrift_cluster.extensions.autoscaler.{module}.machine_name_prefixes_before_restore": (
                lambda state, cluster_id: ()
            )
            for module in ("reconcile", "costs")
        },
    ),
    "unregistered-token-stays": Revert(
        Rule.LEFTOVERS,
        nodes.lose_pods_before_they_register,
        {
            "statemachine.cluster.tokens.REGISTRATION_DEADLINES": NEVER,
            "statemachine.upgrades._CONVERSIONS": tuple(
                (rule, convert)
                for rule, convert in _CONVERSIONS
                if convert is not set_expiry_on_unused_ephemeral_tokens
            ),
        },
    ),
    "reclaimed-token-stays": Revert(
        Rule.LEFTOVERS,
        nodes.reclaim_rented_machine,
        {"ringrift_cluster.extensions.autoscaler.reconcile._find_vanished_nodes": lambda *arguments: set()},
    ),
    "test-outlives-branch": Revert(
        Rule.LEFTOVERS,
        matches.end_branch_during_test,
        {"tests.support.fleet.ALL_POLICIES": _replace_plan_controller()},
    ),
    "item-returns-to-small-shared-memory": Revert(
        Rule.RETRIES, jobs.exhaust_shared_memory, {"statemachine.work.shared_memory.SHARED_MEMORY_FAILURES": NEVER}
    ),
    "job-kills-its-node-for-free": Revert(
        Rule.RETRIES, jobs.kill_node_beside_another_job, {f"{_KILLED_SHIMS}._find_likely_culprit": _blame_no_job}
    ),
    "bystander-is-blamed-for-memory": Revert(
        Rule.RETRIES, jobs.kill_node_beside_another_job, {f"{_KILLED_SHIMS}._find_likely_culprit": _blame_smallest_job}
    ),
    "gang-kills-its-node-for-free": Revert(
        Rule.RETRIES, jobs.kill_node_of_gang_member, {"statemachine.jobs.gangs.KILLED_SHIMS": NEVER}
    ),
    "exclusive-gpu-is-shared": Revert(
        Rule.REQUIREMENTS,
        jobs.submit_small_items_to_exclusive_gpu,
        {"statemachine.nodes.membership.GPU_SHARING_REPORTS": NEVER},
    ),
    "item-keeps-outdated-needs": Revert(
        Rule.REQUIREMENTS,
        jobs.correct_mistyped_needs,
        {"statemachine.cluster.stage_needs.ITEMS_FOLLOW_STAGE_NEEDS": NEVER},
    ),
}
