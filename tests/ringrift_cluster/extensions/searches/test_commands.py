"""`ringrift-node search`."""

from __future__ import annotations

import shlex
from typing import Any

import pytest

from ringrift_cluster.cli.app import app
from statemachine.commands.searches import BeginGeneration, TellCandidate
from tests.ringrift_cluster.cli.calls import runner
from tests.ringrift_cluster.extensions.searches.test_option_requests import OLD, REFEREE, define_engine
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.state_machine import change_setting


@pytest.mark.parametrize(
    ("written", "told"),
    [("-0.5", "-0.5"), ("-3", "-3.0"), ("\u22120,25", "-0.25"), ("0,05", "0.05"), ("12.5k", "12500.0")],
)
def test_the_value_of_a_candidate_is_read_as_people_write_it(
    written: str, told: str, cli: Any, voter: FakeVoter
) -> None:
    cli("search", "start", "--space", "x=\u22121..1_000", "--id", "s0")
    voter.commit_commands(BeginGeneration("s0", 1, (("0.1",), ("0.2",)), ""))
    cli("search", "report", "s0", "1", "0", written)
    assert voter.live_state().searches["s0"].values[0] == told


def test_invalid_search_range_shows_the_expected_syntax() -> None:
    said = runner.invoke(app, ["search", "start", "--space", "rate=0-1"])
    assert (said.exit_code, "rate=LOW..HIGH" in said.output) == (2, True)
    said = runner.invoke(app, ["search", "start", "--space", "rate=1..9,lg"])
    assert (said.exit_code, mentions(said.output, "lg log")) == (2, True)


def test_a_search_is_given_by_its_space_or_by_a_file(cli: Any, voter: FakeVoter) -> None:
    cli("search", "start", "--file", "-", text='{"search_id": "s0", "space": {"x": {"low": 1, "high": 2}}}')
    assert "s0" in voter.live_state().searches
    assert "--space" in cli("search", "start", code=2)


def test_inputs_that_no_program_receives_are_refused(cli: Any, voter: FakeVoter) -> None:
    cli("settings", "set", "template/probe", '{"argv": ["echo", "{margin}"], "summary": "(?P<loss>[0-9]+)"}')
    start = ("search", "start", "--id", "s", "--space", "margin=1..99")
    probe = ("--template", "probe", "--measure", "loss")
    assert mentions(cli(*start, *probe, "-p", "depth=3", code=1), "depth margin")
    assert mentions(cli(*start, *probe, "--space", "Hash=1..9", code=1), "Hash margin")
    assert mentions(cli(*start, "-p", "depth=3", code=2), "depth")
    assert mentions(cli(*start, "--space", "margin=1..9", code=2), "margin")
    assert not voter.live_state().searches
    cli(*start, *probe, "-p", "depth=3", "--force")


def test_a_search_without_jobs_names_the_command_for_reports(cli: Any) -> None:
    assert "search report" in cli("search", "start", "--id", "s", "--space", "x=1..2")
    assert "search report" in cli("search", "show", "s")


def test_one_command_tunes_the_options_of_an_engine(cli: Any, voter: FakeVoter) -> None:
    project, config = define_engine(OLD, "10+0.1")
    voter.commit_commands(project, change_setting("template/referee", REFEREE), config)
    start = ("search", "start", "--id", "s", "--config", "chess", "--space", "Move Overhead=2..64,integer")
    assert mentions(cli(*start, "--template", "referee", "--measure", "score", code=1), "Move Overhead")
    for _ in range(2):
        cli(*start, "-p", "tc=nodes=50")
    voter.commit_commands(BeginGeneration("s", 1, (("7",),), ""), TellCandidate("s", 1, 0, "0.75"))
    cli("search", "apply", "s", "template/referee", code=1)
    suggestion = shlex.split(cli("search", "show", "s").splitlines()[-1])
    assert suggestion[:3] == ["ringrift-node", "tests", "start"]
    cli(*suggestion[1:])
    (test,) = voter.live_state().plans.values()
    assert (list(test.options.values()), test.conditions.params) == ([{"Move Overhead": "7"}], {"tc": "nodes=50"})


def test_a_choice_may_have_dots_and_a_decimal_comma_is_told(cli: Any, voter: FakeVoter) -> None:
    cli("search", "start", "--id", "s0", "--space", "net=../a.pt|../b.pt")
    assert voter.live_state().searches["s0"].spec.space[0].choices == ("../a.pt", "../b.pt")
    for written in ("0,1..0,5", "0.1..0,5", "0.1..0.5,start=0,2"):
        said = cli("search", "start", "--space", f"lr={written}", code=2)
        assert "lr=0.1..0.5" in said


def test_the_newest_search_is_shown_when_none_is_named(cli: Any) -> None:
    cli("search", "show", code=5)
    for name in ("old", "new"):
        cli("search", "start", "--space", "x=1..2", "--id", name)
    assert mentions(cli("search", "show").splitlines()[0], "new")
    assert mentions(cli("search", "show", "olt", code=5), "olt old")


def test_a_search_file_may_spell_numbers_as_table_tools_export_them(cli: Any, voter: FakeVoter) -> None:
    text = '{"search_id": "s0", "generations": 20.0, "target": null, "space": {"x": {"low": "0.001", "high": 2}}}'
    cli("search", "start", "--file", "-", text=text)
    spec = voter.live_state().searches["s0"].spec
    assert (spec.generations, float(spec.space[0].low)) == (20, 0.001)
