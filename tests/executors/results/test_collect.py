"""The results of programs that do not use the workload contract."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from executors.results.collect import collect_result
from statemachine.commands.jobs import StopJob
from statemachine.schema.work import WorkStatus
from statemachine.settings.templates import OutputRule, Template
from tests.executors.agents import build_python_template, run_agent_node
from tests.support.waiting import wait_until_async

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
    result = collect_result(tmp_path, Template(("p",), outputs=rules, summary=summary), bytes)
    assert json.loads(result)["counts"] == {"games": games}
