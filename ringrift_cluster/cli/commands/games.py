"""Commands to list, replay, import and remove games."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from executors.engines import positions
from executors.engines.appearance import Appearance
from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.downloads import download_config_games
from ringrift_cluster.cli.commands.game_imports import import_game_files
from ringrift_cluster.cli.commands.play import play_against_model
from ringrift_cluster.cli.commands.removals import remove_games
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.config_names import fetch_config_names
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.default_config import OptionalConfig, choose_config
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Limit, OfConfig
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown
from ringrift_cluster.cli.render.table import Cells
from ringrift_cluster.client import Client
from ringrift_cluster.client.operations.game_listing import GamesKind
from ringrift_cluster.protocol.games import GamesFile, GamesFiles, ShownGame

app = Group(help="List, replay and import games, or play against a model.")
app.command("get")(download_config_games)
app.command("play")(play_against_model)
app.command("remove")(remove_games)
app.command("add")(import_game_files)


@app.command("list")
def list_game_files(
    call: CliContext,
    config: OfConfig = "",
    limit: Limit = 100,
    after: Annotated[str, Option(help="Continue after the file with this digest.", requires="--config")] = "",
    records: Annotated[
        bool | None,
        Option(
            "--records/--training-data",
            help="List only one kind of file. Default: both, or only the records if self-play writes them.",
        ),
    ] = None,
) -> None:
    """List the game files, newest first."""
    kind: GamesKind | None = None
    if records is not None:
        kind = "records" if records else "games"
    if config:
        page = call.client.games(config, limit=limit, after=after, kind=kind)
        note = f"more files are available; continue with --after {page.next}" if page.next else ""
    else:
        page, note = _fetch_newest_files_of_all_configs(call.client, limit, kind)
    cells: Cells = {"digest": lambda row: row.file[:12], "node": _format_node}
    columns = f"digest {'+config' if config else 'config'} games model node name created=created_at_ms:ago kind"
    call.emit_list(page, columns, cells, note=note, config=config)


def _format_node(file: GamesFile) -> str:
    return f"{file.node_id} (excluded)" if file.excluded else file.node_id


def _fetch_newest_files_of_all_configs(client: Client, limit: int, kind: GamesKind | None) -> tuple[GamesFiles, str]:
    """Return the newest game files of the cluster, and a note if there are more."""
    pages = [client.games(config, limit=limit, kind=kind) for config in fetch_config_names(client)]
    files = sorted((file for page in pages for file in page.files), key=lambda file: -file.created_at_ms)
    has_more = len(files) > limit or any(page.next for page in pages)
    total_games = sum(page.total_games for page in pages)
    listing = GamesFiles(files[:limit], "", total_games, sum(page.other_kind_games for page in pages))
    return listing, "more files are available; select a config with --config" if has_more else ""


@app.command("show", watchable=False)
def show_game(
    call: CliContext,
    config: OptionalConfig = "",
    game: Annotated[int, Argument(help="Game number, counting back from the newest game, which is 1.")] = 1,
    move: Annotated[
        int, Option(help="Show the position before this move. Default: the final position.", min=0, excludes="--json")
    ] = 0,
) -> None:
    """Show a recorded game. With --json, the output contains all of its positions."""
    if game < 1:
        raise fail("The game number must be at least 1 (the newest game).", EXIT_USAGE)
    file, number = _find_file_containing_game(call.client, choose_config(call.client, config), game)
    record = call.client.game(file.file, number)
    opening_moves = record.positions[0].ply
    moves = opening_moves + len(record.positions) - 1
    if move > moves + 1:
        raise fail(f"--move is out of range: the game has {format_count(moves, 'move')}.", EXIT_USAGE)
    # The opening is not recorded, so show the first position after it.
    shown_move = max(move, opening_moves + 1) if move else moves + 1
    call.emit(record, lambda value: _format_board_position(value, file, shown_move))


def _find_file_containing_game(client: Client, config: str, game: int) -> tuple[GamesFile, int]:
    """Return the file that contains a game (1 is the newest game), and the game's number within that file."""
    remaining, after = game, ""
    while True:
        page = client.games(config, after=after)
        for file in page.files:
            games = max(file.games, 1)
            if remaining <= games:
                return file, games - remaining + 1
            remaining -= games
        after = page.next
        if not after:
            break
    if game == remaining:
        exit_if_config_is_unknown(client, config)
    available = format_count(game - remaining, "game") if remaining < game else "no games"
    raise fail(f"{config} has {available} in its stored files.", EXIT_NOT_FOUND)


def _format_board_position(value: ShownGame, file: GamesFile, number: int) -> Iterable[str]:
    opening_moves = value.positions[0].ply
    position, moves = value.positions[number - opening_moves - 1], opening_moves + len(value.positions) - 1
    by = f" by {file.model}" if file.model else ""
    if not moves and position.grid == "text" and not value.result:  # The text of a record, instead of positions
        yield f"{file.config}, game {value.number} of file {value.file}{by}"
        yield from ("", *position.board, *filter(None, [position.text]))
        return
    yield f"{file.config}, {format_count(moves, 'move')}{by}: {value.result or 'result not recorded'}"
    yield f"game {value.number} of file {value.file}"
    if opening_moves:
        yield f"the record starts after a random opening of {format_count(opening_moves, 'move')}"
    yield ""
    yield from positions.render_board_text(position, value.positions[0].appearance)
    yield ""
    if number > moves:
        yield "final position; use --move N to show the position before move N"
        return
    yield f"move {number} of {moves}: {positions.describe_move(position, 'plays')}"
    if position.value:
        yield "expected: " + ", ".join(f"{score:.0%} player {n}" for n, score in enumerate(position.value, 1))
    if position.policy:
        best = sorted(position.policy, key=lambda entry: -entry[2])[:5]
        appearance = value.positions[0].appearance or Appearance()
        yield "policy: " + ", ".join(
            f"{share:.0%} {appearance.name_cell(row, column) or f'row {row + 1} column {column + 1}'}"
            for row, column, share in best
        )
