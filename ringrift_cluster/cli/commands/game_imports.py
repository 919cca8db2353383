"""The command `games add`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from click.exceptions import Exit

from executors.text.plurals import format_count
from ringrift_cluster.cli.core.checks import ForceConfig, refuse_mistyped_configs
from ringrift_cluster.cli.core.command import get_extensions
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_REFUSED, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Config
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown
from ringrift_cluster.cli.render.format import escape_to_one_line
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template

if TYPE_CHECKING:
    from ringrift_cluster.client._game_importer import FileImportResult, GameImportSummary

#: If more record files are given, the summary lists only those that could not be read.
MAX_LISTED_FILES = 20


def import_game_files(
    call: CliContext,
    config: Config,
    files: Annotated[
        list[Path],
        Argument(
            help="Files in the format of the config's self-play, optionally compressed with gzip, bzip2, xz or zstd. "
            "For the built-in learner, also SGF, PGN, files with one line of moves per game, and directories."
        ),
    ],
    games: Annotated[int, Option(help="Number of games per file, if they cannot be counted automatically.", min=0)] = 0,
    force: ForceConfig = False,
) -> None:
    """Import existing games as training data for a config. They are treated as newly played games.

    If a file has grown since it was last added, only its new games are imported. An interrupted import can be repeated.
    """
    # Imported here because it would add a third to the start of the other `games` commands.
    from ringrift_cluster.client._game_importer import GameImporter, GameImportSummary

    refuse_mistyped_configs(call.client, [config], force=force)
    game_importer = GameImporter(call.client, config, _fetch_selfplay_template(call.client, config), games)
    paths = [file.expanduser() for file in files]
    summaries = (extension.import_games(game_importer, paths) for extension in get_extensions())
    summary = next(filter(None, summaries), None)
    if summary is None:
        results = [game_importer.import_file(path) for path in paths]
        summary = GameImportSummary(results, config, sum(result.games for result in results))
    call.emit(summary, _format_import_summary)
    if not summary.games and not any(result.restored for result in summary.files):
        raise Exit(EXIT_REFUSED)


def _fetch_selfplay_template(client: Client, config: str) -> Template | None:
    """Return a config's self-play template, whose output rules define how games in a file are counted."""
    try:
        game_config = decode_response(client.setting(f"config/{config}").value, GameConfig)
    except NotFound:
        exit_if_config_is_unknown(client, config)
        raise fail(
            f"{config} has no settings; create them with `projects add` or `settings seed`.", EXIT_NOT_FOUND
        ) from None
    try:
        name = f"template/{game_config.selfplay.stage.template}"
        return decode_response(client.setting(name).value, Template)
    except NotFound:
        return None


def _format_import_summary(added: GameImportSummary) -> Iterable[Printable]:
    def format_skipped_games(result: FileImportResult) -> str:
        if result.examples:
            return result.reason or f"{sum(result.left_out.values()):,}"
        return result.reason or ", ".join(f"{reason}: {count}" for reason, count in result.left_out.items())

    shown_files = added.files
    if len(shown_files) > MAX_LISTED_FILES and added.stored_as:
        shown_files = [result for result in added.files if result.reason]
    cells: Cells = {"games": lambda result: result.games + result.restored, "left_out": format_skipped_games}
    if shown_files:
        yield Table.from_objects(shown_files, "file games left_out", cells)
    yield from _format_skipped_examples(added.files)
    if restored := sum(result.restored for result in added.files):
        yield f"{format_count(restored, 'missing game')} restored"
        if not added.games:
            return
    name = f" as {escape_to_one_line(added.stored_as)}" if added.stored_as else ""
    hint = f"{name}; run `ringrift-node configs show {added.config}` to see the training status" if added.games else ""
    yield f"{format_count(added.games, 'game')} added{hint}"


def _format_skipped_examples(results: list[FileImportResult]) -> Iterator[str]:
    counts, examples = Counter[str](), dict[str, str]()
    for result in results:
        for reason, example in result.examples.items():
            counts[reason] += result.left_out[reason]
            examples.setdefault(reason, example)
    for reason, count in counts.most_common():
        yield f"skipped {count:,} {reason}"
        yield f"  for example {escape_to_one_line(examples[reason])}"
