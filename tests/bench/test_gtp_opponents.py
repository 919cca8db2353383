"""The matches against GRhino and GNU Go. The tests that run these engines belong to `make test-engines`."""

from __future__ import annotations

from collections import Counter

import numpy as np
import pytest

from executors.workloads.engines import Random
from executors.workloads.games.openspiel import OpenSpielGame
from tests.bench import gtp_opponents
from tests.bench.gtp_opponents import GnuGo, Grhino, MatchError, MatchResult, OpponentGame, deal_openings, play_match
from tests.support.gtp_client import GtpClient


def test_the_interval_counts_pairs_and_never_has_zero_width() -> None:
    split_pairs = MatchResult("", ((1, 0),) * 50, Counter())
    swept_pairs = MatchResult("", ((1, 1), (0, 0)) * 25, Counter())
    lost_pairs = MatchResult("", ((0, 0),) * 50, Counter())
    assert split_pairs.score == swept_pairs.score == 0.5
    assert split_pairs.interval == pytest.approx((0.464, 0.536), abs=0.001)
    assert swept_pairs.interval == pytest.approx((0.366, 0.634), abs=0.001)
    assert lost_pairs.interval == pytest.approx((0, 0.085), abs=0.001)


@pytest.mark.parametrize(("rules", "level", "count"), [("hex", 1, 2), ("othello", 6, 2), ("othello", 1, 3)])
def test_an_impossible_match_is_refused(rules: str, level: int, count: int) -> None:
    game = OpenSpielGame("bench", rules)
    with pytest.raises(MatchError):
        play_match(game, Random(game, np.random.default_rng(0)), level, count)


@pytest.mark.long("test-engines")
def test_openings_are_distinct_have_no_pass_and_get_longer_when_they_run_out() -> None:
    game = OpenSpielGame("bench", "go(board_size=3)")
    histories = [tuple(position.history()) for position in deal_openings(game, 12, 1, 0).states]
    assert len(set(histories)) == 12
    assert all(len(history) == 2 and game.cells not in history for history in histories)


@pytest.mark.long("test-engines")
@pytest.mark.parametrize(("rules", "pair_count"), [("othello", 3), ("go(board_size=7)", 1)])
def test_the_engine_beats_random_play(rules: str, pair_count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gtp_opponents, "CONCURRENT_GAMES", 4)
    game = OpenSpielGame("bench", rules)
    result = play_match(game, Random(game, np.random.default_rng(0)), 2, 2 * pair_count)
    assert result.pairs == ((0, 0),) * pair_count


@pytest.mark.long("test-engines")
def test_grhino_leaves_the_main_line_of_its_opening_book() -> None:
    opponent, opening = Grhino(), OpenSpielGame("bench", "othello").start(1).states[0]
    for move in ["f5", "d6", "c3", "d3", "c4"]:
        opening.apply_action(opening.string_to_action(move))
    with GtpClient(opponent.build_command(opening, 1, 0)) as client:
        assert OpponentGame(opponent, client, opening).request_move() != opening.string_to_action("f4")


@pytest.mark.long("test-engines")
def test_gnu_go_counts_with_the_komi_of_the_game() -> None:
    game = OpenSpielGame("bench", "go(board_size=5,komi=30.5)")
    result = play_match(game, Random(game, np.random.default_rng(0)), 1, 2)
    assert result.pairs == ((0, 1),)
    assert set(result.remarks) <= {"ended at the move limit"}


@pytest.mark.long("test-engines")
def test_disagreements_about_a_move_or_the_final_board_are_reported() -> None:
    opponent, opening = GnuGo(), OpenSpielGame("bench", "go(board_size=5)").start(1).states[0]
    with GtpClient(opponent.build_command(opening, 1, 0)) as client:
        client.send("play white a1")
        with pytest.raises(MatchError, match="a1"):
            OpponentGame(opponent, client, opening).send_move(0)
        with pytest.raises(MatchError, match="a1"):
            OpponentGame(opponent, client, opening.child(25).child(25)).review()
