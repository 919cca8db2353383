"""The state machine accepts each initial settings profile, and the built-in programs accept its arguments."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.jobs import templates
from executors.workloads import evaluation, init, selfplay, training
from executors.workloads.games.boards import CONFIGS
from ringrift_cluster.config import settings_profiles
from ringrift_cluster.controllers.work_items import build_stage_item
from statemachine.commands import encode_command
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.commands.work import AddWork
from statemachine.entries import encode_entry
from statemachine.errors import Done, Rejected
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.machine import StateMachine
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template
from statemachine.types import Needs

PROGRAMS = {
    "init": init.parser,
    "selfplay": selfplay.parser,
    "training": training.parser,
    "evaluation": evaluation.parser,
}
PROFILES = list(settings_profiles.Profile)


def stages(profile: settings_profiles.Profile) -> list[tuple[str, AddWork, Template]]:
    """Return one work item and its template for each stage of each config, as the policies would create them."""
    made = settings_profiles.build_profile_settings(profile)
    found = []
    for name, config in made.items():
        if not isinstance(config, GameConfig):
            continue
        key = name.removeprefix("config/")
        rest = {"games": "10", "groups": "4", "games_seen": "99"}
        for work_type, stage in (
            ("initial", config.initial),
            ("selfplay", config.selfplay.stage),
            ("training", config.training.stage),
            ("evaluation", config.gate.stage),
        ):
            work = build_stage_item(f"{work_type}-{key}", work_type, key, stage, params=rest)
            template = made[f"template/{stage.template}"]
            assert isinstance(template, Template)
            found.append((key, work, template))
    return found


def argv(work: AddWork, template: Template, folder: Path) -> list[str]:
    job = Job(
        job=f"{work.work}.1",
        work=work.work,
        work_type=work.work_type,
        config=work.config,
        peer="a",
        incarnation=1,
        fence=1,
        desired=Desired.RUN,
        actual=Actual.PENDING,
        granted_at_ms=0,
        lease_ms=1,
        renewed_at_ms=0,
        needs=Needs(),
        timeout_ms=1,
    )
    paths = templates.JobPaths(
        job_dir=folder,
        python="python",
        inputs={name: folder / name for name in ("model", "init", "a", "b", "games-0000.npz")},
        lists={"games": folder / "inputs-games.txt"},
    )
    return list(templates.render_job_command(template, work, job, paths, {}).argv)


@pytest.mark.parametrize("profile", PROFILES)
def test_applying_a_profile_twice_keeps_existing_settings(profile: settings_profiles.Profile) -> None:
    machine = StateMachine()
    commands = settings_profiles.encode_profile_commands(profile)
    machine.apply(1, 1, encode_entry(1, 0, [encode_command(RaiseFeatureLevel(SUPPORTED_FEATURE_LEVEL))]))
    first = machine.apply(2, 1, encode_entry(1, 0, commands))
    again = machine.apply(3, 1, encode_entry(1, 1, commands))
    assert all(isinstance(result, Done) for result in first)
    assert all(isinstance(result, Rejected) and result.code == "conflict" for result in again)


@pytest.mark.parametrize("profile", PROFILES)
def test_every_program_understands_the_arguments_of_its_stage(
    profile: settings_profiles.Profile, tmp_path: Path
) -> None:
    for key, work, template in stages(profile):
        assert key in CONFIGS
        words = argv(work, template, tmp_path)
        module = words[2].rpartition(".")[2]
        read = vars(PROGRAMS[module]().parse_args(words[3:]))
        assert read["config"] == key
        assert str(read["seed"]) == work.params["seed"]


def test_demo_trains_three_games_and_evaluates_with_at_least_100_games() -> None:
    demo = settings_profiles.build_profile_settings(settings_profiles.Profile.DEMO)
    configs = {name.removeprefix("config/"): c for name, c in demo.items() if isinstance(c, GameConfig)}
    assert set(configs) == {"connect4_2p", "square8_2p", "hex8_3p"}
    assert all(c.gate.floor_games >= 100 for c in configs.values())
    assert set(settings_profiles.build_profile_settings(settings_profiles.Profile.FLEET)) >= {
        f"config/{b}_{n}p" for b in settings_profiles.BOARDS for n in (2, 3, 4)
    }
