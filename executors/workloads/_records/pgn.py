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
_IGNORED_WORD = re.compile(r"[0-9]+|[-+=/!?.~]+(?<!--)|e\.p\.|[^\x00-\x7f]+")
_COMMENT_MARK = re.compile(r"[{};]")
_CHESS_START = "rnbqkbnr/pppppppp/8/8/8/8/PPPPPPPP/RNBQKBNR w KQkq -"
_STANDARD_VARIANTS = ("", "standard", "normal", "from position")
_FORFEIT = re.compile(r"time|forfeit|abandon|infraction|disconnect|stalled|illegal|death|emergency", re.IGNORECASE)
_LINE_WIDTH = 79


def split_games(stream: TextIO) -> Iterator[tuple[str, str]]:
    """Yield the place and the text of each game. A game ends with its result, or where the next tags begin."""
    lines: list[str] = []
    first_line = characters = 0
    has_moves = is_in_comment = has_ended = False
    for number, line in enumerate(read_lines(stream), 1):
        if not line.strip() or (line.startswith("%") and not is_in_comment):
            continue
        tag = TAG.match(line)
        # The first tag of a game also ends a comment that was never closed.
        is_tag = tag is not None and (not is_in_comment or tag[1] == "Event")
        repeats_tag = tag is not None and not has_moves and any(f"[{tag[1]} " in earlier for earlier in lines[:1])
        if lines and (has_ended or (is_tag and (has_moves or repeats_tag))):
            yield f"line {first_line}", "".join(lines)
            lines, characters, has_moves, is_in_comment = [], 0, False, False
        first_line = first_line if lines else number
        lines.append(line)
        characters += len(line)
        check_game_size(characters, tokens=len(lines))
        if not is_tag:
            has_moves = True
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
    moves = _read_main_line(text[position:])
    ending = moves.pop() if moves and (moves[-1] in _ENDINGS or parse_result(moves[-1])) else ""
    results = set(filter(None, map(parse_result, (ending, tags.get("result", "").replace(" ", "")))))
    if len(results) > 1:
        raise SkippedGameError(Reason.WRONG_RESULT, f"the tag says {tags['result']}, but the moves end with {ending}")
    doubt = Reason.FORFEIT if _FORFEIT.search(tags.get("termination", "")) else None if ending else Reason.INCOMPLETE
    return Record(moves, next(iter(results), None), doubt)


def _read_main_line(movetext: str) -> list[str]:
    words: list[str] = []
    depth = 0
    for count, match in enumerate(_TOKEN.finditer(movetext)):
        token = match[0]
        depth += (token == "(") - (token == ")")  # noqa: S105 - a part of the text
        check_game_size(0, depth, count)
        if depth < 0 or token == "}" or (token[0] == "{" and token[-1] != "}"):  # noqa: S105
            raise SkippedGameError(Reason.UNREADABLE, f"{quote(token[0])} has no counterpart")
        if not depth and token[0] not in "{;%$)" and token[-1] != "." and not _IGNORED_WORD.fullmatch(token):
            words.append(token)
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
