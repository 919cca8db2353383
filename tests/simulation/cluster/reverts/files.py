"""Reverts of the fixes for files, their transfers and their copies."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from executors.agent.artifacts import copy_queue
from ringrift_cluster.cli.commands import orphan_survey
from ringrift_cluster.controllers import work_items
from statemachine.artifacts import replication, training_needs
from statemachine.artifacts.durability import Durability
from statemachine.artifacts.second_copies import SecondCopies
from statemachine.commands.origins import Purpose
from statemachine.commands.orphans import Origin
from statemachine.models.training_line import get_training_lines
from statemachine.schema.artifacts import Artifact
from statemachine.schema.training_lines import Line
from statemachine.state import State
from tests.simulation.cluster.directed import (
    copies,
    files,
    lines,
    restores,
    training,
    transfers,
)
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.reverts.revert import NEVER, Revert

_build_orphan_provenance = orphan_survey._build_orphan_provenance
_iter_states_to_retain = training_needs._iter_states_to_retain
_WITHOUT_PROGRESS_REPORTS = {"executors.agent.artifacts.awaited_files._build_reports": lambda *_: ()}


def _iter_reachable_states(state: State, durability: Durability, line: Line, newest_count: int) -> Iterator[str]:
    reachable_steps = tuple(step for step in line if work_items.is_available(state, step.state))
    return _iter_states_to_retain(state, durability, reachable_steps, newest_count)


def _build_origin_of_import(file: Artifact, *arguments: Any) -> Origin:
    origin = _build_orphan_provenance(file, *arguments)
    return replace(origin, job="") if file.kind == "games" else origin


def _count_planned_copies(state: State, durability: Durability, stores: set[str], row: Artifact) -> int:
    plan = replication.plan_copies_of_files(state, [row.digest])
    return sum(copy.target in durability.storage for copy in plan.copies)


def _is_node_dead_or_removed(state: State, node: str) -> bool:
    return node not in state.peers or state.peers[node].status == "dead"


class _DurabilityWithoutDrainedNodes(Durability):
    def __init__(self, state: State) -> None:
        super().__init__(state)
        self.drained_nodes = []


class _SecondCopiesWithoutProtection(SecondCopies):
    def must_keep_copy(self, row: Artifact, node: str) -> bool:
        return False


REVERTS = {
    "promotion-deletes-state": Revert(
        Rule.FILES,
        lines.roll_back_branch_after_training,
        {
            "statemachine.artifacts.training_needs.get_training_lines": lambda *arguments: get_training_lines(
                *arguments
            )[:1]
        },
    ),
    "outage-deletes-state": Revert(
        Rule.FILES,
        training.switch_off_holder_of_newest_state,
        {
            "statemachine.artifacts.training_needs._iter_states_to_retain": _iter_reachable_states,
            "statemachine.artifacts.training_needs.find_model_to_continue_training": lambda *_: None,
        },
    ),
    "states-without-copies-supersede": Revert(
        Rule.FILES,
        training.train_while_storage_is_off,
        {"statemachine.artifacts.training_needs.count_copies": lambda row, holders: 1},
    ),
    "refusal-reorders-rows": Revert(
        Rule.REPLICAS,
        files.take_snapshot_after_refused_removal,
        {
            "statemachine.txn.Txn._mirror_rollback_in_snapshot_tables": lambda txn: None,
            "statemachine.nodes.membership.SORTED_HOLDER_REMOVAL": NEVER,
        },
    ),
    "secret-of-command-is-deleted": Revert(
        Rule.SECRETS,
        files.keep_secret_of_queued_command,
        {"statemachine.cluster.secrets.find_secret_ids": lambda texts: set()},
    ),
    "recovered-games-count-as-imports": Revert(
        Rule.OLD_FILES,
        restores.import_games_after_restore,
        {
            "ringrift_cluster.cli.commands.orphan_survey._build_orphan_provenance": _build_origin_of_import,
        },
    ),
    "eviction-trusts-ephemeral-copy": Revert(
        Rule.FILES,
        files.exceed_quota_of_last_durable_holder,
        {"statemachine.artifacts.registry.RELEASE_REQUIRES_REMAINING_COPY": NEVER},
    ),
    "promotion-deletes-games": Revert(
        Rule.FILES,
        files.promote_branch_with_smaller_window,
        {"statemachine.artifacts.game_needs._collect_games_needed_for_rollback": lambda state, game: set()},
    ),
    "slow-download-stops-job": Revert(
        Rule.TRANSFERS, transfers.read_file_over_slow_download, _WITHOUT_PROGRESS_REPORTS
    ),
    "slow-upload-fails-job": Revert(Rule.TRANSFERS, transfers.read_file_over_slow_upload, _WITHOUT_PROGRESS_REPORTS),
    "awaited-file-queues-behind-others": Revert(
        Rule.TRANSFERS,
        transfers.read_file_behind_other_uploads,
        {"executors.agent.artifacts.copy_queue.CopyQueue._choose_lane": lambda *_: copy_queue._Lane.LARGE},
    ),
    "reader-is-blamed-for-holder": Revert(
        Rule.TRANSFERS, transfers.cut_off_holder_during_upload, {"statemachine.jobs.input_waits.INPUT_WAITS": NEVER}
    ),
    "reader-is-blamed-for-missing-code": Revert(
        Rule.TRANSFERS,
        transfers.switch_off_holder_of_code,
        {"statemachine.jobs.input_waits.may_lack_code_because_of_another_node": lambda txn, job: False},
    ),
    "status-counts-planned-copies": Revert(
        Rule.COPIES,
        transfers.train_with_full_storage_node,
        {"statemachine.artifacts.shortfall._count_copies_to_make": _count_planned_copies},
    ),
    "missing-copies-raise-no-alert": Revert(
        Rule.COPIES,
        transfers.train_with_full_storage_node,
        {
            "ringrift_cluster.monitoring.alerts.copies._collect_stored_models": lambda state: set(),
            "ringrift_cluster.monitoring.alerts.copies.find_files_on_one_machine": lambda state: (),
        },
    ),
    "full-storage-strands-files": Revert(
        Rule.COPIES,
        transfers.train_with_full_storage_node,
        {"statemachine.artifacts.replication._choose_voter_for_stranded_file": lambda *_: []},
    ),
    "plan-ignores-free-space": Revert(
        Rule.COPIES,
        transfers.write_files_that_fit_only_one_storage_node,
        {"statemachine.artifacts.replication.compute_free_storage_bytes": lambda state, peer: 2**62},
    ),
    "outage-counts-as-consent": Revert(
        Rule.FILES,
        transfers.cut_off_rented_machine_with_last_copy,
        {"ringrift_cluster.extensions.autoscaler.instances._is_node_given_up_as_lost": _is_node_dead_or_removed},
    ),
    "job-completes-with-one-copy": Revert(
        Rule.RESULTS,
        copies.lose_trainer_after_its_result,
        {"statemachine.artifacts.result_copies.OUTPUT_UPLOADS": NEVER},
    ),
    "receiver-deletes-uploaded-model": Revert(
        Rule.RESULTS,
        copies.lose_trainer_after_its_result,
        {"tests.simulation.cluster.storage._find_outputs_sent_to": lambda peer, state: (set(), set())},
    ),
    "job-waits-for-full-disks": Revert(
        Rule.RESULTS,
        copies.train_while_other_disks_are_full,
        {"executors.agent.artifacts.output_uploads.PERMANENT_WAIT_S": float("inf")},
    ),
    "champion-has-no-copy": Revert(
        Rule.RESULTS,
        copies.roll_back_to_model_on_dead_node,
        {"statemachine.work.availability.REACHABLE_CHAMPIONS": NEVER},
    ),
    "follower-gets-no-second-copy": Revert(
        Rule.COPIES,
        copies.exceed_quota_of_follower_with_second_copy,
        {"statemachine.artifacts.second_copies.SECOND_COPIES_ON_FOLLOWERS": NEVER},
    ),
    "follower-evicts-second-copy": Revert(
        Rule.COPIES,
        copies.exceed_quota_of_follower_with_second_copy,
        {"statemachine.artifacts.registry.SecondCopies": _SecondCopiesWithoutProtection},
    ),
    "single-machine-raises-no-alert": Revert(
        Rule.COPIES,
        copies.fill_disk_of_only_follower,
        {"ringrift_cluster.monitoring.alerts.copies.find_files_on_one_machine": lambda *_: ()},
    ),
    "games-get-no-spare-copy": Revert(
        Rule.COPIES,
        copies.fill_storage_nodes_with_spare_games,
        {"statemachine.artifacts.spare_games.SPARE_GAMES": NEVER},
    ),
    "finished-items-have-no-limit": Revert(
        Rule.LEFTOVERS, files.limit_finished_items, {"statemachine.work.retention.get_pipeline_item_limit": lambda _: 0}
    ),
    "limit-deletes-training-items": Revert(
        Rule.FILES, files.limit_finished_items, {"statemachine.indexes.work.ROUTINE_PURPOSES": frozenset(Purpose)}
    ),
    "deleted-jobs-leave-the-bill": Revert(
        Rule.FILES, files.limit_finished_items, {"statemachine.work.retention.JOB_TIME_SUMS": NEVER}
    ),
    "matches-never-expire": Revert(
        Rule.LEFTOVERS, files.expire_details, {"statemachine.machine.EXPIRING_DETAILS": NEVER}
    ),
    "matches-expire-early": Revert(
        Rule.FILES, files.expire_details, {"statemachine.work.retention.get_match_lifetime_ms": lambda _: 600_000}
    ),
    "drained-voter-fails-jobs": Revert(
        Rule.RESULTS,
        copies.play_on_pod_while_voter_is_drained,
        {"statemachine.artifacts.last_copies.Durability": _DurabilityWithoutDrainedNodes},
    ),
    "drained-voter-strands-files": Revert(
        Rule.COPIES,
        copies.scale_down_while_permanent_nodes_are_drained,
        {"statemachine.artifacts.replication.Durability": _DurabilityWithoutDrainedNodes},
    ),
}
