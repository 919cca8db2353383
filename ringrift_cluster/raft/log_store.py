"""A voter's log on disk: SQLite in WAL mode, one fsync a batch, everything under checksums.

Each entry's CRC covers its position, its bytes and the CRC before it, so an older version of a page shows as well as
a flipped bit. One row, the summary, is written with every batch: where the log begins and ends, the CRC there, and a
checksum over all facts.

SQLite cannot notice that the end of its file is gone. For that there is one line beside it, `journal.mark`: how far the
journal was known to be on disk. It is written after each durable batch and never synced itself, so it may lag behind
the journal (after a power cut by some seconds) and never runs ahead of it. A journal that is behind its mark has lost
what was on disk: its end was cut, its write-ahead log is gone, or an older copy was put back.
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

from executors.storage.disk_errors import is_damage, trouble_with
from executors.storage.durable_files import sync_descriptor
from ringrift_cluster.raft.errors import REPAIR, DiskFailed, JournalDamaged, JournalUnused, RaftError
from ringrift_cluster.raft.log import SCHEMA, Batch, StoredLog
from ringrift_cluster.raft.messages import LogEntry

log = logging.getLogger(__name__)

_LINE = re.compile(rb"([0-9a-f]{1,32}|-) +(\d{20}) ([0-9a-f]{8})\n")


@dataclass(frozen=True, slots=True)
class Mark:
    """The log's id (empty while it has none) and the number of its last batch."""

    log_id: str
    batch: int


def mark_path(journal: Path) -> Path:
    return journal.with_suffix(".mark")


def encode_mark(mark: Mark) -> bytes:
    """A line of 63 bytes, within one sector."""
    body = f"{mark.log_id or '-':<32} {mark.batch:020d} ".encode("ascii")
    return body + f"{zlib.crc32(body):08x}\n".encode("ascii")


def read_mark(journal: Path) -> Mark | None:
    """The mark of a journal; None when there is none. Raises ValueError for one that cannot be read."""
    try:
        data = mark_path(journal).read_bytes()
    except FileNotFoundError:
        return None
    found = _LINE.fullmatch(data)
    if found is None or zlib.crc32(data[: found.start(3)]) != int(found[3], 16):
        raise ValueError(f"the mark {mark_path(journal)} cannot be read")
    log_id = found[1].decode("ascii")
    return Mark("" if log_id == "-" else log_id, int(found[2]))


class MarkFile:
    """The file mapped into memory, so that a mark is a copy of some bytes and outlives a killed process."""

    def __init__(self, journal: Path, mark: Mark) -> None:
        """Raises OSError."""
        line = encode_mark(mark)
        file = os.open(mark_path(journal), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            os.ftruncate(file, len(line))
            os.pwrite(file, line, 0)
            self._map = mmap.mmap(file, len(line))
        finally:
            os.close(file)

    def write(self, mark: Mark) -> None:
        self._map[:] = encode_mark(mark)

    def close(self) -> None:
        self._map.close()


_TABLES = """
BEGIN;
CREATE TABLE entries (idx INTEGER PRIMARY KEY, term INTEGER NOT NULL, crc INTEGER NOT NULL, data BLOB NOT NULL);
CREATE TABLE facts (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;
"""
#: pages after which the write-ahead log is brought into the file and begun anew, and the bytes it has by then
LOG_PAGES = 1000
LOG_BYTES = 32 + (LOG_PAGES + 64) * (24 + 4096)
#: the name of its row
_SUMMARY = "seal"


def crc(entry: LogEntry, before: int) -> int:
    """CRC32 over the CRC of the entry before and an entry's position and bytes."""
    return zlib.crc32(entry[0], zlib.crc32(struct.pack("<QQ", entry[1], entry[2]), before))


@dataclass(frozen=True, slots=True)
class LogSummary:
    """What one batch left: its number, and the log from `first` to `last` (0, 0: empty).

    `base` is the CRC before the first entry, `tail` that of the last one.
    """

    batch: int = 0
    first: int = 0
    last: int = 0
    base: int = 0
    tail: int = 0

    def encode(self, facts: Mapping[str, str]) -> str:
        body = f"{self.batch} {self.first} {self.last} {self.base:08x} {self.tail:08x}"
        return f"{body} {_check(body, facts):08x}"

    @classmethod
    def decode(cls, text: str, facts: Mapping[str, str]) -> LogSummary:
        """Raises ValueError when its checksum is not that of these facts."""
        body, _, check = text.rpartition(" ")
        batch, first, last, base, tail = body.split(" ")
        summary = cls(int(batch), int(first), int(last), int(base, 16), int(tail, 16))
        if summary.encode(facts) != text:
            raise ValueError(f"checksum {check}")
        return summary


def _check(body: str, facts: Mapping[str, str]) -> int:
    return zlib.crc32(repr((body, sorted(facts.items()))).encode("utf-8", "surrogatepass"))


def _connect_to_read(path: Path) -> sqlite3.Connection:
    # The URI of a path has `#`, `?` and `%` escaped.
    uri = f"{path.absolute().as_uri()}?mode=ro"
    db = sqlite3.connect(uri, uri=True, isolation_level=None, check_same_thread=False)
    try:
        db.execute("SELECT 1 FROM sqlite_master")
    except sqlite3.OperationalError:
        # SQLite makes its other files even for a reader, which a full or read-only disk refuses. Without a write-ahead
        # log everything is in this one, and it can do without them.
        ahead = path.with_name(f"{path.name}-wal")
        if ahead.exists() and ahead.stat().st_size:
            db.close()
            raise
        db.close()
        db = sqlite3.connect(f"{uri}&immutable=1", uri=True, isolation_level=None, check_same_thread=False)
    return db


class SqliteStore:
    """The store at `path`.

    Raises DiskFailed for what the disk cannot do, such as any failed write, and JournalDamaged for what was read and
    cannot be trusted.

    `behind_is_fine` opens a journal that has lost its end, for those who look at what is left.
    """

    def __init__(self, path: Path, *, read_only: bool = False, behind_is_fine: bool = False) -> None:
        self.path = path
        self._mark_file: MarkFile | None = None
        #: the mark beside the file and, when there is a bad one, a sentence about it
        self.mark, self.mark_problem = self._look_at_mark()
        try:
            gone = not path.exists() or path.stat().st_size == 0
        except OSError as error:
            self._give_up("opened", error)
        if read_only and not path.exists():
            raise self._damaged("is missing")
        if gone and self.mark is not None:
            raise self._damaged(f"is {'empty' if path.exists() else 'missing'}, and its mark says that it was not")
        try:
            # The helper thread that waits for the disk is not the one that opens; they never overlap.
            if read_only:
                self._db = _connect_to_read(path)
            else:
                self._db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        except sqlite3.Error as error:
            self._give_up("opened", error)
        try:
            self._open(read_only=read_only)
            self._own_facts, self.summary = self._read_facts()
            #: how the journal is behind its mark, a sentence, or empty
            self.behind = self._lag()
            if self.behind and not behind_is_fine:
                raise JournalDamaged(f"{self.behind}; {REPAIR}")
            if not read_only:
                self._lengthen_log()
                self._mark_file = MarkFile(path, Mark(self._own_facts.get("log_id", ""), self.summary.batch))
        except (sqlite3.Error, OSError) as error:
            self._db.close()
            self._give_up("opened", error)
        except RaftError:
            self._db.close()
            raise

    def _lengthen_log(self) -> None:
        """Make the write-ahead log as long as it gets between two checkpoints before it is used.

        While it grows, each sync waits until the file system has recorded its new length, and voters on one
        disk wait for each other there. What lies behind the last frame is no frame and is never read.
        """
        path = self.path.with_name(f"{self.path.name}-wal")
        with path.open("ab") as file:
            file.write(bytes(max(LOG_BYTES - file.tell(), 0)))
            file.flush()
            sync_descriptor(file.fileno())

    def _give_up(self, undone: str, error: sqlite3.Error | OSError) -> NoReturn:
        """Raise JournalDamaged where SQLite has found the file wrong, else DiskFailed."""
        if is_damage(error):
            raise self._damaged(f"cannot be {undone} ({error})") from error
        trouble = trouble_with(self.path, error)
        raise DiskFailed(f"the journal {self.path} cannot be {undone}: {trouble}") from trouble

    def _damaged(self, what: str) -> JournalDamaged:
        return JournalDamaged(f"the journal {self.path} {what}; {REPAIR}")

    def _look_at_mark(self) -> tuple[Mark | None, str]:
        try:
            return read_mark(self.path), ""
        except OSError as error:
            self._give_up("opened", error)
        except ValueError as error:
            # A power cut may leave it so: it is never synced. What it would have shown stays unknown.
            log.warning("event=mark_unreadable reason=%s", error)
            return None, f"{error}; nothing else is wrong with it, and the voter writes it anew when it starts"

    def _open(self, *, read_only: bool) -> None:
        run = self._db.execute
        if not read_only:
            run("PRAGMA synchronous=FULL")
            run("PRAGMA fullfsync=ON")  # macOS: also flush the drive's cache, at commits and at checkpoints
            # A write-ahead log that is written over again is synced twice as fast as one that still grows.
            run(f"PRAGMA wal_autocheckpoint={LOG_PAGES}")
            run("PRAGMA cache_size=-8192")
            (mode,) = run("PRAGMA journal_mode=WAL").fetchone()
            if mode != "wal":
                raise sqlite3.OperationalError(f"its mode is {mode}")
        else:
            # One view for all that is read, also where a voter goes on writing.
            run("BEGIN")
        # A damaged list of free pages would let a later write go over a page in use.
        (found,) = run("PRAGMA quick_check(1)").fetchone()
        if found != "ok":
            raise self._damaged(f"is not sound ({' '.join(str(found).split())})")
        tables = {name for (name,) in run("SELECT name FROM sqlite_master WHERE type = 'table'")}
        if not tables and self.mark is None and not read_only:
            facts = {"schema": str(SCHEMA)}
            self._db.executescript(_TABLES)
            self._db.executemany(
                "INSERT INTO facts VALUES (?, ?)", [*facts.items(), (_SUMMARY, LogSummary().encode(facts))]
            )
            run("COMMIT")
        elif not tables and self.mark is None:
            raise JournalUnused(f"nothing was written to the journal {self.path} yet; start its node again")
        elif not {"entries", "facts"} <= tables:
            raise self._damaged("lacks its tables")

    def _read_facts(self) -> tuple[dict[str, str], LogSummary]:
        try:
            rows = self._db.execute("SELECT name, value FROM facts").fetchall()
        except sqlite3.Error as error:
            self._give_up("read", error)
        facts: dict[str, str] = dict(rows)
        text = facts.pop(_SUMMARY, "")
        try:
            summary = LogSummary.decode(text, facts)
        except (ValueError, TypeError) as error:
            if facts.get("schema", str(SCHEMA)) == str(SCHEMA):
                raise self._damaged(
                    "has facts (term, vote, commit index, ids) that do not match their checksum"
                ) from error
            summary = LogSummary()
        if facts.get("schema") != str(SCHEMA):
            raise JournalDamaged(
                f"the journal {self.path} has schema {facts.get('schema')}, this release reads {SCHEMA}; "
                "start the release that wrote it"
            )
        return facts, summary

    def _lag(self) -> str:
        mark = self.mark
        if mark is None:
            return ""
        log_id = self._own_facts.get("log_id", "")
        if mark.log_id not in ("", log_id):
            return f"the journal {self.path} is of another log than the mark beside it: one of them came from elsewhere"
        if self.summary.batch < mark.batch:
            return (
                f"the journal {self.path} lacks the last {mark.batch - self.summary.batch} of {mark.batch} batches "
                "that were on disk: its end or its -wal file is lost, or an older copy was put back"
            )
        return ""

    def load(self) -> StoredLog:
        return StoredLog(self.facts(), list(self.entries()))

    def facts(self) -> dict[str, str]:
        """The facts, of a schema that this release reads, with a valid checksum. Raises JournalDamaged."""
        return dict(self._read_facts()[0])

    def entries(self) -> Iterator[LogEntry]:
        """Every entry in order. Raises JournalDamaged at the first bad one or gap, and for an end that is missing."""
        for entry, problem in self.walk():
            if problem:
                raise JournalDamaged(f"{problem}; {REPAIR}")
            if entry is not None:
                yield entry

    def walk(self) -> Iterator[tuple[LogEntry | None, str]]:
        """Every entry that can be read, with a sentence on what is wrong there, or none.

        Raises JournalDamaged when SQLite cannot go on.
        """
        try:
            yield from self._walk(self._db.execute("SELECT idx, term, crc, data FROM entries ORDER BY idx"))
        except sqlite3.Error as error:
            self._give_up("read", error)

    def _walk(self, rows: Iterable[tuple[Any, ...]]) -> Iterator[tuple[LogEntry | None, str]]:
        summary = self.summary
        expected, before = summary.first, summary.base
        for row in rows:
            index, term, stored_crc, data = row
            typed = [type(value) for value in row] == [int, int, int, bytes]
            if not typed or index < 1 or term < 0:
                yield None, f"a row of the journal {self.path} at {index!r} is no entry"
                expected, before = (index + 1, 0) if isinstance(index, int) else (expected, 0)
                continue
            entry = (data, index, term)
            problem = ""
            if index != expected:
                problem = (
                    f"the journal {self.path} lacks entries {expected} to {index - 1}"
                    if index > expected > 0
                    else f"the journal {self.path} holds entry {index}, which should not be there"
                )
            elif crc(entry, before) != stored_crc:
                problem = f"entry {index} in the journal {self.path} does not match its checksum"
            yield entry, problem
            expected, before = index + 1, stored_crc
        last = expected - 1 if summary.first else 0
        if summary.last > last:
            yield None, f"the journal {self.path} lacks its last entries, {last + 1} to {summary.last}"
        elif summary.last < last or before != summary.tail:
            yield None, f"the journal {self.path} does not end with the entry that was written last"

    def write(self, batch: Batch) -> None:
        run = self._db.execute
        try:
            run("BEGIN IMMEDIATE")
            summary = self._extended(self._shortened(batch), batch.entries)
            facts = {**self._own_facts, **batch.facts}
            for row in (*batch.facts.items(), (_SUMMARY, summary.encode(facts))):
                run("INSERT INTO facts VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET value = excluded.value", row)
            run("COMMIT")
        except sqlite3.Error as error:
            trouble = trouble_with(self.path, error)
            raise DiskFailed(
                f"writing the journal {self.path} failed, and the voter stops rather than guess what is on disk: "
                f"{trouble}"
            ) from trouble
        self._own_facts, self.summary = facts, summary
        if self._mark_file is not None:
            self._mark_file.write(Mark(facts.get("log_id", ""), summary.batch))

    def _shortened(self, batch: Batch) -> LogSummary:
        """Carry out the deletions; returns the summary of what stays, with the batch's number."""
        run = self._db.execute
        summary = self.summary
        number = summary.batch + 1
        if not (batch.clear or batch.truncate_from is not None or batch.drop_before is not None):
            return LogSummary(number, summary.first, summary.last, summary.base, summary.tail)
        first, last = summary.first, summary.last
        if batch.clear:
            run("DELETE FROM entries")
            first = last = 0
        if batch.truncate_from is not None:
            run("DELETE FROM entries WHERE idx >= ?", (batch.truncate_from,))
            last = min(last, batch.truncate_from - 1)
        base, tail = summary.base, summary.tail
        if batch.drop_before is not None:
            if first < batch.drop_before <= last:
                base = self._crc_at(batch.drop_before - 1)
            run("DELETE FROM entries WHERE idx < ?", (batch.drop_before,))
            first = max(first, batch.drop_before)
        if not 0 < first <= last:
            return LogSummary(number)
        if last != summary.last:
            tail = self._crc_at(last)
        return LogSummary(number, first, last, base, tail)

    def _crc_at(self, index: int) -> int:
        row = self._db.execute("SELECT crc FROM entries WHERE idx = ?", (index,)).fetchone()
        if row is None:
            raise sqlite3.DatabaseError(f"entry {index} is gone")
        return int(row[0])

    def _extended(self, summary: LogSummary, entries: list[LogEntry]) -> LogSummary:
        if not entries:
            return summary
        tail = summary.tail
        rows = []
        for entry in entries:
            tail = crc(entry, tail)
            rows.append((entry[1], entry[2], tail, entry[0]))
        self._db.executemany("INSERT INTO entries (idx, term, crc, data) VALUES (?, ?, ?, ?)", rows)
        return LogSummary(summary.batch, summary.first or entries[0][1], entries[-1][1], summary.base, tail)

    def close(self) -> None:
        self._db.close()
        if self._mark_file is not None:
            self._mark_file.close()
            self._mark_file = None
