from __future__ import annotations

import re
import sqlite3
from pathlib import Path

import pytest

from executors.agent.state_db import StateDb, StateDbError
from executors.process.control import ProcessIdentity


def test_intent_and_handle_are_there_after_the_process_died(tmp_path: Path) -> None:
    state_db = StateDb(tmp_path / "l")
    state_db.record_job_before_start("a.1", 5, b"assignment", "/j/a", "boot", 12.5)
    state_db.record_job_before_start("b.1", 6, b"other", "/j/b", "boot", 13.5)
    state_db.record_shim_process("a.1", 5, ProcessIdentity("boot", 99, 1234))
    state_db.record_stop_cause("a.1", 5, "timeout")
    again = StateDb(tmp_path / "l")  # The first database is left open, as if its process had been killed.
    a, b = again.list_job_records()
    assert (a.job, a.fence, a.assignment, a.folder) == ("a.1", 5, b"assignment", "/j/a")
    assert (a.process, a.started_at_s, a.stop_cause, a.is_reported) == (
        ProcessIdentity("boot", 99, 1234),
        12.5,
        "timeout",
        False,
    )
    assert b.process == ProcessIdentity("boot", 0, 0)
    again.mark_job_reported("a.1", 5)
    again.delete_job_record("b.1", 6)
    assert [(e.job, e.is_reported) for e in again.list_job_records()] == [("a.1", True)]
    again.close()
    state_db.close()


def test_the_index_acted_on_never_goes_back(tmp_path: Path) -> None:
    state_db = StateDb(tmp_path / "l")
    assert state_db.last_acted_log_index == 0
    state_db.record_log_index(40)
    state_db.record_log_index(30)
    assert state_db.last_acted_log_index == 40
    state_db.close()


def test_index_is_reset_in_another_cluster(tmp_path: Path) -> None:
    state_db = StateDb(tmp_path / "l")
    state_db.set_cluster("one")
    state_db.record_log_index(40)
    state_db.set_cluster("one")
    assert state_db.last_acted_log_index == 40
    state_db.set_cluster("two")
    assert state_db.last_acted_log_index == 0
    state_db.close()


def test_an_incarnation_is_larger_than_the_last_one_also_when_the_clock_went_back(tmp_path: Path) -> None:
    state_db = StateDb(tmp_path / "l")
    assert state_db.next_incarnation(999) == 1000
    assert state_db.next_incarnation(10) == 1001
    state_db.close()


def test_database_with_another_schema_is_left_unchanged(tmp_path: Path) -> None:
    StateDb(tmp_path / "l").close()
    db = sqlite3.connect(tmp_path / "l")
    db.execute("update meta set value = 99 where name = 'schema'")
    db.commit()
    db.close()
    with pytest.raises(StateDbError, match=r"\b99\b"):
        StateDb(tmp_path / "l")


def test_file_that_is_not_a_state_db_is_reported(tmp_path: Path) -> None:
    (tmp_path / "l").write_bytes(b"this is no database, it is a text of some length" * 100)
    with pytest.raises(StateDbError, match=re.escape(str(tmp_path / "l"))):
        StateDb(tmp_path / "l")
