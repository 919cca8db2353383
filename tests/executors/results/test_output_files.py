"""The order of output files, and the counting of their records."""

from __future__ import annotations

import sqlite3
import zipfile
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest

from executors.game_records import counting
from executors.game_records.counting import RecordCountError, count_records
from executors.results.output_files import match_files_to_output_rules
from statemachine.settings.templates import OutputRule


def test_outputs_are_ordered_by_name_with_numbers_compared_by_value(tmp_path: Path) -> None:
    names = ["Z.pt", "epoch_2.pt", "epoch_9.pt", "epoch_10.pt", "run9/a.pt", "run10/a.pt"]
    for name in names:
        (path := tmp_path / "out" / name).parent.mkdir(exist_ok=True)
        path.touch()
    ((_, files),) = match_files_to_output_rules(tmp_path, (OutputRule("**/*.pt", "model"),))
    assert files == [tmp_path / "out" / name for name in names]


@pytest.mark.parametrize("chunk_bytes", [1, 1024])
@pytest.mark.parametrize(
    "content",
    [b"1\n2\n", b"1\n2", b"1\r\n\r\n2\r\n \n", b"{}\n{}", b'{}\n{}\n{"a": {}', "1\r\n2\r\n".encode("utf-16")],
)
def test_each_record_counts_as_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, content: bytes, chunk_bytes: int
) -> None:
    monkeypatch.setattr(counting, "CHUNK_BYTES", chunk_bytes)
    (tmp_path / "games").write_bytes(content)
    assert count_records(tmp_path / "games", "lines") == 2


def test_a_torn_line_is_cut_off(tmp_path: Path) -> None:
    path = tmp_path / "g.jsonl"
    path.write_bytes(b"1\n2\n3")
    counting.truncate_partial_line(path)
    assert path.read_bytes() == b"1\n2\n"
    counting.truncate_partial_line(path)
    assert path.read_bytes() == b"1\n2\n"


@pytest.mark.parametrize("length", [0, 1, counting.CHUNK_BYTES - 1, counting.CHUNK_BYTES, 2 * counting.CHUNK_BYTES + 7])
def test_a_torn_line_is_found_however_long_it_is(tmp_path: Path, length: int) -> None:
    path = tmp_path / "g.jsonl"
    path.write_bytes(b"whole\n" + b"x" * length)
    counting.truncate_partial_line(path)
    assert path.read_bytes() == b"whole\n"
    path.write_bytes(b"x" * length)
    counting.truncate_partial_line(path)
    assert path.read_bytes() == b""


def test_rows_that_a_killed_writer_left_in_its_log_count_and_end_up_in_the_file(tmp_path: Path) -> None:
    live, path = tmp_path / "live.db", tmp_path / "g.db"
    writer = sqlite3.connect(live)
    writer.execute("PRAGMA journal_mode=WAL")
    writer.execute('CREATE TABLE "odd ""name" (a)')
    writer.executemany('INSERT INTO "odd ""name" VALUES (?)', [(n,) for n in range(5)])
    writer.commit()
    for suffix in ("", "-wal"):  # The files as a kill leaves them, without a WAL checkpoint or clean close.
        Path(f"{path}{suffix}").write_bytes(Path(f"{live}{suffix}").read_bytes())
    writer.close()
    assert count_records(path, 'rows:odd "name') == 5
    assert not Path(f"{path}-wal").exists()
    alone = tmp_path / "alone.db"
    alone.write_bytes(path.read_bytes())
    assert count_records(alone, 'rows:odd "name') == 5


def test_an_array_is_counted_along_its_first_axis(tmp_path: Path) -> None:
    path = tmp_path / "d.npz"
    np.savez_compressed(path, features=np.zeros((12, 3, 2)), value=np.zeros(12), scalar=np.float32(1))
    assert count_records(path, "npz:features") == count_records(path, "npz:value") == 12
    assert count_records(path, "npz:scalar") == 1
    with zipfile.ZipFile(path, "a") as archive:
        archive.writestr("no_extension", archive.read("value.npy"))
    assert count_records(path, "npz:no_extension") == 12


def test_a_number_is_read_from_json(tmp_path: Path) -> None:
    path = tmp_path / "s.json"
    path.write_text('{"total_games": 12, "float": 12.0, "loss": NaN, "draws": true, "rate": 0.5, "below": -1}')
    assert count_records(path, "json:total_games") == 12
    assert count_records(path, "json:float") == 12
    for key in ("loss", "draws", "rate", "below", "absent"):
        with pytest.raises(RecordCountError, match=repr(key)):
            count_records(path, f"json:{key}")


def test_a_number_is_found_at_any_depth_and_an_ambiguous_one_is_named(tmp_path: Path) -> None:
    path = tmp_path / "s.json"
    path.write_text('{"summary": {"games": 12, "a": {"wins": 3}}, "b": {"x": {"wins": 4}}, "c": {"x": {"wins": 0}}}')
    assert count_records(path, "json:games") == 12
    assert count_records(path, "json:a.wins") == 3
    assert count_records(path, "json:b.x.wins") == 4
    with pytest.raises(RecordCountError, match=r"summary\.a\.wins, b\.x\.wins"):
        count_records(path, "json:wins")


def test_rows_with_a_value_are_counted(tmp_path: Path) -> None:
    path = tmp_path / "m.db"
    with closing(sqlite3.connect(path)) as database, database:
        database.execute("CREATE TABLE matches (winner)")
        database.executemany("INSERT INTO matches VALUES (?)", [("a",), ("a",), (1,), (None,)])
    assert [count_records(path, f"rows:matches{which}") for which in ("", ":winner=a", ":winner=1")] == [4, 2, 1]


def _torn_zip(path: Path) -> None:
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("a.npy", b"x" * 1000)
    data = bytearray(path.read_bytes())
    data[200] ^= 0xFF
    path.write_bytes(bytes(data))


def test_truncated_or_wrong_format_file_is_reported(tmp_path: Path) -> None:
    path = tmp_path / "f"
    for content, how, value in (
        (b"no database", "rows:games", "not a database"),
        (b"", "rows:games", "no such table"),
        (b"no archive", "npz:a", "NPZ"),
        (b"[1", "json:k", "JSON"),
        (b"[1]", "json:k", "'k'"),
        (b" " * (counting.MAX_JSON_BYTES + 1), "json:k", str(counting.MAX_JSON_BYTES)),
        (b"", "words", "'words'"),
    ):
        path.write_bytes(content)
        with pytest.raises(RecordCountError, match=value):
            count_records(path, how)
    _torn_zip(path)
    with pytest.raises(RecordCountError, match=r"a\.npy"):
        count_records(path, "npz:a")
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("a.npy", b"\x93NUMPY\x01\x00\x02\x00{}")
        archive.writestr("b.npy", b"other")
    for array in ("a", "b"):
        with pytest.raises(RecordCountError, match="NPZ"):
            count_records(path, f"npz:{array}")
    with pytest.raises(RecordCountError, match="'c'"):
        count_records(path, "npz:c")
