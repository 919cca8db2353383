"""The results that count when a match is stopped by its time limit, a drain, a preemption or an expired lease."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from executors.agent.reconcile import build_agent_cluster_view
from executors.jobs.job_dir import JobDir
from executors.jobs.output_patterns import list_template_keywords
from executors.process.job_output import JobOutput
from executors.results.finished_jobs import determine_job_outcome
from executors.results.outcome import Failure, Success
from statemachine.commands.jobs import FailJob, ReportJob
from statemachine.commands.work import AddWork
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.templates import OutputRule, Template
from tests.support.state_machine import add_work, assign_work, define_game_config, given, join_node

SCORE = r"(?P<wins>\d+)-(?P<draws>\d+)-(?P<losses>\d+)"
PAIRS = Template(("p", "{groups}"), summary=SCORE + r" pairs (?P<pentanomial>[\d ]+) crashes (?P<crashes_b>\d+)")
GROUPS = Template(("p", "{groups}"), summary=SCORE + r"(?: groups (?P<groups>\d+))?")
PARAMS = {"participant_a": "new", "participant_b": "base", "groups": "10", "games": "20"}
MATCH = AddWork("t/test-0", "evaluation", "chess", params=PARAMS)
ONE_PAIR = "1-0-1 pairs 0 0 1 0 0 crashes 0\n"
TWO_PAIRS = "2-0-2 pairs 0 0 2 0 0 crashes 0\n"
CRASHED_PAIR = "4-0-2 pairs 0 0 2 0 1 crashes 2\n"
RESULT = {
    "tally": [{"seats_a": 1, "seats_b": 1, "wins_a": 2, "wins_b": 2, "draws": 0}],
    "histogram": [0, 0, 2, 0, 0],
    "counts": {"games": 4},
}
#: The agent's reason for a stop, and the cause that the shim records.
STOPS = [("timeout", "stop"), ("timeout", "kill"), ("asked", "stop"), ("", "stop"), ("", "lease")]


def stop_match(
    tmp_path: Path,
    before: dict[str, str],
    after: dict[str, str] | None = None,
    *,
    spec: AddWork = MATCH,
    template: Template = PAIRS,
    stop: tuple[str, str] = STOPS[0],
    max_log_bytes: int = 1 << 20,
    **exit_fields: object,
) -> Success | Failure:
    """Return the outcome of a job that appended to its files `before` and `after` the shim signaled it."""
    folder = JobDir(tmp_path, "job.1", 1, spec.work)
    (folder.path / "out").mkdir(parents=True)
    order = {"max_log_bytes": max_log_bytes, "log_keywords": list_template_keywords(template)}
    output = JobOutput(str(folder.path), order)
    for files in (before, after or {}):
        for name, text in files.items():
            if name.endswith(".log"):
                os.write(output.write_ends[name.removesuffix(".log")], text.encode())
            else:
                with (folder.path / name).open("a") as file:
                    file.write(text)
        output.mark_stop()
    output.close()
    stop_cause, shim_cause = stop
    record = {"code": 0, "signal": 0, "cause": shim_cause, "after_stop": output.measure_output_after_stop()}
    (folder.path / "exit.json").write_text(json.dumps(record | exit_fields))
    work = Work(spec, WorkStatus.RUNNING, 1, 0, 0)
    return determine_job_outcome(folder, work, template, stop_cause, bytes, timeout_ms=5_000)


def count_games(verdict: Success | Failure) -> int:
    if isinstance(verdict, Failure):
        return 0
    assert verdict.match is not None
    return sum(tally.games for tally in verdict.match.tally)


@pytest.mark.parametrize("stop", STOPS)
@pytest.mark.parametrize("log", ["stdout.log", "stderr.log"])
def test_only_the_pairs_before_the_signal_count(tmp_path: Path, stop: tuple[str, str], log: str) -> None:
    verdict = stop_match(tmp_path, {log: ONE_PAIR + TWO_PAIRS}, {log: CRASHED_PAIR}, stop=stop)
    assert isinstance(verdict, Success)
    assert verdict.stopped
    assert verdict.counts == {"games": 4, "wins": 2, "draws": 0, "losses": 2, "crashes_b": 0}
    assert ("stopped_by" in verdict.metrics) == (stop[0] == "timeout")


@pytest.mark.parametrize(
    "last_line",
    ["3-0-3 pairs 0 0 3 0 0 crashes 1", "3-0-2 pairs 0 0 2 0 0 crashes 0\n", "3-0-3 pairs 0 0 3 crashes 0\n"],
    ids=["cut off", "half a pair", "invalid"],
)
def test_an_unsound_last_line_is_replaced_by_the_line_before_it(tmp_path: Path, last_line: str) -> None:
    assert count_games(stop_match(tmp_path, {"stdout.log": TWO_PAIRS + last_line}, {"stdout.log": "2\n"})) == 4


@pytest.mark.parametrize("later_lines", [1, 20])
def test_a_rotated_log_keeps_the_position_of_the_signal(tmp_path: Path, later_lines: int) -> None:
    before = {"stdout.log": ONE_PAIR * 20 + TWO_PAIRS}
    verdict = stop_match(tmp_path, before, {"stdout.log": CRASHED_PAIR * later_lines}, max_log_bytes=300)
    assert count_games(verdict) == 4


@pytest.mark.parametrize(
    ("config", "line", "games"),
    [
        ("chess", "3-0-1", 0),
        ("chess", "3-0-1 groups 2", 4),
        ("chess", "3-1-1 groups 2", 0),
        ("chess", "9-2-9", 20),
        ("hex8_3p", "3-0-1 groups 2", 0),
        ("hex8_3p", "3-0-3 groups 1", 6),
    ],
)
def test_game_counts_need_evidence_of_whole_groups(tmp_path: Path, config: str, line: str, games: int) -> None:
    template = replace(GROUPS, seats_a="both")
    verdict = stop_match(tmp_path, {"stdout.log": f"{line}\n"}, spec=replace(MATCH, config=config), template=template)
    assert count_games(verdict) == games


@pytest.mark.parametrize(
    ("is_written_before", "fields", "games"),
    [
        (False, {"stopped": True}, 4),
        (False, {}, 0),
        (True, {}, 4),
        (False, {"stopped": True, "histogram": [2, 0, 2]}, 0),
        (False, {"stopped": True, "histogram": [0, 0, 1, 0, 0]}, 0),
        (False, {"stopped": True, "tally": [{"seats_a": 1, "seats_b": 2, "wins_a": 2, "wins_b": 2, "draws": 0}]}, 0),
    ],
)
def test_a_result_file_counts_if_it_is_sound(
    tmp_path: Path, is_written_before: bool, fields: dict[str, object], games: int
) -> None:
    files = {"result.json": json.dumps(RESULT | fields)}
    verdict = stop_match(tmp_path, files, {}) if is_written_before else stop_match(tmp_path, {}, files)
    assert count_games(verdict) == games


def test_partial_records_are_kept_but_do_not_change_the_counts(tmp_path: Path) -> None:
    rule = OutputRule(glob="games.txt", kind="records", count="lines", unit="games", partial=True)
    before = {"stdout.log": TWO_PAIRS, "out/games.txt": "game\n" * 5}
    verdict = stop_match(tmp_path, before, template=replace(PAIRS, outputs=(rule,)))
    assert isinstance(verdict, Success)
    assert (verdict.counts["games"], [output.path for output in verdict.outputs]) == (4, ["games.txt"])


@pytest.mark.parametrize(("timeout_ms", "setting"), [(0, "timeout_ms.evaluation"), (5_000, "gate.stage.timeout_ms")])
def test_a_timeout_without_a_pair_names_the_setting_and_blames_no_player(
    tmp_path: Path, timeout_ms: int, setting: str
) -> None:
    after = {"stdout.log": CRASHED_PAIR, "stderr.log": "player b cannot play: the engine died\n"}
    verdict = stop_match(tmp_path, {}, after, spec=replace(MATCH, timeout_ms=timeout_ms))
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "timeout"
    assert setting in verdict.error[:120]
    assert "5 s" in verdict.error
    assert "cannot play" not in verdict.error


@pytest.mark.parametrize(("stop", "error_class"), [(("asked", "stop"), "stopped"), (("", "exited"), "user")])
def test_no_summary_counts_if_the_time_of_the_signal_is_unknown(
    tmp_path: Path, stop: tuple[str, str], error_class: str
) -> None:
    verdict = stop_match(tmp_path, {"stdout.log": CRASHED_PAIR}, stop=stop, code=143, after_stop=None)
    assert isinstance(verdict, Failure)
    assert verdict.error_class == error_class


def test_a_match_that_ended_before_the_signal_is_complete(tmp_path: Path) -> None:
    verdict = stop_match(tmp_path, {"stdout.log": TWO_PAIRS}, stop=("timeout", "exited"), after_stop=None)
    assert isinstance(verdict, Success)
    assert not verdict.stopped


@pytest.mark.parametrize("stop_cause", ["timeout", "asked"])
@pytest.mark.parametrize("params", [PARAMS, {}])
def test_a_search_gets_no_partial_result(tmp_path: Path, stop_cause: str, params: dict[str, str]) -> None:
    spec = AddWork("search/s/1/0", "search", "chess", params=params)
    verdict = stop_match(tmp_path, {"stdout.log": TWO_PAIRS}, spec=spec, stop=(stop_cause, "stop"))
    assert isinstance(verdict, Failure)
    assert verdict.error_class == ("timeout" if stop_cause == "timeout" else "stopped")


def test_seat_calibration_gets_no_games_from_an_incomplete_seat_rotation(tmp_path: Path) -> None:
    spec = replace(MATCH, params={"groups": "10", "games": "20"})
    verdict = stop_match(tmp_path, {"stdout.log": "4-0-0\n"}, spec=spec, template=GROUPS, stop=("asked", "stop"))
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "stopped"


@pytest.mark.parametrize(
    ("name", "error_class", "games", "sizes"),
    [
        ("e", "timeout", "200", [("100", "200"), ("10", "20"), ("1", "2")]),
        ("e", "timeout", "600", [("100", "600"), ("10", "60"), ("1", "6")]),
        ("e", "user", "200", [("100", "200")] * 3),
        ("e", "timeout", "30", [("100", "30")] * 3),
        ("search/s/1/0", "timeout", "200", [("100", "200")] * 3),
    ],
    ids=["timeout", "three players", "crash", "fixed games", "search"],
)
def test_the_size_of_each_attempt(name: str, error_class: str, games: str, sizes: list[tuple[str, str]]) -> None:
    item = add_work(name, "evaluation", config="game", params={"groups": "100", "games": games})
    cluster = given(join_node("a"), define_game_config(), item)
    for size in sizes:
        cluster.apply_steps(assign_work(name, "a"))
        (assignment,) = build_agent_cluster_view(cluster.state, "a").assignments
        job, params = assignment.job, assignment.work.spec.params
        assert (params["groups"], params["games"]) == size
        cluster.apply_steps(ReportJob(job.job, job.fence, "running"), FailJob(job.job, job.fence, error_class, "no"))
        cluster.advance_time(120_000, beating=("a",))
