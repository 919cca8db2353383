"""Splits the text of an EPD, FEN or PGN book into entries.

The syntax of the whole book is checked here. Legality is checked only for the openings that a job plays, because
replaying millions of entries would take minutes.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

#: The line number, a key that equal openings share, the EPD or FEN text ("" for the initial position), and the moves.
Entry = tuple[int, object, str, str]
NumberedLines = Iterable[tuple[int, str]]

POSITION = re.compile(
    r"((?:[pnbrqkPNBRQK1-8]{1,8}/){7}[pnbrqkPNBRQK1-8]{1,8})\s+([wb])\s+([KQA-Hkqa-h]{1,4}|-)\s+([a-h][36]|-)(?![^\s;])"
)
PGN_TOKEN = re.compile(
    r"""\[\s*\w+\s*".*?"\s*\]   # A tag.
    | \{[^}]*\}? | ;.*          # A comment, which may continue on the next line.
    | \d+\s*[.…][.…\s]*         # A move number.
    | \$\d+ | [()*]             # An annotation glyph, the limits of a variation, or an unknown result.
    | [^\s(){;$*]+ | \S""",
    re.VERBOSE,
)
PGN_TAG = re.compile(r'\[\s*(\w+)\s*"(.*)"\s*\]')
PGN_RESULTS = frozenset({"*", "1-0", "0-1", "1/2-1/2", "½-½"})
PGN_ANNOTATION = re.compile(r"\$\d+|[!?.…]+|e\.p\.|[+=/-]+|[±∓⩲⩱∞]")
MOVE = re.compile(r"[NBRQK]?[a-h]?[1-8]?[-x]?[a-h][1-8](=?[NBRQnbrq])?|O-O(-O)?")
#: Figurines mean the same in every language. Piece letters do not: R is a rook in English and a king in French.
MOVE_SPELLINGS = str.maketrans("♘♗♖♕♔♞♝♜♛♚0", "NBRQKNBRQKO", "♙♟+#!?")
CHESS_VARIANT = re.compile(r"(standard|normal|chess|fromposition|(chess)?960|fischerr?andom(chess)?|d?frc)?")


def split_position_book(lines: NumberedLines) -> Iterator[Entry]:
    """Yield the lines of an EPD or FEN book. Raises ValueError."""
    for line_number, line in lines:
        if position := POSITION.match(line):
            # Castling rights and en passant squares have several spellings, so the key leaves them out.
            yield line_number, position.group(1, 2), line, ""
        elif line and not line.startswith("#"):
            raise ValueError(f"line {line_number}: expected a FEN or EPD position, got {line[:80]!r}")


def convert_position_to_fen(text: str) -> str:
    """Return the FEN of a FEN or EPD line, with the counters of `hmvc` and `fmvn` operations. Raises ValueError."""
    position = POSITION.match(text)
    if not position:
        raise ValueError(f"expected a FEN or EPD position, got {text[:80]!r}")
    unquoted_text = re.sub(r'"[^"]*"', '""', text[position.end() :])
    words = unquoted_text.replace(";", " ; ").split()
    if "moves" in words[:3]:
        raise ValueError("moves follow the position; write the opening as PGN with a FEN tag")
    counters = {"hmvc": "0", "fmvn": "1"}
    for name in counters:
        if words and re.match(r"[-+]?\d", words[0]):
            counters[name] = words.pop(0)
    for operation in " ".join(words).split(";"):
        name, _, operand = operation.strip().partition(" ")
        if name in counters:
            counters[name] = operand
    for value in counters.values():
        if not value.isdecimal():
            raise ValueError(f"invalid move counter {value!r}; expected a whole number")
    return " ".join([*position.groups(), *counters.values()])


@dataclass
class PgnOpening:
    """The part of a PGN game that has been read so far."""

    line_number: int
    tags: dict[str, str] = field(default_factory=dict)
    moves: list[str] = field(default_factory=list)
    has_move_numbers: bool = False

    def build_entry(self, last_line_number: int) -> Entry:
        """Return the finished entry. Raises ValueError."""
        variant = self.tags.get("variant", "")
        if variant and not CHESS_VARIANT.fullmatch(re.sub(r"[\s_-]", "", variant.lower())):
            raise ValueError(f"line {self.line_number}: the variant is {variant!r}; expected chess or Chess960")
        if last_line_number > self.line_number and not self.tags and not self.has_move_numbers:
            raise ValueError(
                f"line {self.line_number}: cannot tell where the opening ends; number its moves, or end the line with *"
            )
        fen = self.tags.get("fen", "").strip()
        if "fen" in self.tags and not POSITION.match(fen):
            raise ValueError(f"line {self.line_number}: expected a position in the FEN tag, got {fen[:80]!r}")
        # Sorting each side's moves detects most transpositions without replaying the moves.
        key = (*fen.split()[:2], *sorted(self.moves[::2]), "/", *sorted(self.moves[1::2]))
        return self.line_number, key, fen, " ".join(self.moves)


def split_main_line_tokens(lines: NumberedLines) -> Iterator[tuple[int, str]]:
    """Yield the PGN tokens outside comments and variations, with their line numbers. Raises ValueError."""
    comment_line_number = 0
    variation_line_numbers: list[int] = []
    for line_number, line in lines:
        if comment_line_number:
            if "}" not in line:
                continue
            line = line.partition("}")[2]
            comment_line_number = 0
        elif line.startswith(("%", "#")):
            continue
        for token in PGN_TOKEN.findall(line):
            if token[0] not in "{;()":
                if not variation_line_numbers:
                    yield line_number, token
            elif token.startswith("("):
                variation_line_numbers.append(line_number)
            elif token.startswith(")"):
                if not variation_line_numbers:
                    raise ValueError(f"line {line_number}: ) closes no variation; remove it")
                variation_line_numbers.pop()
            elif token[0] == "{" and token[-1] != "}":
                comment_line_number = line_number
    if comment_line_number:
        raise ValueError(f"line {comment_line_number}: the comment does not end; add }}")
    if variation_line_numbers:
        raise ValueError(f"line {variation_line_numbers[0]}: the variation does not end; add )")


def classify_token(token: str, line_number: int) -> tuple[str, str]:
    """Return the kind and the normalized text of a PGN token other than a tag. Raises ValueError."""
    if token in PGN_RESULTS:
        return "result", token
    if number := re.fullmatch(r"(\d+)\s*([.…\s]*)", token):
        starts_game = number[1] == "1" and number[2].strip() in ("", ".")
        if number[1].strip("0"):  # 0000 is a null move.
            return "first number" if starts_game else "number", token
    if PGN_ANNOTATION.fullmatch(token) and not token.startswith("--"):  # -- is a null move.
        return "annotation", token
    move = token.translate(MOVE_SPELLINGS).removesuffix("e.p.")
    if MOVE.fullmatch(move):
        return "move", move
    raise ValueError(
        f"line {line_number}: expected a PGN tag or a move with the English piece letters K, Q, R, B and N, "
        f"got {token[:80]!r}; export the book as standard PGN or EPD"
    )


def split_pgn_book(lines: NumberedLines) -> Iterator[Entry]:
    """Yield the main line of each game, which ends with its result or where the next game starts. Raises ValueError.

    The reader of python-chess is not used, because it skips text that it does not understand: it reads the German
    knight move Sf3 as the pawn move f3, and joins games that no blank line separates.
    """
    known_tokens: dict[str, tuple[str, str]] = {}
    opening: PgnOpening | None = None
    previous_line_number = 0
    for line_number, token in split_main_line_tokens(lines):
        if token[0] == "[" and (tag := PGN_TAG.fullmatch(token)):
            kind, text = "tag", tag[1].lower()
        else:
            if token not in known_tokens:
                known_tokens[token] = classify_token(token, line_number)
            kind, text = known_tokens[token]
        if opening and kind in ("tag", "first number") and (opening.moves or text in opening.tags):
            yield opening.build_entry(previous_line_number)
            opening = None
        previous_line_number = line_number
        if kind == "result":
            if opening:
                yield opening.build_entry(line_number)
            opening = None
        elif kind != "annotation":
            opening = opening or PgnOpening(line_number)
            if kind == "move":
                opening.moves.append(text)
            elif kind == "tag":
                opening.tags[text] = tag[2]
            else:
                opening.has_move_numbers = True
    if opening:
        if not opening.moves and "fen" not in opening.tags:
            raise ValueError(f"line {opening.line_number}: the last game has no moves, position or result; remove it")
        yield opening.build_entry(previous_line_number)
