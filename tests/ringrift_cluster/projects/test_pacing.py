"""New configs of a project get independent stages, and the sizes in `ringrift.toml` stay as they are."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from ringrift_cluster.projects.capabilities import ProjectCapabilities
from ringrift_cluster.projects.pacing import choose_pacing
from ringrift_cluster.projects.sizing import ProgramSpeed
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training

STAGE = Stage("run")
LOCKSTEP = GameConfig(STAGE, Selfplay(STAGE), Training(STAGE), Gate(STAGE))
WITH_FIXED_JOBS = replace(LOCKSTEP, training=Training(STAGE, pacing="independent", fixed_sizes=("games_per_job",)))
MEASURED = ProjectCapabilities(speeds={"selfplay": ProgramSpeed(1, 1)})


def choose(loop, capabilities=MEASURED, registered=None):
    config = replace(LOCKSTEP, training=Training(STAGE, **loop.get("training", {})))
    training = choose_pacing(config, loop, capabilities, registered).training
    return training.pacing, training.fixed_sizes


@pytest.mark.parametrize(
    ("loop", "expected"),
    [
        ({}, ("independent", ())),
        (
            {"selfplay": {"job_ms": 5}, "training": {"window_games": 9}},
            ("independent", ("games_per_job", "window_games")),
        ),
        ({"selfplay": {"job_ms": 5}, "training": {"fixed_sizes": ()}}, ("independent", ())),
        ({"training": {"pacing": "lockstep", "games_between": 9}}, ("lockstep", ())),
        ({"training": {"max_candidates": 2}}, ("lockstep", ())),
    ],
)
def test_the_project_file_decides_for_a_new_config(loop, expected):
    assert choose(loop) == expected


def test_an_existing_config_stays_in_lockstep():
    loop = {"training": {"games_between": 9}}
    assert choose(loop, registered=LOCKSTEP) == ("lockstep", ())
    assert choose({"training": {"pacing": "independent"}}, registered=LOCKSTEP) == ("independent", ())


def test_the_jobs_of_a_program_that_ignores_the_number_of_games_keep_their_size():
    fixed = "independent", ("games_per_job",)
    assert choose({}, replace(MEASURED, fixed_games=7)) == fixed
    assert choose({}, ProjectCapabilities(), WITH_FIXED_JOBS) == fixed
    assert choose({}, MEASURED, WITH_FIXED_JOBS) == ("independent", ())
