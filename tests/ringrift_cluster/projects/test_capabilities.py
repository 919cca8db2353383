"""Adoption measures the capabilities and speed of a project's programs, and sizes the training loop accordingly."""

from __future__ import annotations

import sys
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ringrift_cluster.projects import capabilities, manifest
from ringrift_cluster.projects.capabilities import ProjectCapabilities, ProjectCapabilityDetector
from ringrift_cluster.projects.command_speed import measure_command_speed
from ringrift_cluster.projects.pipeline_adaptation import adapt_project_pipeline
from ringrift_cluster.projects.sizing import ProgramSpeed, choose_pipeline_sizes
from ringrift_cluster.projects.stage_trials import TrialObserver, run_stage_trials
from statemachine.evaluation.samples import build_sample
from statemachine.evaluation.sprt import Sprt
from statemachine.types import Tally
from tests.support.messages import mentions

#: An engine with custom options and four subcommands. Between equal players, the first player wins.
ENGINE = """
import random, sys
verb, *words = sys.argv[1:]
given = dict(word.split("=") for word in words)
if verb == "new":
    open(given["to"], "w").write("weights")
elif verb == "record":
    assert "weights" in open(given["net"]).read()
    random.seed(given["chance"])
    open(given["to"], "w").writelines(f"{random.random()}\\n" for _ in range(int(given["rounds"])))
elif verb == "learn":
    open(given["to"], "w").write("weights " + str(len(open(given["from"]).readlines())))
else:
    if given["blue"] != "random":
        open(given["blue"])
    print("Red", given["rounds"], "Blue 0")
"""
FILE = """
configs = ["race_2p"]
[initial]
run = "python engine.py new to={out}/net"
outputs = [{ glob = "net", kind = "model" }]
[selfplay]
run = "python engine.py record net={model} rounds={games} chance={seed} to={out}/games"
outputs = [{ glob = "games", kind = "games", count = "lines", unit = "games" }]
[training]
run = "python engine.py learn from={games-0000.npz} to={out}/net"
outputs = [{ glob = "net", kind = "model" }]
[evaluation]
run = "python engine.py duel red={a} blue={b} rounds={games}"
summary = "Red (?P<wins>[0-9]+) Blue (?P<losses>[0-9]+)"
seats_a = 1
"""


def found_in(place: Path, changes: dict[str, str]) -> tuple[manifest.Project, ProjectCapabilities]:
    """Return the capabilities detected after applying the changes to the engine's source or project file."""
    checkout = place / "checkout"
    checkout.mkdir()
    for name, text in {"engine.py": ENGINE, manifest.FILE: FILE}.items():
        for old, new in changes.items():
            text = text.replace(old, new)
        (checkout / name).write_text(text)
    found = manifest.load_project(checkout, sys.executable)
    stages = list(run_stage_trials(found, "race_2p", sys.executable, place, run=True))
    assert not any(stage.problem for stage in stages), stages
    trials = ProjectCapabilityDetector(
        found, "race_2p", stages, place, interrupted=lambda: False, observer=TrialObserver()
    )
    return found, trials.detect_capabilities(["random"])


def test_a_trial_that_ctrl_c_has_stopped_is_not_reported_as_failed(tmp_path: Path) -> None:
    checkout = tmp_path / "checkout"
    checkout.mkdir()
    (checkout / "engine.py").write_text("import signal; signal.pause()")
    (checkout / manifest.FILE).write_text(FILE)
    project = manifest.load_project(checkout, sys.executable)
    observer = Mock(TrialObserver)
    results = run_stage_trials(
        project,
        "race_2p",
        sys.executable,
        tmp_path / "trials",
        run=True,
        interrupted=lambda: observer.on_trial_started.called,
        observer=observer,
    )
    assert [bool(result.problem) for result in results] == [True]
    observer.on_trial_finished.assert_not_called()


@pytest.mark.system
def test_a_baseline_that_plays_stays_and_seats_that_do_not_rotate_are_found(tmp_path: Path) -> None:
    # A selfplay program that seeds its own random numbers needs no seed option.
    checkout, found = found_in(tmp_path, {" chance={seed}": "", 'random.seed(given["chance"])': "random.seed()"})
    assert not any("self-play" in note for note in found.notes)
    assert not found.failed
    assert found.baselines == ("random",)
    assert any("100%" in note for note in found.notes)
    known = manifest.build_game_config(checkout, "race_2p")
    for known_before, cap in ((None, 1_000), (known, known.gate.cap_games)):
        loop = adapt_project_pipeline(checkout, found, 2, 2, known_before)
        assert loop.stages[-1].program.seats_a is None
        assert manifest.build_game_config(loop, "race_2p").gate.cap_games == cap


@pytest.mark.system
def test_programs_that_ignore_what_they_are_told_are_found(tmp_path: Path) -> None:
    flaws = {
        'open(given["blue"])': 'open(given["blue"], "a")',
        'int(given["rounds"])': "7",
    }
    checkout, found = found_in(tmp_path, flaws)
    assert (found.baselines, found.fixed_games) == ((), 7)
    said = "; ".join(found.notes)
    assert mentions(said, "random 7")
    selfplay = manifest.build_game_config(adapt_project_pipeline(checkout, found, 2, 2, None), "race_2p").selfplay
    assert (selfplay.games_per_job, selfplay.job_ms) == (7, 0)


@pytest.mark.system
@pytest.mark.parametrize(
    ("changes", "is_refused"),
    [
        ({'random.seed(given["chance"])': "random.seed(1)"}, True),
        ({" chance={seed}": "", 'random.seed(given["chance"])': 'random.seed(open(given["net"]).read())'}, True),
        ({"{seed}": "{job}"}, False),
        ({"{seed}": "{work}"}, False),
        ({'random.seed(given["chance"])': 'random.seed(given["chance"] if int(given["rounds"]) > 4 else 1)'}, False),
    ],
    ids=["constant", "seeded by the model", "seeded by the job", "seeded by the item", "few games equal by chance"],
)
def test_a_selfplay_that_repeats_its_games_is_refused(
    tmp_path: Path, changes: dict[str, str], is_refused: bool
) -> None:
    _, found = found_in(tmp_path, changes)
    assert [(stage.stage, "{seed}" in stage.problem) for stage in found.failed] == [("selfplay", True)] * is_refused


#: Changes that make the evaluation play the openings from `first` on, whose numbers decide the games.
WITH_OPENINGS = {
    'print("Red", given["rounds"], "Blue 0")': (
        'first, rounds = int(given["first"]), int(given["rounds"]); '
        "wins = sum(random.Random(first + game).random() < 0.5 for game in range(rounds)); "
        'print("Red", wins, "Blue", rounds - wins, "Book 12 1")'
    ),
    'blue={b} rounds={games}"': 'blue={b} rounds={games} first={first_opening}"',
}
IGNORED_OPENINGS = {"first + game": "game"}
REPORTED_BOOK = {'(?P<losses>[0-9]+)"': '(?P<losses>[0-9]+) Book (?P<book_size>[0-9]+) (?P<deterministic>1)"'}


@pytest.mark.system
@pytest.mark.parametrize(
    ("changes", "is_refused"),
    [
        ({}, False),
        ({"{first_opening}": "{seed}"}, False),
        (IGNORED_OPENINGS, True),
        (IGNORED_OPENINGS | REPORTED_BOOK, False),
    ],
    ids=["opening ranges", "seed", "same games", "book that the cluster tracks"],
)
def test_an_evaluation_that_repeats_its_games_is_refused(
    tmp_path: Path, changes: dict[str, str], is_refused: bool
) -> None:
    _, found = found_in(tmp_path, WITH_OPENINGS | changes)
    assert [stage.stage for stage in found.failed] == ["evaluation"] * is_refused
    assert found.has_varied_games is not is_refused


@pytest.mark.system
def test_a_slow_evaluation_is_not_checked_for_repeated_games(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(capabilities, "MAX_VARIETY_MATCH_S", 0.0)
    monkeypatch.setattr(capabilities, "MAX_VARIETY_MATCH_TRIALS", 0)
    _, found = found_in(tmp_path, WITH_OPENINGS | IGNORED_OPENINGS)
    assert (found.failed, found.has_varied_games) == ((), False)


@pytest.mark.system
def test_model_readable_only_by_training_is_invalid(tmp_path: Path) -> None:
    _, found = found_in(tmp_path, {'"weights " + str': '"wheights " + str'})
    (failed,) = found.failed
    assert failed.stage == "selfplay"
    assert "AssertionError" in failed.problem


@settings(derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(start_s=st.floats(0.3, 200), game_s=st.floats(0.001, 5))
def test_trial_runs_separate_startup_time_from_game_time(start_s: float, game_s: float) -> None:
    spent = []

    def run(games: int) -> tuple[int, float]:
        spent.append(start_s + games * game_s)
        return games, spent[-1]

    speed, _ = measure_command_speed(run, 2, start_s + 2 * game_s)
    seconds = start_s + 50 * game_s
    assert speed.start_s + 50 * speed.game_s == pytest.approx(seconds, rel=0.01)
    assert sum(spent) <= 8 * max(start_s + 2 * game_s, 20)


def test_a_first_run_that_fills_a_cache_does_not_count_as_start_up() -> None:
    speed, _ = measure_command_speed(lambda games: (games, 3 + games * 0.1), 2, 40)
    assert (speed.start_s, speed.game_s) == pytest.approx((3, 0.1))


@settings(derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(
    play=st.floats(0.0001, 300),
    match=st.floats(0.0001, 300),
    train=st.floats(0, 1),
    start=st.floats(0.3, 60),
    jobs=st.integers(1, 5_000),
    players=st.integers(2, 8),
)
def test_the_loop_suits_the_speeds_and_the_fleet(
    play: float, match: float, train: float, start: float, jobs: int, players: int
) -> None:
    speeds = {
        "selfplay": ProgramSpeed(start, play),
        "training": ProgramSpeed(start, train),
        "evaluation": ProgramSpeed(start, match),
    }
    loop = choose_pipeline_sizes(speeds, jobs, players)
    selfplay, training, gate = loop["selfplay"], loop["training"], loop["gate"]
    between, group = training["games_between"], 2 if players == 2 else 2 * players
    assert between <= training["window_games"] <= 10 * between
    assert 1 <= selfplay["games_per_job"] <= between < selfplay["ahead_games"]
    assert jobs / (selfplay["job_ms"] / 1_000) <= 9, "ends of jobs in a second"
    assert gate["floor_games"] % group == 0
    assert 1 <= gate["groups_per_job"] * group <= gate["floor_games"] <= gate["cap_games"]
    # A candidate that wins every game is accepted well before the limit.
    groups = gate["cap_games"] // group * 2 // 3
    sample = build_sample([Tally(1, players - 1, groups * group, 0, 0)], [0] * 2 * group + [groups])
    test = Sprt(0, 70, 0.05, 0.05, exact=True)
    assert test.llr(sample) >= test.bounds[1]
    if start < 2 and play < 3 and jobs < 50:
        assert between * play / jobs + start <= 120, "the first training of a small project comes within two minutes"
