"""The `tests` commands, their routes and their client methods."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from ringrift_cluster.cli.render.player_tests import format_test_headline, format_test_result
from ringrift_cluster.client import Client, Unreachable
from ringrift_cluster.client.operations.all_groups import Operations
from ringrift_cluster.client.session import HttpReply, RequestFailure, Send, Session, Wait
from ringrift_cluster.protocol.player_tests import PlayerTestKind, PlayerTestResult
from ringrift_cluster.protocol.reviews import BookStatus, VerdictReview
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.plans import AbandonPlan, EndPlan
from statemachine.commands.reviews import ExcludeNode, HoldVerdict
from statemachine.types import Evidence, HoldKind
from tests.ringrift_cluster.cli.commands.test_reviews import CONFIG, play_pairs, start_job
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.state_machine import digest_of, model_file

START = ("tests", "start", CONFIG, "random", "heuristic", "--id", "t")


@pytest.fixture
def client(cli: Any, url: str) -> Iterator[Client]:
    cli("settings", "seed", "demo")
    with Client(url) as client:
        yield client


def train_model(voter: FakeVoter, name: str) -> str:
    job = start_job(voter, "trainer", "training", test="")
    voter.commit_commands(CompleteJob(job.job, job.fence, outputs=(model_file(name),)))
    return digest_of(name)


def test_one_list_has_all_kinds_under_names_that_commands_accept(cli: Any, voter: FakeVoter, client: Client) -> None:
    old, new = train_model(voter, "old"), train_model(voter, "new")
    stem = f"{CONFIG}-g2-{new[:8]}-{old[:8]}"
    for test_id in (f"gauntlet-{stem}-t0", f"watch-{stem}", f"gauntlet-{stem}-t1"):
        voter.commit_commands(StartGauntlet(test_id, CONFIG, new, f"{old}@policy-only"))
    cli("tests", "start", "g2", "g1")
    cli("tournament", "start", CONFIG, "random", "heuristic")
    tests = client.tests().tests
    assert [test.kind for test in tests] == ["ab", "gating", "regression", "gating"]
    assert {(test.name_a, test.name_b) for test in tests} == {("g2", "g1")}
    _, *rows = cli("tests").splitlines()
    assert [client.test(row.split()[0]).test_id for row in rows] == [test.test_id for test in tests]
    assert new[:8] not in "".join(rows)
    assert client.test("regression-g2").test_id == f"watch-{stem}"
    first_page = client.tests(limit=3)
    assert first_page.tests + client.tests(after=first_page.next).tests == tests
    for test in tests[:2]:
        cli("tests", "cancel", test.name)
    assert [test.kind for test in client.tests(result="cancelled").tests] == ["ab", "gating"]
    assert len(client.tests(kind="gating", result="running").tests) == 1
    cli("tests", "show", "gating-g9", code=5)
    cli("tests", "list", "connect5", code=5)


def test_the_list_names_the_pause_that_holds_a_running_test(cli: Any, client: Client) -> None:
    cli(*START)
    assert "ringrift-node resume" not in cli("tests")
    cli("pause")
    assert "ringrift-node resume" in cli("tests")


def test_a_test_that_ran_out_of_games_names_the_limit_as_the_cause(cli: Any, client: Client) -> None:
    cli(*START)
    test = msgspec.structs.replace(
        client.test("t"), result=PlayerTestResult.INCONCLUSIVE, summary="inconclusive after 20 games"
    )
    headline = format_test_headline(test)
    assert headline.count("inconclusive") == 1
    assert mentions(headline, "limit 20 SPRT")


def test_an_inconclusive_ab_test_names_the_limit_to_change(cli: Any, client: Client) -> None:
    cli(*START, "--games", "20", "--elo", "35")
    running = client.test("t")
    assert running.sprt is not None
    test = replace(running, result=PlayerTestResult.INCONCLUSIVE)
    equal_players = replace(running.sprt, llr=running.sprt.lower)
    exhausted_book = VerdictReview(book=BookStatus(7, deterministic=True, exhausted=True))
    for variant, values in (
        (test, "--games 20"),
        (replace(test, sprt=None), "--games 20"),
        (replace(test, sprt=equal_players), "--elo 35"),
        (replace(test, review=exhausted_book), "book 7"),
    ):
        assert mentions([*format_test_result(variant)][-1], values)
    for variant in (running, replace(test, kind=PlayerTestKind.GATING)):
        assert not mentions([*format_test_result(variant)], "--games")


def test_a_tournament_of_models_needs_no_config(cli: Any, voter: FakeVoter, client: Client) -> None:
    train_model(voter, "old")
    train_model(voter, "new")
    cli("tournament", "start", "g2", "g1", "random", "--id", "cup")
    tournament = client.tournament("cup")
    assert (tournament.config, len(tournament.standings)) == (CONFIG, 3)
    cli("tournament", "start", "g7", "g1", code=5)
    cli("tournament", "start", "connect5", "g2", "g1", code=5)


@pytest.mark.parametrize("group", ["tests", "tournament"])
def test_start_stores_the_priority(cli: Any, voter: FakeVoter, client: Client, group: str) -> None:
    start = (group, "start", CONFIG, "random", "heuristic")
    cli(*start, "--id", "default")
    cli(*start, "--id", "last", "--priority", "0")
    cli(*start, "--id", "first", "--priority", "1000")
    cli(*start, "--priority", "1001", code=2)
    priorities = {name: plan.spec.priority for name, plan in voter.machine.state.plans.items()}
    assert priorities == {"default": None, "last": 0, "first": 1000}


def test_a_gating_test_refuses_a_priority(cli: Any, voter: FakeVoter, client: Client) -> None:
    train_model(voter, "new")
    cli("tests", "start", "g1", "random", "--gating", "--priority", "0", code=2)
    assert not client.tests().tests


def test_start_needs_a_config_only_if_the_players_are_ambiguous(cli: Any, voter: FakeVoter, client: Client) -> None:
    train_model(voter, "new")
    assert CONFIG in cli("tests", "start", "random", "heuristic", code=2)
    cli("tests", "start", "g7", "random", code=5)
    for options in (["--mode", "quick"], ["--gating", "--fixed"], ["--timeout", "1s"], ["g1", "g1"]):
        cli("tests", "start", "g1", "random", *options, code=2)
    cli("tests", "start", CONFIG, code=2)
    assert not client.tests().tests
    test = json.loads(cli("tests", "start", "g1", "random", "--gating", "--games", "8", "--json"))
    assert (test["config"], test["kind"], test["max_games"]) == (CONFIG, "gating", 8)


def test_wait_has_an_exit_code_for_each_result(cli: Any, voter: FakeVoter, client: Client) -> None:
    endings = {
        0: EndPlan("t0", "completed", winner="random"),
        10: EndPlan("t10", "completed", winner="heuristic"),
        11: EndPlan("t11", "completed"),
        12: EndPlan("t12", "cancelled", "not needed"),
        13: AbandonPlan("t13", "the build failed"),
    }
    for code, ending in endings.items():
        cli(*START[:-1], f"t{code}")
        voter.commit_commands(ending)
        cli("tests", "wait", f"t{code}", code=code)
    cli(*START, "--wait", "--timeout", "0", code=124)
    assert client.test("t").result is PlayerTestResult.RUNNING
    cli("tests", "wait", "unknown", code=5)
    cli("tests", "wait", "t", "--timeout", "soon", code=2)


def test_a_gating_test_without_a_verdict_does_not_count_as_failed(cli: Any, voter: FakeVoter, client: Client) -> None:
    model = train_model(voter, "new")
    for status, code in (("superseded", 12), ("abandoned", 13)):
        voter.commit_commands(
            StartGauntlet(status, CONFIG, model, "random"), ConcludeGauntlet(status, status, Evidence(kind="gauntlet"))
        )
        cli("tests", "wait", status, code=code)


def test_a_verdict_is_not_final_while_it_is_checked_again(cli: Any, voter: FakeVoter, client: Client) -> None:
    cli(*START)
    play_pairs(voter, "bad", 99, 0)
    voter.commit_commands(EndPlan("t", "completed", winner="random", games=198), VoidNodeMatches("bad", "broken", 0))
    with pytest.raises(TimeoutError):
        client.test_wait("t", timeout_s=0)


def test_why_explains_a_test_that_waits(cli: Any, voter: FakeVoter, client: Client) -> None:
    cli(*START)
    cli("pause")
    assert mentions(cli("why", f"{CONFIG}/t"), "paused resume")
    cli("resume")
    voter.commit_commands(HoldVerdict("t", HoldKind.SINGLE_NODE, ("gpu-1",), "only one node has played"))
    for name in ("t", "gpu-1"):
        assert "only one node has played" in cli("why", name)
    voter.commit_commands(ExcludeNode("t", "gpu-1", "it deviates"))
    assert "it deviates" in cli("why", "gpu-1")


@pytest.mark.parametrize("item_count", [1, 2])
def test_why_prefers_a_config_to_the_items_that_start_with_its_name(cli: Any, client: Client, item_count: int) -> None:
    for number in range(item_count):
        cli("work", "add", "selfplay", "--id", f"{CONFIG}.item-{number}")
    assert json.loads(cli("why", CONFIG, "--json"))["config"]["config"] == CONFIG


def test_wait_outlasts_an_outage_and_moves_to_another_voter(cli: Any, client: Client) -> None:
    cli(*START)
    running, voters = client.test("t"), client.voters()
    passed = msgspec.structs.replace(running, result=PlayerTestResult.PASSED)
    voters = msgspec.structs.replace(voters, voters=[msgspec.structs.replace(voters.voters[0], address="http://b:1")])

    def wait(*, first_node_dies_at_s: float, timeout_s: float) -> Any:
        """Run the wait in virtual time. The second node has a leader again after ten minutes."""
        now_s = 0.0
        operations = Operations()
        operations.session = Session("http://a:1", clock=lambda: now_s)
        flow, reply = operations.test_wait("t", timeout_s=timeout_s), None
        while True:
            try:
                step = flow.send(reply)
            except StopIteration as end:
                return end.value
            if isinstance(step, Wait):
                now_s, reply = now_s + step.seconds, None
                continue
            assert isinstance(step, Send)
            if step.url.startswith("http://b:1"):
                body = msgspec.json.encode(passed)
                reply = HttpReply(200, {}, body) if now_s > 600 else HttpReply(503, {}, b"")
            elif now_s >= first_node_dies_at_s:
                reply = RequestFailure("refused", sent=False)
            else:
                reply = HttpReply(200, {}, msgspec.json.encode(voters if "voters" in step.url else running))

    assert wait(first_node_dies_at_s=5, timeout_s=3_600) == passed
    with pytest.raises(TimeoutError):
        wait(first_node_dies_at_s=5, timeout_s=60)
    with pytest.raises(Unreachable):
        wait(first_node_dies_at_s=0, timeout_s=3_600)
