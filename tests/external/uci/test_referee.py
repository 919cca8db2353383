"""The UCI example's referee, alone and with fastchess, against Stockfish and scripted engines."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import tomllib
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.external.uci.example import EXAMPLE, FASTCHESS, STOCKFISH, needs_fastchess, read_tags
from tests.support.messages import mentions

pytestmark = pytest.mark.long("test-engines")

SUMMARY = re.compile(tomllib.loads((EXAMPLE / "ringrift.toml").read_text())["evaluation"]["summary"])
#: Stockfish, except that FAULT replaces the first search of the games in FAULTY_GAMES. Logs the commands it receives.
SCRIPTED_ENGINE = f"""#!/bin/bash
exec 3> >(exec {STOCKFISH})
while read -r line; do
    echo "$line" >> commands
    case $line in
        ucinewgame) game=$(grep -c ucinewgame commands) ;;
        stop) echo bestmove 0000 ;;
        go*) case $game in FAULTY_GAMES) FAULT; continue ;; esac ;;
    esac
    echo "$line" >&3
done
"""
QUICK_DRAWS = ("--draw-moves", "3", "--draw-after", "0", "--draw-score", "5000")


@dataclass
class Referee:
    """Runs the referee in a directory in which `a/engine` and `b/engine` are the players."""

    directory: Path
    modules_dir: Path
    backend_arguments: tuple[str, ...]

    @property
    def pgn(self) -> Path:
        return self.directory / "games.pgn"

    def write_engine(self, side: str, script: str) -> None:
        program = self.directory / side / "engine"
        program.unlink()
        program.write_text(script)
        program.chmod(0o755)

    def script_engine(self, side: str, fault: str = ":", faulty_games: str = "none") -> None:
        self.write_engine(side, SCRIPTED_ENGINE.replace("FAULTY_GAMES", faulty_games).replace("FAULT", fault))

    def read_commands(self, side: str) -> str:
        return (self.directory / side / "commands").read_text()

    def start(self, *arguments: str, book: str = "", **options: dict[str, str]) -> subprocess.Popen[str]:
        (self.directory / "book").write_text(book or (EXAMPLE / "book.epd").read_text())
        command = [sys.executable, "-B", str(EXAMPLE / "referee.py"), *self.backend_arguments]
        command += ["--engine", "engine", "--tree-a", "a", "--tree-b", "b", "--book", "book", "--pgn", self.pgn.name]
        command += ["--tc", "nodes=100", *arguments]
        command += [f"--options-{side}={json.dumps(values)}" for side, values in options.items()]
        environment = {**os.environ, "PYTHONPATH": str(self.modules_dir), "PYTHONUNBUFFERED": ""}
        return subprocess.Popen(
            command,
            cwd=self.directory,
            env=environment,
            text=True,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )

    def play(self, *arguments: str, book: str = "", **options: dict[str, str]) -> dict[str, str]:
        """Return the values that the project's pattern captures from the last line of a successful job."""
        process = self.start(*arguments, book=book, **options)
        stdout, stderr = process.communicate()
        assert process.returncode == 0, stderr
        summary = SUMMARY.match(stdout.splitlines()[-1])
        assert summary, stdout
        return summary.groupdict()

    def fail(self, *arguments: str, book: str = "", **options: dict[str, str]) -> tuple[str, str]:
        """Return the side that a failed job blames, and the reason."""
        process = self.start(*arguments, book=book, **options)
        _, stderr = process.communicate()
        blame = re.search(r"^player (.) cannot play: (.{1,950})\Z", stderr, re.MULTILINE | re.DOTALL)
        assert process.returncode == 1, stderr
        assert blame, stderr
        return blame[1], blame[2]


@pytest.fixture(
    params=["builtin", pytest.param("fastchess", marks=[pytest.mark.long("test-fastchess"), needs_fastchess])]
)
def referee(request: pytest.FixtureRequest, library_dir: Path, tmp_path: Path) -> Referee:
    for side in "ab":
        (tmp_path / side).mkdir()
        (tmp_path / side / "engine").symlink_to(STOCKFISH)
    return Referee(tmp_path, library_dir, ("--fastchess", FASTCHESS) if request.param == "fastchess" else ())


def get_faults(summary: dict[str, str]) -> dict[str, str]:
    return {name: count for name, count in summary.items() if name.startswith(("crashes", "time")) and count != "0"}


@pytest.mark.parametrize("fault", ["exit 1", "echo bestmove a1a1", "echo bestmove e1e8", "echo bestmove 0000"])
def test_occasional_crashes_are_counted_losses_even_if_they_fill_a_short_job(referee: Referee, fault: str) -> None:
    referee.script_engine("a", fault, "1|2")
    summary = referee.play(*QUICK_DRAWS)
    assert (summary["pentanomial"], get_faults(summary)) == ("[1, 0, 0, 0, 0]", {"crashes_a": "2"})
    assert read_tags(referee.pgn, "Result") == ["0-1", "1-0"]


def test_crashes_after_a_finished_game_do_not_end_the_job(referee: Referee) -> None:
    referee.script_engine("b", "exit 1", "[2-9]")
    summary = referee.play("--pairs", "4", *QUICK_DRAWS)
    assert (summary["games"], summary["wins"], get_faults(summary)) == ("8", "7", {"crashes_b": "7"})


@pytest.mark.parametrize("limit", ["0.1+0.01", "40/0.1", "st=0.1"])
def test_a_loss_on_time_is_counted(referee: Referee, limit: str) -> None:
    referee.script_engine("b", ":", "*")
    summary = referee.play(b={"tc": limit})
    assert (summary["wins"], get_faults(summary)) == ("2", {"time_losses_b": "2"})


@pytest.mark.parametrize("pairs", ["1", "50"])
def test_an_engine_that_always_crashes_ends_the_job_early_with_its_error(referee: Referee, pairs: str) -> None:
    side, reason = referee.fail("--pairs", pairs, b={"EvalFile": "mistyped.nnue"})
    assert side == "b"
    assert mentions(reason, "mistyped.nnue")
    assert len(read_tags(referee.pgn, "Result")) <= 4


def test_two_broken_engines_end_the_job(referee: Referee) -> None:
    for side in "ab":
        referee.script_engine(side, f"echo broken-{side} >&2; exit 3", "*")
    side, reason = referee.fail("--pairs", "50")
    assert mentions(reason, f"broken-{side}")


def test_an_engine_that_fails_to_start_is_blamed_with_its_output(referee: Referee) -> None:
    referee.write_engine("b", "#!/bin/sh\nseq 5000 >&2; printf 'no libfoo.so' >&2; exit 127\n")
    side, reason = referee.fail()
    assert side == "b"
    assert mentions(reason, "libfoo.so", 127)


@pytest.mark.parametrize(
    "options",
    [
        {"Hsh": "1"},
        {"Hash": "x"},
        {"Skill Level": "99"},
        {"Use NNUE": "0"},
        {"UCI_Chess960": "1"},
        {"tc": "a"},
        {"tc": "1", "nodes": "1"},
    ],
)
def test_an_invalid_option_is_blamed_on_its_player(referee: Referee, options: dict[str, str]) -> None:
    assert referee.fail(b=options)[0] == "b"
    assert not referee.pgn.exists()


def test_games_are_adjudicated(referee: Referee) -> None:
    referee.play("--resign-moves", "2", book="rr2k3/ppppq3/8/8/8/8/PPPP4/4K3 w - -")
    referee.play(*QUICK_DRAWS, book="1. e4 e5 *")
    assert read_tags(referee.pgn, "Result") == ["0-1", "0-1", "1/2-1/2", "1/2-1/2"]
    assert read_tags(referee.pgn, "Termination") == ["adjudication"] * 4


def test_the_move_counter_of_an_opening_applies_to_the_fifty_move_rule(referee: Referee) -> None:
    summary = referee.play(book="8/8/2k5/8/8/4K3/7Q/8 w - - hmvc 98; fmvn 70;")
    assert (summary["draws"], read_tags(referee.pgn, "Termination")) == ("2", ["normal"] * 2)
    assert "71." not in referee.pgn.read_text()


def test_a_repeating_time_control_reaches_the_engine(referee: Referee) -> None:
    referee.script_engine("a")
    referee.play(*QUICK_DRAWS, "--speed", "2", a={"tc": "2/120", "nodestime": "1", "Slow Mover": "10"})
    searches = re.findall(r"go wtime (\d+).* movestogo (\d+)", referee.read_commands("a"))[:3]
    assert [moves_to_go for _, moves_to_go in searches] == ["2", "1", "2"]
    assert int(searches[1][0]) <= int(searches[0][0]) == 60_000 < int(searches[2][0])
    assert read_tags(referee.pgn, "WhiteLimit") == ["2/60.000+0.000", "nodes=100"]


@pytest.mark.parametrize("castling", ["Q", "A"])
def test_an_engine_castles_in_chess960(referee: Referee, castling: str) -> None:
    """Castling takes the king from b1 to c1 and the rook from a1 to d1. No other move mates at once."""
    summary = referee.play("--tc", "depth=5", book=f"2rkr3/2p1p3/8/8/8/8/8/RK6 w {castling} -")
    assert (summary["pentanomial"], get_faults(summary)) == ("[0, 0, 1, 0, 0]", {})
    assert referee.pgn.read_text().count("1. O-O-O#") == 2
    assert read_tags(referee.pgn, "Variant") == ["Chess960"] * 2


def test_chess960_notation_is_used_for_the_moves_of_the_book(referee: Referee) -> None:
    referee.script_engine("b")
    summary = referee.play(*QUICK_DRAWS, book="1. e4 e5 2. Nf3 Nf6 3. Be2 Be7 4. 0-0 *", a={"UCI_Chess960": "true"})
    assert get_faults(summary) == {}
    assert mentions(referee.read_commands("b"), "UCI_Chess960", "e1h1")


def test_an_engine_without_chess960_cannot_play_such_a_book(referee: Referee) -> None:
    book = "nbbrkqrn/pppppppp/8/8/8/8/PPPPPPPP/RKRNNBBQ w KQkq -"
    assert referee.fail(book=book, a={"UCI_Chess960": "false"})[0] == "a"
    referee.write_engine("b", f"#!/bin/sh\n{STOCKFISH} | grep --line-buffered -v UCI_Chess960\n")
    assert referee.fail(book=book)[0] == "b"


@pytest.mark.parametrize(
    ("options", "deterministic"),
    [
        ({"depth": "2", "Threads": "1", "Skill Level": "20", "UCI_LimitStrength": "False"}, "1"),
        ({"tc": "0.2"}, "0"),
        ({"movetime": "5"}, "0"),
        ({"threads": "2"}, "0"),
        ({"skill level": "19"}, "0"),
        ({"UCI_LimitStrength": "true"}, "0"),
    ],
)
def test_determinism_depends_on_both_players(referee: Referee, options: dict[str, str], deterministic: str) -> None:
    assert referee.play(*QUICK_DRAWS, b=options)["deterministic"] == deterministic


def test_deterministic_games_repeat_when_the_book_wraps_around(referee: Referee) -> None:
    book = "1. e4 *\n1. d4 *\n1. e4 *"
    summary = referee.play("--pairs", "3", "--opening-seed", "9", "--resign-moves", "1", book=book, a={"nodes": "200"})
    move_texts = re.findall(r"^1\. .*", referee.pgn.read_text(), re.MULTILINE)
    games = [re.sub(r"\{.*?\}", "", text) for text in move_texts]
    assert (summary["book_size"], summary["deterministic"]) == ("2", "1")
    assert games[:2] == games[4:] != games[2:4]


def test_a_job_plays_its_range_of_the_seeded_order(referee: Referee) -> None:
    referee.play(*QUICK_DRAWS, "--opening-seed", "4", "--first-opening", "10", "--pairs", "2")
    referee.play(*QUICK_DRAWS, "--opening-seed", "4", "--first-opening", "11")
    referee.play(*QUICK_DRAWS, "--opening-seed", "5", "--first-opening", "11")
    first, second, second_again, other = read_tags(referee.pgn, "FEN")[::2]
    assert second == second_again
    assert len({first, second, other}) == 3


def test_a_stopped_job_has_reported_its_finished_pairs(referee: Referee) -> None:
    referee.script_engine("a", ":", "5")
    with referee.start("--pairs", "50", *QUICK_DRAWS) as process:
        assert process.stdout is not None
        lines = [process.stdout.readline(), process.stdout.readline()]
        os.killpg(process.pid, signal.SIGTERM)
        process.communicate()
    assert [SUMMARY.match(line)["games"] for line in lines] == ["2", "4"]
    assert len(read_tags(referee.pgn, "Result")) == 4
