"""The message format, the settings and the time control."""

from __future__ import annotations

import pytest

from executors.workloads.contract import WorkloadError
from executors.workloads.gtp.protocol import serve_commands
from tests.executors.workloads.gtp.sessions import Session


def test_lines_are_preprocessed_and_responses_repeat_the_id() -> None:
    lines = ["# comment\n", " \t\r\n", "7\tproto\0col_version # why\r\n", "8 dance\n", "9\n", "quit\n", "name\n"]
    responses = list(serve_commands(Session("othello").engine.commands, lines))
    assert responses == ["=7 2\n\n", "?8 unknown command\n\n", "?9 unknown command\n\n", "= \n\n"]


def test_the_required_commands_are_listed_and_known() -> None:
    session = Session("hex(board_size=3)")
    required = "protocol_version name version known_command list_commands quit boardsize clear_board komi play genmove"
    assert set(required.split()) <= set(session.send("list_commands").splitlines())
    assert [session.send(f"known_command {name}") for name in ("undo", "fixed_handicap")] == ["true", "false"]


def test_malformed_commands_fail_and_change_nothing() -> None:
    session = Session("go(board_size=3)")
    session.play("B:B2")
    commands = ("play", "play red a1", "play w i1", "play w a", "play w a1 a2", "genmove", "komi nan", "boardsize x")
    for command in (*commands, "time_settings 1 -1 0", "time_left b soon 0", "final_status_list lost", "undo 1"):
        assert session.send(command) == "? syntax error", command
    for vertex in ("a0", "d1", "a4", "b2"):
        assert session.send(f"play w {vertex}") == "? illegal move"
    assert session.send("boardsize 19") == "? unacceptable size"
    assert session.read_board() == ".../.X./..."


def test_only_the_game_of_the_model_is_accepted() -> None:
    session = Session("othello")
    assert [session.send(command) for command in ("list_games", "set_game Othello", "komi 0")] == ["Othello", "", ""]
    assert session.send("set_game Go") == "? unsupported game"
    assert session.send("komi 6.5").startswith("?")
    for rules in ("tic_tac_toe", "misere(game=hex(board_size=3))", "hex(num_rows=2,num_cols=27)"):
        with pytest.raises(WorkloadError):
            Session(rules)


def test_reg_genmove_and_undo_leave_the_board_as_it_was() -> None:
    session = Session("hex(board_size=2)")
    assert session.send("reg_genmove b") == session.send("genmove b") == "b2"
    assert [session.send("undo"), session.send("undo")] == ["", "? cannot undo"]
    assert session.read_board() == "../.."


@pytest.mark.parametrize(
    ("commands", "simulations"),
    [
        ([], 1000),
        (["time_settings 0 1 0"], 1000),
        (["time_settings 0 0 0"], 1000),
        (["time_settings 0 4 2"], 100),
        (["time_settings 20 0 0"], 100),
        (["time_settings 900 0 0", "time_left b 2 0"], 10),
        (["time_settings 900 0 0", "time_left b 2 0", "clear_board"], 1000),
        (["time_settings 900 9 9", "time_left b 3 3", "time_left w 900 0"], 50),
        (["time_left b 0 0"], 1),
    ],
)
def test_the_search_fits_into_the_time_left(commands: list[str], simulations: int) -> None:
    session = Session("hex(board_size=3)", 1000)
    assert not any(session.send(command) for command in commands)
    session.send("genmove b")
    assert session.simulations == pytest.approx(simulations, abs=1)


@pytest.mark.parametrize(("settings", "least_s", "most_s"), [("5 0 0", 2, 5), ("1 1 5", 2, 1 + 6)])
def test_the_engine_keeps_its_own_clock_without_time_left(settings: str, least_s: float, most_s: float) -> None:
    session = Session("go(board_size=3)", 1000)
    session.send(f"time_settings {settings}")
    for _ in range(30):
        session.send("genmove b")
    assert least_s < session.now_s < most_s
