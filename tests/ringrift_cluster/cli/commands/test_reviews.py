"""Crashes, nodes, holds, books and withdrawn verdicts in the responses and the output of tests and tournaments."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.cli.commands.matches import RECHECK_NOTE
from ringrift_cluster.client import Client
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.controllers.evaluation.openings import describe_exhausted_book
from ringrift_cluster.protocol.reviews import BookStatus, FaultCounts
from statemachine.commands.gauntlets import ConcludeGauntlet, StartGauntlet
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.matches import VoidMatch, VoidNodeMatches
from statemachine.commands.plans import AbandonPlan, EndPlan, EndPlan2, StartPlan
from statemachine.commands.reviews import ExcludeNode, HoldVerdict, RecheckVerdict
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.schema.jobs import Job
from statemachine.types import Evidence, Format, HoldKind, ReasonCode
from tests.support.fake_voters import FakeVoter
from tests.support.state_machine import build_pair_result, digest_of, model_file

CONFIG = "connect4_2p"
#: The players are not in alphabetical order, in which the indexes keep them.
START = ("tests", "start", CONFIG, "random", "heuristic", "--id", "t", "--sprt", "0,20")
BUILD_ERROR = "player b cannot play: make failed\nsearch.c:12: <b>error</b>\n\x1b[2Jmake: *** Error 1"


@pytest.fixture
def client(cli: Any, url: str) -> Iterator[Client]:
    cli("settings", "seed", "demo")
    with Client(url) as client:
        yield client


def start_job(voter: FakeVoter, node: str, work_type: str = "evaluation", test: str = "t", **params: str) -> Job:
    name = f"t/test-{len(voter.machine.state.work)}"
    item = AddWork(name, work_type, CONFIG, gauntlet=test, params={"meeting": "test", **params})
    voter.commit_commands(item, ClaimWork(f"claim-{name}", node, (work_type,)))
    return voter.machine.state.jobs[f"{name}.1"]


def play_pairs(
    voter: FakeVoter,
    node: str,
    wins: int,
    losses: int,
    a: str = "random",
    openings: str = "",
    meeting: str = "test",
    **counts: int,
) -> None:
    job = start_job(voter, node, opening_range=openings, meeting=meeting)
    result = build_pair_result(a, "heuristic", wins, losses)
    voter.commit_commands(CompleteJob(job.job, job.fence, counts=counts, match=result))


def start_gauntlet(voter: FakeVoter) -> str:
    """Start the gating match `t`, and return the candidate's player name."""
    job = start_job(voter, "trainer", "training", test="")
    voter.commit_commands(
        CompleteJob(job.job, job.fence, outputs=(model_file("new"),)),
        StartGauntlet("t", CONFIG, digest_of("new"), "heuristic", floor_games=2),
    )
    return f"{digest_of('new')}@policy-only"


def test_unreported_crashes_differ_from_zero(cli: Any, voter: FakeVoter, client: Client) -> None:
    cli(*START)
    play_pairs(voter, "good", 1, 1)
    assert client.abtest("t").review.faults is None
    assert "0/0" not in cli("tests", "list", "-o", "wide")
    play_pairs(voter, "good", 1, 1, crashes_a=0)
    assert client.abtest("t").review.faults == FaultCounts(0, 0, 0, 0)
    assert "0/0" in cli("tests", "list", "-o", "wide")
    assert "good" not in cli("tests", "show"), "a single healthy node is not listed"


def test_each_node_shows_its_results_and_problems(cli: Any, voter: FakeVoter, client: Client) -> None:
    cli(*START)
    play_pairs(voter, "good", 3, 1, crashes_a=1, time_losses_b=2, adjudications=7)
    play_pairs(voter, "bad", 0, 4, crashes_a=8)
    job = start_job(voter, "broken")
    voter.commit_commands(FailJob(job.job, job.fence, "user", "no compiler"), ExcludeNode("t", "bad", "it deviates"))
    test = client.abtest("t")
    assert (test.review.faults, test.review.voided_games) == (FaultCounts(1, 0, 0, 2), 8)
    assert test.counts == {"adjudications": 7, "crashes_a": 1, "time_losses_b": 2}
    bad, broken, good = test.review.nodes
    assert (bad.games, bad.score, bad.voided_games, bad.voided_faults.crashes_a) == (0, None, 8, 8)
    assert (broken.failed_jobs, broken.faults, good.games, good.score) == (1, None, 8, 0.75)
    assert client.abtests().tests[0].review == test.review
    assert [point.games for point in client.abtest_history("t").points] == [8]
    text = cli("tests", "show")
    for value in ("it deviates", "no compiler", "75.0%", "8/0", "adjudications=7"):
        assert value in text
    assert "crashes_a" not in text
    assert {"1/0", "0/2"} <= set(cli("tests", "list").split())


def read_counts_of_test(cli: Any, client: Client, kind: str) -> list[Any]:
    """Return everything that the API and the commands say about the games of `t`, except about voided games."""
    if kind == "tournament":
        return [client.tournament("t"), cli("tournament", "show", "t")]
    test = client.test("t")
    nodes = [replace(node, voided_games=0, voided_faults=None) for node in test.review.nodes]
    test = replace(test, review=replace(test.review, voided_games=0, nodes=nodes))
    history = client.abtest_history("t") if kind == "ab" else client.gauntlet_history("t")
    counts = client.abtest("t").counts if kind == "ab" else {}
    # The sixth column of the table of nodes counts the voided games.
    lines = [line.split() for line in cli("tests", "show", "t").splitlines()]
    lines = [words[:5] if words[:1] in (["NODE"], ["n1"], ["n2"]) else words for words in lines]
    return [test, history, counts, lines, cli("tests", "list", "-o", "wide")]


@pytest.mark.parametrize("kind", ["ab", "gating", "tournament"])
def test_a_voided_match_leaves_no_trace_in_the_counts_of_a_test(
    cli: Any, voter: FakeVoter, client: Client, kind: str
) -> None:
    player, meeting = "random", "test"
    if kind == "gating":
        player = start_gauntlet(voter)
    elif kind == "ab":
        cli(*START)
    else:
        voter.commit_commands(StartPlan("t", CONFIG, Format.ROUND_ROBIN, ("random", "heuristic"), 100))
        meeting = client.tournament("t").matches[0].match
    for node, openings in (("n1", "0:4"), ("n2", "4:8")):
        play_pairs(voter, node, 3, 1, player, openings, meeting, crashes_a=1, aborted=2, book_size=500)
    expected = read_counts_of_test(cli, client, kind)

    wrong_counts = {"crashes_a": 3, "time_losses_b": 4, "aborted": 5, "book_size": 20, "deterministic": 1}
    play_pairs(voter, "n2", 0, 6, player, "8:14", meeting, **wrong_counts)
    assert read_counts_of_test(cli, client, kind) != expected
    voter.commit_commands(VoidMatch(next(reversed(voter.machine.state.matches)), "wrong book"))
    assert read_counts_of_test(cli, client, kind) == expected


def test_games_that_finish_after_a_test_are_not_in_its_counts(cli: Any, voter: FakeVoter, client: Client) -> None:
    cli(*START)
    play_pairs(voter, "good", 1, 1, aborted=1)
    cli("tests", "cancel", "t")
    play_pairs(voter, "good", 1, 1, aborted=2)
    assert client.abtest("t").counts == {"aborted": 1}


def test_only_a_completed_test_has_a_winner(cli: Any, voter: FakeVoter, client: Client) -> None:
    cli(*START)
    play_pairs(voter, "good", 99, 0)
    voter.commit_commands(HoldVerdict("t", HoldKind.SINGLE_NODE, ("good",), "only one node has played"))
    test = client.abtest("t")
    assert (test.winner, test.review.hold.nodes) == ("", ("good",))
    for command in ("show", "list"):
        text = cli("tests", command)
        assert "only one node has played" in text
        assert "H1" not in text
    cli("tests", "cancel", "t")
    test = client.abtest("t")
    assert (test.winner, test.review.hold) == ("", None)
    assert "H1" not in test.verdict


def test_a_voided_verdict_is_rechecked_and_withdrawn(cli: Any, voter: FakeVoter, client: Client) -> None:
    cli(*START)
    play_pairs(voter, "good", 20, 20)
    play_pairs(voter, "bad", 0, 99)
    voter.commit_commands(EndPlan("t", "completed", winner="heuristic", games=278))
    assert RECHECK_NOTE not in cli("matches", "void", "--node", "idle")
    assert RECHECK_NOTE in cli("matches", "void", "--node", "bad")
    test = client.abtest("t")
    assert (test.winner, test.review.needs_recheck, len(test.review.notes)) == ("heuristic", True, 1)
    voter.commit_commands(*advance_match_plans(voter.machine.state))
    test = client.abtest("t")
    assert (test.status, test.winner, test.review.withdrawn_at_ms > 0) == ("running", "", True)
    assert test.review.notes[0] in cli("tests", "list")


def test_a_recorded_decision_is_not_contradicted_by_the_remaining_games(cli, voter, client) -> None:
    cli(*START)
    play_pairs(voter, "good", 20, 20)
    play_pairs(voter, "bad", 0, 99)
    voter.commit_commands(
        EndPlan("t", "completed", winner="heuristic", games=278),
        VoidNodeMatches("bad", "broken", 0),
        RecheckVerdict("t", 80, withdraw=False),
    )
    test = client.abtest("t")
    assert (test.winner, test.verdict[:2]) == ("heuristic", "H0")
    assert "undecided" not in test.verdict


@pytest.mark.parametrize("deterministic", [False, True])
def test_the_book_is_exhausted_after_its_last_opening(cli, voter, client, deterministic) -> None:
    cli(*START)
    book = {"book_size": 4, "deterministic": int(deterministic)}
    play_pairs(voter, "good", 1, 1, openings="0:2", **book)
    assert client.abtest("t").review.book == BookStatus(4, deterministic, exhausted=False)
    play_pairs(voter, "good", 1, 1, openings="2:4", **book)
    play_pairs(voter, "good", 1, 1, openings="4:6", **book)
    test = client.abtest("t")
    assert (test.review.book, test.counts) == (BookStatus(4, deterministic, exhausted=True), {})
    assert len(test.review.notes) == (0 if deterministic else 1), "only nondeterministic games repeat openings"


def test_a_book_with_unusable_openings_is_exhausted_when_the_test_ends(cli, voter, client) -> None:
    cli(*START)
    play_pairs(voter, "good", 1, 1, openings="0:2", book_size=3, deterministic=1)
    reason = describe_exhausted_book(voter.machine.state, "t", 4)
    voter.commit_commands(EndPlan2("t", "completed", reason, games=4, code=ReasonCode.BOOK_EXHAUSTED))
    assert client.abtest("t").review.book.exhausted


@pytest.mark.parametrize(("kind", "player"), [("ab", "heuristic"), ("gating", "the opponent")])
def test_only_show_prints_the_build_log_of_an_abandoned_test(cli, voter, client, kind, player) -> None:
    if kind == "ab":
        cli(*START)
        voter.commit_commands(AbandonPlan("t", BUILD_ERROR))
    else:
        start_gauntlet(voter)
        voter.commit_commands(ConcludeGauntlet("t", "abandoned", Evidence(kind="gauntlet", note=BUILD_ERROR)))
    details, listing = cli("tests", "show", "t"), cli("tests", "list")
    for text in (details, listing):
        assert f"{player} cannot play: make failed" in text
        assert "\x1b" not in text
    assert "    search.c:12: <b>error</b>" in details.splitlines()
    assert "search.c" not in listing


def test_a_gauntlet_shows_its_crashes_and_a_withdrawn_status(cli: Any, voter: FakeVoter, client: Client) -> None:
    candidate = start_gauntlet(voter)
    play_pairs(voter, "good", 1, 1, candidate, crashes_a=1)
    play_pairs(voter, "bad", 0, 9, candidate, crashes_b=3)
    assert "1/3" in cli("tests", "list").split()
    voter.commit_commands(ConcludeGauntlet("t", "rejected", Evidence(kind="gauntlet", games=22, groups=11)))
    # A match cannot continue without its candidate's file.
    del voter.machine.state.artifacts[digest_of("new")]
    voter.commit_commands(VoidNodeMatches("bad", "broken", 0), RecheckVerdict("t", 4, withdraw=True))
    review = json.loads(cli("tests", "show", "t", "--json"))["review"]
    assert (review["is_status_withdrawn"], review["voided_games"], review["faults"]["crashes_b"]) == (True, 18, 0)
    assert "rejected (withdrawn)" in cli("tests", "list", "-o", "wide")
    cli("tests", "wait", "t", code=11)


def test_a_model_names_its_test_as_the_list_of_tests_does(cli: Any, voter: FakeVoter, client: Client) -> None:
    start_gauntlet(voter)
    models, digest = voter.machine.state.models, digest_of("new")
    models[digest] = replace(models[digest], evidence=Evidence(kind="gauntlet", gauntlet="t"))
    assert client.test("t").name in cli("models", "show", "g1")


def test_a_tournament_shows_the_crashes_of_each_player(cli: Any, voter: FakeVoter, client: Client) -> None:
    cli("tournament", "start", CONFIG, "random", "heuristic", "--id", "t")
    assert [place.crashes for place in client.tournament("t").standings] == [None, None]
    job = start_job(voter, "good", meeting=client.tournament("t").matches[0].match)
    result = build_pair_result("random", "heuristic", 1, 2)
    voter.commit_commands(CompleteJob(job.job, job.fence, counts={"crashes_a": 3, "time_losses_b": 1}, match=result))
    faults = {place.player: (place.crashes, place.time_losses) for place in client.tournament("t").standings}
    assert faults == {"random": (3, 0), "heuristic": (0, 1)}
    assert "CRASHES" in cli("tournament", "show")


def test_a_one_sided_test_that_ended_in_doubt_advises_more_games(cli: Any, voter: FakeVoter, client: Client) -> None:
    cli(*START)
    play_pairs(voter, "bad", 0, 99)
    voter.commit_commands(EndPlan("t", "completed", "the verdict depends on one node", games=198))
    text = cli("tests", "show", "t")
    assert ("--games" in text, "--elo" in text, "H0 accepted" in text) == (True, False, False)
