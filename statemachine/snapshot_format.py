"""The snapshot file format: a header, the rows of each table, and a checksum.

    magic "RRSNAP1\\n"
    frame*      4-byte big-endian length, then msgpack
        1st     SnapshotHeader
        then    ["table", [row, ...]]   up to FRAME_ROWS rows per frame, starting with the table `cluster`
        then    ["secrets", [row, ...]] only in the files of voters and in backups
        last    ["end", number of rows]
    SHA-256 digest of all preceding bytes (32 bytes)

A reader verifies the checksum of the whole file first.

In a backup that release 0.8.0 wrote for an earlier command line, a section can be wrapped in a carrier, which is
followed by a stand-in that a reader skips. That is format version 4, which only the carriers state.
"""

from __future__ import annotations

import gc
import hashlib
from collections.abc import Collection, Iterable, Iterator
from itertools import chain, islice
from operator import itemgetter
from typing import Any, BinaryIO

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from statemachine.artifacts.backups import BackupSelection, select_backup_artifacts
from statemachine.errors import UNDECODABLE
from statemachine.machine import StateMachine
from statemachine.schema.tables import TABLES, Row
from statemachine.secret_values import Secret, SecretStore
from statemachine.shared_values import SharedValues
from statemachine.state import State
from statemachine.table_copies import SnapshotTableCopies

MAGIC = b"RRSNAP1\n"
FORMAT = 1
#: Rows per frame. It is small enough that a writer thread releases the GIL frequently.
FRAME_ROWS = 256
#: Sanity limit, far above the size of any frame that the writer produces.
MAX_FRAME_BYTES = 64 * 1024 * 1024

CHECKSUM_BYTES = 32
_CHUNK_BYTES = 1 << 20
#: The name of the last section, which differs from every table name.
END = "end"
#: The name of the sections with the secret values.
SECRETS = "secrets"
#: A carrier is a section of this table whose only row has this additional field, with an encoded section.
CARRIER_TABLE, CARRIER_FIELD = "cluster", "format_4_section"

#: The name of a table and its encoded rows, or END and the encoded number of rows.
Section = tuple[str, msgspec.Raw]


_encoder = msgspec.msgpack.Encoder()


class SnapshotDamaged(Exception):  # noqa: N818 - names a state of the file
    """The snapshot file is corrupt. The message describes the defect."""


class SnapshotHeader(Struct, frozen=True):
    """The metadata of a snapshot. `chain` is the running digest at `index`."""

    format: int
    cluster_id: str
    index: int
    term: int
    voters: tuple[str, ...]
    feature_level: int
    chain: bytes
    #: The number of rows in each table, and of secrets.
    rows: dict[str, int] = {}
    #: The encoded `BackupSelection` of this state, which only a client decodes. Empty in snapshots of 0.7.0 or earlier.
    backup_selection: bytes = b""


_head = msgspec.msgpack.Decoder(SnapshotHeader)
_section = msgspec.msgpack.Decoder(Section)
_plain_rows = msgspec.msgpack.Decoder(list[dict[str, Any]])
_backup_selection = msgspec.msgpack.Decoder(BackupSelection)
_secrets = msgspec.msgpack.Decoder(list[Secret])
_number = msgspec.msgpack.Decoder(int)


class FrozenState(Struct, frozen=True):
    """A consistent view of all tables, in schema order. Rows are immutable, so they are shared with the live state."""

    index: int
    term: int
    chain: bytes
    feature_level: int
    tables: dict[str, Collection[Row]]
    #: The table copies that stay frozen until `release`, or None if this view has its own lists of rows.
    copies: SnapshotTableCopies | None
    backup_selection: bytes

    def release(self) -> None:
        """Release the view after it has been written. Call this on the thread that applies entries."""
        if self.copies is not None:
            self.copies.release()


def freeze_state(machine: StateMachine) -> FrozenState:
    """Return a view of the current state. Call this on the thread that applies entries, and `release` it after writing.

    The first view is cheap because it uses the standing copies of large tables. A second concurrent view must list all
    rows.
    """
    state = machine.state
    frozen_copies = state.copies.freeze(state.tables)
    copied_tables = frozen_copies or {}
    tables: dict[str, Collection[Row]] = {
        name: copied_tables[name].values() if name in copied_tables else list(rows.values())
        for name, rows in state.tables.items()
    }
    if state.secrets:
        tables[SECRETS] = state.secrets.list_secrets()
    copies = state.copies if frozen_copies is not None else None
    level, selection = state.cluster.feature_level, _encode_backup_selection(state)
    return FrozenState(machine.index, machine.term, machine.chain, level, tables, copies, selection)


def _encode_backup_selection(state: State) -> bytes:
    try:
        return _encoder.encode(select_backup_artifacts(state))
    except Exception:  # noqa: BLE001 - a voter must still compact its log, and a backup does not depend on the selection
        return b""


def build_header(frozen: FrozenState, cluster_id: str, voters: tuple[str, ...]) -> SnapshotHeader:
    """Return the header for a frozen view."""
    return SnapshotHeader(
        format=FORMAT,
        cluster_id=cluster_id,
        index=frozen.index,
        term=frozen.term,
        voters=voters,
        feature_level=frozen.feature_level,
        chain=frozen.chain,
        rows={name: len(rows) for name, rows in frozen.tables.items()},
        backup_selection=frozen.backup_selection,
    )


def write(frozen: FrozenState, head: SnapshotHeader, out: BinaryIO) -> bytes:
    """Write the snapshot to a stream and return its SHA-256 digest. The caller must sync the file to disk."""
    for chunk in encode_file(head, _split_into_sections(frozen)):
        out.write(chunk)
    return chunk


def _split_into_sections(frozen: FrozenState) -> Iterator[object]:
    """Advance through all tables at the same relative pace.

    The rows about one model are then close to each other, which makes a compressed snapshot a third smaller.
    """
    remaining_rows = {name: iter(rows) for name, rows in frozen.tables.items()}
    positions = [
        ((start << 32) // len(rows), name)
        for name, rows in frozen.tables.items()
        for start in range(0, len(rows), FRAME_ROWS)
    ]
    for _, name in sorted(positions, key=itemgetter(0)):
        yield name, list(islice(remaining_rows[name], FRAME_ROWS))
    yield END, sum(map(len, frozen.tables.values()))


def encode_file(head: SnapshotHeader, sections: Iterable[object]) -> Iterator[bytes]:
    """Yield the bytes of a snapshot file. The last chunk is the checksum."""
    digest = hashlib.sha256(MAGIC)
    yield MAGIC
    for value in chain([head], sections):
        body = _encoder.encode(value)
        frame = len(body).to_bytes(4, "big") + body
        digest.update(frame)
        yield frame
    yield digest.digest()


def read_header(src: BinaryIO) -> SnapshotHeader:
    """Read only the header, without verifying the checksum, for listing snapshots and offering them to other nodes."""
    if src.read(len(MAGIC)) != MAGIC:
        raise SnapshotDamaged("the file does not start with the snapshot signature")
    size = int.from_bytes(src.read(4), "big")
    if size > MAX_FRAME_BYTES:
        raise SnapshotDamaged("the header frame exceeds the maximum frame size")
    return _decode_header(src.read(size))


def read_sections(src: BinaryIO) -> tuple[SnapshotHeader, Iterator[Section]]:
    """Verify a snapshot's checksum in constant memory. Return its header, and an iterator that reads its sections.

    No row is decoded, so the snapshot can have any feature level. `src` must be seekable. Raises SnapshotDamaged.
    """
    end = _verify_checksum(src)
    src.seek(len(MAGIC))
    frames = _read_frames(src, end)
    return _decode_header(next(frames, b"")), _decode_sections(frames)


def iter_table_rows[T](src: BinaryIO, table: str, row_type: type[T]) -> Iterator[T]:
    """Yield one table's rows as `row_type`, which may omit fields. `src` must be seekable. Raises SnapshotDamaged."""
    decoder = msgspec.msgpack.Decoder(list[row_type])  # type: ignore[valid-type]
    _, sections = read_sections(src)
    for name, raw in sections:
        if name == table:
            yield from _decode_or_raise_damaged(decoder, raw, f"a row of table {name}")


def copy_without_secrets(src: BinaryIO) -> Iterator[bytes]:
    """Yield the bytes of a snapshot for a follower. `src` must be seekable. Raises SnapshotDamaged."""
    head, sections = read_sections(src)
    row_counts = {name: count for name, count in head.rows.items() if name != SECRETS}
    public_sections = (section for section in sections if section[0] not in (SECRETS, END))
    return encode_file(replace(head, rows=row_counts), chain(public_sections, [(END, sum(row_counts.values()))]))


def decode_backup_selection(head: SnapshotHeader) -> BackupSelection | None:
    """Return the artifacts that the node has selected for a backup of a snapshot, if any. Raises SnapshotDamaged."""
    if not head.backup_selection:
        return None
    return _decode_or_raise_damaged(_backup_selection, head.backup_selection, "the list of files")


def read_snapshot_stream(src: BinaryIO, previous: State | None = None) -> tuple[SnapshotHeader, StateMachine]:
    """Verify a snapshot and load it into a new state machine. `src` must be seekable, because it is read twice.

    The new state shares its unchanged rows with `previous`.
    Raises SnapshotDamaged. The caller adds the file name to the message.
    """
    head, sections = read_sections(src)
    gc_was_enabled = gc.isenabled()
    # Loading creates no garbage, and repeated garbage collections would take longer than the loading itself.
    gc.disable()
    try:
        return head, _load_state_machine(head, sections, previous)
    finally:
        if gc_was_enabled:
            gc.enable()


def _verify_checksum(src: BinaryIO) -> int:
    """Verify the file's checksum and return the offset at which the checksum starts."""
    if src.read(len(MAGIC)) != MAGIC:
        raise SnapshotDamaged("the file does not start with the snapshot signature")
    digest = hashlib.sha256(MAGIC)
    end, tail = len(MAGIC), b""
    while chunk := src.read(_CHUNK_BYTES):
        body = tail + chunk
        tail = body[-CHECKSUM_BYTES:]
        digest.update(body[:-CHECKSUM_BYTES])
        end += max(len(body) - CHECKSUM_BYTES, 0)
    if digest.digest() != tail:
        raise SnapshotDamaged("checksum mismatch: the file is truncated or corrupt")
    return end


def _read_frames(src: BinaryIO, end: int) -> Iterator[bytes]:
    offset = len(MAGIC)
    while offset < end:
        size = int.from_bytes(src.read(4), "big")
        offset += 4 + size
        if offset > end:
            raise SnapshotDamaged("the file ends in the middle of a frame")
        yield src.read(size)


def _decode_sections(frames: Iterator[bytes]) -> Iterator[Section]:
    """Yield each section, or the original section of a carrier."""
    for frame in frames:
        name, raw = _decode_or_raise_damaged(_section, frame, "a section")
        rows = _decode_or_raise_damaged(_plain_rows, raw, f"a row of table {name}") if name == CARRIER_TABLE else []
        if rows and isinstance(original := rows[0].get(CARRIER_FIELD), bytes):
            next(frames, None)  # Skips the stand-in.
            name, raw = _decode_or_raise_damaged(_section, original, "a section")
        yield name, raw


def _load_state_machine(head: SnapshotHeader, sections: Iterator[Section], previous: State | None) -> StateMachine:
    tables: dict[str, list[Row]] = {name: [] for name in TABLES}
    decoders: dict[str, msgspec.msgpack.Decoder[Any]] = {
        name: msgspec.msgpack.Decoder(list[kind])  # type: ignore[valid-type]
        for name, kind in TABLES.items()
    }
    pool = SharedValues()
    secrets: list[Secret] = []
    count = 0
    for name, raw in sections:
        if name == END:
            if (
                _decode_or_raise_damaged(_number, raw, "the end-of-snapshot marker") != count + len(secrets)
                or next(sections, None) is not None
            ):
                raise SnapshotDamaged(f"the end-of-snapshot marker does not match the contents (rows read: {count})")
            break
        if name == SECRETS:
            secret_rows = _decode_or_raise_damaged(_secrets, raw, "a secret")
            secrets += secret_rows
            continue
        if name not in decoders:
            raise SnapshotDamaged(f"table {name!r} is unknown to this release; upgrade to a newer release")
        rows = _decode_or_raise_damaged(decoders[name], raw, f"a row of table {name}")
        count += len(rows)
        tables[name] += pool.share_loaded_rows(name, rows, previous.tables[name] if previous else {})
    else:
        raise SnapshotDamaged("the end-of-snapshot marker is missing")
    machine = StateMachine()
    machine.state.secrets = SecretStore(secrets)
    try:
        machine.state.load(tables)
    except ValueError as error:
        raise SnapshotDamaged(
            f"{error}; this release does not support the value, so upgrade to a newer release"
        ) from error
    machine.index, machine.term, machine.chain = head.index, head.term, head.chain
    return machine


def _decode_header(body: bytes) -> SnapshotHeader:
    head = _decode_or_raise_damaged(_head, body, "the header")
    if head.format != FORMAT:
        raise SnapshotDamaged(
            f"the snapshot has format {head.format}, but this release reads {FORMAT}; upgrade to a newer release"
        )
    return head


def _decode_or_raise_damaged[T](decoder: msgspec.msgpack.Decoder[T], data: bytes | msgspec.Raw, description: str) -> T:
    try:
        return decoder.decode(data)
    except UNDECODABLE as error:
        raise SnapshotDamaged(f"cannot decode {description}: {error}") from error
