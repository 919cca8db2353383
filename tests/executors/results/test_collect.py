"""Counting records in output files, and progress and results of programs that do not use the workload contract."""

from __future__ import annotations

import json
import sqlite3
import zipfile
from pathlib import Path

import numpy as np
import pytest
import regex

from executors.game_records import counting
from executors.game_records.counting import RecordCountError, count_records
from executors.jobs import output_patterns
from executors.jobs.job_dir import JobDir
from executors.process.shim_client import ExitRecord
from executors.results.collect import collect_result
from executors.results.output_files import match_files_to_output_rules
from executors.results.progress import WINDOW_BYTES, ProgressReader
from executors.types import Progress
from statemachine.commands.jobs import StopJob
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import OutputRule, Template
from tests.executors.agents import build_python_template, run_agent_node
from tests.support.waiting import wait_until_async


def test_outputs_are_ordered_by_name_with_numbers_compared_by_value(tmp_path: Path) -> None:
    names = ["Z.pt", "epoch_2.pt", "epoch_9.pt", "epoch_10.pt", "run9/a.pt", "run10/a.pt"]
    for name in names:
        (path := tmp_path / "out" / name).parent.mkdir(exist_ok=True)
        path.touch()
    ((_, files),) = match_files_to_output_rules(tmp_path, (OutputRule("**/*.pt", "model"),))
    assert files == [tmp_path / "out" / name for name in names]


def test_only_complete_lines_count_and_a_torn_one_is_cut_off(tmp_path: Path) -> None:
    path = tmp_path / "g.jsonl"
    path.write_bytes(b"1\n2\n3")
    assert count_records(path, "lines") == 2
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
    with sqlite3.connect(path) as database:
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


SAYS = Template(argv=("p",), progress=r"Epoch (?P<epochs>\d+)/(?P<epochs_total>\d+)(?: with (?P<games>[\d,]+) games)?")
MAKES = Template(argv=("p",), outputs=(OutputRule("*.jsonl", "games", "lines", "games"),))


def folder(where: Path) -> Path:
    (where / "out").mkdir(parents=True)
    return where


def test_newest_matching_line_gives_the_totals(tmp_path: Path) -> None:
    printed, log = ProgressReader(folder(tmp_path), SAYS), tmp_path / "stdout.log"
    assert printed.poll() is None
    log.write_text("hello\nEpoch 1/20\nEpoch 2/20 with 1,200 games\nnoise\nEpoch 3/2")
    assert printed.poll() == Progress({"epochs": 2, "games": 1200}, {"epochs": 20})
    assert printed.poll() is None
    with log.open("a") as file:
        file.write("0\nchatter\n")
    assert printed.poll() == Progress({"epochs": 3, "games": 1200}, {"epochs": 20})


def test_both_streams_are_read_and_a_flood_is_skipped(tmp_path: Path) -> None:
    printed = ProgressReader(folder(tmp_path), SAYS)
    (tmp_path / "stderr.log").write_text("x" * 50 + "\n" + "y\n" * WINDOW_BYTES + "Epoch 4/9\n")
    assert printed.poll() == Progress({"epochs": 4}, {"epochs": 9})


def test_a_log_that_was_halved_is_read_from_its_beginning(tmp_path: Path) -> None:
    printed, log = ProgressReader(folder(tmp_path), SAYS), tmp_path / "stdout.log"
    log.write_text("Epoch 1/20\n" + "noise\n" * 100)
    assert printed.poll() is not None
    log.write_text("Epoch 2/20\n")
    assert printed.poll() == Progress({"epochs": 2}, {"epochs": 20})


def test_lines_of_the_files_it_makes_are_counted_as_they_come(tmp_path: Path) -> None:
    printed = ProgressReader(folder(tmp_path), MAKES)
    assert printed.poll() is None
    (tmp_path / "out/a.jsonl").write_text("1\n2\n3")
    (tmp_path / "out/b.jsonl").write_text("1\n")
    assert printed.poll() == Progress({"games": 3}, {})
    with (tmp_path / "out/a.jsonl").open("a") as file:
        file.write("\n4\n")
    assert printed.poll() == Progress({"games": 5}, {})
    (tmp_path / "out/a.jsonl").write_text("")
    assert printed.poll() == Progress({"games": 1}, {})


def test_a_template_without_anything_to_read_is_left_alone(tmp_path: Path) -> None:
    assert ProgressReader.create_for_template(tmp_path, None) is None
    assert ProgressReader.create_for_template(tmp_path, Template(argv=("p",))) is None
    assert ProgressReader.create_for_template(tmp_path, SAYS)
    assert ProgressReader.create_for_template(tmp_path, MAKES)


def test_number_that_is_not_a_valid_count_is_ignored(tmp_path: Path) -> None:
    says = Template(argv=("p",), progress=r"at (?P<at>\d+): (?P<games>\d+) games")
    printed = ProgressReader(folder(tmp_path), says)
    (tmp_path / "stdout.log").write_text("at 1795735654254: 7 games\n")
    assert printed.poll() == Progress({"games": 7})
    (tmp_path / "stderr.log").write_text("at 99999999999999999999999999: 8 games\n")
    assert printed.poll() == Progress({"games": 8})


def test_a_line_in_a_file_that_two_rules_fit_is_counted_once(tmp_path: Path) -> None:
    both = (OutputRule("*.jsonl", "games", "lines", "games"), OutputRule("games_*.jsonl", "games", "lines", "games"))
    printed = ProgressReader(folder(tmp_path), Template(argv=("p",), outputs=both))
    (tmp_path / "out/games_1.jsonl").write_text("1\n2\n")
    assert printed.poll() == Progress({"games": 2})
    (tmp_path / "out/more.jsonl").write_text("1\n")
    assert printed.poll() == Progress({"games": 3})


def test_redrawn_progress_bar_is_read_before_its_line_ends(tmp_path: Path) -> None:
    printed, log = ProgressReader(folder(tmp_path), SAYS), tmp_path / "stderr.log"
    log.write_text("\rEpoch 1/20:  10%\rEpoch 2/20:  1")
    assert printed.poll() == Progress({"epochs": 1}, {"epochs": 20})
    with log.open("a") as file:
        file.write("5%\r")
    assert printed.poll() == Progress({"epochs": 2}, {"epochs": 20})


@pytest.mark.parametrize(
    ("output", "found"),
    [
        ("played \x1b[32m5\x1b[0m of \x1b[1m1,000\x1b[0m games\n", Progress({"games": 5}, {"games": 1000})),
        ("played 12.5k of 1.2M games\n", Progress({"games": 12_500}, {"games": 1_200_000})),
        (
            "played 0 of 9 games\x1b[2K\x1b[1Gplayed 1 of 9 games\x1b[2K\x1b[1Gplay",
            Progress({"games": 1}, {"games": 9}),
        ),
        ("played 12,5 of 100 games\n", Progress({}, {"games": 100})),
    ],
)
def test_progress_is_read_as_people_read_it(tmp_path: Path, output: str, found: Progress) -> None:
    says = Template(argv=("p",), progress=r"played (?P<games>\S+) of (?P<games_total>\S+) games")
    printed = ProgressReader(folder(tmp_path), says)
    (tmp_path / "stdout.log").write_text(output)
    assert printed.poll() == found
    assert bool(printed.parse_problem) == (not found.counts)


@pytest.mark.parametrize("figure", ["12,5", "50%", "50 %"])
def test_noninteger_progress_is_reported_and_plain_words_are_ignored(tmp_path: Path, figure: str) -> None:
    job = JobDir(tmp_path, "j", 1)
    folder(job.path)
    (job.path / "order.json").touch()
    says = Template(argv=("p",), progress=r"played (?P<games>.+) of (?P<games_total>\S+) games")
    printed = ProgressReader(job.path, says)
    (job.path / "stdout.log").write_text(f"played {figure} of 100 games\n")
    assert job.read_new_progress(printed) == Progress({}, {"games": 100})
    words = (job.path / "stderr.log").read_text()
    assert repr(figure) in words
    assert f"played {figure} of 100 games" in words
    assert output_patterns.split_output_lines(regex.compile(says.progress), words) == [""]


PLAYS = """
import os, time
path = f"out/games_{os.getpid()}.jsonl"
with open(path, "w") as file:
    os.chmod(path, 0o600)
    for number in range(GAMES):
        file.write("game\\n")
        file.flush()
        print(f"{number + 1} of GAMES games", flush=True)
        time.sleep(PACE)
"""
GAMES = OutputRule("games_*.jsonl", "games", "lines", "games", partial=True)
COUNTS = r"(?P<games>\d+) of (?P<games_total>\d+) games"


def plays(games: int, pace_s: float) -> str:
    return PLAYS.replace("GAMES", str(games)).replace("PACE", str(pace_s))


async def test_what_a_script_left_is_counted_stored_and_registered_with_its_result(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(build_python_template(plays(5, 0), outputs=(GAMES,)), work_type="selfplay")
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        assert one.cluster.work("w").counts == {"games": 5}
        (output,) = one.cluster.state.jobs[job.job].outputs
        assert output.kind == "games"
        assert one.cluster.state.artifacts[output.digest].holders == ("n1",)


async def test_games_that_a_program_only_prints_are_those_of_its_file(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        template = build_python_template(
            "open('out/a.bin', 'w').write('x'); print('played 740 games')",
            outputs=(OutputRule("*.bin", "games"),),
            summary="played (?P<games>[0-9]+) games",
        )
        job = one.assign_job(template, work_type="selfplay")
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        (output,) = one.cluster.state.jobs[job.job].outputs
        assert one.cluster.state.artifacts[output.digest].counts == {"games": 740}


async def test_script_progress_is_reported_and_a_stop_keeps_partial_results(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(
            build_python_template(plays(10_000, 0.01), outputs=(GAMES,), progress=COUNTS), work_type="selfplay"
        )
        await one.cluster.advance_until(lambda: one.cluster.state.jobs[job.job].counts.get("games", 0) > 0)
        # The first count can come from the output file, before the program has printed its total.
        await one.cluster.advance_until(lambda: one.cluster.state.jobs[job.job].total)
        assert one.cluster.state.jobs[job.job].total == {"games": 10_000}
        one.cluster.apply_commands(StopJob(job.job, job.fence, "the test has seen enough"))
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        work = one.cluster.work("w")
        assert 0 < work.counts["games"] < 10_000
        assert "the test has seen enough" in work.reason


async def test_a_script_that_made_nothing_fails_although_it_exits_with_0(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(
            build_python_template("print('500 games, all fine')", outputs=(GAMES,)), work_type="selfplay"
        )
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].error_class == "no_output")
        assert "games_*.jsonl" in one.cluster.state.jobs[job.job].error


async def test_an_adopted_script_goes_on_being_watched(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        gate = tmp_path / "gate"
        script = plays(60, 0) + f"        while number == 30 and not os.path.exists({str(gate)!r}): time.sleep(0.01)\n"
        job = one.assign_job(build_python_template(script, outputs=(GAMES,), progress=COUNTS), work_type="selfplay")
        await one.cluster.advance_until(lambda: one.cluster.state.jobs[job.job].counts.get("games", 0) > 0)
        await one.crash()
        await one.restart_agent()
        gate.touch()
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)
        assert one.cluster.work("w").counts == {"games": 60}


@pytest.mark.parametrize(("summary", "games"), [(r"(?P<games>\d+) games", 100), ("", 2)])
def test_a_sample_of_records_does_not_replace_the_reported_count(tmp_path: Path, summary: str, games: int) -> None:
    (tmp_path / "out").mkdir()
    for name, text in {"out/rows.bin": "x", "out/sample.sgfs": "a\nb\n", "stdout.log": "100 games\n"}.items():
        (tmp_path / name).write_text(text)
    rules = OutputRule("*.bin", "games"), OutputRule("*.sgfs", "records", count="lines", unit="games")
    result = collect_result(tmp_path, Template(("p",), outputs=rules, summary=summary), ExitRecord(0, 0, ""), "", bytes)
    assert json.loads(result or "")["counts"] == {"games": games}
