"""A compressed output is counted by its content, and is never published cut off."""

from __future__ import annotations

import bz2
import gzip
import json
import lzma
import os
import random
import shutil
import sqlite3
import tracemalloc
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from executors.game_records.counting import RecordCountError, count_records
from executors.results.finished_jobs import determine_job_outcome
from executors.results.growing_files import GrowingLineCount
from executors.results.outcome import Failure, Success
from executors.storage import directory_archive
from executors.storage.compression import zstd
from statemachine.settings.templates import OutputRule, Template
from tests.executors.results.launched_jobs import store_ended_job
from tests.executors.results.outcomes import code, work

Compress = Callable[[bytes], bytes]
COMPRESSORS = {"gz": gzip.compress, "xz": partial(lzma.compress, preset=0), "bz2": bz2.compress, "zst": zstd.compress}
FORMATS = pytest.mark.parametrize("compress", COMPRESSORS.values(), ids=list(COMPRESSORS))
LINES = b"".join(b'{"moves": %d}\n' % number for number in range(100))
COUNTED = OutputRule("*", "games", "lines", "games", partial=True)
UNCOUNTED = OutputRule("*", "games", partial=True)


def finish_job(
    parent: Path, files: dict[str, bytes | Path], rule: OutputRule | None, cause: str = "exited"
) -> Success | Failure:
    """Return the outcome of a job with these files and links. Without a rule, result.json lists them."""
    folder = store_ended_job(parent, code(0, cause))
    folder.out.mkdir()
    for name, content in files.items():
        if isinstance(content, Path):
            (folder.out / name).symlink_to(content)
        else:
            (folder.out / name).write_bytes(content)
    if rule is None:
        result = {"outputs": [{"path": name, "kind": "games"} for name in files]}
        (folder.path / "result.json").write_text(json.dumps(result))
    return determine_job_outcome(folder, work(), Template(("p",), outputs=(rule,) if rule else ()), "", bytes)


@FORMATS
def test_every_method_counts_the_content_of_all_streams(tmp_path: Path, compress: Compress) -> None:
    (tmp_path / "lines").write_bytes(LINES)
    (tmp_path / "json").write_text('{"games": 100}')
    np.savez(tmp_path / "data.npz", games=np.zeros(100))
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE games (number)")
        database.executemany("INSERT INTO games VALUES (?)", [(1,)] * 100)
        (tmp_path / "rows").write_bytes(database.serialize())
    methods = {"lines": "lines", "json": "json:games", "data.npz": "npz:games", "rows": "rows:games"}
    for name, method in methods.items():
        path = tmp_path / name
        content = path.read_bytes()
        path.write_bytes(compress(content[:9]) + compress(content[9:]))
        assert count_records(path, method) == 100
        path.write_bytes(path.read_bytes()[:-1])
        with pytest.raises(RecordCountError):
            count_records(path, method)
    assert not list(tmp_path.glob(".decompressed-*"))


def test_duplicates_are_found_across_formats(tmp_path: Path) -> None:
    files = {f"games.{suffix}": compress(LINES) for suffix, compress in COMPRESSORS.items()}
    assert finish_job(tmp_path, files, OutputRule("*", "games", "lines", "games", distinct="moves")).counts == {
        "games": 100
    }


@pytest.mark.parametrize("suffix", COMPRESSORS)
@pytest.mark.parametrize("rule", [COUNTED, UNCOUNTED, None], ids=["counted", "uncounted", "result.json"])
def test_a_truncated_file_fails_the_job(tmp_path: Path, suffix: str, rule: OutputRule | None) -> None:
    name, content = f"games.{suffix}", COMPRESSORS[suffix](LINES)
    assert isinstance(finish_job(tmp_path, {name: content}, rule), Success)
    failure = finish_job(tmp_path, {name: content[:-3]}, rule)
    assert failure.error_class == "no_output"
    assert name in failure.error


@pytest.mark.parametrize("is_packed", [False, True], ids=["local", "SSH host"])
@pytest.mark.parametrize("rule", [OutputRule("net", "model", directory=True), None], ids=["rule", "result.json"])
@pytest.mark.parametrize(("name", "cut_bytes"), [("model.bin.gz", 0), ("model.bin.gz", 3), ("sub/weights.npz", 30)])
def test_the_files_in_a_directory_are_verified(
    tmp_path: Path, name: str, cut_bytes: int, rule: OutputRule | None, is_packed: bool
) -> None:
    folder = store_ended_job(tmp_path, code(0))
    directory = tmp_path / "net" if is_packed else folder.out / "net"
    (directory / "sub").mkdir(parents=True)
    (directory / "model.bin.gz").write_bytes(gzip.compress(LINES))
    np.savez(directory / "sub/weights.npz", weights=np.zeros(100))
    os.truncate(directory / name, (directory / name).stat().st_size - cut_bytes)
    if is_packed:
        folder.out.mkdir()
        with (folder.out / "net").open("wb") as file:
            directory_archive.pack(directory, file)
    if rule is None:
        (folder.path / "result.json").write_text(json.dumps({"outputs": [{"path": "net", "kind": "model"}]}))
    outcome = determine_job_outcome(folder, work(), Template(("p",), outputs=(rule,) if rule else ()), "", bytes)
    assert isinstance(outcome, Success) == (not cut_bytes)
    assert isinstance(outcome, Success) or f"net/{name}" in outcome.error


@pytest.mark.parametrize(("rule", "kept"), [(COUNTED, ["whole.gz"]), (UNCOUNTED, ["torn.gz", "whole.gz"])])
def test_a_stopped_job_keeps_its_complete_files(tmp_path: Path, rule: OutputRule, kept: list[str]) -> None:
    files = {
        "whole.gz": gzip.compress(LINES),
        "cut.gz": gzip.compress(LINES)[:-9],
        "torn.gz": gzip.compress(LINES[:-2]),
    }
    files["cut.npz"] = b"PK\x03\x04\n"
    assert [output.path for output in finish_job(tmp_path, files, rule, "stop").outputs] == kept


@pytest.mark.parametrize("files", [{"a.lz4": b"\x04\x22\x4d\x18\n"}, {"a.br": b"\n"}, {"a.bin": b"\x1f\x8b\n"}])
def test_an_unreadable_format_is_published_but_not_counted(tmp_path: Path, files: dict[str, bytes]) -> None:
    assert isinstance(finish_job(tmp_path, files, UNCOUNTED), Success)
    assert finish_job(tmp_path, files, COUNTED).error_class == "no_output"


def test_a_large_content_fills_neither_the_memory_nor_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "large.zst"
    path.write_bytes(zstd.compress(b"x" * (32 << 20) + b"\n"))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=2_468))
    tracemalloc.start()
    try:
        assert count_records(path, "lines") == 1
        assert GrowingLineCount(path).update_count(1 << 20) == 0
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()
    with pytest.raises(RecordCountError, match="1234"):
        count_records(path, "rows:games")


@FORMATS
def test_progress_follows_the_content_of_a_growing_file(tmp_path: Path, compress: Compress) -> None:
    text = random.Random(1).randbytes(40_000).hex("\n", 40).encode() + b"\n"
    content = compress(text) * 2
    path = tmp_path / "games"
    line_count = GrowingLineCount(path)
    counts = []
    for size in (0, 1, 7, *[500] * 20, len(content) // 2, len(content) - 20, len(content)):
        path.write_bytes(content[:size])
        counts.append(line_count.update_count(1 << 20))
    assert counts == sorted(counts)
    assert (counts[-3], counts[-1]) == (1_000, 2_000)


@pytest.mark.parametrize("rule", [OutputRule("last.ckpt", "model"), None])
@pytest.mark.parametrize("target", ["epoch-3.ckpt", "deleted.ckpt"])
def test_a_linked_output_is_named_with_its_target(tmp_path: Path, rule: OutputRule | None, target: str) -> None:
    failure = finish_job(tmp_path, {"epoch-3.ckpt": b"weights", "last.ckpt": Path(target)}, rule)
    assert "last.ckpt" in failure.error
    assert target in failure.error
