"""Projects with only an evaluation stage, and players that are code versions or have options."""

from __future__ import annotations

import json
import tarfile
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from executors.engines import player_options
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.operations.evaluation.gauntlets import build_start_gauntlet_command
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.operations.projects.versions import find_versions_to_keep
from ringrift_cluster.projects import git_revisions, manifest
from ringrift_cluster.protocol.gauntlets import GauntletRun, Thoroughness
from ringrift_cluster.protocol.problems import Problem
from statemachine.evaluation import sprt
from statemachine.evaluation.samples import build_sample
from statemachine.settings.templates import Template
from statemachine.work import project_versions
from tests.ringrift_cluster.controllers.evaluation.test_concurrency import GATE, LONG_TEST, Arena
from tests.support.checkouts import git, write
from tests.support.extensions import ALL_POLICIES
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    build_pair_result,
    change_setting,
    define_game_config,
    define_template,
    given,
    train_candidate,
)

pytestmark = pytest.mark.system

MANIFEST = """
configs = ["chess"]
[evaluation]
run = "echo {tree_a} {tree_b} {options_a} {options_b} {participant_a} {participant_b} wins 1 draws 0 losses 1"
summary = 'wins (?P<wins>\\d+) draws (?P<draws>\\d+) losses (?P<losses>\\d+)'
"""


@pytest.fixture
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A checkout with the branches `base` and `patch`."""
    root = tmp_path / "engine"
    write(root, manifest.FILE, text=MANIFEST)
    git(root, "init", "-q")
    for branch in ("base", "patch"):
        git(root, "checkout", "-qb", branch)
        write(root, "search.c", text=branch)
        git(root, "add", "-A")
        git(root, "commit", "-qm", branch)
    monkeypatch.chdir(root)
    return root


def test_one_command_registers_a_project_and_tests_two_commits(cli: Any, voter: FakeVoter, repository: Path) -> None:
    write(repository, "search.c", text="uncommitted")
    cli("tests", "start", "chess", "git:patch,Skill Level=3,Hash=64", "git:base", "--id", "t")
    state = voter.machine.state
    current, base, patch = sorted(
        state.project("engine").versions, key=lambda v: (v.clean, v.commit == head(repository))
    )
    assert state.project("engine").selected == state.project("engine").versions[-1].digest == current.digest
    assert {base.digest, patch.digest} <= find_versions_to_keep(state)
    test = json.loads(cli("tests", "show", "t", "--json"))
    assert test["name_a"] == f"git:{patch.commit[:10]},Hash=64,Skill Level=3"
    params = advance_match_plans(state)[0].params
    assert json.loads(params["options_a"]) == {"Hash": "64", "Skill Level": "3"}
    assert (params["participant_b"], "options_b" in params) == (f"build:{base.digest[:12]}", False)
    assert [name for name, (policy, _) in ALL_POLICIES.items() if policy(state)] == ["plans"]
    assert [stage["stage"] for stage in json.loads(cli("configs", "show", "--json"))["configs"][0]["stages"]] == [
        "evaluation"
    ]

    cli("tournament", "start", "chess", "current,Hash=1", "current", f"git:{base.commit[:7]},Hash=1", "--id", "cup")
    assert list(voter.machine.state.plans["cup"].options.values()) == [{"Hash": "1"}] * 2
    for player in ("patch", "git:nowhere", "current,Hash", "current,A=1,A=2", "current@nodes:3"):
        with pytest.raises(Problem):
            PlayerNameResolver(voter.machine.state, "chess").resolve_player_names([player])
    cli("settings", "change", "config/chess", "enabled=true", code=1)


def test_a_new_commit_does_not_displace_its_opponent(
    cli: Any, voter: FakeVoter, repository: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(project_versions, "MAX_LISTED_VERSIONS", 3)
    for number in range(2):
        cli("tests", "start", "chess", "git:HEAD", "git:base", "--id", f"t{number}")
        cli("tests", "cancel", f"t{number}")
        write(repository, "search.c", text=f"patch {number}")
        git(repository, "commit", "-qam", "next")
    cli("tests", "start", "chess", "git:HEAD", "git:base")
    commits = {version.commit for version in voter.machine.state.project("engine").versions}
    assert commits == {*git(repository, "rev-parse", "HEAD", "HEAD~2", "base").split()}


def head(repository: Path) -> str:
    return git(repository, "rev-parse", "HEAD")


def test_a_commit_is_packed_with_its_submodules_and_its_own_build(repository: Path, tmp_path: Path) -> None:
    project = manifest.load_project(repository, "")
    write(repository, "nets/small.txt")
    for words in (("init", "-q"), ("add", "-A"), ("commit", "-qm", "net")):
        git(repository / "nets", *words)
    write(repository, manifest.FILE, text=f'{MANIFEST}[build]\nrun = "make"')
    git(repository, "add", "-A")
    git(repository, "commit", "-qm", "build")
    (repository / "nets/small.txt").unlink()
    (tmp_path / "packed").mkdir()
    packed = git_revisions.pack_commit(project, head(repository), tmp_path / "packed")
    assert (packed.version.build, packed.version.revision()) == (("make",), head(repository))
    with tarfile.open(packed.file) as archive:
        assert archive.getnames() == ["nets/small.txt", manifest.FILE, "search.c"]


def test_a_commit_from_before_the_project_file_is_built_without_its_packages(repository: Path, tmp_path: Path) -> None:
    git(repository, "rm", "-q", manifest.FILE)
    git(repository, "commit", "-qm", "engine only")
    write(repository, manifest.FILE, text=f'{MANIFEST}[build]\npackages = "requirements.txt"\nrun = "make"')
    write(repository, "requirements.txt", text="chess")
    (tmp_path / "packed").mkdir()
    packed = git_revisions.pack_commit(manifest.load_project(repository, ""), head(repository), tmp_path / "packed")
    assert (packed.version.build, packed.lock) == (("make",), None)


@pytest.mark.parametrize(
    ("player", "argv"),
    [
        ("g1@nodes:300", ("{engine}",)),
        ("g1@nodes:300", ("{participant_a}", "{participant_b}")),
        ("g1,Hash=1", ("{options_a}", "{options_b}")),
        ("random,Hash=1", ("{options_a}", "{options_b}")),
    ],
)
def test_a_setting_is_accepted_only_if_the_program_receives_it(player: str, argv: tuple[str, ...]) -> None:
    cluster = given(define_template(), define_game_config(), *train_candidate("new"))
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", Template(argv=("match", "{a}", "{b}", *argv[1:]))))
    with pytest.raises(Problem):
        PlayerNameResolver(cluster.state, CONFIG).resolve_player_names([player, "g1"])
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", Template(argv=("match", *argv))))
    assert len({*PlayerNameResolver(cluster.state, CONFIG).resolve_player_names([player, "g1", "random"])}) == 3


def test_options_survive_any_order_and_spacing() -> None:
    rng = Random(1)
    for _ in range(200):
        options = {
            f"{rng.choice('aé')} {n}": rng.choice(("", "1", 'x="y" {z}', "/a b")) for n in range(rng.randint(1, 5))
        }
        texts = [
            f"{name}{rng.choice(('=', ' = '))}{value}" for name, value in rng.sample([*options.items()], len(options))
        ]
        (text, _) = player_options.rejoin_players_with_options(("base", *texts, "other"))
        player, parsed = player_options.parse_player(text)
        assert (player, parsed) == ("base", options)
        assert player_options.format_player_with_options(player, parsed) == player_options.format_player_with_options(
            "base", options
        )


@pytest.mark.parametrize("test", [replace(LONG_TEST, games=3_000), replace(GATE, elo1=3, cap_games=3_000)])
def test_the_jobs_of_a_test_get_consecutive_ranges_of_openings(test: Any) -> None:
    arena = Arena(nodes=1, slots=8)
    arena.cluster.apply_steps(change_setting(f"template/{TEMPLATE}", Template(argv=("match", "{first_opening}"))), test)
    for _ in range(120):
        arena.step()
    params = [item.spec.params for item in arena.cluster.state.work.values() if item.spec.gauntlet == "t"]
    assert len(params) > 8
    for earlier, later in pairwise(params):
        assert int(later["first_opening"]) == int(earlier["first_opening"]) + int(earlier["groups"])


@pytest.mark.parametrize("test", [replace(LONG_TEST, sprt=None), GATE])
def test_why_names_the_limit_of_a_short_test(test: Any) -> None:
    arena = Arena(nodes=1, slots=20)
    arena.cluster.apply_steps(test)
    arena.control()
    state = arena.cluster.state
    assert "test_limit" in [
        reason.code for reason in explain_node(SchedulingExplainer(state), state.peers["n0"]).reasons
    ]


@pytest.mark.parametrize("mode", list(Thoroughness))
def test_every_gauntlet_mode_can_accept_and_reject(mode: Thoroughness) -> None:
    cluster = given(define_template(), define_game_config(), *train_candidate("new"))
    request = GauntletRun(config=CONFIG, mode=mode, model="g1", opponent="random")
    cluster.apply_steps(command := build_start_gauntlet_command(cluster.state, request, "t"))
    test, decisive = sprt.build_gauntlet_sprt(cluster.state.gauntlets["t"]), command.cap_games // 2 - 2
    won, lost = (
        build_pair_result("a", "b", wins=decisive, draws=2),
        build_pair_result("a", "b", losses=decisive, draws=2),
    )
    assert test.llr(build_sample(lost.tally, lost.histogram)) < test.bounds[0]
    assert test.llr(build_sample(won.tally, won.histogram)) > test.bounds[1]
