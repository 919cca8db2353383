"""SQLite database of the jobs on this machine, from which a restarted node process resumes.

    attempt(job, fence)   one row per job, written before the start and updated with the shim's process afterwards;
                          while a restart is pending, it also holds the failure and the time of the restart
    meta(name)            schema version, cluster ID, highest log index acted on, and incarnation

The node process may be killed between any two statements. A power loss also kills all jobs, so writes may stay in the
page cache (synchronous=NORMAL keeps the file consistent) until `runner.reboots` syncs a result. The file must keep the
name `ledger.sqlite`, which earlier releases use.
"""

from __future__ import annotations

import logging
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NoReturn

from executors.process import control as process_control
from executors.process.control import ProcessIdentity
from executors.storage.disk_errors import diagnose_error, is_sqlite_corruption_error

log = logging.getLogger(__name__)

SCHEMA = 1

_TABLES = """
create table if not exists meta (name text primary key, value not null);
create table if not exists attempt (
    job text not null, fence integer not null,
    assignment blob not null,
    folder text not null,
    boot_id text not null, pid integer not null default 0, ticks integer not null default 0,
    started_at_s real not null default 0,
    stop_cause text not null default '',
    reported integer not null default 0,
    primary key (job, fence)
);
"""
#: Columns that are missing from the databases of earlier releases.
_ADDED_COLUMNS = {
    "restarts": "integer not null default 0",
    "due_s": "real not null default 0",
    "failure": "blob not null default x''",
}


class StateDbError(Exception):
    """The state database cannot be read or written. The message explains what to do."""


@contextmanager
def suppress_state_db_errors(job: str, fence: int) -> Iterator[None]:
    """Log a StateDbError instead of raising it. Use this for records that only save work after a restart."""
    try:
        yield
    except StateDbError as error:
        log.error("event=state_db_write_failed job=%s fence=%d error=%s", job, fence, error)


@dataclass(frozen=True, slots=True)
class JobRecord:
    """The stored record of a job. `assignment` is its encoded assignment. PID 0 means that the shim's process is
    unknown.
    """

    job: str
    fence: int
    assignment: bytes
    folder: str
    process: ProcessIdentity
    started_at_s: float
    stop_cause: str
    is_reported: bool
    #: Number of restarts of the job process, including a pending restart.
    restarts: int
    #: Time at which the pending restart is due, or 0 if no restart is pending.
    due_s: float
    #: The encoded failure that caused the last restart, or empty if there was no restart.
    failure: bytes


def _decode_job_row(row: tuple[Any, ...]) -> JobRecord:
    job, fence, assignment, folder, boot_id, pid, ticks, started_at_s, stop_cause, reported, *restart_columns = row
    process = ProcessIdentity(boot_id, pid, ticks)
    return JobRecord(
        job, fence, assignment, folder, process, started_at_s, stop_cause, bool(reported), *restart_columns
    )


class StateDb:
    """The agent's state database. Each method is one short, thread-safe transaction and can raise StateDbError."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()
        try:
            path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            # The database contains the environment variables of templates. SQLite gives its auxiliary files the same
            # mode.
            process_control.ensure_private_file(path)
            self._db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
        except (sqlite3.Error, OSError) as error:
            self._raise_database_error("opened", error)
        try:
            self._create_tables()
            self._check_and_record_schema()
        except StateDbError:
            self._db.close()
            raise

    def _create_tables(self) -> None:
        try:
            self._db.execute("pragma journal_mode=wal")
            self._db.execute("pragma synchronous=normal")
            self._db.execute("pragma fullfsync=on")  # On macOS, a power failure can otherwise corrupt the file.
            self._db.executescript(_TABLES)
            existing_columns = {row[1] for row in self._db.execute("pragma table_info(attempt)")}
            for name, definition in _ADDED_COLUMNS.items():
                if name not in existing_columns:
                    self._db.execute(f"alter table attempt add column {name} {definition}")
        except sqlite3.Error as error:
            self._raise_database_error("opened", error)

    def _check_and_record_schema(self) -> None:
        schema_version = self._read_meta_value("schema") or SCHEMA
        if schema_version != SCHEMA:
            raise StateDbError(
                f"the state database {self._path} has schema version {schema_version}, expected {SCHEMA}; "
                "run the release that wrote the file until its jobs have finished, or move the file away"
            )
        self._execute_write("insert or ignore into meta values ('schema', ?)", SCHEMA)

    def close(self) -> None:
        with self._lock:
            self._db.close()

    @property
    def last_acted_log_index(self) -> int:
        """The highest Raft log index that the agent has acted on."""
        return self._read_meta_value("index")

    def record_log_index(self, index: int) -> None:
        self._execute_write(
            "insert into meta values ('index', ?) on conflict (name) do update set value = max(value, excluded.value)",
            index,
        )

    @property
    def cluster_id(self) -> str:
        """The ID of the cluster in which the node last ran, or empty if it has never run in a cluster."""
        rows = self._query_rows("select value from meta where name = 'cluster'")
        return str(rows[0][0]) if rows else ""

    def set_cluster(self, cluster_id: str) -> None:
        """Record the node's cluster. If the cluster has changed, reset the cluster-specific log index."""
        if self.cluster_id != cluster_id:
            self._execute_write("insert or replace into meta values ('cluster', ?)", cluster_id)
            self._execute_write("delete from meta where name = ?", "index")

    def next_incarnation(self, known_incarnation: int) -> int:
        """Return an incarnation number above `known_incarnation` and above all earlier results."""
        incarnation = max(self._read_meta_value("incarnation"), known_incarnation) + 1
        self._execute_write("insert or replace into meta values ('incarnation', ?)", incarnation)
        return incarnation

    def record_job_before_start(
        self, job: str, fence: int, assignment: bytes, folder: str, boot_id: str, at_s: float
    ) -> None:
        """Record a job before it starts, so that the next node process can find its processes if this one dies.

        A restart preserves the time of the first start and the last failure.
        """
        self._execute_write(
            "insert into attempt (job, fence, assignment, folder, boot_id, started_at_s) values (?, ?, ?, ?, ?, ?) "
            "on conflict (job, fence) do update set assignment = excluded.assignment, folder = excluded.folder, "
            "boot_id = excluded.boot_id, pid = 0, ticks = 0, stop_cause = '', reported = 0, due_s = 0",
            job, fence, assignment, folder, boot_id, at_s,
        )  # fmt: skip

    def record_shim_process(self, job: str, fence: int, process: ProcessIdentity) -> None:
        """Record the shim's process after the job has started."""
        self._execute_write(
            "update attempt set pid = ?, ticks = ? where job = ? and fence = ?", process.pid, process.ticks, job, fence
        )

    def move_job_to_boot(self, job: str, fence: int, boot_id: str, started_at_s: float) -> None:
        """Record that an ended job has survived a reboot. `started_at_s` is on the clock of the new boot."""
        self._execute_write(
            "update attempt set boot_id = ?, pid = 0, ticks = 0, started_at_s = ? where job = ? and fence = ?",
            boot_id, started_at_s, job, fence,
        )  # fmt: skip

    def record_pending_restart(self, job: str, fence: int, restarts: int, due_s: float, failure: bytes) -> None:
        """Record that the job process failed and will restart at `due_s`."""
        self._execute_write(
            "update attempt set restarts = ?, due_s = ?, failure = ? where job = ? and fence = ?",
            restarts, due_s, failure, job, fence,
        )  # fmt: skip

    def record_stop_cause(self, job: str, fence: int, cause: str) -> None:
        """Record why a job is being stopped, so that a later node process reports the same reason."""
        self._execute_write("update attempt set stop_cause = ? where job = ? and fence = ?", cause, job, fence)

    def mark_job_reported(self, job: str, fence: int) -> None:
        self._execute_write("update attempt set reported = 1 where job = ? and fence = ?", job, fence)

    def delete_job_record(self, job: str, fence: int) -> None:
        self._execute_write("delete from attempt where job = ? and fence = ?", job, fence)

    def list_job_records(self) -> list[JobRecord]:
        rows = self._query_rows(
            "select job, fence, assignment, folder, boot_id, pid, ticks, started_at_s, stop_cause, reported, "
            "restarts, due_s, failure from attempt order by fence"
        )
        return [_decode_job_row(row) for row in rows]

    def _read_meta_value(self, name: str) -> int:
        rows = self._query_rows("select value from meta where name = ?", name)
        return int(rows[0][0]) if rows else 0

    def _query_rows(self, statement: str, *values: object) -> list[tuple[Any, ...]]:
        with self._lock:
            try:
                return self._db.execute(statement, values).fetchall()
            except sqlite3.Error as error:
                self._raise_database_error("read", error)

    def _execute_write(self, statement: str, *values: object) -> None:
        with self._lock:
            try:
                self._db.execute(statement, values)
            except sqlite3.Error as error:
                self._raise_database_error("written", error)

    def _raise_database_error(self, operation: str, error: sqlite3.Error | OSError) -> NoReturn:
        if is_sqlite_corruption_error(error):
            raise StateDbError(
                f"the state database {self._path} cannot be {operation}: {error}; "
                "move the file away and restart the node"
            ) from error
        cause = diagnose_error(self._path, error)
        raise StateDbError(f"the state database {self._path} cannot be {operation}: {cause}") from cause
