"""The arguments and output of `fleet restore`, which rebuilds a cluster from a backup over SSH."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from click.exceptions import Exit

from ringrift_cluster.cli.commands.backup_input import VerifiedBackup
from ringrift_cluster.cli.commands.backup_output import report_files_to_come_from_elsewhere
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, exit_on_command_error
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client.defaults import SavedClusterDirectory, build_other_cluster_env_warning
from ringrift_cluster.extensions.ssh_fleet.install import InstallSpec
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.workflows.port_check import check_voter_ports
from ringrift_cluster.extensions.ssh_fleet.workflows.restore import RestoredClusterSummary, begin_restore
from ringrift_cluster.extensions.ssh_fleet.workflows.restore_plan import plan_restore
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.fleet.unfinished_creation import get_unfinished_marker_path
from ringrift_cluster.fleet.wheel import Wheel


def run_restore_command(
    runner: MachineRunner,
    backup: VerifiedBackup,
    hosts: Sequence[str],
    *,
    voter_addresses: str,
    replace_logs: bool,
    start_over: bool,
    ca_key: Path | None,
    spec: InstallSpec,
) -> None:
    """Restore a backup and reconnect the nodes. Exit with code 1 if the restore is refused or a node fails."""
    cluster_files = SavedClusterDirectory.for_current_user()
    if not spec.keeps_release:
        _require_support_for_backup(spec.wheel, backup)
    report_files_to_come_from_elsewhere(backup.contents.manifest)
    plan = plan_restore(
        runner,
        cluster_files,
        backup.contents.header,
        backup.contents.machine.state,
        hosts,
        voter_addresses,
        spec.settings,
        replace_logs=replace_logs,
        start_over=start_over,
    )
    if not plan.is_restored:
        check_voter_ports(runner, plan.voters, spec.settings, starts_with_first_voter=True)
    is_finished = False
    try:
        # An error is printed here, so that it precedes the advice.
        with exit_on_command_error():
            restore = begin_restore(
                runner, cluster_files, plan, spec, backup_path=backup.path, backup_name=backup.name, ca_key=ca_key
            )
            summary = restore.finish(CliContext(cluster_files.read_api_addresses(), token=restore.root_token))
        runner.reporter.report_result(summary, "\n".join(_format_restore_summary(summary)))
        is_finished = not summary.failed
    finally:
        if not is_finished and cluster_files.restore_progress_path.exists():
            repetition = "this command again without --start-over" if start_over else "the same command again"
            print_text(f"the restore is unfinished; to continue it, run {repetition}", err=True)
    if not is_finished:
        raise Exit(EXIT_REFUSED)
    get_unfinished_marker_path(cluster_files).unlink(missing_ok=True)


def _require_support_for_backup(wheel: Wheel, backup: VerifiedBackup) -> None:
    level, supported_level = backup.contents.header.feature_level, wheel.read_feature_levels()[-1]
    if level > supported_level:
        raise InvalidFleetInputError(
            f"the backup {backup.name} has feature level {level}, but {wheel.version} supports levels up to "
            f"{supported_level}; choose a backup from before the upgrade, or a newer release."
        )


def _format_restore_summary(summary: RestoredClusterSummary) -> Iterator[str]:
    yield f"cluster {summary.cluster_id} is running; voters: {', '.join(summary.voters)}"
    if summary.failed:
        yield f"! not ready: {', '.join(summary.failed)}; see the errors above"
    if summary.absent:
        yield (
            f"not reconnected: {', '.join(summary.absent)}; run `ringrift-node fleet install NAME` for a machine that "
            "returns, and `ringrift-node nodes retire NAME` for one that is lost"
        )
    if summary.unchecked:
        yield (
            f"! the old voters {', '.join(summary.unchecked)} may still have their Raft logs, and a majority of "
            "the old voters would form the old cluster again; if one returns, run `ringrift-node fleet add-voter NAME` "
            "or `ringrift-node fleet uninstall NAME` at once"
        )
    if warning := build_other_cluster_env_warning():
        yield f"! {warning}"
    yield "run `ringrift-node artifacts orphans` to find models and games that are newer than the backup"
