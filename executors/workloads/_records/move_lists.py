"""Replays a file with one game per line. The format is informal, so a legal game can still be a misreading."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice

from executors.game_records.formats import GameImportError
from executors.workloads._records import line_columns, lines
from executors.workloads._records.line_wraps import WrapDetector
from executors.workloads._records.record import Reason, SkippedGameError
from executors.workloads._records.replays import Outcome, Replayer, replay_game

#: The first lines of a file decide whether the file has the expected notation.
_SAMPLE_LINES = 50
#: The notation is another one if this many lines, and more than this share of the sample, are misread. The other games
#: would then be legal only by chance, as with columns that are numbered from 0.
_MISREADING_LIMITS = ((3, 0.5), (10, 0.2))
_BROKEN_RULES = (Reason.ILLEGAL_MOVE, Reason.WRONG_RESULT, Reason.TOO_LONG)
#: Two ordinary games often start in the columns 1 and 2.
_MIN_CERTAIN_ROW_NUMBERS = 3
_COLUMN_ADVICE = "keep only the moves and the result"


class _LayoutError(SkippedGameError):
    """A line may have more or less than the moves of one game."""

    def __init__(self, reason: Reason, detail: str, line_count: int = 1) -> None:
        super().__init__(reason, detail)
        self.line_count = line_count


def replay_lines(replayer: Replayer, entries: Iterator[tuple[str, str]]) -> Iterator[Outcome]:
    """Yield the outcome of each line. Raises GameImportError first if the file has another notation or layout."""
    sample_entries = list(islice(entries, _SAMPLE_LINES))
    sample_texts = [text for _, text in sample_entries]
    wraps = WrapDetector(replayer, max(map(len, sample_texts), default=0))
    group_size = line_columns.find_group_size(sample_texts, replayer.split_moves)
    outcomes = (_replay_line(replayer, wraps, group_size, *entry) for entry in chain(sample_entries, entries))
    sample = list(islice(outcomes, _SAMPLE_LINES))
    if _has_row_numbers(replayer, sample_texts, sample):
        raise GameImportError(f"the lines start with row numbers or IDs, which are not moves; {_COLUMN_ADVICE}")
    _check_misread_share(sample)
    yield from chain(sample, outcomes)


def _replay_line(replayer: Replayer, wraps: WrapDetector, group_size: int, place: str, text: str) -> Outcome:
    outcome = replay_game(replayer, lines.parse_game, place, text)
    wrapped_lines = wraps.count_wrapped_lines(text, outcome)
    if column := line_columns.describe_extra_column(text, replayer.split_moves, group_size):
        return Outcome(place, error=_LayoutError(Reason.UNREADABLE, f"{column}; {_COLUMN_ADVICE}"))
    if wrapped_lines:
        detail = "the moves may continue the previous line, which has no result; write each game on one line"
        return Outcome(place, error=_LayoutError(Reason.INCOMPLETE, detail, wrapped_lines))
    return outcome


def _has_row_numbers(replayer: Replayer, texts: list[str], sample: list[Outcome]) -> bool:
    """Return whether the lines start with distinct numbers, and are at least as good games without these numbers."""
    text_by_number = line_columns.split_row_numbers(texts)
    if len(text_by_number) < 2:
        return False
    games_with_numbers = [text for text, outcome in zip(texts, sample, strict=True) if outcome.error is None]
    games_without_numbers = _select_games(replayer, text_by_number.values())
    gained_games = len(games_without_numbers) - len(games_with_numbers)
    numbers = list(text_by_number)
    if numbers[0] > 1 or numbers != list(range(numbers[0], numbers[0] + len(numbers))):
        return gained_games > 1  # A single bad game can become legal by chance.
    if gained_games or len(games_with_numbers) < _MIN_CERTAIN_ROW_NUMBERS:
        return gained_games > 0
    # Almost any legal moves pass as a resignation, so the games that end on the board decide.
    finished_with_numbers = _select_games(replayer, map(lines.remove_ending, games_with_numbers))
    finished_without_numbers = _select_games(replayer, map(lines.remove_ending, games_without_numbers))
    return len(finished_without_numbers) >= len(finished_with_numbers)


def _select_games(replayer: Replayer, texts: Iterable[str]) -> list[str]:
    return [text for text in texts if replay_game(replayer, lines.parse_game, "", text).error is None]


def _check_misread_share(sample: list[Outcome]) -> None:
    """Raise GameImportError if too many of the first lines suggest another notation or layout."""
    layout_errors = {outcome.place: outcome.error for outcome in sample if isinstance(outcome.error, _LayoutError)}
    rule_errors = {
        outcome.place: outcome.error for outcome in sample if outcome.error and outcome.error.reason in _BROKEN_RULES
    }
    layout_lines = sum(error.line_count for error in layout_errors.values())
    misread_lines = min(layout_lines + len(rule_errors), len(sample))
    if not any(misread_lines >= count and misread_lines > share * len(sample) for count, share in _MISREADING_LIMITS):
        return
    summary = f"{misread_lines} of the first {len(sample)} lines"
    if layout_lines >= len(rule_errors):
        place, layout_error = next(iter(layout_errors.items()))
        raise GameImportError(f"{summary} cannot be read as one game each; {place}: {layout_error}")
    place, rule_error = next(iter(rule_errors.items()))
    raise GameImportError(
        f"{summary} break the rules ({place}: {rule_error}); "
        "write one game per line, without other columns, as `games get --out games.txt` does"
    )
