"""A game as its record states it, before it is replayed, and the reasons to skip one."""

from __future__ import annotations

import hashlib
import re
from dataclasses import dataclass
from enum import StrEnum

from executors.game_records import importer
from executors.game_records.formats import GameImportError

#: The limits of one game, including its comments and variations. Some servers nest each move one level deeper.
MAX_GAME_CHARACTERS, MAX_NESTING, MAX_GAME_TOKENS = 4_000_000, 5_000, 200_000
PASS = "pass"  # noqa: S105 - a move
_MAX_QUOTED_CHARACTERS = 40
_POINTS = r"(?:1/[2-8]|\u00bd|[0-9]{1,4}(?:[.,][0-9]{1,3})?)"
_RESULT = re.compile(rf"{_POINTS}(?:[-\u2013:]{_POINTS}){{1,7}}")

#: Each player's part of the game's point, starting with the player who moves first.
Scores = tuple[float, ...]


class Reason(StrEnum):
    """The reasons to skip a game. These strings are keys in the JSON output of `games add`."""

    UNREADABLE = importer.SKIP_UNREADABLE
    NO_MOVES = importer.SKIP_NO_MOVES
    DUPLICATE = importer.SKIP_DUPLICATE
    IMPORTED = importer.SKIP_IMPORTED
    OTHER_GAME = "of another game"
    OTHER_SIZE = "with another board size"
    OTHER_KOMI = "with another komi"
    OTHER_RULES = "decided by other rules"
    SETUP = "with handicap or setup"
    ILLEGAL_MOVE = "with an illegal move"
    TOO_LONG = "with moves after the end"
    NO_RESULT = "without a result"
    WRONG_RESULT = "with a wrong result"
    FORFEIT = "decided by time or forfeit"
    INCOMPLETE = "incomplete"


class SkippedGameError(Exception):
    """A game cannot be stored as it was played. The message describes this particular game."""

    def __init__(self, reason: Reason, detail: str) -> None:
        super().__init__(detail)
        self.reason = reason


@dataclass(frozen=True, slots=True)
class Record:
    #: The names of the moves. The last word of a line of moves can also be the result.
    moves: list[str]
    scores: Scores | None = None
    #: The reason to skip the game if its moves do not end it.
    doubt: Reason | None = None
    #: Whether the players agreed on the result after passing, which overrides a count of the final board.
    has_agreed_result: bool = False


@dataclass(frozen=True, slots=True)
class PlayedGame:
    """A stored game, for export. `moves` are the names that `Record` has."""

    moves: list[str]
    scores: Scores
    #: In Go, Black's lead in a finished game, unless the game was imported.
    margin: float | None = None


def parse_result(text: str) -> Scores | None:
    """Parse each player's points, as in `1-0`, `1/2-1/2`, `38-26` or `0-1-0`. The highest points share the win."""
    if not _RESULT.fullmatch(text):
        return None
    parts = re.findall(_POINTS, text.replace("\u00bd", "1/2").replace(",", "."))
    points = [1 / int(part[2:]) if "/" in part else float(part) for part in parts]
    winners = [value == max(points) for value in points]
    # 0-0 means that both players have forfeited.
    return tuple(is_winner / sum(winners) for is_winner in winners) if any(points) else None


def format_result(scores: Scores) -> str:
    winner_count = sum(score > 0 for score in scores)
    share = "1" if winner_count == 1 else f"1/{winner_count}"
    return "-".join(share if score else "0" for score in scores)


def decide_scores(record: Record, stated: Scores | None, final: Scores | None, players: int) -> Scores:
    """Return the result, given the record's own and that of a finished game. Raises SkippedGameError."""
    if stated is not None and len(stated) != players:
        raise SkippedGameError(Reason.WRONG_RESULT, f"the result {format_result(stated)} is not for {players} players")
    if final is not None:
        if stated not in (None, final):
            detail = f"the record says {format_result(stated or ())}, but the final position is {format_result(final)}"
            raise SkippedGameError(Reason.WRONG_RESULT, detail)
        return final
    if record.doubt or stated is None:
        cause = "the record names a time loss or a forfeit, and " if record.doubt is Reason.FORFEIT else ""
        raise SkippedGameError(record.doubt or Reason.NO_RESULT, f"{cause}the moves do not end the game")
    return stated


def compute_fingerprint(identity: bytes) -> int:
    """Return the number that identifies an imported game. Shards store this number as the game's seed."""
    return int.from_bytes(hashlib.blake2b(identity, digest_size=8).digest()) >> 1


def quote(text: str) -> str:
    return repr(text if len(text) <= _MAX_QUOTED_CHARACTERS else f"{text[:_MAX_QUOTED_CHARACTERS]}...")


def check_game_size(characters: int, nesting: int = 0, tokens: int = 0) -> None:
    """Raise GameImportError if a game exceeds a limit. The start of the next game is then unknown."""
    if characters > MAX_GAME_CHARACTERS:
        excess = f"more than {MAX_GAME_CHARACTERS:,} characters"
    elif nesting > MAX_NESTING:
        excess = f"more than {MAX_NESTING:,} levels of variations"
    elif tokens > MAX_GAME_TOKENS:
        excess = f"more than {MAX_GAME_TOKENS:,} moves and properties"
    else:
        return
    raise GameImportError(f"a game has {excess}; remove its comments and variations")
