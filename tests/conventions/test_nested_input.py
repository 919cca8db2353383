"""Deeply nested or oversized input gets each parser's ordinary error, wherever a program or a user supplies it."""

from __future__ import annotations

import contextlib
import sqlite3
import sys
import zipfile
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest

from executors.agent.interactive import show
from executors.engines import positions
from executors.engines import protocol as engine_protocol
from executors.game_records import counting, duplicates
from executors.jobs import search_messages
from executors.results import result_format
from executors.text import files as text_files
from ringrift_cluster.extensions.autoscaler.provider import Provider, ProviderFailed
from ringrift_cluster.projects import manifest
from ringrift_cluster.protocol.decoding import drop_nulls_and_convert_whole_floats
from statemachine.errors import UNDECODABLE
from statemachine.settings.templates import Template

#: One depth that decoders accept but recursive Python code does not, and one that no parser accepts.
DEPTHS = (2_000, 1_000_000)
TOO_DEEP = '{"a":' * DEPTHS[1] + "1" + "}" * DEPTHS[1]


def nested(depth: int) -> str:
    return "[" * depth + "]" * depth


@pytest.mark.parametrize(
    ("parse", "error"),
    [
        (positions.parse_game_positions, positions.InvalidGameRecordError),
        (engine_protocol.parse_response, engine_protocol.EngineResponseError),
        (result_format.decode_result, UNDECODABLE),
        (
            lambda text: search_messages.decode_message_chunks(
                {"part-0": text.decode()}, search_messages.CandidatesResponse
            ),
            msgspec.DecodeError,
        ),
        (lambda text: text_files.parse_json(text.decode()), text_files.InvalidTextError),
        (lambda _: text_files.parse_toml(f"a = {nested(DEPTHS[1])}"), text_files.InvalidTextError),
    ],
)
def test_nested_text_is_refused(parse: Callable[[bytes], object], error: type[Exception]) -> None:
    with pytest.raises(error):
        parse(TOO_DEEP.encode())


def test_nested_output_files_cannot_be_counted(tmp_path: Path) -> None:
    file = tmp_path / "output"
    file.write_text(TOO_DEEP)
    with pytest.raises(counting.RecordCountError):
        counting.count_records(file, "json:games")
    for header in (b"-" * 20_000 + b"1", b"1+" * 20_000 + b"1", b"[1]", b"{[]: 1}"):
        with zipfile.ZipFile(file, "w") as archive:
            archive.writestr("x.npy", b"\x93NUMPY\x01\x00" + len(header).to_bytes(2, "little") + header)
        with pytest.raises(counting.RecordCountError):
            counting.count_records(file, "npz:x")


@pytest.mark.parametrize("depth", DEPTHS)
def test_nested_moves_are_refused_in_lines_and_compared_as_text_in_a_database(tmp_path: Path, depth: int) -> None:
    file = tmp_path / "games.jsonl"
    file.write_text(f'{{"moves": {nested(depth)}}}\n')
    with pytest.raises(ValueError):
        list(duplicates.hash_games_in_file(file, "moves"))
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        database.execute("CREATE TABLE moves (game, move)")
        database.executemany("INSERT INTO moves VALUES (?, ?)", enumerate(map(nested, (depth, depth, depth + 1))))
        first, same, other = duplicates.hash_games_in_database(database, "moves:game:move")
    assert first == same != other


@pytest.mark.parametrize("depth", DEPTHS)
def test_a_nested_file_of_work_items_is_refused(depth: int) -> None:
    with pytest.raises(ValueError, match="nested"):
        drop_nulls_and_convert_whole_floats(text_files.parse_json_lines(nested(depth)))


def test_a_nested_project_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / manifest.FILE).write_text(f"configs = {nested(DEPTHS[1])}")
    with pytest.raises(manifest.BadProject):
        manifest.load_project(tmp_path, "")


async def test_a_nested_response_of_a_provider_is_a_failure_of_that_provider() -> None:
    provider = Provider((sys.executable, "-c", "print('[' * 100_000)"))
    with pytest.raises(ProviderFailed):
        await provider.types()


def test_a_show_program_whose_log_was_truncated_is_reported_as_printing_too_much(tmp_path: Path) -> None:
    script = (
        "import os, time\n"
        "os.write(1, b'x' * (17 << 20))\n"
        "while os.fstat(1).st_size: time.sleep(0.01)"  # until the shim has truncated the log
    )
    (games := tmp_path / "games").touch()
    with pytest.raises(show.GameDisplayError, match=f"{positions.MAX_BYTES >> 20} MiB"):
        show.run_game_display_program(tmp_path / "place", Template(("{python}", "-c", script)), games, "hex8_2p", 1)
