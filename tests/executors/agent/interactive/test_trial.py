"""Runs the bundled job templates against stub scripts with the same arguments and behavior, as real processes."""

from __future__ import annotations

import json
import os
import re
import signal
import sys
from pathlib import Path

import pytest
from msgspec.structs import replace

from executors.agent.interactive.trial import Trial, TrialError
from executors.engines import heuristic_weights
from executors.process import control as process_control
from executors.process import job_processes
from executors.results import output_files
from executors.types import Report
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import OutputRule, Template
from tests.support.job_logs import read_log_text

STAND_INS = Path(__file__).parents[2] / "stand_ins"
TEMPLATES = Path(__file__).parents[4] / "deploy" / "templates"
sys.path.insert(0, str(STAND_INS))
from standing_in import array, database  # noqa: E402

pytestmark = pytest.mark.system


@pytest.fixture(autouse=True)
def short_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.agent.interactive.trial.POLL_INTERVAL_S", 0.03)


def shipped(name: str) -> Template:
    decoded = settings_codec.decode_setting_json(f"template/{name}", (TEMPLATES / f"{name}.json").read_text())
    assert isinstance(decoded, Template)
    return replace(decoded, tree=str(STAND_INS))


def inputs_of(where: Path) -> dict[str, Path]:
    """Return one file for each input that a bundled template may require."""
    made = {
        name: where / name for name in ("data", "init", "games-0", "games-1", "games_jsonl", "model", "nnue", "a", "b")
    }
    array(str(made["data"]), "features", 4096)
    database(str(made["games-0"]), "games", 3)
    database(str(made["games-1"]), "games", 2)
    made["games_jsonl"].write_text('{"game": 1}\n{"game": 2}\n')
    for name in ("init", "model", "nnue", "a", "b"):
        made[name].write_bytes(b"a strong net")
    return made


def attempt(where: Path, template: Template, stop_when: str = "", **more: str) -> Report:
    """Run a template. If `stop_when` is set, stop the program once it prints that text."""
    environment = dict(os.environ) | {k: more.pop(k) for k in list(more) if k.startswith("STAND_IN")}
    files = where / "files"
    files.mkdir()
    given = inputs_of(files)
    if "{games_jsonl}" not in template.argv:
        del given["games_jsonl"]
    trial = Trial(where, template, more, given, config="hex8_2p", grace_s=25.0, inherited=environment)
    return trial.run(interrupted=lambda: bool(stop_when) and said(trial, stop_when))


def said(trial: Trial, text: str) -> bool:
    return any(text in read_log_text(trial.folder.path, stream) for stream in ("stdout", "stderr"))


WORKS = [
    ("gpu-selfplay", {"games": "7"}, {"games": 7}, {"games", "stats"}),
    ("gumbel-selfplay", {"games": "4"}, {"games": 4}, {"games"}),
    ("multigame-gumbel", {"games": "4"}, {"games": 4}, {"games"}),
    ("policy-selfplay", {"games": "4"}, {"games": 4}, {"games"}),
    ("engine-selfplay", {"games": "4"}, {"games": 4}, {"games"}),
    ("selfplay-runner", {"games": "4"}, {"games": 4}, {"games"}),
    ("soak-selfplay", {"games": "4"}, {"games": 4}, {"games", "records", "stats"}),
    ("hybrid-selfplay", {"games": "4"}, {"games": 4}, {"games"}),
    ("initial-model", {"games": "30"}, {}, {"model"}),
    ("train", {"epochs": "2"}, {"epochs": 2}, {"model"}),
    ("export-dataset", {}, {"samples": 200}, {"dataset"}),
    ("jsonl-to-npz", {}, {"samples": 80}, {"dataset"}),
    ("baseline-gauntlet", {"games": "9"}, {"games": 18}, set()),
    ("policy-gauntlet", {"games": "9"}, {"games": 9, "wins": 8}, set()),
    ("compare-models", {"games": "9"}, {"games": 9, "wins": 8, "losses": 1, "draws": 0}, {"report"}),
    ("elo-tournament", {"games": "3"}, {"matches": 3}, {"elo", "replays"}),
    ("tier-tournament", {"games": "5"}, {"games": 15}, {"report"}),
    ("gpu-cmaes", {"generations": "2"}, {}, {"weights"}),
]


@pytest.mark.parametrize(("name", "params", "counts", "kinds"), WORKS, ids=[w[0] for w in WORKS])
def test_a_shipped_template_runs_its_script_unmodified(
    tmp_path: Path, name: str, params: dict[str, str], counts: dict[str, int], kinds: set[str]
) -> None:
    report = attempt(tmp_path, shipped(name), **params)
    assert report.verdict == "completed", report
    assert report.counts == counts
    assert {made.kind for made in report.outputs} == kinds


def test_a_net_is_taught_choices_alone_where_that_is_asked_for(tmp_path: Path) -> None:
    report = attempt(tmp_path, shipped("export-dataset"), moves="choices")
    assert report.counts == {"samples": 100}


def test_gpu_selfplay_games_are_exported_like_database_games(tmp_path: Path) -> None:
    played = attempt(tmp_path, shipped("gpu-selfplay"), games="3")
    games = next(tmp_path.rglob("games*.jsonl"))
    files = {"games-0": games, "games-1": games, "games-2": tmp_path / "more.db"}
    database(str(files["games-2"]), "games", 2)
    (tmp_path / "export").mkdir()
    report = Trial(tmp_path / "export", shipped("export-dataset"), {}, files, config="hex8_2p").run()
    assert (played.counts, report.counts) == ({"games": 3}, {"samples": 8 * 40})


def test_export_result_lists_unusable_line_files(tmp_path: Path) -> None:
    files = {"games-0": tmp_path / "good", "games-1": tmp_path / "log"}
    files["games-0"].write_text('{"game_id": "a", "moves": [1]}\n')
    files["games-1"].write_text('{"game_id": "a", "winner": 1}\n')
    report = Trial(tmp_path, shipped("export-dataset"), {}, files, config="hex8_2p").run()
    assert (report.counts, report.metrics) == ({"samples": 40}, {"skipped_files": "games-1"})


def test_every_shipped_template_is_tried() -> None:
    shown = {"show-games", "train-distributed"}  # test_show_games.py and tests/cluster/test_gangs.py
    assert {path.stem for path in TEMPLATES.glob("*.json")} == {name for name, *_ in WORKS} | shown


@pytest.mark.smoke
def test_negative_verdict_is_a_result_and_not_a_crash(tmp_path: Path) -> None:
    weak = {"model": _file(tmp_path / "m", b"weak")}
    report = Trial(tmp_path, shipped("policy-gauntlet"), {"games": "9"}, weak, config="hex8_2p").run()
    assert (report.verdict, report.exit_code) == ("completed", 1)
    assert report.counts == {"games": 9, "wins": 7}


def test_a_model_is_compared_with_a_baseline_by_its_name(tmp_path: Path) -> None:
    model = {"a": _file(tmp_path / "m", b"a net")}
    report = Trial(
        tmp_path, shipped("compare-models"), {"games": "4", "b": "heuristic"}, model, config="square8_2p"
    ).run()
    assert report.verdict == "completed", report
    assert report.counts == {"games": 4, "wins": 3, "losses": 1, "draws": 0}


STRONG, WEAK = (heuristic_weights.encode_weights({"center": value}) for value in ("5", "1"))


@pytest.mark.parametrize(
    ("a", "b", "counts"),
    [
        (STRONG, "heuristic", {"wins": 4, "losses": 0, "draws": 0}),
        (WEAK, "heuristic", {"wins": 0, "losses": 4, "draws": 0}),
        (STRONG, STRONG, {"wins": 0, "losses": 0, "draws": 4}),
    ],
)
def test_weights_of_a_heuristic_are_compared_by_the_program_that_plays_with_them(
    tmp_path: Path, a: str, b: str, counts: dict[str, int]
) -> None:
    for place, (params, files) in {
        "as text": ({"a": a, "b": b}, {}),
        "as a file": ({"b": b}, {"a": _file(tmp_path / "weights", a.encode())}),
    }.items():
        report = Trial(
            tmp_path / place, shipped("compare-models"), {"games": "4", **params}, files, config="hex8_2p"
        ).run()
        assert report.verdict == "completed", report
        assert report.counts == {"games": 4, **counts}


def test_weights_of_a_heuristic_do_not_play_a_model(tmp_path: Path) -> None:
    model = {"b": _file(tmp_path / "m", b"a net")}
    report = Trial(tmp_path, shipped("compare-models"), {"games": "4", "a": STRONG}, model, config="hex8_2p").run()
    assert (report.verdict, report.exit_code) == ("failed", 1)
    assert "heuristic" in report.error
    assert "Traceback" not in report.error


@pytest.mark.parametrize(("engine", "told"), [("heuristic", True), ("random", False)])
def test_selfplay_of_the_heuristic_is_given_its_weights(tmp_path: Path, engine: str, told: bool) -> None:
    files = {"weights": _file(tmp_path / "weights", STRONG.encode())}
    params = {"games": "2", "engine": engine}
    report = Trial(tmp_path, shipped("gpu-selfplay"), params, files, config="hex8_2p").run()
    assert report.verdict == "completed", report
    assert ("weights: {'center': 5.0}" in (tmp_path / "jobs/trial.1-1/stdout.log").read_text()) is told


def _file(path: Path, data: bytes) -> Path:
    path.write_bytes(data)
    return path


def test_selfplay_is_played_by_the_model_and_not_by_the_heuristic(tmp_path: Path) -> None:
    report = attempt(tmp_path, shipped("policy-selfplay"), games="1")
    assert report.verdict == "completed", report.error
    assert "policy-only: PolicyOnlyAI PolicyOnlyAI" in (tmp_path / "jobs/trial.1-1/stdout.log").read_text()


@pytest.mark.parametrize(
    ("template", "engine", "line"),
    [
        ("soak-selfplay", "random", "random-only: "),
        pytest.param("soak-selfplay", "heuristic", "heuristic-only: ", marks=pytest.mark.long("test-learning")),
        pytest.param("soak-selfplay", "maxn", "maxn-only: ", marks=pytest.mark.long("test-learning")),
        pytest.param("soak-selfplay", "brs", "brs-only: ", marks=pytest.mark.long("test-learning")),
        ("engine-selfplay", "mcts", "mcts: MCTSAI MCTSAI"),
        pytest.param(
            "engine-selfplay",
            "gumbel-mcts",
            "gumbel-mcts: GumbelMCTSAI GumbelMCTSAI",
            marks=pytest.mark.long("test-learning"),
        ),
        pytest.param(
            "engine-selfplay",
            "policy-only",
            "policy-only: PolicyOnlyAI PolicyOnlyAI",
            marks=pytest.mark.long("test-learning"),
        ),
        pytest.param(
            "engine-selfplay", "nn-descent", "nn-descent: DescentAI DescentAI", marks=pytest.mark.long("test-learning")
        ),
        pytest.param(
            "engine-selfplay", "nn-minimax", "nn-minimax: MinimaxAI MinimaxAI", marks=pytest.mark.long("test-learning")
        ),
        ("engine-selfplay", "nnue-guided", "nnue-guided: MinimaxAI MinimaxAI"),
        ("engine-selfplay", "mixed", "mixed: "),
        pytest.param("engine-selfplay", "diverse", "diverse: ", marks=pytest.mark.long("test-learning")),
    ],
)
def test_each_engine_is_played_by_its_own_player(tmp_path: Path, template: str, engine: str, line: str) -> None:
    report = attempt(tmp_path, shipped(template), games="1", engine=engine)
    assert report.verdict == "completed", report.error
    assert f"[soak] {line}" in (tmp_path / "jobs/trial.1-1/stdout.log").read_text()


def test_engine_reports_that_its_network_type_is_missing(tmp_path: Path) -> None:
    model = {"model": _file(tmp_path / "m", b"a strong net")}
    report = Trial(
        tmp_path, shipped("engine-selfplay"), {"games": "1", "engine": "nnue-guided"}, model, config="hex8_2p"
    ).run()
    assert (report.verdict, report.exit_code) == ("failed", 1)
    assert "nnue-guided" in report.error
    assert "Traceback" not in report.error


@pytest.mark.parametrize("name", ["policy-selfplay", "compare-models"])
def test_a_model_that_fails_while_it_plays_is_a_failure_and_no_random_game(tmp_path: Path, name: str) -> None:
    good, broken = tmp_path / "good", tmp_path / "broken"
    good.write_bytes(b"a strong net")
    broken.write_bytes(b"broken")
    inputs = {"model": broken} if name == "policy-selfplay" else {"a": good, "b": broken}
    report = Trial(tmp_path, shipped(name), {"games": "1"}, inputs, config="square8_2p").run()
    assert report.verdict == "failed"
    assert "policy evaluation failed" in report.error


def test_a_script_that_found_its_machine_busy_is_not_at_fault(tmp_path: Path) -> None:
    report = attempt(tmp_path, shipped("selfplay-runner"), games="3", STAND_IN_BUSY="1")
    assert (report.verdict, report.error_class) == ("failed", "infrastructure")
    assert "load is critical" in report.error


def test_machine_errors_are_detected_on_stdout_and_stderr(tmp_path: Path) -> None:
    code = "import sys; print('Skipping: memory is low'); print('a warning', file=sys.stderr); raise SystemExit(1)"
    report, _ = habit(tmp_path / "1", code, transient="Skipping: (disk|memory)")
    assert report.error_class == "infrastructure"
    assert report.error.splitlines()[0].endswith("Skipping: memory is low")
    report, _ = habit(tmp_path / "2", code.replace("Skipping", "Fine"), transient="Skipping: (disk|memory)")
    assert report.error_class == "user"
    assert report.error.endswith("\na warning\nFine: memory is low")


def test_an_engine_that_the_program_does_not_play_is_refused_before_it_starts(tmp_path: Path) -> None:
    with pytest.raises(TrialError, match=r"mcts.*engine-selfplay"):
        Trial(tmp_path, shipped("gpu-selfplay"), {"engine": "mcts"}, {}, config="hex8_2p")


def test_a_wrong_argument_is_the_items_fault_and_says_so(tmp_path: Path) -> None:
    report = attempt(tmp_path, shipped("gumbel-selfplay"), board="hex", games="3")
    assert (report.verdict, report.error_class) == ("failed", "user")
    assert "unknown board 'hex'" in report.error


def test_a_script_without_a_handler_keeps_the_games_it_wrote_before_it_was_stopped(tmp_path: Path) -> None:
    report = attempt(tmp_path, shipped("gpu-selfplay"), "3 games so far", games="100000", STAND_IN_PACE_S="0.02")
    assert report.verdict == "stopped"
    assert 0 < report.counts["games"] < 100000
    assert [made.kind for made in report.outputs] == ["games"]
    assert report.progress is not None
    assert report.progress.counts["games"] > 0


def test_a_script_that_exits_with_0_after_sigterm_is_recorded_as_stopped(tmp_path: Path) -> None:
    report = attempt(tmp_path, shipped("selfplay-runner"), "game 3/", games="100000", STAND_IN_PACE_S="0.02")
    assert (report.verdict, report.exit_code) == ("stopped", 0)
    assert 0 < report.counts["games"] < 100000


def test_a_training_that_is_stopped_publishes_no_half_model(tmp_path: Path) -> None:
    report = attempt(tmp_path, shipped("train"), "Epoch [3/", epochs="100000", STAND_IN_PACE_S="0.02")
    assert (report.verdict, report.error_class) == ("failed", "stopped")
    assert report.progress is not None
    assert 0 < report.progress.counts["epochs"] < report.progress.total["epochs"] == 100000


# --- habits -------------------------------------------------------------------------------------------------


def habit(tmp_path: Path, code: str, *, stop_when: str = "", **more: object) -> tuple[Report, Trial]:
    template = Template(argv=(sys.executable, "-c", code), **more)  # type: ignore[arg-type]
    trial = Trial(tmp_path, template, {}, {}, grace_s=0.5)
    return trial.run(interrupted=lambda: bool(stop_when) and said(trial, stop_when)), trial


GAMES = OutputRule("*.jsonl", "games", "lines", "games", partial=True)


def test_exit_0_without_output_is_a_failure(tmp_path: Path) -> None:
    report, _ = habit(tmp_path, "print('all done, 500 games!')", outputs=(GAMES,))
    assert (report.verdict, report.error_class, report.exit_code) == ("failed", "no_output", 0)
    assert "*.jsonl" in report.error


def test_zero_games_are_never_a_success(tmp_path: Path) -> None:
    report, _ = habit(tmp_path, "open('out/a.jsonl', 'w')", outputs=(GAMES,))
    assert (report.verdict, report.error_class) == ("failed", "no_output")
    assert "*.jsonl" in report.error


def test_a_summary_of_no_games_is_no_result(tmp_path: Path) -> None:
    report, _ = habit(tmp_path, "print('SUMMARY games=0')", summary=r"SUMMARY games=(?P<games>\d+)")
    assert (report.verdict, report.error_class) == ("failed", "no_output")
    assert "games" in report.error


def test_a_measured_value_is_a_result_without_files_or_counts(tmp_path: Path) -> None:
    report, _ = habit(tmp_path, "print('loss 0.25')", summary=r"loss (?P<loss>\S+)")
    assert (report.verdict, report.metrics) == ("completed", {"loss": "0.25"})


@pytest.mark.parametrize(
    ("printed", "counts", "metrics"),
    [
        ("loss 0", {"loss": 0}, {}),
        ("loss 0,7134", {}, {"loss": "0.7134"}),
        ("\x1b[1mloss\x1b[0m \x1b[32m12\x1b[0m", {"loss": 12}, {}),
        ("\rloss 9\rloss 0.5", {}, {"loss": "0.5"}),
    ],
)
def test_printed_numbers_are_read_as_displayed(
    tmp_path: Path, printed: str, counts: dict[str, int], metrics: dict[str, str]
) -> None:
    report, _ = habit(tmp_path, f"print({printed!r})", summary=r"^loss (?P<loss>\S+)")
    assert (report.verdict, report.counts, report.metrics) == ("completed", counts, metrics)


@pytest.mark.parametrize("printed", ["5 games 7 wins", "2026_12_22 games 7 wins"])
def test_impossible_numbers_are_rejected_with_their_line(tmp_path: Path, printed: str) -> None:
    summary = r"(?P<games>\S+) games (?P<wins>\S+) wins"
    report, _ = habit(tmp_path, f"print({printed!r})", summary=summary, require_counts=("games",))
    assert (report.verdict, report.error_class) == ("failed", "no_output")
    assert printed in report.error
    assert "summary" in report.error


def test_a_script_that_ignores_sigterm_is_killed_and_its_whole_lines_are_kept(tmp_path: Path) -> None:
    code = (
        "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); f = open('out/a.jsonl', 'w')\n"
        "f.write('1\\n2\\n3'); f.flush(); print('up', flush=True); time.sleep(600)"
    )
    report, trial = habit(tmp_path, code, outputs=(GAMES,), stop_when="up")
    assert (report.verdict, report.ended_by) == ("stopped", "signal 9")
    assert report.counts == {"games": 2}
    assert (trial.folder.out / "a.jsonl").read_text() == "1\n2\n"
    assert report.stop_seconds >= 0.5


def test_each_attempt_has_its_own_tree_home_and_tmp_and_leaves_the_source_alone(tmp_path: Path) -> None:
    source = tmp_path / "source"
    (source / "data").mkdir(parents=True)
    (source / "models").mkdir()
    (source / "models/large.pth").write_text("large")
    (source / "run.py").write_text(
        "import os, tempfile, pathlib\n"
        "pathlib.Path('data/new.jsonl').write_text('1\\n')\n"
        "pathlib.Path.home().joinpath('state.jsonl').write_text('1\\n2\\n')\n"
        "print(os.path.realpath(tempfile.gettempdir()), os.environ['XDG_STATE_HOME'])\n"
    )
    rules = (
        OutputRule("tree/data/*.jsonl", "games", "lines", "games"),
        OutputRule("home/*.jsonl", "state", "lines", "states"),
    )
    template = Template(
        argv=("{python}", "run.py"),
        cwd="{tree}",
        tree=str(source),
        private=True,
        outputs=rules,
        leave_out=("models/*",),
    )
    trial = Trial(tmp_path / "work", template, {}, {})
    report = trial.run()
    assert report.counts == {"games": 1, "states": 2}
    assert sorted(made.path for made in report.outputs) == ["home/state.jsonl", "tree/data/new.jsonl"]
    assert not (source / "data/new.jsonl").exists()
    assert list((trial.folder.path / "tree/models").iterdir()) == []
    corner = str(trial.folder.path)
    assert (trial.folder.path / "stdout.log").read_text().split() == [f"{corner}/tmp", f"{corner}/home/.local/state"]


def test_a_database_that_a_script_reads_is_its_own_copy(tmp_path: Path) -> None:
    games = tmp_path / "games.db"
    database(str(games), "games", 3)
    games.chmod(0o444)
    before = games.read_bytes()
    code = (
        "import sqlite3; d = sqlite3.connect('inputs/games'); d.execute('PRAGMA journal_mode=WAL')\n"
        "d.execute('CREATE TABLE seen(x)'); d.commit(); d.close(); open('out/a.jsonl', 'w').write('1\\n')"
    )
    template = Template(argv=(sys.executable, "-c", code), outputs=(GAMES,))
    assert Trial(tmp_path / "work", template, {}, {"games": games}).run().verdict == "completed"
    assert games.read_bytes() == before


def test_several_counts_of_one_file_may_be_zero_but_for_the_main_one(tmp_path: Path) -> None:
    code = """open('out/r.json', 'w').write('{{"r": {{"games": 4, "won": 4, "drawn": 0}}}}')"""
    rule = OutputRule("r.json", "report", "json:games", "games", counts={"wins": "json:won", "draws": "json:drawn"})
    report, _ = habit(tmp_path, code, outputs=(rule,))
    assert (report.verdict, report.counts) == ("completed", {"games": 4, "wins": 4, "draws": 0})


def test_result_command_supplies_the_result_for_a_script(tmp_path: Path) -> None:
    asks = "import json; print('reading'); print(json.dumps(dict(counts=dict(games=len(open('log').readlines())))))"
    report, _ = habit(tmp_path, "open('log', 'w').write('a\\nb\\n')", result=(sys.executable, "-c", asks))
    assert (report.verdict, report.counts) == ("completed", {"games": 2})


def test_a_result_command_that_fails_is_named(tmp_path: Path) -> None:
    report, _ = habit(tmp_path, "pass", result=(sys.executable, "-c", "raise SystemExit(3)"))
    assert (report.verdict, report.error_class) == ("failed", "no_output")
    assert re.search(r"\s3\b", report.error)


def test_deeply_nested_result_command_output_is_reported(tmp_path: Path) -> None:
    asks = "print('{{\"x\": ' + '[' * 100_000)"
    report, _ = habit(tmp_path, "pass", result=(sys.executable, "-c", asks))
    assert (report.verdict, report.error_class) == ("failed", "no_output")
    assert sys.executable in report.error


def test_a_result_command_whose_child_holds_its_output_open_is_not_waited_for(tmp_path: Path) -> None:
    asks = 'setsid sleep 600 & echo $! > child; echo \'{{"counts": {{"games": 2}}}}\''
    report, trial = habit(tmp_path, "pass", result=("sh", "-c", asks))
    os.kill(int((trial.folder.path / "child").read_text()), signal.SIGKILL)
    assert (report.verdict, report.counts) == ("completed", {"games": 2})


def test_result_command_with_endless_output_is_terminated(tmp_path: Path) -> None:
    report, _ = habit(tmp_path, "pass", result=("yes",))
    assert (report.verdict, report.error_class) == ("failed", "no_output")
    assert "4194304" in report.error


def test_silent_result_command_times_out(tmp_path: Path) -> None:
    with pytest.raises(process_control.ResultCommandError, match=r"sleep.*0\.1"):
        process_control.run_result_command(tmp_path, ("sleep", "600"), 0.1, 100)


def test_a_file_that_two_rules_fit_counts_and_is_published_once(tmp_path: Path) -> None:
    rules = (OutputRule("games_*.jsonl", "games", "lines", "games"), OutputRule("*.jsonl", "log", optional=True))
    report, _ = habit(tmp_path, "open('out/games_1.jsonl', 'w').write('1\\n2\\n')", outputs=rules)
    assert (report.counts, [made.kind for made in report.outputs]) == ({"games": 2}, ["games"])


def test_too_many_output_files_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output_files, "MAX_OUTPUTS", 23)
    monkeypatch.setattr(output_files, "MAX_LISTED", 47)
    code = "for n in range(60): open('out/%d.jsonl' % n, 'w').write('1\\n')"
    report, _ = habit(tmp_path, code, outputs=(GAMES,))
    assert (report.verdict, report.error_class) == ("failed", "no_output")
    assert "47" in report.error
    assert "23" in report.error
    assert report.progress is not None
    assert report.progress.counts["games"] <= 47


def test_counts_from_files_override_reported_counts(tmp_path: Path) -> None:
    code = "open('out/a.jsonl', 'w').write('1\\n2\\n'); print('made games=500 draws=1')"
    report, _ = habit(tmp_path, code, outputs=(GAMES,), summary=r"games=(?P<games>\d+) draws=(?P<draws>\d+)")
    assert report.counts == {"games": 2, "draws": 1}


def test_printed_number_that_is_not_a_valid_count_is_a_metric(tmp_path: Path) -> None:
    code = "open('out/a.jsonl', 'w').write('1\\n'); print('ended at=1795735654254')"
    report, _ = habit(tmp_path, code, outputs=(GAMES,), summary=r"at=(?P<at>\d+)")
    assert (report.counts, report.metrics) == ({"games": 1}, {"at": "1795735654254"})


@pytest.mark.parametrize(
    ("name", "words"), [("b'g\\xff.jsonl'", "UTF-8"), ("'d' * 200 + '/' + 'f' * 200 + '.jsonl'", "407")]
)
def test_invalid_output_file_name_is_reported(tmp_path: Path, name: str, words: str) -> None:
    code = f"import os; os.mkdir('out/' + 'd' * 200); os.chdir('out'); open({name}, 'w').write('1\\n')"
    anywhere = (OutputRule("*.jsonl", "games", optional=True), OutputRule("*/*.jsonl", "games", optional=True))
    report, _ = habit(tmp_path, code, outputs=anywhere)
    assert (report.verdict, report.error_class) == ("failed", "no_output")
    assert words in report.error


def test_exit_codes_mean_what_the_template_says(tmp_path: Path) -> None:
    report, _ = habit(tmp_path, "raise SystemExit(75)", exit_codes={75: "preempted"})
    assert (report.verdict, report.error_class) == ("failed", "preempted")


@pytest.mark.skipif(sys.platform != "linux", reason="unsupported here: only Linux lets the shim adopt orphans")
def test_a_grandchild_with_a_session_of_its_own_and_a_clean_environment_is_ended_with_its_program(
    tmp_path: Path,
) -> None:
    code = (
        "import subprocess, sys\n"
        "child = subprocess.Popen([sys.executable, '-c', 'import time; time.sleep(600)'],"
        " env=dict(), start_new_session=True)\n"
        "open('out/a.jsonl', 'w').write(str(child.pid) + chr(10))"
    )
    report, trial = habit(tmp_path, code, outputs=(GAMES,))
    assert report.verdict == "completed"
    child = int((trial.folder.out / "a.jsonl").read_text())
    assert process_control.read_process_start_ticks(child) == 0
    assert job_processes.find_job_pids(str(trial.folder.path)) == []


def test_a_daemon_that_a_script_leaves_in_its_first_moment_is_ended_with_it(tmp_path: Path) -> None:
    script = (
        "(setsid env -i sh -c 'echo $$ > out/child; exec sleep 600' &)\n"
        "while [ ! -s out/child ]; do sleep 0.01; done; echo 1 > out/a.jsonl"
    )
    for number in range(4):  # The daemon's parent exits within 1 or 2 ms, and reparenting is decided then.
        trial = Trial(tmp_path / str(number), Template(argv=("sh", "-c", script), outputs=(GAMES,)), {}, {})
        assert trial.run().verdict == "completed"
        assert process_control.read_process_start_ticks(int((trial.folder.out / "child").read_text())) == 0


WRONG = [
    (Template(argv=("p", "{nothing}")), "{nothing}"),
    (Template(argv=("p",), progress="(?P<games"), "(?P<games"),
    (Template(argv=("p",), summary="games"), "summary"),
    (Template(argv=("p",), outputs=(OutputRule("../x", "k"),)), "../x"),
    (Template(argv=("p",), outputs=(OutputRule("tree/x", "k"),)), "tree/x"),
    (Template(argv=("p",), outputs=(OutputRule("home/x", "k"),)), "home/x"),
    (Template(argv=("p",), outputs=(OutputRule("x", "k", "words", "w"),)), "words"),
    (Template(argv=("p",), outputs=(OutputRule("x", "k", "lines"),)), "unit"),
    (Template(argv=("p",), exit_codes={0: "user"}), "exit_codes"),
    (Template(argv=("p",), tree="relative"), "relative"),
    (Template(argv=("p",), tree="/nowhere/at/all"), "/nowhere/at/all"),
]


@pytest.mark.parametrize(("template", "named"), WRONG, ids=[named for _, named in WRONG])
def test_a_template_that_cannot_work_is_refused_before_anything_starts(
    tmp_path: Path, template: Template, named: str
) -> None:
    with pytest.raises(TrialError) as refused:
        Trial(tmp_path, template, {}, {})
    assert named in str(refused.value)


def test_a_report_is_json_for_programs(tmp_path: Path) -> None:
    import msgspec

    report, _ = habit(tmp_path, "open('out/a.jsonl', 'w').write('1\\n')", outputs=(GAMES,))
    decoded = json.loads(msgspec.json.encode(report))
    assert decoded["counts"] == {"games": 1}
    assert "HOME" not in decoded["env"]


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGTERM])
def test_a_program_that_signals_its_shim_fails_as_in_the_cluster(tmp_path: Path, number: signal.Signals) -> None:
    script = f"kill -{number.value} $PPID; exec sleep 600"
    report = Trial(tmp_path, Template(argv=("sh", "-c", script)), {}, {}).run()
    assert (report.verdict, report.error_class, report.exit_code) == ("failed", "user", 128 + number)
