"""One-sided A/B tests, LLR histories, cancelled gauntlets and search estimates, through the command line."""

from __future__ import annotations

import json
from typing import Any

import pytest

from ringrift_cluster.cli.render.sprt import format_elo, format_elo_interval
from ringrift_cluster.client import Client
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.operations.evaluation.player_test_views import MAX_POINTS
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.matches import VoidMatch
from statemachine.commands.plans import RecordPlanGames
from statemachine.commands.searches import BeginGeneration, ConfirmSearch, RecordSearchOptimum, TellCandidate
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.types import MatchResult, Tally
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.state_machine import build_pair_result, digest_of, model_file

CONFIG = "connect4_2p"
START = ("tests", "start", CONFIG, "heuristic", "random", "--id", "t")


@pytest.fixture(autouse=True)
def _seeded(cli: Any) -> None:
    cli("settings", "seed", "demo")


def complete(voter: FakeVoter, item: AddWork, **result: Any) -> None:
    voter.commit_commands(item, ClaimWork(f"claim-{item.work}", "worker", (item.work_type,)))
    job = voter.machine.state.jobs[f"{item.work}.1"]
    voter.commit_commands(CompleteJob(job.job, job.fence, **result))


@pytest.mark.system
def test_a_one_sided_test_shows_its_llr_history_bounds_and_pairs(cli: Any, voter: FakeVoter, url: str) -> None:
    cli(*START, "--sprt", "-1.75,0.25", "--normalized")
    results = [
        build_pair_result("heuristic", "random", wins=2, draws=1),
        build_pair_result("random", "heuristic", wins=1),
    ] * 125
    voter.commit_commands(
        *(RecordPlanGames(f"m{n}", "t", "test", result) for n, result in enumerate(results)), VoidMatch("m0", "bad")
    )
    test = json.loads(cli("tests", "show", "t", "--json"))
    assert test["max_games"] == 10**6
    expected = {"method": "one-sided", "exact": True, "elo0": -1.75, "elo1": 0.25, "normalized": True}
    assert expected.items() <= test["sprt"].items()
    with Client(url) as client:
        assert list(client.abtest("t").pairs) == [125, 0, 124, 0, 248]
        points = client.abtest_history("t").points
    assert (len(points), points[-1].games, points[-1].llr) == (MAX_POINTS, 994, test["sprt"]["llr"])
    assert [point.games for point in points] == sorted({point.games for point in points})
    text = cli("tests", "show")
    assert f"{test['sprt']['llr']:.2f} (-2.94, 2.94)" in text
    assert "125 0 124 0 248" in text


@pytest.mark.parametrize(("wins", "losses", "result", "decision"), [(99, 0, "passed", "H1"), (0, 99, "failed", "H0")])
def test_a_perfect_score_decides_a_test_without_an_elo_figure(cli, voter, wins, losses, result, decision) -> None:
    cli(*START, "--sprt", "[0, 20]")
    voter.commit_commands(RecordPlanGames("m", "t", "test", build_pair_result("heuristic", "random", wins, losses)))
    voter.commit_commands(*advance_match_plans(voter.machine.state))
    test = json.loads(cli("tests", "show", "--json"))
    assert (test["status"], test["result"], test["summary"][:2]) == ("completed", result, decision)
    assert "2000" not in cli("tests", "show") + cli("tests", "list")


def test_released_options_start_a_two_sided_test(cli: Any) -> None:
    test = json.loads(cli(*START, "--elo", "10", "--json"))
    assert (test["sprt"]["method"], test["sprt"]["elo1"], test["max_games"]) == ("two-sided", 10, 1_000)
    assert json.loads(cli(*START[:-1], "fixed", "--fixed", "--json"))["sprt"] is None


def test_invalid_sprt_options_start_nothing(cli: Any, voter: FakeVoter) -> None:
    for options in ("2,0", "2", "0,nan", "0,1,5", "0,2 --fixed", "0,2 --elo 35"):
        assert "--sprt" in cli(*START, "--sprt", *options.split(), code=2)
    assert "--sprt" in cli(*START, "--normalized", code=2)
    for options, value in (("0,0.0005", "0.0005"), ("0,300 --normalized", "200"), ("0,2,0.5,0.05", "alpha")):
        assert value in cli(*START, "--sprt", *options.split(), code=1)
    assert not voter.machine.state.plans


def test_a_gauntlet_shows_its_history_and_can_be_cancelled(cli: Any, voter: FakeVoter, url: str) -> None:
    model = digest_of("new")
    complete(voter, AddWork("train", "training", CONFIG), outputs=(model_file("new"),))
    voter.commit_commands(StartGauntlet("gate", CONFIG, model, "random"))
    for name, opponent, wins, losses in (("e0", "random", 100, 0), ("e1", "heuristic", 3, 3), ("e2", "random", 99, 1)):
        result = MatchResult(f"{model}@policy-only", opponent, (Tally(1, 1, wins, losses, 0),), (losses, 0, wins))
        complete(voter, AddWork(name, "evaluation", CONFIG, gauntlet="gate"), match=result)
    with Client(url) as client:
        history = client.gauntlet_history()
    assert [(point.games, round(point.llr)) for point in history.points] == [(100, 18), (200, 36)]
    text = cli("tests", "show", "gate")
    assert "35.86" in text
    assert "2000" not in text
    cli("tests", "cancel", "ga", "--reason", "wrong opponent")
    state = voter.machine.state
    assert (state.gauntlets["gate"].status, state.models[model].status) == ("abandoned", "candidate")
    cli("tests", "cancel", "unknown", code=5)


def test_clamped_elo_values_are_printed_as_open_intervals() -> None:
    assert (format_elo(0.44, -1.3, 2.2), format_elo(56.1, 14, 98)) == ("+0.4", "+56")
    assert format_elo_interval(712.2, 1999.9999) == "+712 or more"
    assert format_elo_interval(-2000, -712.2) == "-712 or less"


def test_a_search_takes_names_with_spaces_and_shows_its_estimate(cli: Any, voter: FakeVoter) -> None:
    cli("settings", "set", "template/probe", '{"argv": ["probe", "{Skill Level}"]}')
    cli("search", "start", "--space", "Skill Level=0..20,integer", "--template", "probe", "--measure", "x", "--id", "s")
    voter.commit_commands(
        BeginGeneration("s", 1, (("7",),), ""), TellCandidate("s", 1, 0, "1"), ConfirmSearch("s", ("2", "3", "4"))
    )
    search = json.loads(cli("search", "show", "--json"))
    assert (search["confirmations"], search["best"]["params"]) == (8, {"Skill Level": "7"})
    assert "3 ± 2.5" in cli("search", "show")
    assert "warnings" not in json.loads(cli("search", "apply", "s", "template/probe", "--json"))
    assert voter.machine.state.template("probe").defaults == {"Skill Level": "7"}


@pytest.mark.system
@pytest.mark.parametrize(
    "target",
    [
        ["template/probe"],
        ["config/connect4_2p", "--path", "training.stage.params"],
        ["config/connect4_2p", "--path", "training.params_by_games.0"],
    ],
)
def test_search_apply_writes_an_unused_parameter_with_a_warning(cli: Any, voter: FakeVoter, target: list[str]) -> None:
    cli("settings", "set", "template/probe", '{"argv": ["probe", "{rate}"]}')
    cli("settings", "seed", "demo")
    cli("configs", "set", "connect4_2p", "training.template=probe")
    cli("search", "start", "--space", "rate=0..9,integer", "--space", "dropout=0..9,integer", "--id", "s")
    voter.commit_commands(BeginGeneration("s", 1, (("7", "7"),), ""), TellCandidate("s", 1, 0, "1"))
    _, warning = cli("search", "apply", "s", *target).splitlines()
    assert mentions(warning, "probe dropout")
    assert '"dropout":"7"' in voter.machine.state.settings[target[0]].value


def test_a_search_shows_and_applies_its_optimum_instead_of_its_luckiest_match(cli: Any, voter: FakeVoter) -> None:
    cli("settings", "set", "template/probe", '{"argv": ["probe", "{margin}"]}')
    cli("search", "start", "--space", "margin=0..900", "--template", "probe", "--measure", "score", "--id", "s")
    voter.commit_commands(
        BeginGeneration("s", 1, (("777",),), ""),
        TellCandidate("s", 1, 0, "0.875"),
        RecordSearchOptimum("s", ("444",)),
        BeginGeneration("s", 2, (("555",),), ""),
    )
    search = json.loads(cli("search", "show", "--json"))
    assert (search["optimum"], search["best"]["params"]) == ({"margin": "444"}, {"margin": "777"})
    for text in (cli("search", "show"), cli("search", "list", "-o", "wide")):
        assert ("444" in text, "777" in text, "0.875" in text) == (True, False, False)
    cli("search", "apply", "s", "template/probe")
    assert voter.machine.state.template("probe").defaults == {"margin": "444"}
