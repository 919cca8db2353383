"""The command that dumps the replicated state, from a running node or from a data directory."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Annotated, Any

import msgspec

from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.file_errors import report_data_dir_errors
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.render.output import emit, emit_json
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client.operations.cluster import Dump
from statemachine.machine import StateMachine
from statemachine.queries import dump_tables as rows_of
from statemachine.schema.tables import TABLES

state_app = Group(help="Inspect the replicated cluster state.")


@state_app.command("dump")
def dump_cluster_state(
    call: CliContext,
    name: Annotated[str, Option("--table", help=f"Print only this table, one row per line: {', '.join(TABLES)}.")] = "",
    data_dir: Annotated[
        Path | None,
        Option(help="Read a stopped node's files instead of querying a node.", excludes="--api --token-file"),
    ] = None,
    index: Annotated[
        int | None,
        Option(help="Print the state at this Raft log index. Requires --data-dir.", min=0, requires="--data-dir"),
    ] = None,
) -> None:
    """Print the replicated cluster state.

    The output includes the Raft log index, the term and the state digest. Nodes at the same index have the same digest.
    """
    if name and name not in TABLES:
        raise fail(f"unknown table {name!r}; expected one of {', '.join(TABLES)}.", EXIT_USAGE)
    state_dump = call.client.dump(name) if data_dir is None else read_state_from_disk(data_dir, index, name)
    if call.as_json or name:
        emit(state_dump, call.as_json, lambda value: _format_table_rows(value, name), wide=True)
    else:
        emit_json(state_dump, indent=2)


def read_state_from_disk(data_dir: Path, index: int | None, name: str) -> Dump:
    """Read the state from a voter's journal and snapshots, or from a follower's snapshot."""
    from ringrift_cluster.raft.recovery import read_metadata, read_state_offline
    from ringrift_cluster.raft.snapshot_store import load_snapshot
    from statemachine.snapshot_format import SnapshotDamaged

    snapshot = data_dir / "feed" / "follower.snap"
    try:
        with report_data_dir_errors(data_dir, SnapshotDamaged):
            if (data_dir / "raft" / "journal.db").exists() or not snapshot.exists():
                machine = read_state_offline(data_dir, index)
                metadata = read_metadata(data_dir)
                return _build_state_dump(machine, metadata.get("cluster_id", ""), metadata.get("node_id", ""), name)
            header, machine = load_snapshot(snapshot)
    except LookupError as error:
        raise fail(f"{error.args[0]}.", EXIT_NOT_FOUND) from error
    if index not in (None, header.index):
        raise fail(f"{snapshot} contains only the state at entry {header.index}.", EXIT_NOT_FOUND)
    return _build_state_dump(machine, header.cluster_id, "", name)


def _build_state_dump(machine: StateMachine, cluster_id: str, node_id: str, name: str) -> Dump:
    tables = rows_of(machine.state, name)
    return Dump(cluster_id, node_id, machine.index, machine.term, machine.chain.hex(), tables)


def _format_table_rows(value: Dump, name: str) -> Iterable[Printable]:
    yield f"index {value.index}  term {value.term}  digest {value.digest}"
    rows = value.tables.get(name, {})
    flat = [dict(_flatten_row_into_text_columns("", row)) for row in rows.values()]
    columns = list(dict.fromkeys(column for row in flat for column in row))
    yield Table(
        ["key", *columns], ([key, *(row.get(c, "") for c in columns)] for key, row in zip(rows, flat, strict=True))
    )
    yield f"{len(rows)} rows"


def _flatten_row_into_text_columns(prefix: str, row: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield a row's non-empty columns as text. The nested `spec` and `facts` objects get one column per field."""
    for name, value in row.items():
        if isinstance(value, dict) and prefix == "" and name in ("spec", "facts"):
            yield from _flatten_row_into_text_columns(f"{name}.", value)
        elif value not in ("", None, [], {}):
            yield prefix + name, value if isinstance(value, str) else msgspec.json.encode(value).decode()
