"""The UCI example's opening books. Run `make test-engines`."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import zipfile
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.external.uci.example import EXAMPLE
from tests.support.messages import raises_with

pytestmark = pytest.mark.long("test-engines")

ENDGAME = "8/8/2k5/8/8/4K3/7R/8 w - -"
CHESS960 = "rkrnnbbq/pppppppp/8/8/8/8/PPPPPPPP/RKRNNBBQ w"
DOUBLE_CHESS960 = "nbbrkqrn/pppppppp/8/8/8/8/PPPPPPPP/RKRNNBBQ w"
AFTER_KNIGHTS = "r1bqkbnr/pppp1ppp/2n5/4p3/4P3/5N2/PPPP1PPP/RNBQKB1R w KQkq - 2 3"
AFTER_D4 = "rnbqkbnr/ppp1pppp/8/3p4/3P4/8/PPP1PPPP/RNBQKBNR w KQkq - 0 2"
TWO_GAMES = '[Event "Café"]\n\n1. e4 e5 2. Nf3 Nc6 *\n\n[Event "b"]\n\n1. d4 d5 *\n'
ReadBook = Callable[..., list[Any]]


@pytest.fixture
def book(import_example: Callable[[str], Any]) -> Any:
    return import_example("book")


@pytest.fixture
def read_book(book: Any, tmp_path: Path) -> ReadBook:
    """Writes a book and returns all of its distinct openings. The file's name does not reveal its format."""

    def read_all_openings(content: str | bytes) -> list[Any]:
        path = tmp_path / "book"
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        book_size = book.select_openings(path, 0, 0, 0).book_size
        return book.select_openings(path, 0, 0, book_size).openings

    return read_all_openings


def list_fens(boards: list[Any]) -> list[str]:
    return sorted(board.fen() for board in boards)


def build_zip(members: dict[str, bytes]) -> bytes:
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, member in members.items():
            archive.writestr(name, member)
    return content.getvalue()


def zip_with_other_files(content: bytes) -> bytes:
    return build_zip({"books/": b"", "README.txt": b"x", "books/a.pgn": content, "__MACOSX/books/._a.pgn": b"\0"})


COMPRESSORS = [gzip.compress, bz2.compress, lzma.compress, zip_with_other_files]


@pytest.mark.parametrize("compress", [bytes, *COMPRESSORS])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "latin-1"])
@pytest.mark.parametrize("text", [TWO_GAMES, f"# Café\n\n{AFTER_KNIGHTS}\r\n \r\n{AFTER_D4}"], ids=["pgn", "fen"])
def test_compression_and_encoding_do_not_matter(
    read_book: ReadBook, compress: Callable[[bytes], bytes], encoding: str, text: str
) -> None:
    assert list_fens(read_book(compress(text.encode(encoding)))) == [AFTER_KNIGHTS, AFTER_D4]


@pytest.mark.parametrize("compress", COMPRESSORS)
def test_a_truncated_archive_is_refused(read_book: ReadBook, compress: Callable[[bytes], bytes]) -> None:
    with pytest.raises(ValueError):
        read_book(compress((EXAMPLE / "book.epd").read_bytes())[:-200])


def test_an_archive_with_two_books_is_refused(read_book: ReadBook) -> None:
    with raises_with(ValueError, "a.pgn", "b.epd"):
        read_book(build_zip({"a.pgn": TWO_GAMES.encode(), "b.epd": ENDGAME.encode()}))


@pytest.mark.parametrize(
    "text",
    [
        "1. e4 e5 2. Nf3 Nc6 *\n1. d4 d5 *\n",
        "1.e4 e5 2.Nf3 Nc6 1-0 1.d4 d5 ½-½",
        "1. e4 e5 2. Nf3 Nc6\n1. d4 d5\n",
        "1. e4 e5\n\n2.\nNf3 Nc6\r1. d4 d5\r",
        "e2e4 e7e5 g1f3 b8c6 *\nd2-d4 d7-d5 *",
        '[Event "a"] [Site "[x]"] 1. e4 e5 2. Nf3 Nc6 * [Event "b"] 1. d4 d5 *',
        '[Event "a"]\n\n[Site "{"]\n\n\n\n1. e4 e5 2. Nf3 Nc6\n[Event "b"]\n1. d4 d5',
        "1. e4! {1. c4 *\n\n[%eval 0]} 1... e5 $1 (1... c5 (1... e6 {)})) 2. Nf3 ; 2. f4\n%x\n2. ... Nc6 += 1. d4 d5",
        "1. e4 e5 2. ♘f3 ♞c6 *\n\ufeff1. d4 d5 *\n\x1a",
        f'[FEN "{AFTER_KNIGHTS}"]\n\n[FEN "{AFTER_D4}"]\n[Variant "From Position"]\n\n*',
    ],
)
def test_pgn_is_read_in_every_layout(read_book: ReadBook, text: str) -> None:
    assert list_fens(read_book(text)) == [AFTER_KNIGHTS, AFTER_D4]


@pytest.mark.parametrize(
    ("suffix", "counters"),
    [
        ("", "0 1"),
        (";", "0 1"),
        (" 37 61", "37 61"),
        (" 37", "37 1"),
        (' 37 61; id "x";', "37 61"),
        (" hmvc 37; fmvn 61;", "37 61"),
        (' c0 "a; hmvc 5;"; fmvn 61; bm Rh6+; hmvc 37', "37 61"),
    ],
)
def test_move_counters_are_kept(read_book: ReadBook, suffix: str, counters: str) -> None:
    assert list_fens(read_book(ENDGAME + suffix)) == [f"{ENDGAME} {counters}"]


@pytest.mark.parametrize("as_pgn", [False, True])
@pytest.mark.parametrize(
    ("position", "rook_files", "is_chess960"),
    [
        (f"{CHESS960} KQkq", "CAca", True),
        (f"{CHESS960} CAca", "CAca", True),
        (f"{DOUBLE_CHESS960} KQkq", "CAgd", True),
        (f"{DOUBLE_CHESS960} ACdg", "CAgd", True),
        ("3k4/8/8/8/8/8/8/1K2R2R w E", "E", True),
        ("r3k2r/8/8/8/8/8/8/R3K2R w HAha", "HAha", False),
    ],
)
def test_castling_rights_select_chess960(
    read_book: ReadBook, position: str, rook_files: str, is_chess960: bool, as_pgn: bool
) -> None:
    (board,) = read_book(f'[FEN "{position} - 0 1"]\n*' if as_pgn else f"{position} -")
    assert (board.castling_shredder_fen(), board.chess960) == (rook_files, is_chess960)


@pytest.mark.parametrize(
    ("text", "mentioned_values"),
    [
        ("1. d4 d5 *\n1. e4 e5 2. Sf3 Sc6 *", "2 Sf3"),
        ("1. d4 d5 *\n1. e4 e5 2. Кf3 *", "2 Кf3"),
        ("1. d4 d5 *\n1. e4 e5 2. nf3 *", "2 nf3"),
        ("1. d4 d5 *\n1. e4 -- 2. d4 *", "2 --"),
        ("1. d4 d5 *\n1. e4 0000 *", "2 0000"),
        ("1. d4 d5 *\n1. e4 e4 *", "2 e4"),
        ("1. d4 d5 *\n1. f3 e5 2. g4 Qh4# 0-1", "2"),
        ("1. d4 d5 *\n1. e4 { e5 *\n1. c4 *", "2"),
        ("1. d4 d5 *\n1. e4 ( e5 *\n1. c4 *", "2"),
        ("1. d4 d5 *\n1. e4 ) e5 *", "2"),
        ('1. d4 d5 *\n[Event "cut off"]', "2"),
        ('1. d4 d5 *\n[Variant "Atomic"] 1. e4 *', "2 Atomic"),
        ('1. d4 d5 *\n[FEN ""] 1. e4 *', "2"),
        ("\ne4 e5\nd4 d5\n", "2"),
        (f"{ENDGAME}\n8/8/2k5 w - -", "2 8/8/2k5"),
        (f"\n{ENDGAME} hmvc x;", "2 x"),
        (f"\n{ENDGAME} -1 1", "2 -1"),
        (f"\n{ENDGAME} 100 90", "2"),
        (f"\n{ENDGAME} 0 1 moves h2h6", "2 moves"),
        ("\n8/8/2k5/8/8/4K3/7R/8 w KQkq -", "2 castling"),
        ("\0\1\2", "Polyglot"),
        ("# Only a comment\n", "EPD"),
    ],
)
def test_an_invalid_book_is_refused_with_the_line_and_the_value(
    read_book: ReadBook, text: str, mentioned_values: str
) -> None:
    with raises_with(ValueError, mentioned_values):
        read_book(text)


def test_localized_notation_is_refused_even_if_the_job_plays_another_opening(book: Any, tmp_path: Path) -> None:
    """In French, Rf1 is a king move. Only the other games of the book reveal the language."""
    path = tmp_path / "french.pgn"
    path.write_text('[FEN "4k3/8/8/8/8/8/8/4K2R w - - 0 1"] 1. Rf1 *\n1. Cf3 *\n')
    for first in range(2):
        with raises_with(ValueError, "Cf3"):
            book.select_openings(path, 0, first, 1)


@pytest.mark.parametrize(
    "text",
    [
        f'{AFTER_D4}\n{AFTER_D4.replace("- 0 2", "d6")} id "x";\n{AFTER_D4.replace("KQkq", "HAha")}\n{ENDGAME}',
        '1. d4 d5 2. Nf3 Nf6 *\n[Event "x"] 1.d4 d5 {c} 2.Nf3! Nf6 1-0\n1. Nf3 Nf6 2. d4 d5 *\n1. d4 d5 *',
    ],
)
def test_duplicates_and_transpositions_count_once(read_book: ReadBook, text: str) -> None:
    boards = read_book(text)
    assert len(boards) == len({board.epd() for board in boards}) == 2


@pytest.mark.parametrize("size", [1, 2, 3, 4, 5, 16, 17, 1000])
def test_the_order_is_a_permutation(book: Any, size: int) -> None:
    for seed in (0, 1, 2**63):
        assert sorted(book.permute_index(index, size, seed) for index in range(size)) == list(range(size))


def test_the_order_never_changes(book: Any) -> None:
    """The nodes of one test may have different Python versions."""
    assert [book.permute_index(index, 2_000_000, 7) for index in range(4)] == [1687216, 487132, 1788527, 902467]


def test_consecutive_openings_come_from_the_whole_book(book: Any) -> None:
    tenths = Counter(book.permute_index(index, 100_000, 1) // 10_000 for index in range(2000))
    assert all(150 < tenths[tenth] < 250 for tenth in range(10))


def test_jobs_share_the_order_of_their_seed_and_wrap_around(book: Any) -> None:
    def select_fens(seed: int, first: int, count: int) -> list[str]:
        return [board.fen() for board in book.select_openings(EXAMPLE / "book.epd", seed, first, count).openings]

    whole_book = select_fens(5, 0, 2000)
    assert len(set(whole_book)) == 2000
    assert select_fens(5, 5998, 4) == whole_book[-2:] + whole_book[:2]
    assert select_fens(6, 0, 4) != whole_book[:4]
