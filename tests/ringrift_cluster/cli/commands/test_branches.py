"""Branches from the command line, on a fleet that has learnt for a while."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from ringrift_cluster.api.admission.players import Roster
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.protocol.problems import Problem
from tests.support.feeding import Voter, services_of
from tests.support.fleet import Fleet
from tests.support.served import served

GAME = "connect4_2p"
RATE = "training.stage.params.learning_rate"
Cli = Callable[..., str]


@pytest.fixture
def fleet() -> Fleet:
    """Its game has a champion."""
    made = Fleet(peers=4)
    while GAME not in made.state.index.champions:
        made.turn()
    return made


@pytest.fixture
def url(fleet: Fleet, tmp_path: Path) -> Iterator[str]:
    voter = Voter("a", tmp_path)
    voter.adopt(fleet.machine)
    with served(create_app(services_of(voter, {"a": "http://127.0.0.1:1"}))) as url:
        yield url


@pytest.fixture
def cli(url: str) -> Cli:
    def call(*words: str, code: int = 0) -> str:
        done = CliRunner().invoke(app, ["branch", *words], env={"RINGRIFT_API": url, "COLUMNS": "200"})
        assert done.exit_code == code, (words, done.output, done.exception)
        return done.output

    return call


def test_a_branch_is_started_shown_taken_over_and_back_and_ended(cli: Cli, fleet: Fleet) -> None:
    said = cli("start", GAME, "slow", f"{RATE}=3e-4", "--gpu-hours", "40")
    assert f"{GAME}.slow learns beside {GAME}\n" in said
    assert "1 run of 40 GPU hours; with the game itself 2 share its machines alike" in said
    assert fleet.state.branches[f"{GAME}.slow"].spec.changes == {RATE: '"3e-4"'}
    assert "nothing new was" in cli("start", GAME, "slow", f"{RATE}=3e-4", "--gpu-hours", "40")
    for _ in range(40):
        fleet.turn()
    shown = cli("show", GAME)
    assert re.search(rf"{re.escape(RATE)} +3e-4 +0.004 now, by the games played\n", shown)
    assert re.search("at equal machine time, .* is stronger than .* One run of each says nothing", shown)
    assert "It goes on until each run has used 40 GPU hours." in shown
    assert f"{RATE}=3e-4" in cli("list")
    said = cli("take-over", GAME, "slow", "--reason", "it learns faster")
    assert f"{GAME} goes on with what {GAME}.slow has" in said
    assert re.search(f"champion: .* in place of .*\nchanged settings: config/{GAME}\n", said)
    shown = cli("show", GAME, "slow")
    assert re.search(rf"field +slow +{GAME} before\n{re.escape(RATE)} +3e-4 +0.004 now, by the games played\n", shown)
    assert "as before it took over" in cli("take-back", GAME, "slow", "--reason", "it was chance")
    assert f"{GAME}.slow ended" in cli("end", GAME, "slow", "--reason", "enough")
    assert "it was over already" in cli("end", GAME, "slow", "--reason", "enough")


@pytest.mark.parametrize(
    "command", [("status",), ("elo",), ("elo", "--history"), ("pipeline",), ("cost",), ("schedule",)]
)
def test_tables_of_configs_have_a_branch_below_its_parent(url: str, fleet: Fleet, command: tuple[str, ...]) -> None:
    start = ["branch", "start", GAME, "slow", f"{RATE}=3e-4"]
    for words in (start, [*command]):
        done = CliRunner().invoke(app, words, env={"RINGRIFT_API": url, "COLUMNS": "200"})
        assert done.exit_code == 0, done.output
        for _ in range(20):
            fleet.turn()
    lines = [line.split() for line in done.output.splitlines() if line.startswith(GAME)]
    names = [line[0] for line in lines]
    first = names.index(f"{GAME}.slow")
    assert names[first - 1] == GAME
    assert lines[first][1] == "(branch)"


def test_a_model_of_a_branch_is_a_player_by_the_name_of_the_branch_and_by_its_digits(cli: Cli, fleet: Fleet) -> None:
    slow = f"{GAME}.slow"
    cli("start", GAME, "slow", f"{RATE}=3e-4")
    while fleet.state.models[fleet.state.index.champions[slow]].config != slow:
        fleet.turn()
    ours, theirs = (fleet.state.index.champions[key] for key in (slow, GAME))
    for player, key, other in ((slow, GAME, "champion"), (ours[:12], GAME, "champion"), (GAME, slow, "champion")):
        players = Roster(fleet.state, key).find_all([player, other])
        assert {name.partition("@")[0] for name in players} == {ours, theirs}
    with pytest.raises(Problem, match="no player of"):
        Roster(fleet.state, GAME).find("connect4_2p.slwo")


def test_several_runs_and_other_nets_get_control_runs_which_end_with_them(cli: Cli, fleet: Fleet) -> None:
    said = cli("start", GAME, "fast", f"{RATE}=3e-3", "--runs", "3", "--gpu-hours", "0,5")
    assert "6 runs of 0.5 GPU hours each; with the game itself 7 share its machines alike" in said
    said = cli("start", GAME, "wide", "initial.params.channels=96")
    assert f"compared with 1 run without changes: {GAME}.wide-control" in said
    assert "2 runs, until somebody ends them; with the game itself and its other branches 9 share" in said
    specs = {name.removeprefix(f"{GAME}."): row.spec for name, row in fleet.state.branches.items()}
    assert [name for name, spec in specs.items() if spec.control] == [
        "fast-control", "fast-control-2", "fast-control-3", "wide-control"
    ]  # fmt: skip
    assert [name for name, spec in specs.items() if spec.anew] == ["wide", "wide-control"]
    assert cli("end", GAME, "fast-2", "--reason", "no more") == f"{GAME}.fast-2 ended\n"
    assert f"{GAME}.fast, {GAME}.fast-3, {GAME}.fast-control, " in cli("end", GAME, "fast", "--reason", "no more")


def test_what_is_not_there_is_refused_with_near_names_and_nothing_starts(cli: Cli, fleet: Fleet) -> None:
    def refused(*words: str, code: int = 1) -> str:
        return cli("start", GAME, "x", *words, code=code)

    assert "has no parameter 'learning_rat'; known are learning_rate" in refused("training.stage.params.learning_rat=1")
    assert "unknown field `wieght`; known are weight" in refused("wieght=2")
    assert "has no object trainign" in refused("trainign.window_games=5")
    assert "Expected `int`, got `float`" in refused("training.window_games=1,5")
    assert "name a field with its value, or a version" in refused()
    assert f"{GAME} has all of these values already" in refused(f"weight={fleet.state.config(GAME).weight}")
    assert "whose code travels" in refused("--version", "1a2b")
    assert "is not name=value" in refused("weight", code=2)
    assert "'0' is less than 0.001 hours" in refused("weight=2", "--gpu-hours", "0", code=2)
    assert "no game config 'conect4_2p'" in cli("start", "conect4_2p", "x", "weight=2", code=5)
    assert "characters are left for it" in cli("start", GAME, "a" * 25, "weight=2", "--runs", "2", code=1)
    assert "no branch" in cli("show", GAME, code=5)
    assert "has no branch 'slwo'" in cli("end", GAME, "slwo", "--reason", "x", code=5)
    assert not fleet.state.branches


def test_a_population_is_started_and_its_history_is_read_and_its_strongest_taken_over(cli: Cli, fleet: Fleet) -> None:
    wanted = ("population", GAME, "--size", "3", "--vary", f"{RATE}=1e-4..1e-2,log", "--gpu-hours", "0.1")
    said = cli(*wanted)
    members = [f"{GAME}.population-{number}" for number in (1, 2, 3)]
    rates = [fleet.state.config(member).training.stage.params["learning_rate"] for member in members]
    assert all(re.search(rf"{re.escape(member)} +{rate}\n", said) for member, rate in zip(members, rates, strict=True))
    assert "3 members with 0.1 GPU hours together" in said
    assert "nothing new was" in cli(*wanted)
    assert "Its next matches are after 0.005 of 0.1 GPU hours." in cli("show", GAME)
    assert "have not met yet" in cli("take-over", GAME, "population", "--reason", "why not", code=1)
    for _ in range(2_000):
        fleet.turn()
        if fleet.state.populations[f"{GAME}.population"].is_over:
            break
    assert re.search(rf"completed +0\.1\S*/0\.1 +{re.escape(RATE)}=1e-4..1e-2,log ", cli("list"))
    shown = cli("show", GAME, "population")
    assert f"varies {RATE}=1e-4..1e-2,log\n" in shown
    assert re.search(r"after 0.1 GPU hours\n *member +Elo +learning_rate\n", shown)
    assert re.search(r"population-\d went on from connect4_2p.population-\d with learning_rate=", shown)
    strongest = re.search(rf"take-over {GAME} (population-\d) --reason TEXT` has", shown)
    assert strongest
    assert f"goes on with what {GAME}.{strongest[1]} has" in cli("take-over", GAME, "population", "--reason", "it won")
    assert f"took over {GAME}.{strongest[1]}" in cli("take-back", GAME, "population", "--reason", "it was chance")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        ((f"{RATE}=1e-2..1e-4",), "low must be below high"),
        ((f"{RATE}=fast",), "a range is"),
        ((f"{RATE}=0..1",), "write 0.0..1.0 for what lies between"),
        (("training.stage.params.learning_rat=1..5",), "has no parameter 'learning_rat'"),
        (("training.window_games=0.5..9.5",), "Expected `int`"),
        (("training.games_between=0..50",), "training.games_between"),
        (("initial.params.channels=32|64",), "nothing below `initial` can vary"),
        ((f"{RATE}=1e-4..1e-2,log", "--size", "17"), "17"),
        ((f"{RATE}=1e-4..1e-2,log", "--size", "1"), "1"),
        ((f"{RATE}=1e-4..1e-2,log", "--name", "a" * 25), "characters are left for it"),
    ],
)
def test_a_range_that_cannot_be_is_refused_and_no_member_starts(
    cli: Cli, fleet: Fleet, words: tuple[str, ...], said: str
) -> None:
    code = 2 if said.isdecimal() else 1
    assert said in cli("population", GAME, "--gpu-hours", "40", "--vary", *words, code=code)
    assert not fleet.state.branches
