"""Reads and writes PGN, for chess and Othello. The usual parser, python-chess, has an incompatible licence."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterator
from typing import TextIO

from executors.workloads._records.lines import read_lines
from executors.workloads._records.record import (
    PlayedGame,
    Reason,
    Record,
    SkippedGameError,
    check_game_size,
    format_result,
    parse_result,
    quote,
)

GAMES = ("chess", "othello")
TAG = re.compile(r'\s*\[\s*(\w++)\s*+"((?:[^"\\\n]|\\.|"(?![ \t]*\]))*+)"[ \t]*\]')
_ENDINGS = ("1-0", "0-1", "1/2-1/2", "\u00bd-\u00bd", "*")
_TOKEN = re.compile(r"\{[^}]*+\}?|;.*+|^%.*+|\$[0-9]++|[0-9]++\.++|[()}]|[^\s{}();$]++", re.MULTILINE)
#: Annotations, and move numbers without a period.
_IGNORED_WORD = re.compile(r"[0-9]+|[-+=/!?.~\u00b1\u2213\u221e\u2a71\u2a72\u2026]+(?<!--)|e\.p\.")
_MOVE_NUMBER = re.compile(r"([0-9]{1,9})\.+")
_COMMENT_MARK = re.compile(r"[{};]")
_CHESS_START = "rnbqkbnr/pppppppp/8/8/8/8/PPPPPPPP/RNBQKBNR w KQkq -"
_STANDARD_VARIANTS = ("", "standard", "normal", "from position")
_FORFEIT = re.compile(
    r"\b(time|timeout|forfeits?|abandoned|infraction|disconnect\w*|stalled|illegal|death|emergency)\b", re.IGNORECASE
)
_FINAL_FORFEIT_COMMENT = re.compile(r"\b(?:on time|forfeits)\b[^{}]{0,40}\}\s*+\S{0,7}\s*+\Z")
_LINE_WIDTH = 79


def split_games(stream: TextIO) -> Iterator[tuple[str, str]]:
    """Yield the place and the text of each game. A game ends with its result, or where the next tags begin."""
    lines: list[str] = []
    first_line = characters = 0
    first_tag = ""
    has_moves = is_in_comment = has_ended = False
    for number, line in enumerate(read_lines(stream), 1):
        if line.isspace() or not line or (line[0] == "%" and not is_in_comment):
            continue
        tag = TAG.match(line) if "[" in line else None
        # Only the first tag of a game starts one, because a damaged tag looks like the beginning of the moves.
        starts_game = tag is not None and (tag[1] == first_tag or (has_moves and tag[1] == "Event") or not first_tag)
        if lines and (has_ended or starts_game):
            yield f"line {first_line}", "".join(lines)
            lines, characters, has_moves, is_in_comment = [], 0, False, False
        if not lines:
            first_line, first_tag = number, tag[1] if tag else ""
        lines.append(line)
        characters += len(line)
        check_game_size(characters, tokens=len(lines))
        if tag is None or is_in_comment:
            has_moves = True
            if is_in_comment or "{" in line:
                is_in_comment = _ends_in_comment(line, starts_in_comment=is_in_comment)
        has_ended = not is_in_comment and ";" not in line and line.split()[-1] in _ENDINGS
    if lines:
        yield f"line {first_line}", "".join(lines)


def _ends_in_comment(line: str, *, starts_in_comment: bool) -> bool:
    is_in_comment = starts_in_comment
    for mark in _COMMENT_MARK.findall(line):
        if mark == ";" and not is_in_comment:
            break
        is_in_comment = mark == "{" or (is_in_comment and mark == ";")
    return is_in_comment


def parse_game(text: str, game_name: str) -> Record:
    """Raises SkippedGameError and GameImportError."""
    tags, position = {}, 0
    while tag := TAG.match(text, position):
        tags[tag[1].lower()], position = tag[2].strip(), tag.end()
    if tags.get("variant", "").lower() not in (*_STANDARD_VARIANTS, game_name):
        raise SkippedGameError(Reason.OTHER_GAME, f"the variant is {quote(tags['variant'])}")
    if tags.get("fen") and (game_name != "chess" or not tags["fen"].startswith(_CHESS_START)):
        raise SkippedGameError(Reason.SETUP, f"the game starts from {quote(tags['fen'])}")
    moves = _read_main_line(text[position:], checks_numbers=game_name == "chess")
    ending = moves.pop() if moves and (moves[-1] in _ENDINGS or parse_result(moves[-1])) else ""
    results = set(filter(None, map(parse_result, (ending, tags.get("result", "").replace(" ", "")))))
    if len(results) > 1:
        raise SkippedGameError(Reason.WRONG_RESULT, f"the tag says {tags['result']}, but the moves end with {ending}")
    is_forfeit = _FORFEIT.search(tags.get("termination", "")) or _FINAL_FORFEIT_COMMENT.search(text)
    doubt = Reason.FORFEIT if is_forfeit else None if ending else Reason.INCOMPLETE
    return Record(moves, next(iter(results), None), doubt)


def _read_main_line(movetext: str, *, checks_numbers: bool) -> list[str]:
    """Return the moves and the result. In Othello, the numbers of the moves may or may not count the passes."""
    words: list[str] = []
    depth = 0
    tokens = _TOKEN.findall(movetext)
    check_game_size(0, tokens=len(tokens))
    for word in tokens:
        # Most words of a large collection are plain moves.
        if not depth and word[0].isalpha() and word[-1].isdigit():
            words.append(word)
            continue
        depth += (word == "(") - (word == ")")
        check_game_size(0, depth)
        if depth < 0 or word == "}" or (word[0] == "{" and word[-1] != "}"):
            raise SkippedGameError(Reason.UNREADABLE, f"{quote(word[0])} has no counterpart")
        if depth or word[0] in "{;%$)" or _IGNORED_WORD.fullmatch(word):
            continue
        number = _MOVE_NUMBER.fullmatch(word)
        if number is None:
            words.append(word.rstrip("."))
        elif checks_numbers and int(number[1]) != len(words) // 2 + 1:
            raise SkippedGameError(Reason.UNREADABLE, f"the number {word} follows {len(words)} moves")
    if depth:
        raise SkippedGameError(Reason.UNREADABLE, "a variation is not closed")
    return words


def format_game(game: PlayedGame, player: str, game_name: str, event: str) -> str:
    result = format_result(game.scores)
    tags = {"Event": event, "Site": "?", "Date": "????.??.??", "Round": "-", "White": player or "?"}
    tags |= {"Black": player or "?", "Result": result}
    if game_name != "chess":
        tags["Variant"] = game_name
    # The underscore keeps a move on the line of its number.
    words = [f"{ply // 2 + 1}._{move}" if ply % 2 == 0 else move for ply, move in enumerate(game.moves)]
    movetext = textwrap.fill(" ".join([*words, result]), _LINE_WIDTH, break_on_hyphens=False).replace("_", " ")
    return "".join(f'[{name} "{value}"]\n' for name, value in tags.items()) + f"\n{movetext}\n\n"
