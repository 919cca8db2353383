"""Commands for artifacts (stored files) and their copies on the nodes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from executors.text.plurals import format_count
from ringrift_cluster.cli.commands import orphans
from ringrift_cluster.cli.commands.removals import remove_artifacts
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Limit
from ringrift_cluster.cli.core.unknown_names import warn_unknown_filter
from ringrift_cluster.cli.render.format import format_byte_size, shorten_digest
from ringrift_cluster.cli.render.styles import join_styled, style_state
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.protocol.artifacts import ArtifactView, NodeFiles, Sync, SyncStatus

app = Group(help="Manage stored files and their copies.")
app.command("remove")(remove_artifacts)

#: Cell formatters for the per-node summary of stored files.
MANIFEST_CELLS: Cells = {
    "quota": lambda row: format_byte_size(row.quota_bytes) if row.quota_bytes else "",
    "unverified": lambda row: row.doubted or "",
    "contents": lambda row: [f"{share.files} {share.kind} {share.config}".strip() for share in row.shares],
}

After = Annotated[str, Option(help="Pagination cursor printed with the previous page.")]


@app.command("list")
def list_artifacts(
    call: CliContext,
    kind: Annotated[str, Option(help="Only files of this kind (such as games or model).")] = "",
    config: Annotated[str, Option(help="Only files of this config.")] = "",
    node: Annotated[str, Option(help="Only files that this node holds.")] = "",
    limit: Limit = 100,
    after: After = "",
) -> None:
    """List files, newest first, and the nodes that store them."""
    page = call.client.artifacts(kind=kind, config=config, node_id=node, limit=limit, after=after)
    columns = "digest kind config size=size_bytes:bytes holders +unverified=doubted"
    note = f"{format_count(page.total, 'file')} in the whole cluster{_format_next_page_hint(page.next)}"
    call.emit_list(page, columns, note=note, config=config)
    if kind and not page.artifacts and not call.client.artifacts(kind=kind, limit=1).artifacts:
        warn_unknown_filter("kind", kind, (row.kind for row in call.client.artifacts(limit=1000).artifacts))


@app.command("show")
def show_artifact(
    call: CliContext,
    digest: Annotated[str, Argument(help="A digest from `artifacts list`, or its first 8 or more digits.")],
) -> None:
    """Show why a file is kept, and whether it has its copies."""
    call.emit(call.client.artifact(digest, needs=True), _format_artifact)


def _format_artifact(view: ArtifactView) -> Iterable[Printable]:
    row = view.artifact
    of_config = f" of {row.config}" if row.config else ""
    yield f"{row.digest}: {row.kind}{of_config}, {format_byte_size(row.size_bytes)}"
    holders = [f"{holder} (unverified)" if holder in row.doubted else holder for holder in row.holders]
    yield f"holders: {', '.join(holders) or 'none'}"
    if view.missing_copies:
        missing = format_count(view.missing_copies, "copy", "copies")
        yield f"not durable: {missing} missing; see `ringrift-node artifacts status`"
    elif view.missing_copies is not None:
        yield "durable: the file has its copies"
    yield from (f"needed as: {role}" for role in view.needed_as or ())
    if view.needed_as == ():
        yield "nothing needs the file, so retention decides how long it is kept"


def _format_next_page_hint(after: str | int) -> str:
    return f"; continue with --after {after}" if after else ""


@app.command("manifest")
def list_files_by_node(
    call: CliContext,
    node: Annotated[str, Argument(help="The node ID. Default: a summary of all nodes.")] = "",
    limit: Limit = 100,
    after: After = "",
) -> None:
    """List the files of one node, or a summary of all nodes."""
    if node:
        call.emit(call.client.node_files(node, limit=limit, after=after), _format_node_files)
    else:
        page = call.client.manifest(limit=limit, after=after)
        columns = "node=node_id status files size=size_bytes:bytes quota unverified +contents"
        note = f"{format_count(page.total_files, 'file')} in total{_format_next_page_hint(page.next)}"
        call.emit_list(page, columns, MANIFEST_CELLS, note=note)


def _format_node_files(value: NodeFiles) -> Iterable[Printable]:
    yield Table.from_objects(
        value.files,
        "digest=hash type board +players games size:bytes path note",
        {
            "players": lambda row: row.players or "",
            "games": lambda row: row.game_count or "",
            "path": lambda row: row.path if row.path != row.hash else "",
            "note": lambda row: "unverified" if row.doubted else "",
        },
    )
    summary = value.manifest
    yield (
        f"{summary.node_id} holds {format_count(summary.files, 'file')}, {format_byte_size(summary.size_bytes)}"
        + _format_next_page_hint(value.next)
    )


@app.command("status")
def show_replication_status(
    call: CliContext,
    after: Annotated[int, Option(help="Pagination cursor printed with the previous page.", min=0)] = 0,
) -> None:
    """Show missing copies and lost or corrupt files. Also shows the current transfers of the queried node."""
    call.emit(call.client.sync_status(after=after), _format_sync_status)


def _format_sync_status(value: SyncStatus) -> Iterable[Printable]:
    missing_copies = len(value.missing) if value.missing_copies is None else value.missing_copies
    lost_files = len(value.lost) if value.lost_files is None else value.lost_files
    missing = f"{format_count(missing_copies, 'copy', 'copies')} missing, {format_byte_size(value.missing_bytes)}"
    lost = f"{format_count(lost_files, 'file')} lost, " if lost_files else ""
    yield join_styled(style_state(value.state), f": {lost}{missing}{_format_next_page_hint(value.next)}")
    if value.obstacle:
        yield f"! storage nodes cannot accept copies: {value.obstacle}; restore those nodes, or add a storage node"
    for failure in value.failures:
        yield f"! {failure}"
    if value.missing:
        yield Table.from_objects(value.missing, "digest kind size=size_bytes:bytes to=target via from=sources")
    problems = [(digest, "lost: no available node has a copy") for digest in value.lost]
    problems += [(row.digest, f"unverified on {', '.join(row.holders)}") for row in value.doubted]
    if problems:
        yield Table(["digest", "state"], problems)
    storage_nodes = [
        f"{row.node_id} ({format_byte_size(row.held_bytes)}"
        + (f" of {format_byte_size(row.quota_bytes)})" if row.quota_bytes else ")")
        for row in value.storage_nodes
    ]
    yield f"storage: {', '.join([*storage_nodes, *value.stores]) or 'no node'}"
    local = value.node
    if local is not None:
        fetching = ", ".join(
            f"{shorten_digest(transfer.digest)} {format_byte_size(transfer.received_bytes)}"
            for transfer in local.fetching
        )
        yield (
            f"{value.node_id}: {format_count(local.files, 'file')}, {format_byte_size(local.used_bytes)}; "
            f"{format_count(local.waiting, 'copy', 'copies')} to make, fetching "
            f"{fetching or 'nothing'}, {local.copied} copied, {local.sent} sent, {local.evicted} evicted"
        )
        if local.last_error:
            yield f"last error on {value.node_id}: {local.last_error}"


@app.command("sync")
def trigger_artifact_sync(call: CliContext, request: Sync) -> None:
    """Check files on all nodes now and create missing copies."""
    call.send(request, "every node is checking its files")


app.command("orphans")(orphans.list_orphaned_files)
app.command("register")(orphans.register_orphaned_files)
app.command("purge")(orphans.purge_orphaned_files)
app.command("claim-bucket")(orphans.claim_bucket)
