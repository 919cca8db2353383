"""Published records are read as they were played, or skipped with the right reason."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import tarfile
from contextlib import suppress
from pathlib import Path

import pytest

from executors.workloads._records import sgf
from executors.workloads._records.record import (
    MAX_GAME_CHARACTERS,
    MAX_GAME_TOKENS,
    MAX_NESTING,
    Reason,
    SkippedGameError,
)
from tests.support.game_records import import_content

GO, HEX, SWAP_HEX = "go(board_size=5)", "hex(board_size=3)", "hex(board_size=3,swap=true)"
ROOT = "(;GM[1]FF[4]SZ[5]KM[7.5]"
MOVES, LINE = ";B[ab];W[cd];B[];W[ee]", "A4 C2 pass E1"
GO_GAME = f"{ROOT}RE[W+R]{MOVES})"
WIPEOUT = "d3 c3 b3 d2 e1 d6 d7 e3 f4"
WITH_PASS = "d3 c3 b3 b2 f5 a3 a1 c1"
CHESS_TAGS = '[Event "x"]\n[White "M\u00fcller, \\"A\\""]\n[Result "1-0"]\n\n'
CASTLING = "e4 e5 Nf3 Nc6 Bc4 Bc5 O-O"
ANNOTATED_MOVES = """1.e4! e5 $1 2. Nf3 {a (
[%clk 1-0
} 2... Nc6 (2... d6 (2... f5) 3. d4) ; {
3. Bc4 +- Bc5 4. 0-0 1-0"""
PROMOTION = "h4 g5 hxg5 h6 gxh6 Nf6 h7 Ng8 hxg8=N"


@pytest.mark.parametrize(
    ("rules", "content", "line"),
    [
        (GO, GO_GAME, f"{LINE} 0-1"),
        (GO, f"Subject: a game (a good one)\n\n{GO_GAME}\nRegards", f"{LINE} 0-1"),
        (GO, "( ;SiZe[5:5] KoMi[7,50] HA[0] AB[] REsult[b+resign] ;Black[ab];White[cd];B[tt];W[ee])", f"{LINE} 1-0"),
        (GO, f"{ROOT}RE[Jigo]C[(;B[aa\\]\\\\];B[ab](;W[cd](;B[];W[ee])(;B[aa]))(;W[bb]))", f"{LINE} 1/2-1/2"),
        # White would win a count of the final board, but the players have agreed that its stone is dead.
        (GO, f"{ROOT}RE[B+17.5];B[cc];W[aa];B[];W[];B[])", "C3 A5 1-0"),
        (GO, f"{ROOT}RE[W+7.5];B[cc];W[aa];B[];W[])", "C3 A5 pass pass 0-1"),
        (HEX, "(;GM[11]SZ[3];B[a1];W[b1];B[a2];W[b2];B[a3])", "a1 b1 a2 b2 a3 1-0"),
        (HEX, "(;GM[11]SZ[3];B[a2];W[swap-sides];W[c1];B[resign])", "a2 c1 0-1"),
        (HEX, "(;GM[11]SZ[3];B[a2];W[swap-pieces];B[c1];W[resign])", "a2 a3 0-1"),
        (SWAP_HEX, "(;GM[11]SZ[3];B[a2];W[swap-pieces];B[c1];W[resign])", "a2 swap c1 1-0"),
        (SWAP_HEX, "(;GM[11]SZ[3];B[a2];W[SWAP];W[c1];B[resign])", "a2 swap a3 1-0"),
        (
            "chess",
            CHESS_TAGS + ANNOTATED_MOVES,
            f"{CASTLING} 1-0",
        ),
        ("chess", "e2e4 e7-e5 Ng1-f3 b8c6 f1c4 f8c5 e1g1 \u00bd-\u00bd", f"{CASTLING} 1/2-1/2"),
        ("chess", f"{PROMOTION.replace('=', '')} 0-1", f"{PROMOTION} 0-1"),
        ("chess", f"{PROMOTION.replace('hxg8=N', 'h7g8n')} 0-1", f"{PROMOTION} 0-1"),
        ("chess", '[Termination "Time forfeit"]\n1. f3 e5 2. g4 Qh4# *', "f3 e5 g4 Qh4# 0-1"),
        ("chess", '[Termination "Timea won by resignation"]\n1. e4 e5. 2. Nf3. 1-0', "e4 e5 Nf3 1-0"),
        (SWAP_HEX, "(;GM[11]SZ[3];B[a2];W[swap-pieces];B[resign])", "a2 swap 0-1"),
        (GO, f'From: a friend\n{ROOT}RE[W+R]C[\n[x "y"]{MOVES})', f"{LINE} 0-1"),
        ("othello", WIPEOUT.replace(" ", "").upper(), f"{WIPEOUT} 1-0"),
        ("othello", f'# a comment\n\n"{WIPEOUT.replace(" ", ",")}",13-0 # a note', f"{WIPEOUT} 1-0"),
        ("othello", f"{WITH_PASS} e3 20-44", f"{WITH_PASS} pass e3 0-1"),
        ("othello", f"{WITH_PASS} PA e3 20-44", f"{WITH_PASS} pass e3 0-1"),
        ("othello", '[Result "64-0"]\n1. D3 C3\n2. B3 D2\n3. E1 D6\n4. D7 E3\n5. F4\n', f"{WIPEOUT} 1-0"),
        ("connect_four", "4545454", "4 5 4 5 4 5 4 1-0"),
        ("connect4_2p", "1. 4 5 2. 4,5 454 1-0", "4 5 4 5 4 5 4 1-0"),
    ],
)
def test_a_record_is_read_as_it_was_played(tmp_path: Path, rules: str, content: str, line: str) -> None:
    imported = import_content(tmp_path, rules, content)
    assert (imported.lines, imported.report.left_out, imported.report.error) == ([line], {}, "")


@pytest.mark.parametrize(
    ("rules", "content", "reason"),
    [
        (GO, GO_GAME.replace("SZ[5]", "SZ[9]"), Reason.OTHER_SIZE),
        (GO, GO_GAME.replace("SZ[5]", ""), Reason.OTHER_SIZE),
        (GO, GO_GAME.replace("7.5", "6.5"), Reason.OTHER_KOMI),
        (GO, GO_GAME.replace("KM[7.5]", ""), Reason.OTHER_KOMI),
        (GO, GO_GAME.replace("GM[1]", "GM[2]"), Reason.OTHER_GAME),
        (GO, GO_GAME.replace("RE", "HA[2]RE"), Reason.SETUP),
        (GO, GO_GAME.replace(";B[]", ";AW[aa];B[]"), Reason.SETUP),
        (GO, GO_GAME.replace("W+R", "W+Time"), Reason.FORFEIT),
        (GO, GO_GAME.replace("W+R]", "W+0.5]RU[Japanese]"), Reason.OTHER_RULES),
        (GO, f"{ROOT}RE[Void];B[cc];W[];B[])", Reason.NO_RESULT),
        (GO, GO_GAME.replace(";B[]", ""), Reason.ILLEGAL_MOVE),
        (GO, GO_GAME.replace("ee", "ab"), Reason.ILLEGAL_MOVE),
        (GO, GO_GAME.replace("ee", "ff"), Reason.ILLEGAL_MOVE),
        (GO, GO_GAME.replace("W[ee]", "W[];B[ee]"), Reason.TOO_LONG),
        (GO, GO_GAME.replace(";W[cd]", "W[cd]"), Reason.UNREADABLE),
        (GO, GO_GAME[:-1], Reason.UNREADABLE),
        (GO, f"{ROOT}RE[B+R])", Reason.NO_MOVES),
        (HEX, "(;GM[11]SZ[3];B[a1];W[b1])", Reason.NO_RESULT),
        (HEX, "(;GM[11]SZ[3]RE[B+];B[a1];W[b1];B[resign])", Reason.WRONG_RESULT),
        (HEX, "(;GM[11]SZ[3]RE[W+];B[a1];W[b1];B[a2];W[b2];B[a3])", Reason.WRONG_RESULT),
        ("chess", f"{CHESS_TAGS}1. e4 e5", Reason.INCOMPLETE),
        ("chess", f"{CHESS_TAGS}1. e4 e5 0-1", Reason.WRONG_RESULT),
        ("chess", f"{CHESS_TAGS}1. e4 -- 2. d4 1-0", Reason.ILLEGAL_MOVE),
        ("chess", f"{CHESS_TAGS}1. e4 e5 2. Sf3 1-0", Reason.ILLEGAL_MOVE),
        ("chess", f"{CHESS_TAGS}1. e4 (1. d4 e5 1-0", Reason.UNREADABLE),
        ("chess", f"{CHESS_TAGS}1. e4 {{ e5 1-0", Reason.UNREADABLE),
        ("chess", '[Result "*"]\n1. e4 *', Reason.NO_RESULT),
        ("chess", '[Termination "Time forfeit"]\n1. e4 1-0', Reason.FORFEIT),
        ("chess", '[Variant "Atomic"]\n1. e4 1-0', Reason.OTHER_GAME),
        ("chess", '[FEN "4k3/8/8/8/8/8/4P3/4K3 w - - 0 1"]\n1. e4 1-0', Reason.SETUP),
        ("chess", "e2e4 e7e5 e4e5 1-0", Reason.ILLEGAL_MOVE),
        ("chess", "e2e4q 1-0", Reason.ILLEGAL_MOVE),
        ("chess", '[Event "x"]\n[Variant "Atomic"]\n[Round 1]\n[Result "1-0"]\n1. e4 1-0', Reason.OTHER_GAME),
        ("chess", '[Event "x"]\n[White "a\nb"]\n[Result "1-0"]\n1. e4 1-0', Reason.UNREADABLE),
        ("chess", f"{CHESS_TAGS}1. e4 e5 2. \u2658 f3 1-0", Reason.ILLEGAL_MOVE),
        ("chess", f"{CHESS_TAGS}1. e4 e5 3. Nf3 Nc6 1-0", Reason.UNREADABLE),
        ("chess", f"{CHESS_TAGS}1. e4 {{Black forfeits on time}} 1-0\n", Reason.FORFEIT),
        ("chess", "4. d4 d5 1-0", Reason.INCOMPLETE),
        (GO, f"(;GM[1]RE[B+R]PB[Al\n{ROOT}{MOVES})", Reason.UNREADABLE),
        (GO, GO_GAME.replace("RE", "RE[B+R]RE"), Reason.UNREADABLE),
        (GO, GO_GAME.replace(";B[];W", ";b[];w"), Reason.UNREADABLE),
        (GO, f"{ROOT}RE[B+R];B[aa]C[\u80fd];W[bb]C[\u80fd];B[cc];W[dd])".encode("cp932"), Reason.UNREADABLE),
        (GO, GO_GAME.replace("RE", "AB[][cc]RE"), Reason.SETUP),
        (GO, GO_GAME.replace("W+R", "W+ on time"), Reason.FORFEIT),
        (GO, GO_GAME.replace("W+R", "W+-3.5"), Reason.NO_RESULT),
        (HEX, "(;GM[11]SZ[3]RE[B+];B[];W[c3])", Reason.ILLEGAL_MOVE),
        (HEX, "(;GM[11]SZ[3]RE[B+];B[a2b2])", Reason.ILLEGAL_MOVE),
        ("othello", "f5d6c3", Reason.NO_RESULT),
        ("othello", f"{WIPEOUT} a1", Reason.TOO_LONG),
        ("othello", "f5 d6 1-0-0", Reason.WRONG_RESULT),
        ("connect4_2p", "454 1-0", Reason.INCOMPLETE),
        ("connect4_2p", "4444444", Reason.ILLEGAL_MOVE),
        ("connect4_2p", "45454545", Reason.TOO_LONG),
    ],
)
def test_a_game_that_cannot_be_stored_as_played_is_skipped(
    tmp_path: Path, rules: str, content: str, reason: Reason
) -> None:
    imported = import_content(tmp_path, rules, content)
    assert (imported.lines, imported.report.left_out) == ([], {reason: 1})
    assert "records" in imported.report.examples[reason]


@pytest.mark.parametrize(
    ("properties", "komi"),
    [
        ("KM[375]HA[0]RU[Chinese]AP[GNU Go:3.8]RN[3]AP[foxwq]", 7.5),
        ("KM[375]", 7.5),
        ("KM[750]RU[Japanese]", 7.5),
        ("KM[650]RU[Japanese]", 6.5),
        ("KM[325]RU[Chinese]", 6.5),
        ("KM[350]RU[Chinese]", 7.0),
        ("KM[700]", 7.0),
        ("KM[3.75]RU[Chinese]", 7.5),
        ("KM[3,25]RU[chinese, pair go]", 6.5),
        ("KM[3.5]RU[Chinese]", 3.5),
        ("KM[3.75]RU[Japanese]", None),
        ("KM[-375]RU[Chinese]", None),
        ("KM[75]", None),
        ("KM[0]RU[Chinese]AP[foxwq]", None),
    ],
)
def test_a_komi_in_stones_or_hundredths_fits_only_its_real_value(properties: str, komi: float | None) -> None:
    accepted_values = []
    for value in (3.5, 6.5, 7.0, 7.5):
        with suppress(SkippedGameError):
            sgf.parse_game(f"(;SZ[5]{properties}RE[W+R]{MOVES})", sgf.Rules("go", 5, 5, value))
            accepted_values.append(value)
    assert accepted_values == ([] if komi is None else [komi])


def test_a_config_can_still_have_the_literal_komi_of_a_record() -> None:
    assert sgf.parse_game(f"(;SZ[5]KM[3.75]RU[Chinese]RE[W+R]{MOVES})", sgf.Rules("go", 5, 5, 3.75)).scores == (0, 1)


@pytest.mark.parametrize(("root", "reason"), [("FF[4]", Reason.OTHER_GAME), ("GM[11]", Reason.ILLEGAL_MOVE)])
def test_hex_in_the_form_of_little_golem_names_the_supported_form(tmp_path: Path, root: str, reason: Reason) -> None:
    report = import_content(tmp_path, HEX, f"(;{root}SZ[3]RE[B];W[ab];B[swap];W[cc];B[resign])").report
    assert report.left_out == {reason: 1}
    assert "HexGui" in report.examples[reason]


@pytest.mark.parametrize(
    ("encoding", "declaration", "name"),
    [
        # The last byte of these names is a backslash or a closing bracket.
        ("shift_jis", "CA[Shift_JIS]", "\u8868"),
        ("gbk", "CA[GB2312]", "\u4e5a"),
        ("big5", "CA[Big5]", "\u529f"),
        ("utf-8", "CA[Shift_JIS]", "\u3042"),
        ("euc-kr", "", "\uc774"),
        ("latin-1", "CA[unknown]", "Jos\u00e9"),
        ("utf-8-sig", "", "Jos\u00e9"),
        ("utf-16", "", "Jos\u00e9"),
    ],
)
def test_the_encoding_of_a_file_does_not_matter(tmp_path: Path, encoding: str, declaration: str, name: str) -> None:
    content = f"{ROOT}{declaration}PB[{name}]RE[W+R]\r\n{MOVES})\r\n".encode(encoding)
    assert import_content(tmp_path, GO, content).lines == [f"{LINE} 0-1"]


@pytest.mark.parametrize("module", [gzip, bz2, lzma])
def test_a_compressed_file_is_read_and_a_truncated_one_is_reported(tmp_path: Path, module: object) -> None:
    content = module.compress(GO_GAME.encode())
    assert import_content(tmp_path, GO, content).report.games == 1
    assert import_content(tmp_path, GO, content[:-12]).report.error


@pytest.mark.parametrize("chunk_characters", [1, 7, 1_000])
@pytest.mark.parametrize("ending", [";B[aa];W[bb]", ";B[aa]C[a (; b", ";B[aa](;W[bb]C[a", ";B[a", "PB[Al"])
def test_a_game_that_was_cut_off_does_not_continue_in_the_next(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, chunk_characters: int, ending: str
) -> None:
    monkeypatch.setattr(sgf, "_CHUNK_CHARACTERS", chunk_characters)
    imported = import_content(tmp_path, GO, f"{ROOT}RE[B+R]{ending}\n{GO_GAME}{ROOT}RE[B+R];B[cc])")
    assert (imported.lines, imported.report.left_out) == ([f"{LINE} 0-1", "C3 1-0"], {Reason.UNREADABLE: 1})


@pytest.mark.parametrize("comment", ["(;", "(;GM[1", "(;B[aa", r"(;GM[1\]FF[4\]SZ[5\];B[aa\])"])
def test_a_comment_of_a_valid_game_does_not_start_another_game(comment: str) -> None:
    games = [f"(;GM[1]C[{comment}]FF[4]SZ[5]{MOVES})", f"{ROOT};B[aa]C[{comment}];W[bb])", GO_GAME]
    assert [text for _, text in sgf.split_games(io.StringIO("".join(games)))] == games


def test_pgn_games_need_neither_blank_lines_nor_tags_between_them(tmp_path: Path) -> None:
    content = f'[Event "no moves"]\n{CHESS_TAGS}1. e4 {{ open\n{CHESS_TAGS}1. d4 1-0\n1. c4 0-1\n'
    imported = import_content(tmp_path, "chess", content)
    assert imported.lines == ["d4 1-0", "c4 0-1"]
    assert imported.report.left_out == {Reason.NO_MOVES: 1, Reason.UNREADABLE: 1}


def test_a_file_in_another_notation_is_refused_although_some_of_its_games_are_legal(tmp_path: Path) -> None:
    imported = import_content(tmp_path, "connect4_2p", "3434343\n0101010\n1010101\n0202020\n")
    assert (imported.lines, bool(imported.report.error)) == ([], True)


def build_tar_archive() -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        archive.addfile(tarfile.TarInfo("game.sgf"))
    return buffer.getvalue()


@pytest.mark.parametrize(
    ("rules", "content"),
    [
        *((GO, content) for content in (b"", b"\0\1\2", b'{"moves": []}', b"PK\3\4", build_tar_archive(), CHESS_TAGS)),
        ("othello", GO_GAME),
        (GO, ROOT + "(;" * (MAX_NESTING + 1)),
        (GO, ROOT + ";" * (MAX_GAME_TOKENS + 1)),
        (GO, ROOT + "C[" + "[" * 2 * MAX_GAME_CHARACTERS),
        ("chess", CHESS_TAGS + "(" * (MAX_NESTING + 1)),
        ("othello", "f5" * MAX_GAME_CHARACTERS),
    ],
    ids=lambda value: repr(value[:12]),
)
def test_a_file_of_another_kind_or_beyond_a_limit_is_refused(tmp_path: Path, rules: str, content: str | bytes) -> None:
    report = import_content(tmp_path, rules, content).report
    assert (report.games, report.left_out, bool(report.error)) == (0, {}, True)


def test_a_game_may_nest_each_move_in_a_variation(tmp_path: Path) -> None:
    content = f"{ROOT}RE[W+R]{MOVES}" + "(;C[a]" * (MAX_NESTING - 1) + ")" * MAX_NESTING
    assert import_content(tmp_path, GO, content).lines == [f"{LINE} 0-1"]


@pytest.mark.parametrize(("encoding", "line_end"), [("utf-8", "\n"), ("utf-8-sig", "\r\n"), ("utf-16", "\r\n")])
@pytest.mark.parametrize(
    ("content", "format_name"),
    [
        (" 7 point match\n\n Game 1\n A : 0    B : 0\n  1) 31: 8/5 6/5    42: 8/4 6/4\n", ".mat"),
        ('; [Site "club"]\n\n0 point match\n\n Game 1\n', ".mat"),
        ("(;FF[4]GM[6]CA[UTF-8]MI[length:7][game:0];B[31hefe])", "Backgammon's SGF"),
        ("The score (after 0 games) is: A 0, B 0 (match to 7 points)\n\nMove number 1:  A to play 31\n", "text export"),
    ],
)
def test_a_backgammon_match_is_refused_by_the_name_of_its_format(
    tmp_path: Path, content: str, format_name: str, encoding: str, line_end: str
) -> None:
    imported = import_content(tmp_path, "backgammon", content.replace("\n", line_end).encode(encoding))
    assert format_name in imported.report.error
    assert not imported.shard_paths
