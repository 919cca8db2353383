"""Tournaments of every format and size finish for any results and produce a ranking."""

from __future__ import annotations

import time
from collections import Counter
from itertools import combinations
from random import Random

import pytest

from statemachine.evaluation import rounds
from statemachine.evaluation.elo import UNANCHORED_ELO, compute_rankings, expected_score
from statemachine.evaluation.progress import compute_plan_state, list_playable_matches
from statemachine.evaluation.rounds import iter_round_robin_pairings, swiss_round_count
from statemachine.schema.plans import ForfeitedMatch
from statemachine.tallies import ConfigResults
from statemachine.types import Format
from tests.support.match_plans import (
    add_result,
    build_match_result,
    build_plan,
    decide_by_seeding,
    list_player_names,
    make_random_player,
    play_all_matches,
)
from tests.support.state_machine import CONFIG

TOURNAMENTS = [
    Format.ROUND_ROBIN,
    Format.SINGLE_ELIMINATION,
    Format.DOUBLE_ELIMINATION,
    Format.SWISS,
]
SIZES = range(2, 66)


def matches(form: Format, players: int) -> tuple[int, int]:
    """The fewest and most matches between two players."""
    each_round = players // 2
    return {
        Format.ROUND_ROBIN: (players * (players - 1) // 2,) * 2,
        Format.SINGLE_ELIMINATION: (players - 1,) * 2,
        Format.DOUBLE_ELIMINATION: (2 * players - 2, 2 * players - 1),
        Format.SWISS: (each_round * swiss_round_count(players),) * 2,
    }[form]


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize("form", TOURNAMENTS)
@pytest.mark.parametrize(
    "sizes", [SIZES[:30], pytest.param(SIZES[30:], marks=pytest.mark.long("test-fuzz"))], ids=["small", "large"]
)
def test_a_tournament_of_any_size_ends_after_the_right_number_of_matches(form: Format, sizes: range):
    for players in sizes if form is not Format.ROUND_ROBIN else sizes[::5]:
        reading, sums = play_all_matches(build_plan(form, players), make_random_player(Random(players)))
        fewest, most = matches(form, players)
        assert fewest <= len(sums) <= most, (form, players)
        assert reading.over
        first = [line.player for line in reading.table if line.place == 1]
        assert reading.winner == (first[0] if len(first) == 1 else "")
        assert reading.winner or form in (Format.ROUND_ROBIN, Format.SWISS)
        assert sorted(line.player for line in reading.table) == [*list_player_names(players)]


@pytest.mark.parametrize("form", [Format.ROUND_ROBIN, Format.SWISS])
def test_players_who_are_equal_share_a_place_and_nobody_of_them_wins(form: Format):
    def draw_with_the_weakest(meeting):
        strong = decide_by_seeding(meeting)
        return (
            strong if "p003" in (strong.a, strong.b) else build_match_result(strong.a, strong.b, 0, 0, meeting.missing)
        )

    reading, _ = play_all_matches(build_plan(form, 4, rounds=3), draw_with_the_weakest)
    assert [line.place for line in reading.table] == [1, 1, 1, 4]
    assert (reading.over, reading.winner) == (True, "")


@pytest.mark.parametrize("form", TOURNAMENTS)
def test_the_strongest_player_wins_and_the_next_is_second(form: Format):
    for players in (2, 3, 5, 8, 13, 32):
        reading, _ = play_all_matches(build_plan(form, players), decide_by_seeding)
        assert [line.player for line in reading.table[:2]] == ["p000", "p001"]


@pytest.mark.parametrize("form", TOURNAMENTS)
def test_the_order_of_results_does_not_matter(form: Format):
    for seed in range(8):
        rng = Random(seed)
        row = build_plan(form, rng.randint(2, 12))
        reading, sums = play_all_matches(row, make_random_player(rng))
        shuffled = [*sums.items()]
        rng.shuffle(shuffled)
        assert compute_plan_state(row, dict(shuffled)) == reading


@pytest.mark.system
@pytest.mark.many_cases
@pytest.mark.parametrize("form", TOURNAMENTS)
def test_two_hundred_and_fifty_six_players_are_read_quickly(form: Format):
    row = build_plan(form, 256)
    _, sums = play_all_matches(row, decide_by_seeding) if form is not Format.ROUND_ROBIN else (None, {})
    began = time.process_time()
    reading = compute_plan_state(row, sums)
    assert time.process_time() - began < 1.0
    assert len(reading.table) == 256


@pytest.mark.many_cases
def test_the_confidence_interval_has_its_stated_coverage():
    rng = Random(7)
    held = []
    for _ in range(60):
        true = {player: rng.gauss(0, 120) for player in list_player_names(6)}

        def play(meeting, true=true):
            won = sum(rng.random() < expected_score(true[meeting.a] - true[meeting.b]) for _ in range(meeting.missing))
            return build_match_result(meeting.a, meeting.b, won, meeting.missing - won)

        _, sums = play_all_matches(build_plan(Format.ROUND_ROBIN, 6, games=20), play)
        mean = sum(true.values()) / 6
        held += [
            abs(row.elo - UNANCHORED_ELO - true[row.participant] + mean) <= 1.96 * row.stderr
            for row in compute_rankings(ConfigResults(CONFIG, tuple(sums.values()), {}), pinned={})
        ]
    assert sum(held) / len(held) > 0.9


def test_a_round_robin_begins_a_match_as_soon_as_both_players_are_free():
    row = build_plan(Format.ROUND_ROBIN, 6)
    first, *_ = list_playable_matches(row, {})
    sums = {}
    add_result(sums, first.name, decide_by_seeding(first))
    assert len(list_playable_matches(row, sums)) == 2, "both wait for players of the same round"
    for meeting in list_playable_matches(row, sums)[:1]:
        add_result(sums, meeting.name, decide_by_seeding(meeting))
    assert {meeting.round for meeting in list_playable_matches(row, sums)} == {1, 2}


def test_everybody_meets_everybody_once_in_a_round_robin_and_plays_once_in_a_round():
    for players in SIZES:
        found = [*iter_round_robin_pairings(list_player_names(players))]
        assert sorted(tuple(sorted(pair)) for _, _, *pair in found) == [*combinations(list_player_names(players), 2)]
        busy = Counter((number, player) for _, number, *pair in found for player in pair)
        assert set(busy.values()) == {1}
        assert max(number for _, number, *_ in found) == players - 1 + players % 2


@pytest.mark.many_cases
def test_nobody_meets_twice_in_a_swiss_tournament_while_another_opponent_is_left():
    for players in range(4, 40):
        _, sums = play_all_matches(build_plan(Format.SWISS, players), make_random_player(Random(players)))
        assert len({key[1:] for key in sums}) == len(sums), players


@pytest.mark.many_cases
@pytest.mark.parametrize("players", range(4, 14))
def test_a_swiss_tournament_of_many_rounds_repeats_no_match_while_half_of_the_players_are_new(players: int):
    for seed in range(12):
        # For this many rounds, each player has at least half of the opponents left, so a round without rematches
        # exists.
        _, sums = play_all_matches(
            build_plan(Format.SWISS, players, rounds=max(players // 2, 1)), make_random_player(Random(seed))
        )
        assert len({key[1:] for key in sums}) == len(sums), seed


def test_a_round_that_was_drawn_with_old_opponents_and_has_begun_is_played_to_its_end():
    def drawn(sums):
        return [(m.name, m.a, m.b) for m in compute_plan_state(row, sums).meetings if m.round == 7]

    for seed in range(500):
        row = build_plan(Format.SWISS, 9, rounds=7)
        _, sums = play_all_matches(build_plan(Format.SWISS, 9, rounds=6), make_random_player(Random(seed)))
        with pytest.MonkeyPatch.context() as earlier:
            earlier.setattr(rounds, "minimize_rematches", lambda pairs, met: pairs)
            old = drawn(sums)
        if old != drawn(sums):
            break
    name, a, b = next(one for one in old if one not in drawn(sums) and one[2])
    add_result(sums, name, build_match_result(a, b, 1, 0))
    assert drawn(sums) == old


def test_a_swiss_tournament_has_as_many_rounds_as_asked_for_and_nobody_rests_twice():
    row = build_plan(Format.SWISS, 7, rounds=7)
    reading, _ = play_all_matches(row, make_random_player(Random(3)))
    rested = [m.winner for m in reading.meetings if m.note == "no opponent"]
    assert sorted(rested) == [*list_player_names(7)]
    few, _ = play_all_matches(build_plan(Format.SWISS, 4, rounds=200), decide_by_seeding)
    assert max(m.round for m in few.meetings) == 3


def test_in_an_elimination_the_ones_named_first_have_no_opponent_and_meet_late():
    reading = compute_plan_state(build_plan(Format.SINGLE_ELIMINATION, 5), {})
    free = [m.winner for m in reading.meetings if m.note]
    assert free == ["p000", "p001", "p002"]
    assert {line.won for line in reading.table} == {0}, "to have no opponent is no win here"
    reading, _ = play_all_matches(build_plan(Format.SINGLE_ELIMINATION, 16), decide_by_seeding)
    assert (reading.meetings[-1].a, reading.meetings[-1].b) == ("p000", "p001")


def test_the_winner_of_the_lower_bracket_has_to_win_the_final_twice():
    def upset(meeting):
        strong = decide_by_seeding(meeting)
        return build_match_result(strong.b, strong.a, 2, 0) if meeting.name.startswith("upper-2") else strong

    reading, _ = play_all_matches(build_plan(Format.DOUBLE_ELIMINATION, 4), upset)
    assert [m.name for m in reading.meetings[-2:]] == ["final-1", "final-2"]
    assert reading.winner == "p000"


def test_a_tie_adds_games_and_finally_advances_the_first_player():
    row = build_plan(Format.SINGLE_ELIMINATION, 2, games=4)
    sums = {}
    add_result(sums, "1", build_match_result("p001", "p000", 1, 1, 2))
    (meeting,) = list_playable_matches(row, sums)
    assert (meeting.games, meeting.missing) == (4, 2)
    add_result(sums, "1", build_match_result("p000", "p001", 1, 1))
    assert list_playable_matches(row, sums)[0].missing == 2
    add_result(sums, "1", build_match_result("p000", "p001", 0, 0, 2))
    reading = compute_plan_state(row, sums)
    assert (reading.winner, "first" in reading.meetings[0].note) == ("p000", True)


def test_a_player_who_cannot_play_loses_what_is_left_with_the_reason():
    for form in TOURNAMENTS:
        row = build_plan(form, 5, ForfeitedMatch("1.1", "p000", "its file is broken"))
        reading, sums = play_all_matches(row, decide_by_seeding)
        assert reading.winner == "p001"
        assert not any("p000" in key for key in sums)
        (line,) = [line for line in reading.table if line.player == "p000"]
        assert (line.games, line.note) == (0, "its file is broken")


def test_games_that_were_played_count_although_a_player_forfeits_later():
    row = build_plan(Format.ROUND_ROBIN, 3)
    _, sums = play_all_matches(row, decide_by_seeding)
    late = build_plan(Format.ROUND_ROBIN, 3, ForfeitedMatch("9", "p000", "gone"))
    assert compute_plan_state(late, sums).winner == "p000"


def test_a_match_that_nobody_can_play_gives_no_points_and_a_bracket_goes_on():
    lost = ForfeitedMatch("1.1", "", "")
    reading, _ = play_all_matches(build_plan(Format.ROUND_ROBIN, 4, lost), decide_by_seeding)
    (meeting,) = [m for m in reading.meetings if m.note]
    assert (meeting.name, meeting.winner) == ("1.1", "")
    assert sum(line.won for line in reading.table) == 5
    reading, _ = play_all_matches(build_plan(Format.SINGLE_ELIMINATION, 4, lost), decide_by_seeding)
    assert (reading.meetings[0].winner, reading.winner) == ("p000", "p000")


def test_two_who_cannot_play_both_lose():
    row = build_plan(Format.DOUBLE_ELIMINATION, 4, ForfeitedMatch("a", "p000", "x"), ForfeitedMatch("b", "p003", "y"))
    reading, _ = play_all_matches(row, decide_by_seeding)
    assert (reading.winner, reading.over) == ("p001", True)
    everybody = [ForfeitedMatch(player, player, "no program") for player in list_player_names(4)]
    assert all(compute_plan_state(build_plan(form, 4, *everybody), {}).over for form in TOURNAMENTS)
