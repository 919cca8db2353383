"""Tests of the branch commands on a fleet that has been training for some time."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver
from ringrift_cluster.protocol.problems import Problem
from statemachine.settings.game_configs import Stage
from statemachine.settings.templates import Template
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.fleet import Fleet
from tests.support.http_server import serve_app
from tests.support.messages import mentions, raises_with
from tests.support.state_machine import change_setting

GAME = "connect4_2p"
RATE = "training.stage.params.learning_rate"
Cli = Callable[..., str]


@pytest.fixture
def fleet() -> Fleet:
    """Return a fleet whose game has a champion."""
    made = Fleet(peers=4)
    while GAME not in made.state.index.champions:
        made.run_round()
    return made


@pytest.fixture
def url(fleet: Fleet, tmp_path: Path) -> Iterator[str]:
    voter = FakeVoter("a", tmp_path)
    voter.adopt(fleet.machine)
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:
        yield url


@pytest.fixture
def cli(url: str) -> Cli:
    def call(*words: str, code: int = 0) -> str:
        done = CliRunner().invoke(app, ["branch", *words], env={"RINGRIFT_API": url, "COLUMNS": "200"})
        assert done.exit_code == code, (words, done.output, done.exception)
        return done.output

    return call


@pytest.mark.system
def test_a_branch_is_started_shown_taken_over_and_back_and_ended(cli: Cli, fleet: Fleet) -> None:
    said = cli("start", GAME, "slow", f"{RATE}=3e-4", "--gpu-hours", "40")
    assert mentions(said, f"{GAME}.slow 40")
    assert fleet.state.branches[f"{GAME}.slow"].spec.changes == {RATE: '"3e-4"'}
    started = dict(fleet.state.branches)
    assert cli("start", GAME, "slow", f"{RATE}=3e-4", "--gpu-hours", "40") != said
    assert fleet.state.branches == started
    for _ in range(40):
        fleet.run_round()
    shown = cli("show", GAME)
    assert re.search(rf"{re.escape(RATE)} +3e-4 +0.004\b", shown)
    assert mentions(shown, 40)
    assert f"{RATE}=3e-4" in cli("list", "-o", "wide")
    before = fleet.state.config(GAME)
    said = cli("promote", GAME, "slow", "--reason", "it learns faster")
    assert mentions(said, f"{GAME}.slow config/{GAME}")
    assert float(fleet.state.config(GAME).training.stage.params["learning_rate"]) == 3e-4
    shown = cli("show", GAME, "slow")
    assert re.search(rf"{re.escape(RATE)} +3e-4 +0.004\b", shown)
    cli("rollback", GAME, "slow", "--reason", "it was chance")
    assert fleet.state.config(GAME) == before
    ended = cli("cancel", GAME, "slow", "--reason", "enough")
    assert mentions(ended, f"{GAME}.slow")
    assert cli("cancel", GAME, "slow", "--reason", "enough") != ended


@pytest.mark.system
@pytest.mark.parametrize(
    "command",
    [("status",), ("elo",), ("elo", "--history"), ("configs", "show"), ("cluster", "cost"), ("configs", "schedule")],
)
def test_tables_of_configs_have_a_branch_below_its_parent(url: str, fleet: Fleet, command: tuple[str, ...]) -> None:
    start = ["branch", "start", GAME, "slow", f"{RATE}=3e-4"]
    for words in (start, [*command]):
        done = CliRunner().invoke(app, words, env={"RINGRIFT_API": url, "COLUMNS": "200"})
        assert done.exit_code == 0, done.output
        for _ in range(20):
            fleet.run_round()
    lines = [line.split() for line in done.output.splitlines() if line.startswith(GAME)]
    names = [line[0] for line in lines]
    first = names.index(f"{GAME}.slow")
    assert names[first - 1] == GAME
    assert "branch" in lines[first][1]


def test_a_model_of_a_branch_is_a_player_by_the_name_of_the_branch_and_by_its_digits(cli: Cli, fleet: Fleet) -> None:
    slow = f"{GAME}.slow"
    cli("start", GAME, "slow", f"{RATE}=3e-4")
    while fleet.state.models[fleet.state.index.champions[slow]].config != slow:
        fleet.run_round()
    ours, theirs = (fleet.state.index.champions[key] for key in (slow, GAME))
    for player, key, other in ((slow, GAME, "champion"), (ours[:12], GAME, "champion"), (GAME, slow, "champion")):
        players = PlayerNameResolver(fleet.state, key).resolve_player_names([player, other])
        assert {name.partition("@")[0] for name in players} == {ours, theirs}
    with raises_with(Problem, "connect4_2p.slwo"):
        PlayerNameResolver(fleet.state, GAME).resolve_gating_player("connect4_2p.slwo")


def test_several_runs_and_other_nets_get_control_runs_which_end_with_them(cli: Cli, fleet: Fleet) -> None:
    said = cli("start", GAME, "fast", f"{RATE}=3e-3", "--runs", "3", "--gpu-hours", "0,5")
    assert mentions(said, "6 0.5 7")
    said = cli("start", GAME, "wide", "initial.params.channels=96")
    assert mentions(said, f"{GAME}.wide-control 2 9")
    specs = {name.removeprefix(f"{GAME}."): row.spec for name, row in fleet.state.branches.items()}
    assert [name for name, spec in specs.items() if spec.control] == [
        "fast-control", "fast-control-2", "fast-control-3", "wide-control"
    ]  # fmt: skip
    assert [name for name, spec in specs.items() if spec.anew] == ["wide", "wide-control"]

    def ended(name: str) -> set[str]:
        return set(re.findall(rf"{GAME}\.([\w-]+)", cli("cancel", GAME, name, "--reason", "no more")))

    assert ended("fast-2") == {"fast-2"}
    assert ended("fast") >= {"fast", "fast-3", "fast-control"}


def test_unknown_names_are_rejected_with_suggestions(cli: Cli, fleet: Fleet) -> None:
    def refused(*words: str, code: int = 1) -> str:
        return cli("start", GAME, "x", *words, code=code)

    assert mentions(refused("training.stage.params.learning_rat=1"), "learning_rat learning_rate")
    assert mentions(refused("wieght=2"), "wieght weight")
    assert "trainign" in refused("trainign.window_games=5")
    assert "window_games" in refused("training.window_games=1,5")
    refused()
    assert GAME in refused(f"weight={fleet.state.config(GAME).weight}")
    refused("--version", "1a2b")
    assert "weight" in refused("weight", code=2)
    assert "learning_rate" in refused("learning_rate=")
    assert "0.001" in refused("weight=2", "--gpu-hours", "0", code=2)
    assert "conect4_2p" in cli("start", "conect4_2p", "x", "weight=2", code=5)
    cli("start", GAME, "a" * 25, "weight=2", "--runs", "2", code=1)
    cli("show", GAME, code=5)
    assert "slwo" in cli("cancel", GAME, "slwo", "--reason", "x", code=5)
    assert not fleet.state.branches
    cli("start", GAME, "a", "weight=2", "--runs", "2")


def test_a_change_of_the_parent_names_the_experiment_and_withholds_its_verdict(cli: Cli, url: str) -> None:
    cli("start", GAME, "slow", f"{RATE}=3e-4")
    for words in (["configs", "set", GAME, "weight=7"], ["settings", "change", f"config/{GAME}", f"{RATE}=0.016"]):
        assert "verdict:" not in cli("show", GAME)
        assert f"{GAME}.slow" in CliRunner().invoke(app, words, env={"RINGRIFT_API": url}).output
    shown = cli("show", GAME)
    assert re.search(rf"{re.escape(RATE)} +3e-4 +0.004.*, then 0.016\b", shown)
    assert re.search(rf"verdict: none.*{re.escape(RATE)}.*\n.*weight", shown)
    cli("start", GAME, "fast", f"{RATE}=0.1")
    assert f"{GAME}.slow" in cli("promote", GAME, "fast")


def test_a_manual_rollback_names_the_experiment(cli: Cli, url: str, fleet: Fleet) -> None:
    while not fleet.state.totals[GAME].promotions:
        fleet.run_round()
    cli("start", GAME, "slow", f"{RATE}=3e-4")
    assert f"{GAME}.slow" in CliRunner().invoke(app, ["models", "rollback", GAME], env={"RINGRIFT_API": url}).output
    # The branch has no budget, so a wait for its end would never return.
    assert "verdict: none" in cli("wait", GAME, "slow", "--timeout", "0.01s", code=13)


def test_wait_times_out_and_a_branch_without_a_model_has_no_verdict(cli: Cli) -> None:
    cli("wait", GAME, "slow", code=5)
    cli("start", GAME, "slow", f"{RATE}=3e-4")
    cli("wait", GAME, "slow", "--timeout", "soon", code=2)
    assert "running" in cli("wait", GAME, "slow", "--timeout", "0.01s", code=124)
    cli("cancel", GAME, "slow")
    assert re.search(rf"verdict: none.*{GAME}.slow", cli("wait", GAME, "slow", code=12))


def test_a_population_accepts_a_short_parameter_name(cli: Cli, fleet: Fleet) -> None:
    cli("population", GAME, "--size", "2", "--vary", "learning_rate=0.01|0.02", "--gpu-hours", "40")
    assert fleet.state.populations[f"{GAME}.population"].spec.vary == {RATE: "0.01|0.02"}
    members = [fleet.state.config(f"{GAME}.population-{number}") for number in (1, 2)]
    assert {member.training.stage.params["learning_rate"] for member in members} == {"0.01", "0.02"}


def test_a_budget_of_one_hour_is_singular(cli: Cli) -> None:
    outputs = [
        cli("start", GAME, "single", "weight=2", "--gpu-hours", "1"),
        cli("start", GAME, "double", "weight=2", "--gpu-hours", "1", "--runs", "2"),
        cli("population", GAME, "--vary", f"{RATE}=0.01|0.02", "--gpu-hours", "1"),
        cli("show", GAME, "population"),
    ]
    for output in outputs:
        assert re.findall(r"\b1 machine (hours?)", output) == ["hour"]


@pytest.mark.system
def test_a_population_is_started_and_its_history_is_read_and_its_strongest_taken_over(cli: Cli, fleet: Fleet) -> None:
    wanted = ("population", GAME, "--size", "3", "--vary", f"{RATE}=1e-4..1e-2,log", "--gpu-hours", "0.02")
    said = cli(*wanted)
    members = [f"{GAME}.population-{number}" for number in (1, 2, 3)]
    rates = [fleet.state.config(member).training.stage.params["learning_rate"] for member in members]
    assert all(re.search(rf"{re.escape(member)} +{rate}\n", said) for member, rate in zip(members, rates, strict=True))
    assert mentions(said, "3 0.02")
    started = dict(fleet.state.branches)
    assert cli(*wanted) != said
    assert fleet.state.branches == started
    assert mentions(cli("show", GAME), "0.001 0.02")
    cli("promote", GAME, "population", "--reason", "why not", code=1)
    for _ in range(2_000):
        fleet.run_round()
        if fleet.state.populations[f"{GAME}.population"].is_over:
            break
    assert re.search(rf"completed +0\.02\S*/0\.02 +{re.escape(RATE)}=1e-4..1e-2,log ", cli("list", "-o", "wide"))
    shown = cli("wait", GAME, "population")
    assert f"{RATE}=1e-4..1e-2,log" in shown
    assert re.search(r"population-\d .*population-\d .*learning_rate=", shown)
    strongest = re.search(rf"promote {GAME} (population-\d) --reason", shown)
    assert strongest
    assert f"{GAME}.{strongest[1]}" in cli("promote", GAME, "population", "--reason", "it won")
    assert f"{GAME}.{strongest[1]}" in cli("rollback", GAME, "population", "--reason", "it was chance")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ((f"{RATE}=1e-2..1e-4",), "low high"),
        ((f"{RATE}=fast",), "fast"),
        ((f"{RATE}=0..1",), "0.0..1.0"),
        (("training.stage.params.learning_rat=1..5",), "learning_rat"),
        (("training.window_games=0.5..9.5",), "window_games"),
        (("training.games_between=0..50",), "training.games_between"),
        (("initial.params.channels=32|64",), "initial"),
        (("channels=32|64",), "initial"),
        (("learning_rate=0.1..0.2", "--vary", f"{RATE}=0.3..0.4"), RATE),
        ((f"{RATE}=1e-4..1e-2,log", "--size", "17"), "17"),
        ((f"{RATE}=1e-4..1e-2,log", "--size", "1"), "1"),
        ((f"{RATE}=1e-4..1e-2,log", "--name", "a" * 25), "a" * 25),
    ],
)
def test_invalid_range_is_rejected_and_no_member_starts(
    cli: Cli, fleet: Fleet, words: tuple[str, ...], said: str
) -> None:
    code = 2 if said.isdecimal() else 1
    assert mentions(cli("population", GAME, "--gpu-hours", "40", "--vary", *words, code=code), said)
    assert not fleet.state.branches


def test_start_echoes_the_stored_durations_and_sizes(cli):
    output = cli("start", GAME, "slow", "training.timeout_ms=500min", "training.ram_bytes=16B")
    assert all(text in output for text in ("8 h 20 min", "16 B"))


def test_an_empty_value_is_refused_for_a_number_of_a_users_program(cli: Cli, fleet: Fleet) -> None:
    config = fleet.state.config(GAME)
    training = replace(config.training, stage=Stage("fit", params={"passes": "3"}))
    fleet.apply(change_setting("template/fit", Template(("fit", "{passes}"))))
    fleet.apply(change_setting(f"config/{GAME}", replace(config, training=training)))
    assert "passes" in cli("start", GAME, "x", "passes=", code=1)
    assert not fleet.state.branches
    cli("start", GAME, "x", "passes=4")
