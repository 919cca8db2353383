"""The arguments and output of `fleet update`, which deploys a release to nodes over SSH."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

import msgspec
from click.exceptions import Exit

from executors.text.plurals import format_count
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, exit_on_command_error, fail
from ringrift_cluster.client import ClientError, Unavailable, Unreachable
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.extensions.ssh_fleet.commands.node_options import read_setting_files
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.update import (
    SUCCESSFUL_OUTCOMES,
    MachineUpdateResult,
    UpdateOutcome,
    count_outcomes,
)
from ringrift_cluster.extensions.ssh_fleet.update_order import (
    RolloutOrder,
    find_unknown_machine_names,
    plan_rolling_update,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.install import get_wheel_or_raise
from ringrift_cluster.extensions.ssh_fleet.workflows.offline_upgrade import (
    OfflineUpgrader,
    finish_upgrade,
    plan_offline_upgrade,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.update import update_nodes
from ringrift_cluster.extensions.ssh_fleet.workflows.update_levels import (
    HOLD_SETTING,
    describe_next_raise,
    hold_level,
    needs_hold,
    require_support_for_level,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.upgrade_progress import UpgradeProgress, read_upgrade_progress
from ringrift_cluster.fleet.saved_inventory import OPTIONAL_RETRY_S, fetch_inventory
from ringrift_cluster.fleet.wheel import Wheel
from ringrift_cluster.protocol.base import View
from statemachine.replica import Consistency


class UpdateOutcomeCounts(msgspec.Struct, frozen=True):
    """The number of machines with each update outcome."""

    release: str
    counts: dict[str, int]


def run_update_command(
    call: CliContext,
    runner: MachineRunner,
    *,
    to: str,
    restart: bool,
    dry_run: bool,
    only: list[str],
    skip: list[str],
    files: list[str],
    ready_s: float,
) -> None:
    """Update nodes and print each result. Exit with code 1 if a machine that was not skipped lacks the release."""
    wheel, client = get_wheel_or_raise(to), call.client
    cluster, unfinished = _inspect_cluster(call)
    if unknown := find_unknown_machine_names(cluster.fleet, [*only, *skip]):
        raise fail(f"unknown machine {unknown[0]!r}; see `ringrift-node fleet list`.", EXIT_USAGE)
    require_support_for_level(wheel, cluster.level)
    is_offline = cluster.level not in wheel.read_feature_levels()
    if is_offline:
        _reject_options_of_rolling_update(cluster, wheel, has_only=bool(only), may_restart=restart or dry_run)
        _reject_other_unfinished_upgrade(cluster)
        order = plan_offline_upgrade(cluster, skip)
    elif cluster.has_stopped_jobs:
        raise fail(
            f"the upgrade of this cluster is unfinished, and {wheel.version} cannot finish it; run this command "
            "without --to, or go back with `ringrift-node fleet restore` and a backup.",
            EXIT_REFUSED,
        )
    else:
        order = plan_rolling_update(cluster.fleet, client.leader().leader_id, only, skip)
    runner.reject_unused_forget_host_key_options([*order.followers, *order.voters])
    is_downgrade = not is_offline and needs_hold(client, wheel, cluster.level)
    notes = [_describe_hold(cluster.level)] if is_downgrade else []
    if dry_run:
        if is_offline:
            lines = [*_format_offline_plan(cluster, order, wheel), *_describe_left_out_nodes(cluster, order, wheel)]
        else:
            lines = [*_format_rolling_plan(order, wheel), *notes, *describe_next_raise(client, wheel)]
        runner.reporter.report_result(order, "\n".join(lines))
        return
    try:
        contents = {name: read_setting_files(files, name) for name in (*order.followers, *order.voters)}
    except (ValueError, OSError) as error:
        raise fail(f"{error}.", EXIT_USAGE) from error

    if is_offline:
        results = _upgrade_offline(OfflineUpgrader(client, runner, cluster, order, wheel, contents, ready_s))
        notes += [_describe_way_back(cluster.level), *_describe_left_out_nodes(cluster, order, wheel)]
    else:
        if is_downgrade:
            hold_level(client, wheel)
        results = update_nodes(
            client,
            runner,
            cluster.fleet,
            order,
            wheel,
            level=cluster.level,
            files=contents,
            restart=restart,
            ready_s=ready_s,
        )
        if unfinished:
            finish_upgrade(client, cluster)
        with suppress(ClientError):  # The results matter more, above all if the update has cost the quorum.
            notes += describe_next_raise(client, wheel)
    counts = UpdateOutcomeCounts(wheel.release, count_outcomes(results))
    runner.reporter.report_result(counts, "\n".join([*_format_update_summary(results), *notes]))
    if not all(result.outcome in SUCCESSFUL_OUTCOMES for result in results):
        raise Exit(EXIT_REFUSED)


def _inspect_cluster(call: CliContext) -> tuple[UpgradeProgress, bool]:
    """Describe the cluster, and return whether its offline upgrade is unfinished."""
    record = read_upgrade_progress()
    if record and record.api == call.api and record.has_stopped_jobs and not _has_leader(call):
        return record, True
    fleet, status = fetch_inventory(call, call.client), call.client.status()
    unfinished = record if record and record.cluster_id == status.cluster_id else None
    was_paused = unfinished.was_paused if unfinished else status.paused
    cluster = UpgradeProgress(call.api, status.cluster_id, status.feature_level, fleet, status.voters, was_paused)
    return cluster, unfinished is not None


def _has_leader(call: CliContext) -> bool:
    with call.connect(retry_s=OPTIONAL_RETRY_S) as client:
        try:
            # A voter that has just lost its majority still serves its own copy of the state.
            client.status(View(consistency=Consistency.LINEARIZABLE))
        except Unreachable, Unavailable:
            return False
    return True


def _reject_options_of_rolling_update(
    cluster: UpgradeProgress, wheel: Wheel, *, has_only: bool, may_restart: bool
) -> None:
    if has_only or not may_restart:
        advice = "omit --only" if has_only else "preview the steps with --dry-run, and pass --restart to perform them"
        raise fail(f"{_explain_offline_upgrade(cluster, wheel)}; {advice}.", EXIT_USAGE)


def _reject_other_unfinished_upgrade(cluster: UpgradeProgress) -> None:
    """Keep the record of another cluster, which may be stopped."""
    if (record := read_upgrade_progress()) and record.cluster_id != cluster.cluster_id:
        path = SavedClusterDirectory.for_current_user().upgrade_progress_path
        raise fail(
            f"the upgrade of cluster {record.cluster_id} at {record.api} is unfinished; finish it first, or delete "
            f"{path} if that cluster no longer exists.",
            EXIT_REFUSED,
        )


def _upgrade_offline(upgrader: OfflineUpgrader) -> list[MachineUpdateResult]:
    try:
        # An error is printed here, so that it precedes the advice.
        with exit_on_command_error():
            results = upgrader.run()
        finish_upgrade(upgrader.client, upgrader.cluster)
    finally:
        if read_upgrade_progress():
            upgrader.runner.reporter.report_notice(
                "the upgrade is unfinished, and the cluster is paused or stopped; to continue, run this command again"
            )
    return results


def _explain_offline_upgrade(cluster: UpgradeProgress, wheel: Wheel) -> str:
    return (
        f"the cluster is at feature level {cluster.level}, and a rolling update to {wheel.version} needs level "
        f"{wheel.read_feature_levels()[0]}, so all jobs and nodes must stop together"
    )


def _describe_hold(level: int) -> str:
    return f"a downgrade holds the feature level at {level}, by disabling `{HOLD_SETTING}`"


def _describe_way_back(level: int) -> str:
    return f"the state from before the upgrade is in feature-level-{level}.backup, in each voter's data directory"


def _describe_left_out_nodes(cluster: UpgradeProgress, order: RolloutOrder, wheel: Wheel) -> Iterator[str]:
    nodes = [view.node_id for view in cluster.fleet.machines if view.node_id and view.name in order.skipped]
    if nodes := [*nodes, *cluster.fleet.unknown]:
        yield (
            f"! the upgraded cluster rejects these nodes until they run {wheel.version}: {', '.join(nodes)}; upgrade "
            "them by hand, or replace their containers or rented machines (an SSH host needs no upgrade)"
        )


def _format_update_summary(results: list[MachineUpdateResult]) -> Iterator[str]:
    """Count the machines by outcome, and give the reason for each machine that was not updated."""
    yield ""
    for outcome, count in count_outcomes(results).items():
        yield f"{outcome}: {count}"
        if outcome != UpdateOutcome.UPDATED:
            yield from (f"    {result.name}: {result.detail}" for result in results if result.outcome == outcome)
    yield format_count(len(results), "machine")


def _format_rolling_plan(order: RolloutOrder, wheel: Wheel) -> Iterator[str]:
    yield f"{wheel.release} would be deployed to"
    yield f"followers, in parallel: {', '.join(order.followers) or 'none'}"
    yield f"voters, one at a time: {', '.join(order.voters) or 'none'}"
    yield from (f"skipped {name}: {reason}" for name, reason in order.skipped.items())


def _format_offline_plan(cluster: UpgradeProgress, order: RolloutOrder, wheel: Wheel) -> Iterator[str]:
    yield f"{_explain_offline_upgrade(cluster, wheel)}; with --restart, this command would"
    yield f"1. install {wheel.release} on {', '.join((*order.voters, *order.followers))}"
    yield "2. pause the cluster, and stop its jobs and then its nodes"
    yield f"3. start the voters, which save and then upgrade the state, without a rollback: {', '.join(order.voters)}"
    yield f"4. start the followers: {', '.join(order.followers) or 'none'}"
    yield f"5. {'leave the cluster paused' if cluster.was_paused else 'resume the cluster'}"
    yield from (f"skipped {name}: {reason}" for name, reason in order.skipped.items())
