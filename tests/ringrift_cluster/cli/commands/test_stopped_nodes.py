"""Tests of commands that work on the files of stopped nodes: backups, state dumps and recovery."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from ringrift_cluster.raft.log_store import HighWaterMark, encode_high_water_mark, read_high_water_mark
from statemachine.snapshot_format import build_header, freeze_state, write
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions


def test_a_dump_is_the_same_from_a_node_and_from_a_followers_file(cli: Any, voter: FakeVoter, tmp_path: Path) -> None:
    cli("work", "add", "x", "--id", "w1")
    live = json.loads(cli("state", "dump", "--json"))
    file = tmp_path / "f" / "feed" / "follower.snap"
    file.parent.mkdir(parents=True)
    frozen = freeze_state(voter.machine)
    with file.open("wb") as out:
        write(frozen, build_header(frozen, "memory", ("a",)), out)
    stored = json.loads(cli("state", "dump", "--json", "--data-dir", str(tmp_path / "f")))
    assert (stored["index"], stored["digest"], stored["tables"]) == (live["index"], live["digest"], live["tables"])
    lines = cli("state", "dump", "--table", "work", "--data-dir", str(tmp_path / "f")).splitlines()
    assert mentions(lines[0], live["index"], live["digest"])
    assert lines[2].startswith("w1")
    assert mentions(cli("state", "dump", "--data-dir", str(tmp_path / "f"), "--index", "1", code=5), live["index"])
    assert str(tmp_path / "empty") in cli("state", "dump", "--data-dir", str(tmp_path / "empty"), code=2)


def test_a_backup_is_verified_and_becomes_a_new_cluster(cli: Any, tmp_path: Path) -> None:
    cli("work", "add", "x", "--id", "w1")
    file = tmp_path / "state.backup"
    taken = json.loads(cli("cluster", "backup", str(file), "--json"))
    assert taken["size_bytes"] == file.stat().st_size
    assert not list(file.parent.glob("*.part"))
    assert file.stat().st_mode & 0o777 == 0o600
    data = str(tmp_path / "new")
    where = ("--data-dir", data, "--cluster", "n=127.0.0.1:9000/9001")
    said = cli("cluster", "restore", str(file), *where)
    assert mentions(said, taken["index"])
    assert "ringrift-node serve --node-id n" in said
    assert Path(data).stat().st_mode & 0o777 == 0o700
    assert data in cli("cluster", "restore", str(file), *where, code=2)
    assert json.loads(cli("cluster", "raft", "verify", "--data-dir", data, "--json"))["damages"] == []
    stored = json.loads(cli("state", "dump", "--data-dir", data, "--json"))
    assert "w1" in stored["tables"]["work"]


def test_a_backup_that_was_cut_short_leaves_the_earlier_one(cli: Any, tmp_path: Path, voter: FakeVoter) -> None:
    file = tmp_path / "state.backup"
    file.write_bytes(b"earlier")
    whole = voter.snapshot_file

    async def cut(max_behind: int = 0) -> Any:
        made = await whole()
        made.path.write_bytes(made.path.read_bytes()[:-5])
        return made

    voter.snapshot_file = cut  # type: ignore[method-assign]
    cli("cluster", "backup", str(file), code=3)
    assert file.read_bytes() == b"earlier"
    assert [p.name for p in tmp_path.glob("state.backup*")] == ["state.backup"]


def test_invalid_backup_file_creates_no_cluster(cli: Any, tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_bytes(b"RRSNAP1\nx")
    where = ("--data-dir", str(tmp_path / "new"), "--cluster")
    assert str(file) in cli("cluster", "restore", str(file), *where, "n=127.0.0.1:9000", code=2)
    file = tmp_path / "sound"
    cli("cluster", "backup", str(file))
    for voters in ("127.0.0.1:9000", "a=h:1/2,b=h:3/4"):
        cli("cluster", "restore", str(file), *where, voters, code=2)
    assert not (tmp_path / "new").exists()
    cli("cluster", "restore", str(file), *where, "n=127.0.0.1:9000")


def test_recover_says_what_it_would_do_and_does_it_when_that_is_confirmed(cli: Any, tmp_path: Path) -> None:
    cli("work", "add", "x", "--id", "w1")
    file = tmp_path / "state.backup"
    cli("cluster", "backup", str(file))
    data = ("--data-dir", str(tmp_path / "n"))
    cli("cluster", "restore", str(file), *data, "--cluster", "n=127.0.0.1:9000", "--tls")
    stored = json.loads(cli("state", "dump", *data, "--json"))
    (first,) = stored["tables"]["voters"]["voters"]["voters"]
    assert (first["node"], first["raft"], first["url"]) == ("n", "127.0.0.1:9001", "https://127.0.0.1:9000")
    words = ("cluster", "raft", "recover", *data, "--keep", "n=127.0.0.1:9000")
    before = (tmp_path / "n" / "raft" / "journal.db").read_bytes()
    assert "--yes-i-have-lost-quorum" in cli(*words, code=2)
    assert mentions(cli("cluster", "raft", "recover", *data, "--keep", "m=127.0.0.1:9000", code=2), "n m")
    assert (tmp_path / "n" / "raft" / "journal.db").read_bytes() == before
    said = cli(*words, "--yes-i-have-lost-quorum")
    assert str(tmp_path / "n") in said
    assert json.loads(cli("cluster", "raft", "verify", *data, "--json"))["damages"] == []
    assert str(tmp_path / "nobody") in cli("cluster", "raft", "verify", "--data-dir", str(tmp_path / "nobody"), code=2)
    journal = tmp_path / "n" / "raft" / "journal.db"
    mark = read_high_water_mark(journal)
    assert mark is not None
    journal.with_suffix(".mark").write_bytes(encode_high_water_mark(HighWaterMark(mark.log_id, mark.batch + 7)))
    assert mentions(cli("cluster", "raft", "verify", *data, code=1), 7)
    assert "--accept-damage" in cli(*words, "--yes-i-have-lost-quorum", code=2)
    cli(*words, "--yes-i-have-lost-quorum", "--accept-damage")
    cli("cluster", "raft", "verify", *data)
