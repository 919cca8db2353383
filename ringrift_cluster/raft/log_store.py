"""A voter's Raft log on disk: SQLite in WAL mode, with one fsync per batch and checksums on all data.

Each entry's CRC covers its index, term and data and the previous entry's CRC, so it detects stale pages as well as
flipped bits. Every batch also writes a summary row with the first and last index of the log, the CRCs at both ends, and
a checksum of all metadata.

SQLite cannot detect that the end of its file has been lost. The one-line high-water mark file, `journal.mark`,
therefore records the last batch known to be on disk. The mark is updated after each durable batch but is never synced,
so it can lag behind the journal (by a few seconds after a power failure) but is never ahead. A journal that is behind
its mark has lost durable data: the file was truncated, its write-ahead log is missing, or an older copy was restored.
"""

from __future__ import annotations

import logging
import mmap
import os
import re
import sqlite3
import struct
import zlib
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

from executors.storage.disk_errors import diagnose_error, exists_or_raise, is_sqlite_corruption_error
from executors.storage.durable_files import sync_descriptor
from ringrift_cluster.raft.errors import REPAIR_INSTRUCTIONS, DiskFailed, JournalDamaged, JournalNeverWritten, RaftError
from ringrift_cluster.raft.log import SCHEMA, JournalWriteBatch, StoredLog
from ringrift_cluster.raft.messages import LogEntry

log = logging.getLogger(__name__)

_LINE = re.compile(rb"([0-9a-f]{1,32}|-) +(\d{20}) ([0-9a-f]{8})\n")


@dataclass(frozen=True, slots=True)
class HighWaterMark:
    """The high-water mark of a journal: its log ID (empty if not yet assigned) and the number of its last batch."""

    log_id: str
    batch: int


def high_water_mark_path(journal: Path) -> Path:
    return journal.with_suffix(".mark")


def encode_high_water_mark(mark: HighWaterMark) -> bytes:
    """Encode the mark as a 63-byte line, which fits in one disk sector."""
    body = f"{mark.log_id or '-':<32} {mark.batch:020d} ".encode("ascii")
    return body + f"{zlib.crc32(body):08x}\n".encode("ascii")


def read_high_water_mark(journal: Path) -> HighWaterMark | None:
    """Return the journal's high-water mark, or None if it has no mark file. Raises ValueError if it is corrupt."""
    try:
        data = high_water_mark_path(journal).read_bytes()
    except FileNotFoundError:
        return None
    match = _LINE.fullmatch(data)
    if match is None or zlib.crc32(data[: match.start(3)]) != int(match[3], 16):
        raise ValueError(f"the high-water mark file {high_water_mark_path(journal)} is corrupt")
    log_id = match[1].decode("ascii")
    return HighWaterMark("" if log_id == "-" else log_id, int(match[2]))


class HighWaterMarkFile:
    """The memory-mapped high-water mark file. An update is only a memory copy and survives if the process is killed."""

    def __init__(self, journal: Path, mark: HighWaterMark) -> None:
        """Open or create the mark file and write `mark` to it. Raises OSError."""
        line = encode_high_water_mark(mark)
        file = os.open(high_water_mark_path(journal), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.ftruncate(file, len(line))
            os.pwrite(file, line, 0)
            self._map = mmap.mmap(file, len(line))
        finally:
            os.close(file)

    def write(self, mark: HighWaterMark) -> None:
        self._map[:] = encode_high_water_mark(mark)

    def close(self) -> None:
        self._map.close()


_TABLES = """
BEGIN;
CREATE TABLE entries (idx INTEGER PRIMARY KEY, term INTEGER NOT NULL, crc INTEGER NOT NULL, data BLOB NOT NULL);
CREATE TABLE facts (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;
"""
#: Number of pages after which the write-ahead log is checkpointed and restarted.
WAL_CHECKPOINT_PAGES = 1000
#: Size that the write-ahead log reaches before a checkpoint.
WAL_BYTES = 32 + (WAL_CHECKPOINT_PAGES + 64) * (24 + 4096)
#: Name of the summary row in the `facts` table.
_SUMMARY = "seal"


def compute_chained_entry_crc(entry: LogEntry, previous_crc: int) -> int:
    """Return the CRC32 of an entry's index, term and data, chained to the previous entry's CRC."""
    return zlib.crc32(entry[0], zlib.crc32(struct.pack("<QQ", entry[1], entry[2]), previous_crc))


@dataclass(frozen=True, slots=True)
class LogSummary:
    """The state of the log after a batch: the batch number and the `first` and `last` index (both 0 if empty).

    `base` is the CRC that precedes the first entry, and `tail` is the CRC of the last entry.
    """

    batch: int = 0
    first: int = 0
    last: int = 0
    base: int = 0
    tail: int = 0

    def encode(self, metadata: Mapping[str, str]) -> str:
        body = f"{self.batch} {self.first} {self.last} {self.base:08x} {self.tail:08x}"
        return f"{body} {_compute_log_summary_checksum(body, metadata):08x}"

    @classmethod
    def decode(cls, text: str, metadata: Mapping[str, str]) -> LogSummary:
        """Parse a summary row. Raises ValueError if its checksum does not match the row and `metadata`."""
        body, _, check = text.rpartition(" ")
        batch, first, last, base, tail = body.split(" ")
        summary = cls(int(batch), int(first), int(last), int(base, 16), int(tail, 16))
        if summary.encode(metadata) != text:
            raise ValueError(f"checksum {check}")
        return summary


def _compute_log_summary_checksum(body: str, metadata: Mapping[str, str]) -> int:
    return zlib.crc32(repr((body, sorted(metadata.items()))).encode("utf-8", "surrogatepass"))


def _connect_read_only(path: Path) -> sqlite3.Connection:
    # `as_uri` escapes `#`, `?` and `%` in the path.
    uri = f"{path.absolute().as_uri()}?mode=ro"
    db = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)
    try:
        db.execute("SELECT 1 FROM sqlite_master")
    except sqlite3.Error as error:
        db.close()
        # SQLite creates auxiliary files even for a reader, which fails on a full or read-only disk. If the write-ahead
        # log is missing or empty, the main file contains all data and can be opened as immutable.
        wal_path = path.with_name(f"{path.name}-wal")
        if not isinstance(error, sqlite3.OperationalError) or (wal_path.exists() and wal_path.stat().st_size):
            raise
        db = sqlite3.connect(f"{uri}&immutable=1", uri=True, isolation_level=None, check_same_thread=False)
    return db


class SqliteJournalStore:
    """A journal store in the SQLite database at `path`.

    Raises DiskFailed if a disk operation fails, which includes every failed write, and JournalDamaged if the stored
    data is corrupt.

    `allow_lost_writes` allows opening a journal that is behind its high-water mark, to inspect the remaining data.
    """

    def __init__(self, path: Path, *, read_only: bool = False, allow_lost_writes: bool = False) -> None:
        self.path = path
        self._mark_file: HighWaterMarkFile | None = None
        #: The high-water mark, and an explanation if the mark file is corrupt.
        self.mark, self.mark_problem = self._load_high_water_mark()
        try:
            is_missing_or_empty = not exists_or_raise(path) or path.stat().st_size == 0
        except OSError as error:
            self._raise_storage_error("opened", error)
        if read_only and not path.exists():
            raise self._build_corruption_error("is missing")
        if is_missing_or_empty and self.mark is not None:
            raise self._build_corruption_error(
                f"is {'empty' if path.exists() else 'missing'}, but its high-water mark file shows that it was in use"
            )
        try:
            # The connection may be used by a thread other than the one that opened it, but never concurrently.
            if read_only:
                self._db = _connect_read_only(path)
            else:
                self._db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        except sqlite3.Error as error:
            self._raise_storage_error("opened", error)
        try:
            self._initialize_database(read_only=read_only)
            self._metadata, self.summary = self._read_metadata_and_summary()
            #: Describes how the journal disagrees with its high-water mark. Empty if it does not.
            self.lost_writes_problem = self._detect_lost_writes()
            if self.lost_writes_problem and not allow_lost_writes:
                raise JournalDamaged(f"{self.lost_writes_problem}; {REPAIR_INSTRUCTIONS}")
            if not read_only:
                self._preallocate_wal()
                self._mark_file = HighWaterMarkFile(
                    path, HighWaterMark(self._metadata.get("log_id", ""), self.summary.batch)
                )
        except (sqlite3.Error, OSError) as error:
            self._db.close()
            self._raise_storage_error("opened", error)
        except RaftError:
            self._db.close()
            raise

    def _preallocate_wal(self) -> None:
        """Preallocate the write-ahead log to the size that it reaches between two checkpoints.

        While the file grows, each sync waits for the file system to record the new length, and voters that share a disk
        block each other. SQLite never reads the padding after the last valid frame.
        """
        path = self.path.with_name(f"{self.path.name}-wal")
        with path.open("ab") as file:
            file.write(bytes(max(WAL_BYTES - file.tell(), 0)))
            file.flush()
            sync_descriptor(file.fileno())

    def _raise_storage_error(self, failed_action: str, error: sqlite3.Error | OSError) -> NoReturn:
        """Raise JournalDamaged if SQLite reported corruption, or DiskFailed for any other error."""
        if is_sqlite_corruption_error(error):
            raise self._build_corruption_error(f"cannot be {failed_action} ({error})") from error
        disk_error = diagnose_error(self.path, error)
        raise DiskFailed(f"the journal {self.path} cannot be {failed_action}: {disk_error}") from disk_error

    def _build_corruption_error(self, problem: str) -> JournalDamaged:
        return JournalDamaged(f"the journal {self.path} {problem}; {REPAIR_INSTRUCTIONS}")

    def _load_high_water_mark(self) -> tuple[HighWaterMark | None, str]:
        try:
            return read_high_water_mark(self.path), ""
        except OSError as error:
            self._raise_storage_error("opened", error)
        except ValueError as error:
            # The mark is never synced, so a power failure can corrupt it. The position that it recorded is then
            # unknown.
            log.warning("event=mark_unreadable reason=%s", error)
            return None, f"{error}; this does not affect the journal, and the voter rewrites the file when it starts"

    def _initialize_database(self, *, read_only: bool) -> None:
        execute = self._db.execute
        if not read_only:
            execute("PRAGMA synchronous=FULL")
            execute("PRAGMA fullfsync=ON")  # On macOS, also flush the drive's cache at commits and checkpoints.
            # Syncing a write-ahead log that is being overwritten is twice as fast as syncing one that is growing.
            execute(f"PRAGMA wal_autocheckpoint={WAL_CHECKPOINT_PAGES}")
            execute("PRAGMA cache_size=-8192")
            (mode,) = execute("PRAGMA journal_mode=WAL").fetchone()
            if mode != "wal":
                raise sqlite3.OperationalError(f"the SQLite journal mode is {mode}, expected wal")
        else:
            # Read in one transaction, so that the view is consistent even while a voter is writing.
            execute("BEGIN")
        # A corrupt free-page list would let a later write overwrite a page that is in use.
        (check_result,) = execute("PRAGMA quick_check(1)").fetchone()
        if check_result != "ok":
            raise self._build_corruption_error(
                f"failed SQLite's integrity check ({' '.join(str(check_result).split())})"
            )
        tables = {name for (name,) in execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
        if not tables and self.mark is None and not read_only:
            metadata = {"schema": str(SCHEMA)}
            self._db.executescript(_TABLES)
            self._db.executemany(
                "INSERT INTO facts VALUES (?, ?)", [*metadata.items(), (_SUMMARY, LogSummary().encode(metadata))]
            )
            execute("COMMIT")
        elif not tables and self.mark is None:
            raise JournalNeverWritten(f"the journal {self.path} has not been initialized; start its node again")
        elif not {"entries", "facts"} <= tables:
            raise self._build_corruption_error("is missing its tables")

    def _read_metadata_and_summary(self) -> tuple[dict[str, str], LogSummary]:
        try:
            rows = self._db.execute("SELECT name, value FROM facts").fetchall()
        except sqlite3.Error as error:
            self._raise_storage_error("read", error)
        metadata: dict[str, str] = dict(rows)
        text = metadata.pop(_SUMMARY, "")
        try:
            summary = LogSummary.decode(text, metadata)
        except (ValueError, TypeError) as error:
            if metadata.get("schema", str(SCHEMA)) == str(SCHEMA):
                raise self._build_corruption_error(
                    "has metadata (term, vote, commit index, IDs) that does not match its checksum"
                ) from error
            summary = LogSummary()
        if metadata.get("schema") != str(SCHEMA):
            raise JournalDamaged(
                f"the journal {self.path} has schema version {metadata.get('schema')}, but this release reads "
                f"version {SCHEMA}; use the release that wrote the journal"
            )
        return metadata, summary

    def _detect_lost_writes(self) -> str:
        mark = self.mark
        if mark is None:
            return ""
        log_id = self._metadata.get("log_id", "")
        if mark.log_id not in ("", log_id):
            return (
                f"the journal {self.path} and its high-water mark file have different log IDs: "
                "one of the files came from another data directory"
            )
        if self.summary.batch < mark.batch:
            return (
                f"the journal {self.path} is missing the last {mark.batch - self.summary.batch} of {mark.batch} "
                "batches written to disk: it was truncated, its -wal file was lost, or an older copy was restored"
            )
        return ""

    def load(self) -> StoredLog:
        return StoredLog(self.read_metadata(), list(self.read_entries()))

    def read_metadata(self) -> dict[str, str]:
        """Return the metadata after validating its schema version and checksum. Raises JournalDamaged."""
        return dict(self._read_metadata_and_summary()[0])

    def read_entries(self) -> Iterator[LogEntry]:
        """Yield every entry in order. Raises JournalDamaged at the first corrupt or missing entry."""
        for entry, problem in self.scan_entries_and_problems():
            if problem:
                raise JournalDamaged(f"{problem}; {REPAIR_INSTRUCTIONS}")
            if entry is not None:
                yield entry

    def scan_entries_and_problems(self) -> Iterator[tuple[LogEntry | None, str]]:
        """Yield (entry, problem) pairs. The problem is empty for a valid entry, and the entry is None if unreadable.

        Raises JournalDamaged if corruption prevents SQLite from reading further.
        """
        try:
            yield from self._decode_and_verify_entry_rows(
                self._db.execute("SELECT idx, term, crc, data FROM entries ORDER BY idx")
            )
        except sqlite3.Error as error:
            self._raise_storage_error("read", error)

    def _decode_and_verify_entry_rows(self, rows: Iterable[tuple[Any, ...]]) -> Iterator[tuple[LogEntry | None, str]]:
        summary = self.summary
        expected_index, previous_crc = summary.first, summary.base
        for row in rows:
            index, term, stored_crc, data = row
            has_valid_types = [type(value) for value in row] == [int, int, int, bytes]
            if not has_valid_types or index < 1 or term < 0:
                yield None, f"row {index!r} of the journal {self.path} is not a valid log entry"
                if isinstance(index, int):
                    expected_index = index + 1
                previous_crc = 0
                continue
            entry = (data, index, term)
            problem = ""
            if index > expected_index > 0:
                problem = f"the journal {self.path} is missing entries {expected_index} to {index - 1}"
            elif index != expected_index:
                problem = f"the journal {self.path} contains the unexpected entry {index}"
            elif compute_chained_entry_crc(entry, previous_crc) != stored_crc:
                problem = f"entry {index} in the journal {self.path} does not match its checksum"
            yield entry, problem
            expected_index, previous_crc = index + 1, stored_crc
        last = expected_index - 1 if summary.first else 0
        if summary.last > last:
            yield None, f"the journal {self.path} is missing its last entries, {last + 1} to {summary.last}"
        elif summary.last < last or previous_crc != summary.tail:
            yield None, f"the journal {self.path} does not end with the entry that was written last"

    def write(self, batch: JournalWriteBatch) -> None:
        execute = self._db.execute
        try:
            execute("BEGIN IMMEDIATE")
            summary = self._insert_entries(self._delete_entries_for_batch(batch), batch.entries)
            metadata = {**self._metadata, **batch.metadata}
            for row in (*batch.metadata.items(), (_SUMMARY, summary.encode(metadata))):
                execute("INSERT INTO facts VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET value = excluded.value", row)
            execute("COMMIT")
        except sqlite3.Error as error:
            disk_error = diagnose_error(self.path, error)
            raise DiskFailed(
                f"writing the journal {self.path} failed, and the voter must stop because the disk state is unknown: "
                f"{disk_error}"
            ) from disk_error
        self._metadata, self.summary = metadata, summary
        if self._mark_file is not None:
            self._mark_file.write(HighWaterMark(metadata.get("log_id", ""), summary.batch))

    def _delete_entries_for_batch(self, batch: JournalWriteBatch) -> LogSummary:
        """Apply the batch's deletions. Return the summary of the remaining log, with the new batch number."""
        execute = self._db.execute
        summary = self.summary
        batch_number = summary.batch + 1
        if not (batch.clear or batch.truncate_from is not None or batch.compact_before is not None):
            return LogSummary(batch_number, summary.first, summary.last, summary.base, summary.tail)
        first, last = summary.first, summary.last
        if batch.clear:
            execute("DELETE FROM entries")
            first = last = 0
        if batch.truncate_from is not None:
            execute("DELETE FROM entries WHERE idx >= ?", (batch.truncate_from,))
            last = min(last, batch.truncate_from - 1)
        base, tail = summary.base, summary.tail
        if batch.compact_before is not None:
            if first < batch.compact_before <= last:
                base = self._read_entry_crc(batch.compact_before - 1)
            execute("DELETE FROM entries WHERE idx < ?", (batch.compact_before,))
            first = max(first, batch.compact_before)
        if not 0 < first <= last:
            return LogSummary(batch_number)
        if last != summary.last:
            tail = self._read_entry_crc(last)
        return LogSummary(batch_number, first, last, base, tail)

    def _read_entry_crc(self, index: int) -> int:
        row = self._db.execute("SELECT crc FROM entries WHERE idx = ?", (index,)).fetchone()
        if row is None:
            raise sqlite3.DatabaseError(f"entry {index} is missing")
        return int(row[0])

    def _insert_entries(self, summary: LogSummary, entries: list[LogEntry]) -> LogSummary:
        if not entries:
            return summary
        tail = summary.tail
        rows = []
        for entry in entries:
            tail = compute_chained_entry_crc(entry, tail)
            rows.append((entry[1], entry[2], tail, entry[0]))
        self._db.executemany("INSERT INTO entries (idx, term, crc, data) VALUES (?, ?, ?, ?)", rows)
        return LogSummary(summary.batch, summary.first or entries[0][1], entries[-1][1], summary.base, tail)

    def close(self) -> None:
        self._db.close()
        if self._mark_file is not None:
            self._mark_file.close()
            self._mark_file = None
