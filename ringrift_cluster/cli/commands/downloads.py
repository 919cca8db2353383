"""The commands `work get`, `games get` and `tests games`, and the handling of `--out` for all downloads."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, redirect_stdout
from enum import StrEnum
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Annotated, BinaryIO, cast

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.sweeps import describe_code_versions, format_omitted_results, format_work_counts
from ringrift_cluster.cli.core.command import get_extensions
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_REFUSED, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Config
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown
from ringrift_cluster.cli.render.format import escape_to_one_line, format_byte_size
from ringrift_cluster.cli.render.output import print_notice
from ringrift_cluster.cli.render.progress import show_progress
from ringrift_cluster.client import destinations
from ringrift_cluster.client.download_report import (
    MAX_LISTED_FILES,
    DownloadReport,
    describe_omission,
    format_name_list,
)
from ringrift_cluster.client.operations.game_listing import GamesKind
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.outputs import Downloaded
from ringrift_cluster.protocol.work import WorkView
from statemachine.replica import Consistency
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.work import OPEN_WORK, WorkStatus

if TYPE_CHECKING:  # `transfers` loads tarfile and OpenSSL, which the other `work` commands do not need.
    from ringrift_cluster.client.operations.transfers import Destination

STDOUT = "-"
#: Drawing the progress takes longer than writing a small file.
PROGRESS_STEP_FILES = 100


class GameFileKind(StrEnum):
    GAMES = "games"
    RECORDS = "records"


GamesOut = Annotated[
    str,
    Option(
        help="A directory, or a file such as games.pgn that receives all games, or - for stdout. "
        "Default: the directory CONFIG-games, or TEST-games for a test."
    ),
]
Newest = Annotated[
    int, Option(help="Download only the newest files that contain this many games. Default: all.", min=0)
]


def is_stream(out: str) -> bool:
    """Return whether a destination is stdout, a device or a pipe, which cannot be replaced like a file."""
    with _report_write_errors(out):
        return out == STDOUT or destinations.is_stream(Path(out).expanduser())


def open_stream(out: str) -> AbstractContextManager[BinaryIO]:
    """Open a destination for which `is_stream` is true. Raises OSError."""
    return nullcontext(sys.stdout.buffer) if out == STDOUT else destinations.open_stream(Path(out).expanduser())


def _is_directory(out: str) -> bool:
    return out.endswith("/") or Path(out).expanduser().is_dir()


@contextmanager
def _report_write_errors(target: object) -> Iterator[None]:
    try:
        yield
    except BrokenPipeError:
        raise
    except FileExistsError as error:
        advice = "move it away, or choose another destination with --out"
        raise fail(f"cannot write {error.filename}: {error.strerror}; {advice}.", EXIT_USAGE) from error
    except OSError as error:
        raise fail(f"cannot write {target} ({error.strerror}); choose another destination.", EXIT_USAGE) from error


@contextmanager
def open_download_destination(call: CliContext, out: str, default_name: str) -> Iterator[Destination]:
    """Yield the place to which one download is written. `out` is a file, a directory, `-` for stdout, or empty."""
    from ringrift_cluster.client.operations.transfers import Destination

    if out == STDOUT and call.as_json:
        raise fail("--json cannot be combined with --out -.", EXIT_USAGE)
    if is_stream(out):
        with (
            _report_write_errors(out),
            open_stream(out) as stream,
            destinations.write_stream_via_draft_file(stream) as draft,
        ):
            yield Destination(draft, is_named=True)
            if draft.is_dir():
                raise fail(f"{default_name} is a directory; specify a path for it with --out.", EXIT_USAGE)
        return
    is_directory = _is_directory(out)
    path = Path(out).expanduser() / (default_name if is_directory else "")
    with _report_write_errors(path):
        if out.endswith("/"):
            path.parent.mkdir(parents=True, exist_ok=True)
        # Replacing the current directory would leave the user's shell in a deleted one.
        is_parent_named = (
            is_directory and not out.endswith("/") and not Path.cwd().is_relative_to(path.parent.resolve())
        )
        yield Destination(path, not is_directory, is_parent_named)


def emit_download_result[T](call: CliContext, out: str, result: T, render: Callable[[T], Iterable[str]]) -> None:
    """Print the result of a download. It goes to stderr if the data went to a stream, which may be stdout."""
    with redirect_stdout(sys.stderr if is_stream(out) else sys.stdout):
        call.emit(result, render)


def format_work_item_outputs(view: WorkView) -> str:
    """List a finished item's outputs for `work show`, followed by the command that downloads them."""
    outputs = view.job.outputs if view.job is not None and view.work.status not in OPEN_WORK else ()
    if view.work.status is not WorkStatus.COMPLETED:
        outputs = tuple(output for output in outputs if output.kind == SWEEP_RESULTS)
    names = [f"{escape_to_one_line(file.path)} ({file.kind}, {format_byte_size(file.size_bytes)})" for file in outputs]
    return f"{format_name_list(names)}; download with `ringrift-node work get {view.work.work}`" if names else ""


def download_work_outputs(
    call: CliContext,
    work_id: Annotated[
        str, Argument(help="The work item ID, or a unique prefix.", names="item", ids="item", excludes="--type")
    ] = "",
    name: Annotated[str, Argument(help="One output, as listed by `work show`. Default: all outputs.")] = "",
    work_type: Annotated[
        str, Option("--type", help="Download all items of this type, each into its own subdirectory.")
    ] = "",
    out: Annotated[
        str,
        Option(
            help="The target directory. For one output, also a file or - for stdout. "
            "Default: a directory named after the item or the type, or the current directory for one output."
        ),
    ] = "",
) -> None:
    """Download the output files of a work item, a command or a sweep.

    Identical files are skipped. A different file is replaced only if --out names that file. With --type, the results of
    failed and cancelled lines go to failed/JOB_ID, and the exit code is 1 if any item has not completed.
    """
    if work_type:
        _download_outputs_of_type(call, work_type, out)
        return
    if not work_id:
        raise fail("work get requires a work item or --type.", EXIT_USAGE)
    if not name:
        if is_stream(out):
            raise fail(f"--out {out} takes one output; add a name that `work show {work_id}` lists.", EXIT_USAGE)
        directory = Path(out or work_id.replace("/", "-").lstrip(".") or "outputs").expanduser()
        with _report_write_errors(directory):
            result = call.client.download_outputs(work_id, directory)
    else:
        outputs = {output.path: output for output in call.client.outputs(work_id).outputs}
        if (output := outputs.get(name)) is None or not output.stored:
            problem = "is no longer stored" if output else f"does not exist (outputs: {format_name_list([*outputs])})"
            raise fail(f"the output {name!r} of {work_id} {problem}.", EXIT_NOT_FOUND)
        if output.kind == SWEEP_RESULTS:
            raise fail(
                f"the results of a command are one download; run `ringrift-node work get {work_id}`.", EXIT_USAGE
            )
        from ringrift_cluster.client.operations.transfers import deliver_artifact

        with open_download_destination(call, out, PurePosixPath(name).name) as destination:
            delivery = call.client.run(deliver_artifact(call.client.session, output.digest, destination))
        report = DownloadReport()
        report.add_path(delivery.path, delivery.size_bytes, is_unchanged=delivery.is_unchanged)
        report.count_delivered_file(output.games)
        result = report.build_result()
    _report_download_result(call, result, out)
    if code := call.client.work(work_id).code:
        print_notice(f"code version: {code}")


def _download_outputs_of_type(call: CliContext, work_type: str, out: str) -> None:
    if is_stream(out):
        raise fail(f"--out {out} takes one output, but --type has many; specify a directory.", EXIT_USAGE)
    directory = Path(out or work_type.replace("/", "-").lstrip(".")).expanduser()
    # The counts precede the download, so that they never claim an item that it lacks.
    progress = call.client.work_progress(work_type, View(consistency=Consistency.LINEARIZABLE))
    with _report_write_errors(directory), show_progress("listing the outputs") as show:

        def show_count(count: int) -> None:
            if count % PROGRESS_STEP_FILES == 0 or count < PROGRESS_STEP_FILES:
                show(f"downloaded {format_count(count, 'file')}")

        result = call.client.download_outputs_of_type(work_type, directory, on_progress=show_count)
    if result.total_files:
        _report_download_result(call, result, out)
    else:
        call.emit(result, lambda _: [f"no finished item of {work_type} has any output"])
    if versions := describe_code_versions(progress):
        print_notice(versions)
    if progress.unfinished or progress.unsuccessful:
        advice = f"see `ringrift-node work wait --type {work_type}`"
        raise fail(f"not all items have completed ({format_work_counts(progress)}); {advice}.", EXIT_REFUSED)


def download_config_games(
    call: CliContext,
    config: Config,
    out: GamesOut = "",
    kind: Annotated[
        GameFileKind | None,
        Option(help="Only training data (games) or only records. Default: the files that `games list` shows."),
    ] = None,
    newest: Newest = 0,
    test: Annotated[str, Option(help="Only the games of this A/B test, tournament or gating test.")] = "",
) -> None:
    """Download the stored games of a config.

    The summary says how many games were delivered, and why any were omitted. The games of the built-in learner are
    converted if --out ends in .sgf, .pgn or .txt.
    """
    from executors.game_records.conversion import RECORD_SUFFIXES  # The other commands of this module start faster.

    if not call.client.games(config, limit=1).files:
        exit_if_config_is_unknown(call.client, config)
    names_records = Path(out).suffix.lower() in RECORD_SUFFIXES and not _is_directory(out)
    if names_records and not test and kind is not GameFileKind.RECORDS:
        with _report_write_errors(out):
            path = Path(out).expanduser()
            results = (extension.export_games(call.client, config, path, newest) for extension in get_extensions())
            result = next(filter(None, results), None)
        if result is not None:
            _report_download_result(call, result, out)
            return
    save_games(call, out, config, test, cast("GamesKind | None", kind and kind.value), newest)


def save_games(call: CliContext, out: str, config: str, test_id: str, kind: GamesKind | None, newest: int) -> None:
    """Download the games of a config or a test to the file, directory or stream `out`."""

    def download(path: Path, *, join: bool) -> Downloaded:
        return call.client.download_games(path, config=config, test_id=test_id, kind=kind, newest=newest, join=join)

    if is_stream(out) or (Path(out).suffix and not _is_directory(out)):
        with open_download_destination(call, out, "games") as destination:
            result = download(destination.path, join=True)
    else:
        directory = Path(out or f"{test_id or config}-games".replace("/", "-")).expanduser()
        with _report_write_errors(directory):
            result = download(directory, join=False)
    _report_download_result(call, result, out)


def _report_download_result(call: CliContext, result: Downloaded, out: str) -> None:
    """Print the result. Exit with an error if the download is incomplete, or has delivered nothing."""
    if result.files and is_stream(out):
        result = replace(result, files=[out])
    emit_download_result(call, out, result, _format_download_summary)
    if result.missing:
        raise fail(f"the download is incomplete: it lacks {format_name_list(result.missing)}.", EXIT_NOT_FOUND)
    if not result.files:
        raise fail("nothing was downloaded, because none of the selected games is stored.", EXIT_NOT_FOUND)


def _format_download_summary(result: Downloaded) -> Iterable[str]:
    yield from result.files[:MAX_LISTED_FILES]
    if len(result.files) > MAX_LISTED_FILES:
        yield "..."
    amounts = [f"{result.delivered_files} of {format_count(result.total_files, 'file')}"]
    if result.games or (result.total_games and not result.delivered_files):
        amounts.insert(0, f"{result.games} of {format_count(result.total_games, 'game')}")
    unchanged = f"; {format_count(result.unchanged_files, 'file')} already up to date" if result.unchanged_files else ""
    yield f"downloaded {', '.join(amounts)}, {format_byte_size(result.size_bytes)}{unchanged}"
    yield from (escape_to_one_line(describe_omission(omission)) for omission in result.omitted)
    yield from format_omitted_results(result.omitted_results)
