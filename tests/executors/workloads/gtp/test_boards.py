"""The conventions of Go, Hex and Othello."""

from __future__ import annotations

import pytest

from tests.executors.workloads.gtp.sessions import Session

#: Black has just captured a stone at b2, in a ko.
KO = "b:b3 w:c3 b:a2 w:d2 b:b1 w:c1 w:b2 b:c2"
#: After these moves, black has to pass.
FORCED_PASS = "b:d3 w:c3 b:b3 w:b2 b:f5 w:a3 b:a1 w:c1"


def test_go_skips_the_letter_i_and_counts_rows_from_the_bottom() -> None:
    session = Session("go(board_size=9)")
    session.play("black:J1")
    assert session.read_board().endswith("/........X")
    session.preferred_action = 80
    assert session.send("genmove w") == "j9"
    assert session.state.states[0].history() == [8]


def test_go_continues_after_passes_and_beyond_the_move_limit() -> None:
    session = Session("go(board_size=3,max_game_length=4)")
    session.play("b:pass b:a1 b:a2 w:pass b:pass w:pass w:c3 b:a3 w:c2")
    session.preferred_action = 4
    assert session.send("genmove b") == "b2"
    assert session.read_board() == "X.O/XXO/X.."
    assert session.state.ply[0] < session.game.longest


def test_go_passes_to_end_the_game_only_after_a_real_pass() -> None:
    session = Session("go(board_size=3)")
    session.play("b:b2")
    assert session.send("genmove b") != "pass"
    assert not session.state.passed[0]
    session.play("w:pass")
    assert session.send("genmove b") == "pass"
    assert session.state.passed[0]
    session.preferred_action = 0
    session.play("w:pass b:pass")
    assert session.send("reg_genmove w") == "a1"
    session.send("komi 20")
    assert session.send("reg_genmove w") == "pass"


@pytest.mark.parametrize("passes", ["", "w:pass b:pass"])
def test_go_refuses_and_avoids_a_ko(passes: str) -> None:
    session = Session("go(board_size=4)")
    session.play(f"{KO} {passes}")
    assert session.send("play w b2") == "? illegal move"
    session.preferred_action = 5
    assert session.send("reg_genmove w") != "b2"
    session.play("w:d4 b:a4")
    assert session.send("genmove w") == "b2"


def test_go_refuses_and_avoids_a_repetition_that_openspiel_allows() -> None:
    session = Session("go(board_size=2)")
    session.play("b:a1 w:b2 b:b1 w:a2 b:a1 w:b1")
    assert session.send("play b a1") == "? illegal move"
    session.preferred_action = 0
    assert session.send("genmove b") == "pass"


def test_go_uses_another_komi_for_the_score_and_the_search_and_warns(capsys: pytest.CaptureFixture[str]) -> None:
    session = Session("go(board_size=3)")
    session.play("b:b1 b:b2 w:c2 b:b3 w:pass")
    assert session.send("komi 7.5") == capsys.readouterr().err == ""
    for komi, score, black_return in (("7.5", "W+2.5", -1), ("5", "0", 0), ("-1e30", "B+1e+30", 1)):
        assert session.send(f"komi {komi}") == ""
        assert session.send("final_score") == score
        session.send("reg_genmove b")
        assert session.state.states[0].child(9).returns()[0] == black_return
    assert "7.5" in capsys.readouterr().err
    assert [session.send(f"final_status_list {status}") for status in ("alive", "dead")] == ["b1 b2 b3\nc2", ""]


def test_go_handicap_stones_need_an_empty_board_and_cannot_be_undone() -> None:
    session = Session("go(board_size=7)")
    assert session.send("fixed_handicap 5") == session.send("place_free_handicap 1") == "? invalid number of stones"
    for vertices in ("a1", "a1 A1", "a1 pass", "a1 h1"):
        assert session.send(f"set_free_handicap {vertices}") == "? bad vertex list"
    for command, response in (
        ("fixed_handicap 2", "c3 e5"),
        ("place_free_handicap 2", "g7 f7"),
        ("set_free_handicap a1 G7", ""),
    ):
        session.send("clear_board")
        assert session.send(command) == response
        assert session.send(command) == "? board not empty"
        assert session.send("undo") == "? cannot undo"
        session.send("genmove w")
        assert (session.state.mover[0], session.state.passed[0], session.read_board().count("X")) == (1, False, 2)


@pytest.mark.parametrize("explicit_pass", ["", "play b pass", "genmove b"])
def test_a_forced_pass_in_othello_is_optional(explicit_pass: str) -> None:
    session = Session("othello")
    session.play(FORCED_PASS)
    board = session.read_board()
    if explicit_pass:
        assert session.send(explicit_pass) in ("", "pass")
    assert session.send("genmove w") == "f6"
    assert session.send("undo") == ""
    assert session.read_board() == board


def test_othello_refuses_moves_out_of_turn_and_scores_only_a_finished_game() -> None:
    session = Session("othello")
    for command in ("play w e3", "genmove w", "play b pass", "play b a1"):
        assert session.send(command) == "? illegal move"
    assert session.send("final_score") == "? cannot score"
    session.play("b:e6 w:f4 b:e3 w:f6 b:g5 w:d6 b:e7 w:f5 b:c5 w:pass")
    assert [session.send("genmove b"), session.send("final_score")] == ["pass", "B+64"]


def test_hex_has_the_letter_i_and_rectangular_boards() -> None:
    session = Session("hex(num_rows=2,num_cols=9)")
    assert [session.send(f"boardsize {size}") for size in ("9", "2 9", "9 2")] == [*["? unacceptable size"] * 2, ""]
    assert session.send("genmove w").startswith("?")
    session.play("b:i1")
    assert session.send("play w swap-pieces") == session.send("play w pass") == "? illegal move"
    assert session.send("genmove w") == "i2"
    assert session.send("final_score") == "? cannot score"
    session.play("b:h2")
    assert [session.send("final_score"), session.send("genmove w")] == ["B+", "resign"]


@pytest.mark.parametrize("swap", ["true", "false"])
@pytest.mark.parametrize("moves", ["b:b1 w:swap-pieces", "b:b1 w:swap", "w:a2"])
def test_hex_after_a_swap_the_model_replies_to_the_mirrored_stone(swap: str, moves: str) -> None:
    session = Session(f"hex(board_size=3,swap={swap})")
    session.play(moves)
    assert session.read_board() == ".../O../..."
    session.preferred_action = 2
    assert session.send("genmove b") == "a3"
    assert session.state.states[0].history() == [1]
    assert 9 not in session.state.choices[0]
    session.play("w:b2 b:a1 w:c1")
    assert session.send("final_score") == "W+"


def test_hex_the_model_swaps_only_as_the_first_reply() -> None:
    session = Session("hex(board_size=3,swap=true)")
    session.play("b:b1")
    assert session.send("genmove w") == "swap-pieces"
    assert session.send("play b swap-pieces") == "? illegal move"
    session.send("undo")
    session.play("w:swap-sides")
    assert session.send("genmove w") == "c3"
    assert session.read_board() == ".X./.../..O"


def test_hex_the_model_does_not_swap_its_own_opening() -> None:
    """When its user swaps sides, HexGui sends only the next `genmove`."""
    session = Session("hex(board_size=3,swap=true)")
    assert [session.send("genmove b"), session.send("genmove w")] == ["c3", "b3"]
    session.send("undo")
    assert session.send("genmove w") == "b3"
    session.send("clear_board")
    session.play("b:c3")
    assert session.send("genmove w") == "swap-pieces"
    session.send("undo")
    assert session.send("genmove w") == "swap-pieces"


def test_hex_accepts_stones_in_any_order_but_moves_only_in_turn() -> None:
    session = Session("hex(board_size=3)")
    session.play("b:a1 b:b1")
    assert session.send("genmove w").startswith("?")
    session.play("w:c1")
    assert session.send("genmove b").startswith("?")
    assert session.send("genmove w") == "c3"
    assert session.state.states[0].history() == [0, 2, 1]
