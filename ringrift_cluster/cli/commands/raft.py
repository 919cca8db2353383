"""Commands for the Raft files of a stopped node: verify them, and recover from a lost quorum."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.commands.backup import Tls, first_voter, next_steps, one_voter
from ringrift_cluster.cli.core.command import Group, Option
from ringrift_cluster.cli.core.context import (
    EXIT_REFUSED,
    EXIT_USAGE,
    Json,
    fail,
    why_unusable,
)
from ringrift_cluster.cli.render.output import emit, print_text
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.raft.errors import RaftError

if TYPE_CHECKING:
    from ringrift_cluster.raft.verify import VerifyReport

raft_app = Group(help="The files of a stopped node.")
DataDir = Annotated[Path, Option("--data-dir", help="The data directory of a stopped node.")]


@raft_app.command("verify")
def verify_files(data_dir: DataDir, as_json: Json = False) -> None:
    """Check the log and the snapshots of a stopped node. Nothing is written.

    Exit code 0: sound. 1: damaged, and each sentence says where. 2: it cannot be read, or the node runs.
    """
    from ringrift_cluster.raft.verify import verify

    try:
        report = verify(data_dir)
    except LookupError as error:
        raise fail(f"{error.args[0]}.", EXIT_USAGE) from error
    except (RaftError, OSError) as error:
        raise fail(f"{why_unusable(data_dir, error)}.", EXIT_USAGE) from error
    emit(report, as_json, report_lines)
    if report.damages:
        raise Exit(EXIT_REFUSED)


def report_lines(value: VerifyReport) -> Iterable[Printable]:
    if value.node_id or value.entries:
        yield f"voter {value.node_id or '?'} of cluster {value.cluster_id or '?'}, term {value.term}"
        yield (
            f"entries {value.first_index} to {value.last_index} ({value.entries}), the last of term {value.last_term}, "
            f"committed up to {value.commit}"
        )
        yield f"snapshots {' '.join(value.snapshots) or 'none'}"
    if value.follower_index:
        yield f"follower's snapshot at {value.follower_index}"
    for note in value.notes:
        yield f"- {note}"
    for damage in value.damages:
        yield f"! {damage}"
    yield "damaged" if value.damages else "sound"


@raft_app.command("recover")
def recover_quorum(
    data_dir: DataDir,
    keep: Annotated[
        str,
        Option("--keep", metavar="NODE=HOST:PORT[/RAFT]", help="The voter whose files these are, and its address."),
    ],
    confirmed: Annotated[
        bool,
        Option("--yes-i-have-lost-quorum", help="Confirm that more than half of the voters are lost for good."),
    ] = False,
    accept_damage: Annotated[
        bool, Option("--accept-damage", help="Go on with what can be read of damaged files.")
    ] = False,
    tls: Tls = False,
    as_json: Json = False,
) -> None:
    """Start a new cluster from one voter of a lost one.

    For the case that more than half of the voters are lost for good.

    Use the voter whose last entry has the highest term, and the highest number within it (`raft verify` says it).
    Everything in its log is kept. What only lost voters had acknowledged is gone. The old files stay beside the new
    ones. Without the confirmation it only says what it would do. Exit code 2: refused, nothing is changed.
    """
    from ringrift_cluster.raft.recovery import recover, survivor

    member = one_voter(keep, "--keep", tls=tls)
    try:
        found = survivor(data_dir, member.id)
        report = found.report
        if found.lost and not accept_damage:
            said = "; ".join(found.lost[:3])
            raise fail(
                f"these files are damaged ({said}); use another voter's, or give --accept-damage to begin with entry "
                f"{found.machine.index}, the last one that can be read.",
                EXIT_USAGE,
            )
        if not confirmed:
            raise fail(
                f"this would begin a new cluster from {member.id} at entry {found.machine.index} (it knows "
                f"{report.commit} to be committed); what only the lost voters have is gone then, and they must not be "
                "started on their old files again; if that is meant, add --yes-i-have-lost-quorum.",
                EXIT_USAGE,
            )
        begun = recover(data_dir, first_voter(member), found)
    except (RaftError, OSError) as error:
        raise fail(f"{why_unusable(data_dir, error)}.", EXIT_USAGE) from error
    for sentence in found.lost:
        print_text(f"ringrift-node: left out: {sentence}", err=True)
    emit(begun, as_json, lambda value: next_steps(value, member, data_dir))
