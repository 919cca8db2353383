"""The command `cluster restore`, which starts a new cluster from a backup."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from executors.text.plurals import format_count
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.file_errors import report_data_dir_errors
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.core.shared_options import BackupToRead, Json
from ringrift_cluster.cli.render.output import emit
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.config.members import LOOPBACK, Member, normalized_host, parse_member
from statemachine.types import VoterInfo

if TYPE_CHECKING:
    from ringrift_cluster.raft.recovery import RecoveredClusterInfo

Tls = Annotated[bool, Option("--tls", help="The voter serves HTTPS (it is started with --tls-cert).")]


def parse_initial_voter_address(text: str, option: str, *, tls: bool) -> Member:
    """Parse the first voter of a new cluster from `id=host:port[/raft-port]`."""
    if "," in text:
        raise fail(
            f"{option} accepts only one voter; add the other voters after the new cluster has started.", EXIT_USAGE
        )
    member = parse_member(text)
    if "=" not in text:
        raise fail(f"{option} must include the voter's node ID: {option} NODE={text}", EXIT_USAGE)
    return replace(member, scheme="https") if tls else member


def convert_member_to_voter_info(member: Member) -> VoterInfo:
    return VoterInfo(member.id, member.raft_address, member.url)


def restore_backup_to_data_dir(
    file: BackupToRead,
    data_dir: Annotated[
        Path | None, Option(help="The data directory of the new cluster's first voter. Default: that of `train`.")
    ] = None,
    cluster: Annotated[
        str | None,
        Option(
            "--cluster",
            metavar="NODE=HOST:PORT[/RAFT]",
            help="The first voter. Add more once it is running. Default: a local node, as `train` starts it.",
        ),
    ] = None,
    tls: Tls = False,
    as_json: Json = False,
) -> None:
    """Create a new cluster from a backup. The cluster gets a new ID, so nodes of the old cluster cannot join it by
    accident.

    The files in the backup are verified and stored in the data directory. For a cluster that was deployed over
    SSH, use `fleet restore` instead.

    Without --cluster, the backup becomes a local run that `train` continues. The old nodes are removed from it.

    Exit code 2 means that the file is corrupt or that the data directory already contains a voter. Nothing is changed
    in that case.
    """
    from ringrift_cluster.cli.commands import local_restore
    from ringrift_cluster.cli.commands.backup_input import read_backup_once, show_received_files
    from ringrift_cluster.cli.commands.backup_output import format_file_table, report_files_to_come_from_elsewhere
    from ringrift_cluster.cli.commands.restore_staging import stage_files
    from ringrift_cluster.raft.recovery import require_directory_without_voter, restore_from_backup

    if cluster is None:
        if tls:
            raise fail("a local run does not use TLS; name the voter with --cluster, or omit --tls.", EXIT_USAGE)
        member, data_dir = local_restore.choose_local_voter_and_directory(data_dir)
    elif data_dir is None:
        raise fail("--cluster needs the voter's data directory; add --data-dir.", EXIT_USAGE)
    else:
        member = parse_initial_voter_address(cluster, "--cluster", tls=tls)
    with report_data_dir_errors(data_dir):
        require_directory_without_voter(data_dir)
    with stage_files(data_dir) as staged_files:
        with show_received_files(f"restoring {file}", staged_files.receive_artifact) as receive_artifact:
            contents = read_backup_once(file, receive_artifact)
        staged_files.wait_for_syncs()
        files, missing = (contents.manifest.files, contents.manifest.missing) if contents.manifest else ((), ())
        voter = convert_member_to_voter_info(member)
        state = contents.machine.state
        digests = list(dict.fromkeys(entry.digest for entry in files))
        commands = local_restore.build_takeover_commands(state, voter, digests) if cluster is None else []
        absent_count, had_autoscaling = len(state.artifacts.keys() - digests), local_restore.uses_autoscaling(state)
        add_files = partial(staged_files.move_into_store, digests)
        with report_data_dir_errors(data_dir):
            new_cluster = restore_from_backup(data_dir, voter, contents.header, contents.machine, add_files, commands)

    def format_result(_: object) -> Iterable[Printable]:
        yield from format_file_table(files)
        if cluster is None:
            yield from local_restore.describe_local_run(state, data_dir, absent_count, had_autoscaling=had_autoscaling)
            return
        yield from describe_restored_cluster(new_cluster, member, data_dir)
        yield "then run `ringrift-node nodes retire NODE` for each lost node, so that no work waits for its files"

    report_files_to_come_from_elsewhere(contents.manifest)
    emit({**asdict(new_cluster), "files": files, "missing": missing}, as_json, format_result)


def describe_restored_cluster(new_cluster: RecoveredClusterInfo, member: Member, data_dir: Path) -> Iterable[Printable]:
    """Describe the new cluster and how to start its voter."""
    rows = format_count(new_cluster.rows, "row")
    yield f"cluster {new_cluster.cluster_id} starts at Raft log entry {new_cluster.index} with {rows}"
    yield f"its only voter is {new_cluster.node_id}"
    if new_cluster.kept:
        yield f"the old files are in {new_cluster.kept}"
    voter_spec = f"{member.id}={member.address}/{member.raft_port}"
    options = ["--node-id", member.id, "--cluster", voter_spec, "--data-dir", str(data_dir)]
    if normalized_host(member.host) != LOOPBACK:
        options += ["--bind", member.host]
    if member.scheme == "https":
        options += ["--tls-ca", "CA", "--tls-cert", "CERT", "--tls-key", "KEY", "--auth-token-file", "ROOT_TOKEN"]
    yield f"start the voter: `ringrift-node serve {shlex.join(options)}`"
    if member.scheme == "https":
        yield "replace CA, CERT, KEY and ROOT_TOKEN with the paths of its files, and add its other options"
        yield "if the cluster has a voter join value, pass `--join-file FILE` instead of these four options"
    else:
        yield "add the other options that it used before, such as its token and cluster secret"
