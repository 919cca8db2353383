"""Which results are accepted, and how their counts become a match."""

from __future__ import annotations

import json
import re

import pytest
from msgspec.structs import replace

from executors.results.classification import classify_job_outcome
from executors.results.outcome import Failure, Success
from executors.results.validation import MISSING_LOSSES_ADVICE
from statemachine.types import MatchResult, Tally
from tests.executors.results.outcomes import PLAIN, code, work

TALLY = [{"seats_a": 1, "seats_b": 1, "wins_a": 3, "wins_b": 2, "draws": 1}]


def test_an_evaluation_becomes_a_match_of_the_participants_the_item_names() -> None:
    data = json.dumps({"counts": {"games": 6}, "tally": TALLY, "histogram": [0, 1, 1, 1, 0]}).encode()
    verdict = classify_job_outcome(code(0), data, work(participant_a="m1:policy", participant_b="random"), PLAIN)
    assert isinstance(verdict, Success)
    assert verdict.match == MatchResult("m1:policy", "random", (Tally(1, 1, 3, 2, 1),), (0, 1, 1, 1, 0))


def test_evaluation_without_participants_is_a_user_error() -> None:
    verdict = classify_job_outcome(code(0), json.dumps({"tally": TALLY}).encode(), work(participant_a="a"), PLAIN)
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "user"


def test_wins_losses_and_draws_that_were_counted_are_a_match() -> None:
    data = json.dumps({"counts": {"wins": 3, "losses": 2, "draws": 1}}).encode()
    verdict = classify_job_outcome(code(0), data, work(participant_a="m1:policy", participant_b="random"), PLAIN)
    assert isinstance(verdict, Success)
    assert verdict.match == MatchResult("m1:policy", "random", (Tally(1, 1, 3, 2, 1),), (2, 1, 3))
    nobody = classify_job_outcome(code(0), data, work(), PLAIN)
    assert isinstance(nobody, Success)
    assert nobody.match is None


@pytest.mark.parametrize(
    ("seats_a", "tally"),
    [
        (None, (Tally(1, 3, 3, 6, 2),)),
        (1, (Tally(1, 3, 3, 6, 2),)),
        (3, (Tally(3, 1, 3, 6, 2),)),
        (7, (Tally(3, 1, 3, 6, 2),)),
        ("both", (Tally(1, 3, 2, 3, 1), Tally(3, 1, 1, 3, 1))),
    ],
)
def test_wins_of_one_side_among_four_players_are_counted_from_the_seats_that_the_template_names(seats_a, tally) -> None:
    data = json.dumps({"counts": {"wins": 3, "losses": 6, "draws": 2}}).encode()
    item = work(participant_a="m1:policy", participant_b="random")
    item = replace(item, spec=replace(item.spec, config="hex8_4p"))
    verdict = classify_job_outcome(code(0), data, item, replace(PLAIN, seats_a=seats_a))
    assert verdict.match == MatchResult("m1:policy", "random", tally)


def test_a_copy_of_a_config_has_the_seats_of_its_original() -> None:
    data = json.dumps({"counts": {"wins": 3, "losses": 6, "draws": 2}}).encode()
    item = work(participant_a="m1:policy", participant_b="random", config="blokus_4p")
    item = replace(item, spec=replace(item.spec, config="wide"))
    verdict = classify_job_outcome(code(0), data, item, replace(PLAIN, seats_a=1))
    assert verdict.match == MatchResult("m1:policy", "random", (Tally(1, 3, 3, 6, 2),))


def test_a_tally_without_games_is_no_match() -> None:
    data = json.dumps(
        {"counts": {"positions": 9}, "tally": [TALLY[0] | {"wins_a": 0, "wins_b": 0, "draws": 0}]}
    ).encode()
    verdict = classify_job_outcome(code(0), data, work(), PLAIN)
    assert isinstance(verdict, Success)
    assert verdict.match is None


def test_metrics_become_canonical_text() -> None:
    data = json.dumps({"metrics": {"a": 1, "b": 0.25, "c": "x", "d": True, "e": None}}).encode()
    verdict = classify_job_outcome(code(0), data, work(), PLAIN)
    assert isinstance(verdict, Success)
    assert verdict.metrics == {"a": "1", "b": "0.25", "c": "x", "d": "true", "e": ""}


def test_a_result_that_shows_nothing_is_no_success_though_its_template_asks_for_nothing() -> None:
    for shown in ({}, {"tally": [{**TALLY[0], "wins_a": 0, "wins_b": 0, "draws": 0}]}):
        verdict = classify_job_outcome(code(0), json.dumps(shown).encode(), work(), PLAIN)
        assert isinstance(verdict, Failure)
        assert verdict.error_class == "no_output"
    verdict = classify_job_outcome(code(0), b'{"counts": {"games": 0}, "metrics": {"win_rate": "0"}}', work(), PLAIN)
    assert isinstance(verdict, Failure)
    assert (verdict.error_class, "games" in verdict.error) == ("no_output", True)
    for shown in ({"metrics": {"synced": "3"}}, {"counts": {"steps": 0, "files": 1}}, {"counts": {"errors": 0}}):
        assert isinstance(classify_job_outcome(code(0), json.dumps(shown).encode(), work(), PLAIN), Success)


@pytest.mark.parametrize("number", [0, 143])
def test_a_program_that_was_stopped_at_zero_has_made_nothing(number: int) -> None:
    verdict = classify_job_outcome(
        code(number, "stop"), b'{"counts": {"steps": 0}, "stopped": true}', work(), PLAIN, "asked"
    )
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "stopped"


@pytest.mark.parametrize(
    ("shown", "figures"),
    [
        ({"counts": {"games": 5, "wins": 7}}, {"7", "5"}),
        ({"counts": {"games": 10, "wins": 9, "draws": 9, "losses": 9}}, {"9", "10"}),
        ({"counts": {"games": 5, "losses": 6}}, {"6", "5"}),
        ({"counts": {"games": 5}, "tally": TALLY}, {"5", "6"}),
    ],
)
def test_figures_that_contradict_each_other_are_refused_and_never_rated(
    shown: dict[str, object], figures: set[str]
) -> None:
    verdict = classify_job_outcome(
        code(0), json.dumps(shown).encode(), work(participant_a="a", participant_b="b"), PLAIN
    )
    assert isinstance(verdict, Failure)
    assert (verdict.error_class, set(re.findall(r"\d+", verdict.error))) == ("no_output", figures)


@pytest.mark.parametrize(
    "counts", [{"wins": 46}, {"wins": 0}, {"wins": 46, "draws": 2}, {"games": 100, "wins": 35}, {"games": 7, "wins": 7}]
)
def test_counts_that_do_not_tell_losses_from_draws_are_refused_and_never_rated(counts: dict[str, int]) -> None:
    data = json.dumps({"counts": counts}).encode()
    verdict = classify_job_outcome(code(0), data, work(participant_a="a", participant_b="b"), PLAIN)
    assert isinstance(verdict, Failure)
    assert MISSING_LOSSES_ADVICE in verdict.error
    assert isinstance(classify_job_outcome(code(0), data, work(), PLAIN), Success), (
        "where nobody plays, wins are a figure like others"
    )


def test_games_without_a_winner_yet_are_no_contradiction() -> None:
    for counts in (
        {"games": 10, "wins": 3, "draws": 1, "losses": 2},
        {"games": 7, "wins": 5, "draws": 0},
        {"wins": 7, "losses": 0},
    ):
        data = json.dumps({"counts": counts}).encode()
        assert isinstance(
            classify_job_outcome(code(0), data, work(participant_a="a", participant_b="b"), PLAIN), Success
        )
