"""The part of `games get` that writes the shards of a config of the built-in trainer as SGF, PGN or lines of moves."""

from __future__ import annotations

import shutil
from pathlib import Path

from msgspec.structs import replace

from executors.game_records.conversion import ExportRequest, Progress, SourceReport
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.progress import format_progress_bar, show_progress
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.client.artifact_reader import ArtifactReader, WantedFile
from ringrift_cluster.client.destinations import write_via_draft_file
from ringrift_cluster.client.download_report import DownloadReport
from ringrift_cluster.client.operations.game_listing import describe_as_output, list_config_game_files
from ringrift_cluster.client.operations.transfers import accept_joined_draft, report_absent_file
from ringrift_cluster.extensions.learner.record_converter import LearnedGame, open_converter
from ringrift_cluster.protocol.games import GamesFile
from ringrift_cluster.protocol.outputs import Downloaded


def export_learner_games(client: Client, learned: LearnedGame, config: str, path: Path, newest: int) -> Downloaded:
    """Write a config's games to `path`, oldest first, in the format of its extension. Raises OSError."""
    report = DownloadReport()
    files = client.run(list_config_game_files(client.session, config, "games", newest, report))
    with open_converter(client, learned) as converter, write_via_draft_file(path) as draft:
        converted_path = converter.folder / "games"

        def build_request(players_by_file: dict[str, str]) -> ExportRequest:
            return ExportRequest(converter.game, config, players_by_file, path.suffix.lower(), str(converted_path))

        # An empty request refuses an unsuitable format before any download.
        list(converter.send_request(build_request({})))
        with show_progress() as show_lines:
            downloads: dict[Path, GamesFile] = {}
            reader = ArtifactReader(client.session, (WantedFile(file.file, file.size_bytes) for file in files))
            for number, file in enumerate(files):
                show_lines(f"{format_progress_bar(number, len(files))} downloaded")
                try:
                    with (converter.folder / file.file).open("wb") as output:
                        client.run(reader.copy_rest_of_file(output))
                    downloads[converter.folder / file.file] = file
                except NotFound:
                    client.run(report_absent_file(client.session, describe_as_output(file), report, may_expire=True))
            total_bytes = sum(download.stat().st_size for download in downloads)
            players = {str(download): file.model and f"{config} {file.model}" for download, file in downloads.items()}
            conversions: list[SourceReport] = []
            for message in converter.send_request(build_request(players)):
                if isinstance(message, Progress):
                    show_lines(f"{format_progress_bar(message.read_bytes, total_bytes)} converted")
                elif isinstance(message, SourceReport):
                    conversions.append(message)
        for file, conversion in zip(downloads.values(), conversions, strict=True):
            if conversion.error:
                print_text(f"warning: games of file {file.file[:12]} are left out: {conversion.error}", err=True)
                unread_part = replace(describe_as_output(file), games=max(file.games - conversion.games, 0))
                report.omit_file(unread_part, "unreadable", is_failure=True)
                report.count_partly_read_games(conversion.games)
            else:
                report.count_delivered_file(conversion.games)
        if any(conversion.games for conversion in conversions):
            shutil.copyfile(converted_path, draft)
            accept_joined_draft(draft, path, report)
    return report.build_result()
