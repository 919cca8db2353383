"""Row numbers, other columns and wrapped lines never become games, and ordinary lists of moves keep importing."""

from __future__ import annotations

import random
import textwrap
from collections.abc import Callable
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from executors.workloads._records import line_columns
from executors.workloads._records.record import Reason
from tests.support.game_records import export_shards, import_content, write_random_games

FOUR, BUILT_IN_FOUR, GO = "connect_four", "connect4_2p", "go(board_size=5)"
GAME_COUNT = 12


@cache
def list_games(rules: str) -> list[str]:
    """Return random games as exported lines. Where the config can store resignations, half of the games are such."""
    with TemporaryDirectory() as name:
        shard_path = write_random_games(Path(name, "played.npz"), rules, GAME_COUNT)
        games = export_shards(Path(name), rules, [shard_path], ".txt").splitlines()
    if rules != BUILT_IN_FOUR:
        games[::2] = [" ".join([*game.split()[:-3], "0-1"]) for game in games[::2]]
    return games


def format_rows(games: list[str], row: str, separator: str, first_number: int = 0) -> str:
    generator, text = random.Random(0), ""
    for number, game in enumerate(games, first_number):
        *moves, result = game.split()
        identifier, digit = generator.randrange(10**6), generator.randrange(1, 8)
        text += row.format(number=number, id=identifier, digit=digit, moves=separator.join(moves), result=result) + "\n"
    return text


@pytest.mark.parametrize("rules", [FOUR, BUILT_IN_FOUR])
@pytest.mark.parametrize(
    ("header", "row", "separator"),
    [
        (",moves,result\n", "{number},{moves},{result}", ""),
        ("", "{number},{moves},{result}", " "),
        ("", "{number},{moves},{result}", ","),
        ("", '{number},"{moves}",{result}', ","),
        ('"moves" "result"\n', '"{number}" "{moves}" "{result}"', ""),
        ("", "{number} {moves} {result}", " "),
        ("", "{number}\t{moves}", " "),
        ("", "{number}. {moves} {result}", ""),
        ("", "{number}) {moves} {result}", " "),
        ("id;moves;result\n", "{id};{moves};{result}", ""),
        ("", "{id},{moves},{result}", ","),
        ("", "{digit} 1. {moves} {result}", " "),
        ("", "{moves} {digit}", ""),
        ("", "{moves},{digit},{result}", " "),
    ],
)
def test_a_table_with_another_column_is_refused(
    tmp_path: Path, rules: str, header: str, row: str, separator: str
) -> None:
    for count, first_number in ((3, 1), (GAME_COUNT, 0)):
        content = header + format_rows(list_games(rules)[:count], row, separator, first_number)
        imported = import_content(tmp_path, rules, content)
        assert (imported.lines, bool(imported.report.error)) == ([], True), content


def test_the_index_of_a_shuffled_table_is_not_a_move(tmp_path: Path) -> None:
    rows = format_rows(list_games(FOUR), "{number},{moves},{result}", ",").splitlines()
    random.Random(0).shuffle(rows)
    imported = import_content(tmp_path, FOUR, "\n".join(rows))
    assert (imported.lines, bool(imported.report.error)) == ([], True)


@pytest.mark.parametrize("row", ["a{number},{moves},{result}", "a{number} {moves} {result}"])
def test_an_id_that_names_a_cell_is_not_a_move(tmp_path: Path, row: str) -> None:
    imported = import_content(tmp_path, GO, format_rows(["C3 D4 1-0", "B2 C3 0-1", "D2 B4 1-0"], row, " ", 1))
    assert (imported.lines, bool(imported.report.error)) == ([], True)


@pytest.mark.parametrize(
    ("rules", "content"), [(FOUR, "3,44536,0-1"), (FOUR, "12 4455667"), (GO, "E5 D2 C4\nD4 C3 B2 A1 1-0")]
)
def test_a_single_doubtful_game_is_not_stored(tmp_path: Path, rules: str, content: str) -> None:
    imported = import_content(tmp_path, rules, content)
    assert (imported.lines, bool(imported.report.left_out)) == ([], True)


def fold_line(line: str, width: int) -> list[str]:
    return [line[start : start + width] for start in range(0, len(line), width)]


@pytest.mark.parametrize("rules", [FOUR, BUILT_IN_FOUR, GO])
@pytest.mark.parametrize("wrap_line", [textwrap.wrap, fold_line])
@pytest.mark.parametrize("width", [20, 41])
def test_no_part_of_a_wrapped_game_is_stored(
    tmp_path: Path, rules: str, wrap_line: Callable[[str, int], list[str]], width: int
) -> None:
    games = list_games(rules)
    content = "\n".join(part for game in games for part in wrap_line(game, width))
    assert set(import_content(tmp_path, rules, content).lines) <= set(games)


@pytest.mark.parametrize("rules", [FOUR, GO])
@pytest.mark.parametrize("row", ["Game {number}: {moves} {result}", "{number},{moves},{result}"])
@pytest.mark.parametrize("count", [1, 5])
def test_no_part_of_a_wrapped_game_with_a_label_is_stored(tmp_path: Path, rules: str, row: str, count: int) -> None:
    games = list_games(rules)[:count]
    rows = format_rows(games, row, " ").splitlines()
    content = "\n".join(part for line in rows for part in textwrap.wrap(line, 30))
    assert set(import_content(tmp_path, rules, content).lines) <= set(games)


@pytest.mark.parametrize("rules", [FOUR, GO])
@pytest.mark.parametrize(
    "label", ["White Player vs Black Player:", "Spring Open, final round, first team v second team;"]
)
def test_no_part_of_a_wrapped_game_with_a_long_label_is_stored(tmp_path: Path, rules: str, label: str) -> None:
    for game in list_games(rules)[:10]:
        words = game.split()
        content = f"{label} {' '.join(words[:6])}\n{' '.join(words[6:])}"
        assert set(import_content(tmp_path, rules, content).lines) <= {game}


@pytest.mark.parametrize("size", [5, 10])
def test_moves_in_groups_are_not_columns(tmp_path: Path, size: int) -> None:
    games = list_games(FOUR)
    rows = [[*textwrap.wrap("".join(game.split()[:-1]), size), game.split()[-1]] for game in games]
    assert import_content(tmp_path, FOUR, "\n".join(map(" ".join, rows))).lines == games


@pytest.mark.parametrize("rules", [FOUR, GO])
def test_doubtful_lines_after_the_sample_are_skipped(tmp_path: Path, rules: str) -> None:
    generator, good_game = random.Random(0), list_games(rules)[0]
    doubtful_lines = []
    for game in list_games(rules)[1:]:
        words = game.split()
        cut = generator.randrange(1, len(words) - 1)
        doubtful_lines += [" ".join(words[:cut]), " ".join(words[cut:]), f"{generator.randrange(1, 8)},{game}"]
    imported = import_content(tmp_path, rules, "\n".join([good_game] * 50 + doubtful_lines))
    assert (imported.lines, imported.report.error) == ([good_game], "")


@pytest.mark.parametrize("rules", [FOUR, BUILT_IN_FOUR, GO])
@pytest.mark.parametrize(
    ("header", "row", "separator"),
    [
        ("moves,result\n", "{moves},{result}", ""),
        ("The games of our club in the last ten years, " * 5 + "\n", "{moves}\t{result}", " "),
        ("", "{moves},{result},,", ","),
        ("", '"{moves}";"{result}"', ", "),
        ("", "1. {moves} {result} # game {number}", " "),
    ],
    ids=range(5),
)
def test_a_list_of_only_moves_and_results_is_read(
    tmp_path: Path, rules: str, header: str, row: str, separator: str
) -> None:
    games = sorted(list_games(rules)[:4])
    assert import_content(tmp_path, rules, header + format_rows(games, row, separator)).lines == games


@pytest.mark.parametrize("content", ["44 55 66 7", "4 4, 5 5, 6 6, 7", "445 566 7", "1. 44 2. 55 3. 66 4. 7"])
def test_regular_groups_of_moves_are_not_columns(tmp_path: Path, content: str) -> None:
    assert import_content(tmp_path, FOUR, content).lines == ["4 4 5 5 6 6 7 1-0"]


def test_a_comma_within_the_names_of_moves_is_not_a_delimiter() -> None:
    assert not line_columns.describe_extra_column("1,2 3,4 0,1 1-0", lambda words: words)


@pytest.mark.parametrize("rules", [FOUR, BUILT_IN_FOUR])
@pytest.mark.parametrize("ending", ["", " 1-0"])
def test_one_game_for_each_opening_is_not_a_numbered_list(tmp_path: Path, rules: str, ending: str) -> None:
    content = "".join(f"{column} 7 {column} 7 {column} 7 {column}{ending}\n" for column in range(1, 6))
    assert import_content(tmp_path, rules, content).report.games == 5


def test_a_collection_with_a_few_bad_games_keeps_its_good_games(tmp_path: Path) -> None:
    games = list_games(GO)
    bad_games = {2: "C3 C3 1-0", 4: "C3 D4 B2 C2", 6: "C3 Z9", 8: "pass pass C3 1-0", 10: "C3 D4 *"}
    content = "".join(f"{bad_games.get(number, '')}\n{game}\n" for number, game in enumerate(games))
    imported = import_content(tmp_path, GO, content)
    assert (imported.lines, sum(imported.report.left_out.values())) == (games, len(bad_games))


@pytest.mark.parametrize(("bad_count", "is_refused"), [(10, False), (11, True)])
def test_a_minority_of_illegal_games_reveals_another_notation(tmp_path: Path, bad_count: int, is_refused: bool) -> None:
    report = import_content(tmp_path, BUILT_IN_FOUR, "0101010\n" * bad_count + "3434343\n" * 50).report
    assert (bool(report.error), report.left_out.get(Reason.ILLEGAL_MOVE)) == (is_refused, None if is_refused else 10)
