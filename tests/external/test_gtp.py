"""The GTP program against GNU Go and GRhino, and under OpenSpiel's GTP controller. Run `make test-engines`."""

from __future__ import annotations

import subprocess
import sys
from itertools import cycle
from pathlib import Path

import pyspiel
import pytest
from open_spiel.python.bots.gtp import GTPBot

from executors.workloads.export import export_model
from tests.executors.workloads.gtp.sessions import Session
from tests.support.gtp_client import GNU_GO, GRHINO, GtpClient, GtpError
from tests.support.model_files import write_random_model

pytestmark = pytest.mark.long("test-engines")
GNU_GO_COMMAND = (GNU_GO, "--mode=gtp", "--level=1", "--seed=1", "--chinese-rules", "--positional-superko")


def build_engine_command(folder: Path, rules: str) -> list[str]:
    write_random_model(folder / "model.pt", "game", rules)
    return [sys.executable, "-m", "executors.workloads.gtp", str(folder / "model.pt"), "--simulations=4", "--seed=1"]


def play_game(players: dict[str, GtpClient], *, send_passes: bool) -> None:
    """Alternate in the order of `players` until both pass. Each engine checks the other's moves."""
    pass_count = 0
    for color in cycle(players):
        vertex = players[color].send(f"genmove {color}")
        pass_count = pass_count + 1 if vertex.lower() == "pass" else 0
        if send_passes or not pass_count:
            players["w" if color == "b" else "b"].send(f"play {color} {vertex}")
        if pass_count == 2:
            return


def read_rows(client: GtpClient, count: int) -> list[list[str]]:
    return [line.split()[1:] for line in client.send("showboard").splitlines()[-count:]]


def test_othello_games_against_grhino_end_with_the_same_board_and_score(tmp_path: Path) -> None:
    with GtpClient(build_engine_command(tmp_path, "othello")) as model, GtpClient([GRHINO, "--level=1"]) as grhino:
        for black, white in [(model, grhino), (grhino, model)] * 3:
            for client in (black, white):
                for command in ("set_game Othello", "boardsize 8", "clear_board"):
                    client.send(command)
            play_game({"b": black, "w": white}, send_passes=False)
            assert read_rows(model, 8) == read_rows(grhino, 8)
            assert model.send("final_score") == grhino.send("final_score")


@pytest.mark.parametrize(("size", "handicap"), [(5, 0), (7, 2)])
def test_a_go_game_against_gnu_go_ends_with_the_same_stones(tmp_path: Path, size: int, handicap: int) -> None:
    with (
        GtpClient(build_engine_command(tmp_path, f"go(board_size={size})")) as model,
        GtpClient([*GNU_GO_COMMAND, "--capture-all-dead", "--never-resign"]) as gnu_go,
    ):
        for client in (model, gnu_go):
            for command in (f"boardsize {size}", "clear_board", "komi 6.5"):
                client.send(command)
            if handicap:
                client.send(f"fixed_handicap {handicap}")
        play_game({"w": model, "b": gnu_go} if handicap else {"b": model, "w": gnu_go}, send_passes=True)
        their_stones = [gnu_go.send(f"list_stones {color}").lower().split() for color in "bw"]
        assert set(model.send("final_status_list alive").split()) == {*their_stones[0], *their_stones[1]}
        assert "".join(map("".join, read_rows(model, size))).count("X") == len(their_stones[0])
        if not handicap:  # GNU Go gives white a point for each handicap stone.
            assert model.send("final_score") == gnu_go.send("final_score")


@pytest.mark.parametrize("size", [7, 8, 9, 11, 12, 13, 19])
def test_fixed_handicaps_are_those_of_gnu_go(size: int) -> None:
    session = Session(f"go(board_size={size})")
    with GtpClient([*GNU_GO_COMMAND, f"--boardsize={size}"]) as gnu_go:
        for count in range(2, 11):
            session.send("clear_board")
            gnu_go.send("clear_board")
            try:
                expected = gnu_go.send(f"fixed_handicap {count}").lower()
            except GtpError:
                expected = "? invalid number of stones"
            assert sorted(session.send(f"fixed_handicap {count}").split()) == sorted(expected.split())


@pytest.mark.parametrize("rules", ["hex(board_size=9)", "othello"])
def test_the_controller_of_openspiel_plays_a_game_with_an_exported_file(tmp_path: Path, rules: str) -> None:
    command = build_engine_command(tmp_path, rules)
    export_model(tmp_path / "model.pt", tmp_path / "model.onnx")
    game = pyspiel.load_game(rules)
    bot = GTPBot(game, [word.replace("model.pt", "model.onnx") for word in command])
    try:
        returns = pyspiel.evaluate_bots(game.new_initial_state(), [pyspiel.make_uniform_random_bot(0, 0), bot], 0)
        assert bot.gtp_cmd("final_score")[0] == {1: "b", -1: "w", 0: "0"}[returns[0]]
    finally:
        bot.close()


def test_stdout_carries_only_the_protocol(tmp_path: Path) -> None:
    command = build_engine_command(tmp_path, "go(board_size=5)")
    process = subprocess.run(command, input=b"1 komi 0.5\r\n\xff\n2 boardsize 9", capture_output=True, check=True)
    assert process.stdout == b"=1 \n\n? unknown command\n\n?2 unacceptable size\n\n"
    assert b"5x5" in process.stderr
    (tmp_path / "model.pt").write_text("weights")
    process = subprocess.run(command, input=b"name\n", capture_output=True, check=False)
    assert (process.returncode, process.stdout, process.stderr.count(b"\n")) == (1, b"", 1)
