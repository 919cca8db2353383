"""Reads and writes SGF, for Go and for Hex with the conventions of HexGui."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from string import ascii_lowercase
from typing import Any, TextIO

from executors.text import numbers
from executors.workloads._records.record import (
    PASS,
    PlayedGame,
    Reason,
    Record,
    Scores,
    SkippedGameError,
    check_game_size,
    quote,
)

GAME_NUMBERS = {"go": "1", "hex": "11"}
GAME_START = re.compile(r"\(\s*+;")
_CHUNK_CHARACTERS = 1 << 18
_TOKEN = re.compile(r"\[(?:[^\\\]]++|\\.)*+\]?|[();]|[A-Za-z]++", re.DOTALL)
#: These properties occur only in the first node of a game.
_ROOT_PROPERTIES = ("GM", "FF", "SZ")
_DEFAULT_SIZES = {"go": "19", "hex": "11"}
_GO_COLUMNS = ascii_lowercase.replace("i", "")
_COLORS = "BW"
_SWAP, _SWAP_PIECES, _SWAP_SIDES = "swap", "swap-pieces", "swap-sides"
_WIN = re.compile(r"([BW])(?:lack|hite)?\s*(?:\+\s*(.*))?", re.IGNORECASE)
_HEX_CELL = re.compile(r"([a-z])([1-9][0-9]?)")
_RESIGNATION = re.compile(r"(r|res|resign\w*)?\.?", re.IGNORECASE)
#: In an unknown encoding, this backslash may be the second byte of a character.
_DOUBTFUL_ESCAPE = re.compile(r"[^\x00-\x7f]\\\]")
#: A value that was cut off ends with the first property of the next game.
_SWALLOWED_START = re.compile(r"\(\s*+;\s*+[A-Za-z]++\[[^\[\]]*+\Z")
_DRAWS = ("0", "draw", "jigo", "d")
_TERRITORY_RULES = re.compile(r"jap|jp|kor", re.IGNORECASE)
#: Counting territory instead of area changes the margin by this much.
_SCORING_DIFFERENCE = 1
_CHINESE_RULES = re.compile(r"chin|cn|zh", re.IGNORECASE)
#: Chinese rules count in stones, which are worth two points each. 3.5 is left out, because it can also mean points.
_KOMI_BY_STONES = {2.75: 5.5, 3.25: 6.5, 3.75: 7.5}
#: The Fox server writes hundredths of a stone or of a point. No real komi is that large.
_KOMI_BY_HUNDREDTHS: dict[float, float] = {275: 5.5, 325: 6.5, 350: 7, 375: 7.5, 550: 5.5, 650: 6.5, 700: 7, 750: 7.5}
_HEX_FORM = "Hex is read only as HexGui writes it, with GM[11] and cells such as a1"

_Node = dict[str, list[bytes]]
#: The color and the text of each move.
_Turns = list[tuple[str, str]]


@dataclass(frozen=True, slots=True)
class Rules:
    """The rules of a config that an SGF file also states."""

    name: str
    columns: int
    rows: int
    komi: float = 0
    has_swap: bool = False

    @property
    def size(self) -> str:
        return str(self.rows) if self.rows == self.columns else f"{self.columns}:{self.rows}"


def split_games(stream: TextIO) -> Iterator[tuple[str, str]]:
    """Yield the place and the text of each game. sgfmill would read the whole file, and stop at a damaged game."""
    text, position, count = "", 0, 0
    is_exhausted = False
    while True:
        start = GAME_START.search(text, position)
        end = _find_end_of_game(text, start.start()) if start else None
        if start and (end or is_exhausted):
            position = end or len(text)
            count += 1
            yield f"game {count}", text[start.start() : position]
        elif is_exhausted:
            return
        else:
            chunk = stream.read(_CHUNK_CHARACTERS)
            is_exhausted = not chunk
            text, position = text[start.start() if start else position :], 0
            check_game_size(len(text))
            text += chunk


def _find_end_of_game(text: str, start: int) -> int | None:
    """Return the end of the game, or the start of the next game if this one was cut off.

    After a cut within a property, the next game must repeat a root property. Otherwise both count as one damaged game.
    """
    depth = 0
    branch_start = start
    swallowed_start = None
    seen_root_properties: set[str] = set()
    for count, match in enumerate(_TOKEN.finditer(text, start)):
        word = match[0]
        if word == "(":
            depth += 1
            branch_start = match.start()
        elif word == ")":
            depth -= 1
        elif word == ";":
            swallowed_start = None
        elif word in _ROOT_PROPERTIES:
            # A comment may contain "(;", but a valid game never repeats a root property.
            if swallowed_start is not None and word in seen_root_properties:
                return swallowed_start
            if branch_start > start:
                return branch_start
            seen_root_properties.add(word)
        elif "(" in word and (next_game := _SWALLOWED_START.search(text, match.start(), match.end() - 1)):
            swallowed_start = next_game.start()
        check_game_size(match.end() - start, depth, count)
        if not depth:
            return match.end()
    return None


def parse_game(text: str, rules: Rules) -> Record:
    """Raises SkippedGameError."""
    nodes = _parse_main_line(text)
    # Some programs write the properties of the game in a later node.
    values = {name: _decode_value(node[name]) for node in reversed(nodes) for name in node}
    _check_rules(values, rules)
    for name in ("AB", "AW", "AE"):
        if any(value.strip() for node in nodes for value in node.get(name, ())):
            raise SkippedGameError(Reason.SETUP, f"the property {name} changes the board")
    turns = [(color, _decode_value(node[color]).lower()) for node in nodes for color in _COLORS if color in node]
    if rules.name == "hex":
        _check_hex_form(turns)
    scores = _parse_result(values, rules)
    if turns and turns[-1][1] in ("resign", "forfeit"):
        color, word = turns.pop()
        if word == "forfeit":
            raise SkippedGameError(Reason.FORFEIT, f"the last move is {color}[{word}]")
        resignation_scores = _build_scores(_COLORS.replace(color, ""))
        if scores not in (None, resignation_scores):
            raise SkippedGameError(Reason.WRONG_RESULT, f"{color} resigns, but the result is {quote(values['RE'])}")
        scores = resignation_scores
    if rules.name == "hex":
        turns, scores = _translate_swap(turns, scores, rules)
    elif turns and scores is None:
        # Dead stones may remain on the board, so the final position does not show the winner.
        raise SkippedGameError(Reason.NO_RESULT, f"the result is {quote(values.get('RE', ''))}")
    for ply, (color, _) in enumerate(turns):
        if color != _COLORS[ply % 2]:
            raise SkippedGameError(Reason.ILLEGAL_MOVE, f"move {ply + 1} is by {color}, who is not to move")
    moves = [_name_go_move(point, rules) if rules.name == "go" else _check_hex_move(point) for _, point in turns]
    return Record(moves, scores, has_agreed_result=rules.name == "go")


def _parse_main_line(text: str) -> list[_Node]:
    from sgfmill import sgf_grammar  # The built-in games need no SGF, and their extra lacks this library.

    if "\ufffd" in text and _DOUBTFUL_ESCAPE.search(text):
        raise SkippedGameError(Reason.UNREADABLE, "the end of a text is unclear; declare the file's encoding with CA")
    try:
        tree: Any = sgf_grammar.parse_sgf_game(text.encode(errors="replace"))
    except ValueError as error:
        raise SkippedGameError(Reason.UNREADABLE, str(error)) from None
    nodes: list[_Node] = list(sgf_grammar.main_sequence_iter(tree))
    first_move = next((index for index, node in enumerate(nodes) if "B" in node or "W" in node), len(nodes))
    if any(name in node for node in nodes[first_move + 1 :] for name in _ROOT_PROPERTIES):
        raise SkippedGameError(Reason.UNREADABLE, "another game begins among the moves")
    if any(_SWALLOWED_START.search(value.decode()) for node in nodes for values in node.values() for value in values):
        raise SkippedGameError(Reason.UNREADABLE, "another game begins within a property, and is skipped too")
    if any("" in node for node in nodes):
        raise SkippedGameError(Reason.UNREADABLE, "the name of a property has no capital letter")
    for name in ("SZ", "KM", "RE"):
        if len({value.strip() for node in nodes for value in node.get(name, ())}) > 1:
            raise SkippedGameError(Reason.UNREADABLE, f"the property {name} has several values")
    if any(len(node.get("B", ())) + len(node.get("W", ())) > 1 for node in nodes):
        raise SkippedGameError(Reason.UNREADABLE, "a node has several moves")
    return nodes


def _decode_value(values: list[bytes]) -> str:
    return values[0].decode().strip()


def _check_rules(values: dict[str, str], rules: Rules) -> None:
    if rules.name == "hex" and not values.get("GM"):
        raise SkippedGameError(Reason.OTHER_GAME, f"the game has no GM; {_HEX_FORM}")
    game_number = values.get("GM") or GAME_NUMBERS["go"]
    if game_number != GAME_NUMBERS[rules.name]:
        raise SkippedGameError(Reason.OTHER_GAME, f"GM is {quote(game_number)}, not {GAME_NUMBERS[rules.name]}")
    size = values.get("SZ") or _DEFAULT_SIZES[rules.name]
    if size not in (rules.size, f"{rules.columns}:{rules.rows}"):
        stated_size = quote(size) if values.get("SZ") else f"{size} because SZ is missing"
        raise SkippedGameError(Reason.OTHER_SIZE, f"the size is {stated_size}, not {rules.size}")
    if rules.name != "go":
        return
    if (_parse_number(values.get("HA", "")) or 0) > 1:
        raise SkippedGameError(Reason.SETUP, f"the handicap is {quote(values['HA'])}")
    _check_komi(values, rules)


def _check_komi(values: dict[str, str], rules: Rules) -> None:
    text = values.get("KM", "")
    number = _parse_number(text or "0")
    points = None if number is None else _convert_komi_to_points(number, values.get("RU", ""))
    if rules.komi in (number, points):
        return
    stated_komi = quote(text) if text else "0 because KM is missing"
    if points != number:
        stated_komi += f" ({points:g} points)"
    raise SkippedGameError(Reason.OTHER_KOMI, f"the komi is {stated_komi}, not {rules.komi:g}")


def _convert_komi_to_points(number: float, rule_set: str) -> float:
    if number in _KOMI_BY_STONES and _CHINESE_RULES.match(rule_set):
        return _KOMI_BY_STONES[number]
    return _KOMI_BY_HUNDREDTHS.get(number, number)


def _parse_number(text: str) -> float | None:
    try:
        return float(numbers.parse_finite_number(text))
    except ValueError:
        return None


def _parse_result(values: dict[str, str], rules: Rules) -> Scores | None:
    text = values.get("RE", "")
    win = _WIN.fullmatch(text)
    if win is None and text.lower() not in _DRAWS:
        return None
    way = (win[2] or "") if win else "0"
    margin = _parse_number(way)
    if not _RESIGNATION.fullmatch(way) and (margin is None or margin < 0):
        reason = Reason.FORFEIT if way[:1].isalpha() else Reason.NO_RESULT
        raise SkippedGameError(reason, f"the result is {quote(text)}")
    is_close = margin is not None and margin <= _SCORING_DIFFERENCE
    if rules.name == "go" and is_close and _TERRITORY_RULES.match(values.get("RU", "")):
        raise SkippedGameError(Reason.OTHER_RULES, f"area scoring may change the result {quote(text)}")
    return _build_scores(win[1].upper()) if win and margin != 0 else (0.5, 0.5)


def _build_scores(winner: str) -> Scores:
    return tuple(float(color == winner) for color in _COLORS)


def _check_hex_form(turns: _Turns) -> None:
    """Recognize Little Golem's cells, which have two letters as in Go."""
    if turns and len(turns[0][1]) == 2 and turns[0][1].isalpha():
        raise SkippedGameError(Reason.ILLEGAL_MOVE, f"move 1 is {quote(turns[0][1])}; {_HEX_FORM}")


def _translate_swap(turns: _Turns, scores: Scores | None, rules: Rules) -> tuple[_Turns, Scores | None]:
    """Return an equivalent game with the config's kind of swap.

    OpenSpiel's swap replaces the first stone with its mirror image in the other color. Players can instead exchange
    sides, which leaves the board as it is. Programs disagree about the names, so the next move decides.
    """
    if len(turns) < 2 or turns[1][1] not in (_SWAP, _SWAP_PIECES, _SWAP_SIDES):
        return turns, scores
    first_turn, (_, word), *later_turns = turns
    exchanges_sides = later_turns[0][0] == "W" if later_turns else word == _SWAP_SIDES
    if exchanges_sides == rules.has_swap:
        if rules.rows != rules.columns:
            raise SkippedGameError(Reason.OTHER_RULES, "the swap mirrors a board that is not square")
        later_turns = [(_COLORS.replace(color, ""), _mirror_cell(cell)) for color, cell in later_turns]
        scores = scores and scores[::-1]
    return [first_turn, *([("W", _SWAP)] if rules.has_swap else []), *later_turns], scores


def _mirror_cell(name: str) -> str:
    cell = _HEX_CELL.fullmatch(name)
    if cell is None or int(cell[2]) > len(ascii_lowercase):
        raise SkippedGameError(Reason.ILLEGAL_MOVE, f"{quote(name)} is not a cell of the board")
    return f"{ascii_lowercase[int(cell[2]) - 1]}{ascii_lowercase.index(cell[1]) + 1}"


def _check_hex_move(name: str) -> str:
    if name != _SWAP and not _HEX_CELL.fullmatch(name):
        raise SkippedGameError(Reason.ILLEGAL_MOVE, f"{quote(name)} is not a cell of the board")
    return name


def _name_go_move(point: str, rules: Rules) -> str:
    if point in ("", "tt", PASS):
        return PASS
    column, row = (ascii_lowercase.find(letter) for letter in point[:2].ljust(2))
    if len(point) != 2 or not (0 <= column < rules.columns and 0 <= row < rules.rows):
        raise SkippedGameError(Reason.ILLEGAL_MOVE, f"{quote(point)} is not a point of the board")
    return f"{_GO_COLUMNS[column]}{rules.rows - row}"


def _format_point(move: str, rules: Rules) -> str:
    if rules.name == "hex":
        return _SWAP_PIECES if move == _SWAP else move
    if move == PASS:
        return ""
    return ascii_lowercase[_GO_COLUMNS.index(move[0].lower())] + ascii_lowercase[rules.rows - int(move[1:])]


def format_game(game: PlayedGame, player: str, rules: Rules, event: str) -> str:
    black_score, white_score = game.scores
    margin = f"{abs(game.margin):g}" if game.margin else ""
    result = "0" if black_score == white_score else f"{_COLORS[white_score > black_score]}+{margin}"
    properties = {"FF": "4", "GM": GAME_NUMBERS[rules.name], "CA": "UTF-8", "SZ": rules.size, "EV": event}
    if rules.name == "go":
        properties |= {"KM": f"{rules.komi:g}", "RU": "Tromp-Taylor"}
    if player:
        properties |= {"PB": player, "PW": player}
    root = "".join(f"{name}[{value}]" for name, value in (properties | {"RE": result}).items())
    moves = "".join(f";{_COLORS[ply % 2]}[{_format_point(move, rules)}]" for ply, move in enumerate(game.moves))
    return f"(;{root}\n{moves})\n"
