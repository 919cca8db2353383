"""Operations that download the outputs of work items, and the games of a config or a test.

The modules that write files are imported on first use, because they load tarfile and OpenSSL.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path, PurePosixPath

from msgspec.structs import replace

from ringrift_cluster.client.download_report import DownloadReport, describe_omission
from ringrift_cluster.client.errors import Invalid, NotFound
from ringrift_cluster.client.operations import game_listing
from ringrift_cluster.client.operations.game_listing import GamesKind
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.base import MAX_PAGE_SIZE
from ringrift_cluster.protocol.outputs import Downloaded, OutputFile, OutputFilter, OutputList
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.work import WorkView
from statemachine.generated_ids import build_result_directory_name
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus

#: The formats whose files can be joined, and the bytes that must follow each file's last line.
_SEPARATORS = {".pgn": b"\n\n", **dict.fromkeys((".jsonl", ".ndjson", ".sgf", ".sgfs", ".epd", ".txt"), b"\n")}
#: Extensions that only wrap another format.
_WRAPPER_SUFFIXES = (".gz", ".bz2", ".xz", ".zst", ".tar")


class OutputOperations(OperationGroup):
    @operation
    def outputs(self, work_id: str = "", *, test_id: str = "", limit: int = 100, after: str = "") -> Flow[OutputList]:
        """List the output files of a work item, or of an A/B test, tournament or gating test."""
        query = OutputFilter(work_id=work_id, test_id=test_id, limit=limit, after=after)
        return self.session.get("/outputs", OutputList, query)

    @operation
    def download_output(self, digest: str, path: Path) -> Flow[int]:
        """Download a model or another output and return its size in bytes. A directory is unpacked at `path`.

        An identical `path` is left untouched, and a different one is replaced. A directory is replaced only if it is
        an unchanged earlier download; otherwise, this raises FileExistsError.
        """
        from ringrift_cluster.client.operations import transfers

        delivery = yield from transfers.deliver_artifact(self.session, digest, transfers.Destination(path, True))
        return delivery.size_bytes

    @operation
    def download_outputs(self, work_id: str, directory: Path) -> Flow[Downloaded]:
        """Download all outputs of a completed work item into a directory, under the names that the job gave them.

        Identical files are skipped. If a different file has such a name, this raises FileExistsError and writes
        nothing. A command of `run` or a line of a sweep also has outputs if it has failed or was cancelled. The
        download is complete if the result's `missing` is empty.
        """
        from ringrift_cluster.client.operations import sweep_results, transfers

        page = yield from self.session.get("/outputs", OutputList, OutputFilter(work_id=work_id))
        if not page.outputs:
            view = yield from self.session.get(build_resource_path("work", work_id), WorkView)
            raise _build_not_found_error(_explain_absence_of_outputs(view.work))
        report = DownloadReport()
        if page.outputs[0].kind == SWEEP_RESULTS:
            yield from sweep_results.deliver_results_of_line(self.session, page.outputs[0], directory, report)
        else:
            files = [(file, directory / _sanitize_relative_path(file.path)) for file in page.outputs]
            yield from transfers.deliver_separate_files(self.session, files, report, may_expire=False)
        return report.build_result()

    @operation
    def download_outputs_of_type(
        self, work_type: str, directory: Path | str, *, on_progress: Callable[[int], None] | None = None
    ) -> Flow[Downloaded]:
        """Download the outputs of all completed work items of a type, each into its subdirectory of `directory`.

        Identical files are skipped, and a different one raises FileExistsError. An item without outputs gets no
        subdirectory. `on_progress` receives the number of files that have been delivered. A line of a sweep counts as
        one file. The results of a line that has failed or was cancelled are written to `failed/JOB_ID`.
        """
        from ringrift_cluster.client.operations import sweep_results, transfers

        directory, outputs = Path(directory), list[OutputFile]()
        query = OutputFilter(work_type=work_type, limit=MAX_PAGE_SIZE)
        while True:
            page = yield from self.session.get("/outputs", OutputList, query)
            outputs += page.outputs
            if not page.next:
                break
            query = replace(query, after=page.next)
        outputs.reverse()
        report = DownloadReport(on_progress)
        files = [
            (file, directory / build_result_directory_name(file.work_id) / _sanitize_relative_path(file.path))
            for file in outputs
            if file.kind != SWEEP_RESULTS
        ]
        yield from transfers.deliver_separate_files(self.session, files, report, may_expire=False)
        lines = [file for file in outputs if file.kind == SWEEP_RESULTS]
        yield from sweep_results.deliver_result_directories(self.session, lines, directory, report)
        return report.build_result()

    @operation
    def download_games(
        self,
        path: Path,
        *,
        config: str = "",
        test_id: str = "",
        kind: GamesKind | None = None,
        newest: int = 0,
        join: bool = False,
    ) -> Flow[Downloaded]:
        """Download the stored games of a config, or of a test, into the directory `path`.

        With `join`, `path` is one file that receives all games, oldest first. This requires a text format such as PGN,
        SGF or JSON Lines. `newest` limits the download to the newest files that contain at least that many games.
        If both `config` and `test_id` are set, the test must belong to that config.

        A directory is filled as by `download_outputs`. An existing joined file is replaced, unless a stored file is
        unreachable, which raises NotFound. The result has `games` of `total_games`, and `omitted` gives the reasons for
        the difference.
        """
        from ringrift_cluster.client.operations import transfers

        report = DownloadReport()
        joined_format = _identify_format(path.name) if join else ""

        def is_usable(name: str) -> bool:
            return joined_format in ("", _identify_format(name))

        if test_id:
            files = yield from game_listing.list_test_game_files(
                self.session, config, test_id, kind, newest, report, is_usable
            )
        else:
            rows = yield from game_listing.list_config_game_files(self.session, config, kind, newest, report, is_usable)
            files = [game_listing.describe_as_output(row) for row in rows]
        if not files:
            raise _build_not_found_error(_explain_absence_of_games(config, test_id, kind, report.build_result()))
        if join:
            joined_format = _choose_format_to_join(files, path)
            for file in files:
                if not is_usable(file.path):
                    report.omit_file(file, "other_format")
            separator = _SEPARATORS.get(joined_format, b"")
            selected = [file for file in files if is_usable(file.path)]
            yield from transfers.deliver_joined_games(self.session, selected, path, separator, report)
        else:
            paths = [(file, path / f"{file.digest[:12]}-{_sanitize_relative_path(file.path).name}") for file in files]
            yield from transfers.deliver_separate_files(self.session, paths, report, may_expire=True)
        return report.build_result()


def extract_full_file_extension(name: str) -> str:
    """Return the extension that identifies a file's format, including that of a wrapper, as in `.bin.gz`."""
    path = PurePosixPath(name)
    inner = PurePosixPath(path.stem).suffix if path.suffix in _WRAPPER_SUFFIXES else ""
    return (inner if inner[1:2].isalpha() else "") + path.suffix


def _sanitize_relative_path(name: str) -> Path:
    """Return a reported output path as a path that cannot leave the target directory."""
    return Path(*[part for part in name.split("/") if part not in ("", ".", "..")] or ["output"])


def _build_not_found_error(detail: str) -> NotFound:
    return NotFound(ProblemDocument("not_found", detail))


def _explain_absence_of_outputs(item: Work) -> str:
    name = item.work
    if item.status in OPEN_WORK:
        return f"{name} has no outputs yet, because it is {item.status}; see `ringrift-node why {name}`"
    if item.status is WorkStatus.COMPLETED:
        return f"{name} has completed without any output file; see `ringrift-node logs {name}`"
    command = "logs" if item.status is WorkStatus.FAILED else "why"
    return f"{name} has no outputs, because its status is {item.status}; see `ringrift-node {command} {name}`"


def _explain_absence_of_games(config: str, test_id: str, kind: GamesKind | None, result: Downloaded) -> str:
    message = f"{test_id or config} has no stored {kind or 'games'}"
    if test_id:
        return (
            f"{message}; they have expired with their work items, or the evaluation needs an output of kind `records`"
        )
    return "; ".join([message, *map(describe_omission, result.omitted)])


def _identify_format(name: str) -> str:
    return extract_full_file_extension(name.lower())


def _choose_format_to_join(files: Sequence[OutputFile], path: Path) -> str:
    """Return the format of `path`, or the format of all files if it has no extension. Raises Invalid."""
    file_counts = Counter(_identify_format(file.path) for file in files)
    suffix = _identify_format(path.name) or min(file_counts)
    if suffix not in file_counts or (len(file_counts) > 1 and not path.suffix):
        formats = " and ".join(f"*{suffix}" for suffix in sorted(file_counts))
        detail = f"the games are stored as {formats}; specify a file with that extension, or a directory"
    elif file_counts[suffix] > 1 and suffix.removesuffix(".gz") not in _SEPARATORS:
        detail = f"the games are in {file_counts[suffix]} *{suffix} files, which cannot be joined; specify a directory"
    else:
        return suffix
    raise Invalid(ProblemDocument("invalid", detail))
