"""Commands for the Raft files of a stopped node: verify them, and recover from a lost quorum."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.commands.restore import (
    Tls,
    convert_member_to_voter_info,
    describe_restored_cluster,
    parse_initial_voter_address,
)
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.file_errors import report_data_dir_errors
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.core.shared_options import Json
from ringrift_cluster.cli.render.output import emit, print_notice
from ringrift_cluster.cli.render.table import Printable

if TYPE_CHECKING:
    from ringrift_cluster.raft.verify import DataDirIntegrityReport

raft_app = Group(help="Verify and recover the Raft files of a stopped node.")
DataDir = Annotated[Path, Option("--data-dir", help="The data directory of a stopped node.")]


@raft_app.command("verify")
def verify_raft_log_and_snapshots(data_dir: DataDir, as_json: Json = False) -> None:
    """Verify the Raft log and snapshots of a stopped node.

    No files are changed.

    Exit codes: 0 if the files are intact; 1 if they are damaged (the output shows where); 2 if they cannot be read or
    the node is running.
    """
    from ringrift_cluster.raft.verify import verify_data_dir

    with report_data_dir_errors(data_dir, LookupError):
        report = verify_data_dir(data_dir)
    emit(report, as_json, format_integrity_report)
    if report.damages:
        raise Exit(EXIT_REFUSED)


def format_integrity_report(value: DataDirIntegrityReport) -> Iterable[Printable]:
    if value.node_id or value.entries:
        yield f"voter {value.node_id or '?'} of cluster {value.cluster_id or '?'}, term {value.term}"
        yield (
            f"entries {value.first_index} to {value.last_index} (total {value.entries}), last term {value.last_term}, "
            f"committed up to {value.commit}"
        )
        yield f"snapshots {' '.join(value.snapshots) or 'none'}"
    if value.follower_index:
        yield f"follower snapshot at index {value.follower_index}"
    for note in value.notes:
        yield f"- {note}"
    for damage in value.damages:
        yield f"! {damage}"
    yield "damaged" if value.damages else "intact"


@raft_app.command("recover")
def rebuild_cluster_from_surviving_voter(
    data_dir: DataDir,
    keep: Annotated[
        str,
        Option("--keep", metavar="NODE=HOST:PORT[/RAFT]", help="ID and address of the voter that owns --data-dir."),
    ],
    confirmed: Annotated[
        bool,
        Option("--yes-i-have-lost-quorum", help="Confirm that a majority of the voters is permanently lost."),
    ] = False,
    accept_damage: Annotated[
        bool, Option("--accept-damage", help="Recover from the readable part of damaged files.")
    ] = False,
    tls: Tls = False,
    as_json: Json = False,
) -> None:
    """Create a new cluster from one surviving voter.

    Use this command only if a majority of the voters is permanently lost.

    Choose the voter whose last log entry has the highest term and, within that term, the highest index
    (`cluster raft verify` shows both). All entries in that voter's log are kept. Entries that only the lost voters
    acknowledged are lost. The old files are kept next to the new ones.

    Without --yes-i-have-lost-quorum, the command only describes what it would do. Exit code 2 means that recovery was
    refused and nothing was changed.
    """
    from ringrift_cluster.raft.recovery import read_surviving_state, recover_cluster

    member = parse_initial_voter_address(keep, "--keep", tls=tls)
    with report_data_dir_errors(data_dir):
        surviving_voter = read_surviving_state(data_dir, member.id)
        report = surviving_voter.report
        if surviving_voter.lost and not accept_damage:
            damage_summary = "; ".join(surviving_voter.lost[:3])
            raise fail(
                f"the Raft files are damaged ({damage_summary}). Use another voter's files, or pass --accept-damage "
                f"to recover up to entry {surviving_voter.machine.index}, the last readable entry.",
                EXIT_USAGE,
            )
        if not confirmed:
            raise fail(
                f"this would create a new cluster from {member.id} at entry {surviving_voter.machine.index} "
                f"(last known committed entry: {report.commit}). Entries that only the lost voters have would be "
                "lost, and those voters must never be restarted with their old files. "
                "To proceed, add --yes-i-have-lost-quorum.",
                EXIT_USAGE,
            )
        new_cluster = recover_cluster(data_dir, convert_member_to_voter_info(member), surviving_voter)
    for damage in surviving_voter.lost:
        print_notice(f"not recovered: {damage}")
    emit(new_cluster, as_json, lambda value: describe_restored_cluster(value, member, data_dir))
