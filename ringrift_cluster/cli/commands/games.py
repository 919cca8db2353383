"""Commands for games."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import msgspec
from click.exceptions import Exit

from executors.engines import positions
from executors.game_records import importer
from ringrift_cluster.cli.commands.play import play
from ringrift_cluster.cli.commands.removals import remove_games
from ringrift_cluster.cli.core.checks import ForceConfig, refuse_mistyped_configs
from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import (
    EXIT_NOT_FOUND,
    EXIT_REFUSED,
    EXIT_USAGE,
    CliCall,
    Config,
    Limit,
    fail,
    note_unknown,
)
from ringrift_cluster.cli.render.format import many
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.protocol.decoding import decode_setting
from ringrift_cluster.protocol.games import GamesFile, ShownGame
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import OutputRule, Template

app = Group(help="Look at games, add or remove files of games, or play against a model.")
app.command("play")(play)
app.command("remove")(remove_games)


class AddedFile(msgspec.Struct, frozen=True):
    """What became of a file: how many of its games count now, how many do not and why, and why none can."""

    file: str
    games: int
    left_out: dict[str, int] = {}
    reason: str = ""


class AddedFiles(msgspec.Struct, frozen=True):
    files: list[AddedFile]
    config: str
    games: int


@app.command("add")
def add(
    call: CliCall,
    config: Config,
    files: Annotated[
        list[Path], Argument(help="SQLite databases, JSON lines, or what the config's selfplay program writes.")
    ],
    games: Annotated[int, Option(help="How many games a file has where that cannot be found out.", min=0)] = 0,
    force: ForceConfig = False,
) -> None:
    """Bring games that you have into the training of a config. They count as if they had been played now."""
    refuse_mistyped_configs(call.client, [config], force=force)
    rules, seen = _rules(call.client, config), set[bytes]()
    added = [_add(call.client, config, file.expanduser(), rules, seen, games) for file in files]
    total = sum(one.games for one in added)
    call.emit(AddedFiles(added, config, total), _lines)
    if not total:
        raise Exit(EXIT_REFUSED)


@app.command("list")
def list_(
    call: CliCall,
    config: Config,
    limit: Limit = 100,
    after: Annotated[str, Option(help="Continue after the file with this digest.")] = "",
) -> None:
    """List the games files of a config, newest first."""
    page = call.client.games(config, limit=limit, after=after)
    cells: Cells = {"digest": lambda row: row.file[:12]}
    note = f"there are more: continue with --after {page.next}" if page.next else ""
    call.emit_list(page, "digest games model name created=created_at_ms:ago", cells, note=note, config=config)


@app.command("show", watchable=False)
def show(
    call: CliCall,
    config: Config,
    game: Annotated[int, Argument(help="Which one: 1 is the newest, 2 the one before it.")] = 1,
    move: Annotated[int, Option(help="Show the position before this move; else the end of the game.", min=0)] = 0,
) -> None:
    """Show a game that was played. With --json it is all of its positions."""
    if game < 1:
        raise fail("Games are counted from 1, the newest.", EXIT_USAGE)
    file, number = _find(call.client, config, game)
    found = call.client.game(file.file, number)
    if move > len(found.positions):
        raise fail(f"The game has {many(len(found.positions) - 1, 'move')}.", EXIT_USAGE)
    call.emit(found, lambda value: _position(value, file, move or len(value.positions)))


def _find(client: Client, config: str, game: int) -> tuple[GamesFile, int]:
    """The file with a game, 1 being the newest, and its number there."""
    left, after = game, ""
    while True:
        page = client.games(config, after=after)
        for file in page.files:
            games = max(file.games, 1)
            if left <= games:
                return file, games - left + 1
            left -= games
        after = page.next
        if not after:
            break
    if game == left:
        note_unknown(client, config)
    kept = many(game - left, "game") if left < game else "no game"
    raise fail(f"{config} has {kept} in kept files.", EXIT_NOT_FOUND)


def _position(value: ShownGame, file: GamesFile, number: int) -> Iterable[str]:
    position, moves = value.positions[number - 1], len(value.positions) - 1
    by = f" by {file.model}" if file.model else ""
    yield f"{file.config}, {many(moves, 'move')}{by}: {value.result or 'nobody says who won'}"
    yield f"game {value.number} of file {value.file}"
    yield ""
    yield from positions.as_text(position)
    yield ""
    if number > moves:
        yield "the end; --move N shows the position before move N"
        return
    who = f"player {position.player}" if position.player else "somebody"
    yield f"move {number} of {moves}: {who} plays {position.text or 'in [ ]'}"
    if position.value:
        yield "expected: " + ", ".join(f"{score:.0%} player {n}" for n, score in enumerate(position.value, 1))
    if position.policy:
        best = sorted(position.policy, key=lambda one: -one[2])[:5]
        yield "policy: " + ", ".join(f"{share:.0%} row {row + 1} column {column + 1}" for row, column, share in best)


def _rules(client: Client, config: str) -> tuple[OutputRule, ...]:
    """How the template of a config's selfplay counts its files."""
    try:
        found = decode_setting("config/x", bytes(client.setting(f"config/{config}").value).decode())
    except NotFound:
        note_unknown(client, config)
        raise fail(
            f"{config} has no settings; `workload adopt` or `settings seed` make them.", EXIT_NOT_FOUND
        ) from None
    assert isinstance(found, GameConfig)  # the group says so
    try:
        name = f"template/{found.selfplay.stage.template}"
        template = decode_setting(name, bytes(client.setting(name).value).decode())
    except NotFound:
        return ()
    assert isinstance(template, Template)  # the same
    return template.outputs


def _add(
    client: Client, config: str, file: Path, rules: tuple[OutputRule, ...], seen: set[bytes], told: int
) -> AddedFile:
    with TemporaryDirectory(prefix="ringrift-games-") as folder:
        try:
            found = importer.read(file, config, rules, seen, Path(folder))
        except importer.Unknown as error:
            if not told:
                return AddedFile(str(file), 0, reason=f"{error}; --games N says how many a file has")
            found = importer.GameFile(file, told, {})
        except importer.NoGames as error:
            return AddedFile(str(file), 0, reason=str(error))
        if found.games and not client.add_games(found.path, config, found.games, name=file.name[-256:]).new:
            return AddedFile(str(file), 0, reason="the cluster has this file already")
        return AddedFile(str(file), found.games, dict(found.left_out))


def _lines(added: AddedFiles) -> Iterable[Printable]:
    def left_out(one: AddedFile) -> str:
        return one.reason or ", ".join(f"{reason}: {count}" for reason, count in one.left_out.items())

    yield Table.of(added.files, "file games left_out", {"left_out": left_out})
    hint = f"; `ringrift-node pipeline {added.config}` says what training waits for" if added.games else ""
    yield f"{many(added.games, 'game')} added{hint}"
