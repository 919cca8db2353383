"""Manages a job's directory, and the checkpoint directory that all jobs of a work item share.

    <data>/jobs/<job>-<fence>/    restarts of the job use <job>-<fence>.1, then .2 and so on
        spec.json                 the work item, parameters, inputs, seed, GPUs and fencing token
        inputs/NAME               the job's copies of verified artifacts; see `input_files`
        inputs-PREFIX.txt         paths of the inputs whose names start with PREFIX
        out/                      the job's output files
        tree/, home/, tmp/        a copy of the source tree and private directories, if the template requests them
        commit                    the Git commit of the source tree
        checkpoint                link to <data>/checkpoints/<work>
        progress.jsonl            cumulative progress, one JSON object per line
        losses.json               how much of a training job's loss output has been read
        result.json               the result that the job reports
        stdout.*, stderr.*        the job's logs; see `executors.process.log_files`
        order.json, lease, pids.json, exit.json, shim.log

    <data>/checkpoints/<work>/         the job's checkpoint files, and nothing else
    <data>/checkpoints/<work>%saved    the digest of the checkpoint archive that is registered with the cluster

The checkpoint directory is archived and registered as an artifact periodically while a job runs, and again if the job
exits without a result. The work item's next job unpacks that archive, unless the directory on its node is already at
least as new.
"""

from __future__ import annotations

import contextlib
import logging
import os
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Protocol, cast
from urllib.parse import quote

import msgspec

from executors.jobs import checkpoint_archive, environment, output_patterns, templates
from executors.jobs.checkpoint_archive import MAX_BYTES, BadCheckpoint
from executors.jobs.input_files import place_inputs_in_job_dir
from executors.jobs.job_secrets import mask_job_secrets
from executors.jobs.scratch_files import delete_scratch_files
from executors.process import control as process_control
from executors.process import log_files
from executors.storage.errors import FileTooLarge
from executors.storage.file_copies import remove_tree
from executors.storage.store import BlobStore
from executors.storage.working_copies import WorkingCopies
from executors.text import decoder_errors, lenient_json
from executors.types import Progress
from statemachine.errors import UNDECODABLE
from statemachine.queries import Assignment
from statemachine.settings.templates import Template

log = logging.getLogger(__name__)

#: Only the last this many bytes of new progress output are read. Totals are cumulative, so the last line is enough.
PROGRESS_WINDOW_BYTES = 64 * 1024

_decode_progress = lenient_json.create_lenient_decoder(Progress)
#: Fallback progress counter for a job whose progress lines are invalid. It grows with the file, so the job is not
#: considered hung.
PROGRESS_BYTES = "progress_bytes"


class ProgressSource(Protocol):
    """Reads a job's progress from a source other than progress.jsonl."""

    #: The reason that progress could not be read, and how to fix it. Empty if there is no problem.
    parse_problem: str

    def poll(self) -> Progress | None: ...


class BadInputName(Exception):  # noqa: N818
    """An input name is not a valid relative path under inputs/."""


@dataclass(frozen=True, slots=True)
class ProgramContext:
    """The job directory, Python interpreter, base environment and cache as seen by the job's process."""

    folder: Path
    python: str
    environ: Mapping[str, str]
    cache: Path | None = None


def check_input_name(name: str) -> str:
    """Return the input name if it is a valid relative path under `inputs/`. Raises BadInputName."""
    if any(part in ("", ".", "..") for part in name.split("/")):
        raise BadInputName(f"the input name {name!r} is not a valid relative path under inputs/; rename the input")
    return name


def _describe_invalid_progress_line(line: bytes, problem: str) -> str:
    excerpt = line[:200].decode("utf-8", "replace")
    return f'invalid line {excerpt} in progress.jsonl: {problem}; expected lines like {{"counts": {{"games": 12}}}}'


def id_to_file_name(key: str) -> str:
    """Encode an ID as a single path component. For example, `/` becomes `%2F`."""
    return quote(key, safe=":@+")


class JobDir:
    """Creates and reads the directory of one run of a job. Methods block on disk I/O, but never hash files."""

    def __init__(self, data_dir: Path, job: str, fence: int, work: str = "", restarts: int = 0) -> None:
        """Compute the paths. `work` is the work item ID, and `restarts` is the number of earlier runs of the job."""
        self.path = data_dir / "jobs" / f"{id_to_file_name(job)}-{fence}{f'.{restarts}' if restarts else ''}"
        self._checkpoints = data_dir / "checkpoints"
        self.work = work
        self._progress_offset = 0
        self._problem_reported = False

    @property
    def out(self) -> Path:
        return self.path / "out"

    def prepare(
        self, assignment: Assignment, names: Collection[str], template: Template, program: ProgramContext
    ) -> templates.JobPaths:
        """Create the directory and write the files that describe the work item. `names` are the input names.

        Raises OSError, and BadInputName if a name would point outside `inputs/`.
        """
        job, work = assignment.job, assignment.work
        inputs = {name: program.folder / "inputs" / check_input_name(name) for name in names}
        if self.path.exists():
            remove_tree(self.path)  # Left by an earlier node process that crashed during this step.
        process_control.ensure_private_dir(self.path.parent)
        process_control.ensure_private_dir(self.path)
        lists: dict[str, Path] = {}
        for prefix in templates.list_input_placeholder_prefixes(template):
            paths = [inputs[name] for name in templates.select_inputs_by_prefix(inputs, prefix)]
            name = templates.build_input_list_file_name(prefix)
            (self.path / name).write_text("".join(f"{p}\n" for p in paths))
            lists[prefix] = program.folder / name
        spec = {
            "job": job.job,
            "fence": job.fence,
            "work": work.spec,
            "params": work.spec.params,
            "inputs": {i.name: {"digest": i.digest, "path": str(inputs[i.name])} for i in assignment.inputs},
            "seed": templates.derive_seed_from_id(job.work),
            "gpus": list(job.gpus),
            "cpu_slots": job.needs.cpu_slots,
            "ram_bytes": job.needs.ram_bytes,
            **templates.build_launcher_placeholder_values(job, program.folder),
        }
        (self.path / "spec.json").write_bytes(msgspec.json.format(msgspec.json.encode(spec), indent=1))
        return templates.JobPaths(program.folder, program.python, inputs, lists, program.cache)

    def populate(
        self, files: Mapping[str, Path], template: Template, stored: bool = False, copies: WorkingCopies | None = None
    ) -> None:
        """Create the job's subdirectories and copy its inputs. `files` maps input names to verified files.

        See `place_inputs_in_job_dir` for the other parameters. Raises ProgramNotInstalled, OSError and ValueError.
        """
        private = environment.build_private_dir_env_variables(self.path).values() if template.private else ()
        checkpoint = self._checkpoints / id_to_file_name(self.work)
        self.source_commit = process_control.create_job_dir(
            self.path, tuple(private), template.tree, checkpoint, template.leave_out
        )
        checkpoint_archive.move_old_marker(checkpoint)
        place_inputs_in_job_dir(
            self.path,
            templates.add_input_extension_aliases(template, files),
            state=template.state,
            stored=stored,
            copies=copies,
        )

    @property
    def source_commit(self) -> str:
        """The Git commit of the source tree, or an empty string if it is unknown."""
        try:
            return (self.path / "commit").read_text()
        except OSError:
            return ""

    @source_commit.setter
    def source_commit(self, commit: str) -> None:
        if commit:
            (self.path / "commit").write_text(commit)

    def read_new_progress(self, source: ProgressSource | None = None) -> Progress | None:
        """Return the latest progress totals, or None if there is nothing new since the last call.

        Totals are read from progress.jsonl, or from `source` as a fallback. If the file has no valid line and there is
        no `source`, the file's length is reported as the progress, and the problem is written to the job's stderr.log.
        """
        lines, problem = self._read_new_progress_lines(), ""
        for line in reversed(lines):
            try:
                totals = _decode_progress(line)
            except UNDECODABLE as error:
                problem = problem or _describe_invalid_progress_line(line, decoder_errors.explain(error))
                continue
            if totals.counts or totals.total:
                break
            problem = problem or _describe_invalid_progress_line(line, "no counts")
        else:
            if source is not None:
                source_totals = source.poll()
                self._report_progress_problem(source.parse_problem)
                return source_totals
            if not lines:
                return None
            totals = Progress({PROGRESS_BYTES: self._progress_offset})
        self._report_progress_problem(problem)
        return totals

    def _read_new_progress_lines(self) -> list[bytes]:
        """Return the complete lines added to progress.jsonl since the last call, up to `PROGRESS_WINDOW_BYTES`."""
        try:
            with (self.path / "progress.jsonl").open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                if size < self._progress_offset:
                    self._progress_offset = 0  # The job truncated the file.
                start = max(self._progress_offset, size - PROGRESS_WINDOW_BYTES)
                file.seek(start)
                data = file.read(PROGRESS_WINDOW_BYTES)
        except OSError:
            return []
        end = data.rfind(b"\n") + 1
        if end:
            self._progress_offset = start + end
        return [line for line in data[:end].splitlines() if line.strip()]

    def _report_progress_problem(self, problem: str) -> None:
        """Report the first progress parsing problem to the node log and the job's stderr.log."""
        if self._problem_reported or not problem:
            return
        self._problem_reported = True
        problem = mask_job_secrets(problem, self.path)
        log.warning("event=progress_not_used folder=%s error=%s", self.path.name, problem)
        # Jobs on SSH hosts have no local order.json. Their stderr.log is a mirror, which must match the host's file.
        if (self.path / "order.json").exists():
            log_path = Path(log_files.find_newest_file(str(self.path), "stderr"))
            with contextlib.suppress(OSError), log_path.open("a", encoding="utf-8") as file:
                file.write(f"{output_patterns.PROGRESS_WARNING_PREFIX}{problem}\n")

    def read_result_file(self) -> bytes | None:
        """Return the contents of result.json, or None if it is missing. Reads at most one byte beyond the limit."""
        try:
            with (self.path / "result.json").open("rb") as file:
                return file.read(MAX_RESULT_BYTES + 1)
        except OSError:
            return None

    def find_output_path(self, path: str) -> Path | None:
        """Return the path of a file or directory under out/, or None if it is missing or a link points outside."""
        file = self.out / path
        if (
            not path
            or file.is_symlink()
            or not (file.is_file() or file.is_dir())
            or not file.resolve().is_relative_to(self.out.resolve())
        ):
            return None
        return file

    def delete_all_but_logs(self, *, checkpoint: str = "") -> None:
        """Keep only the job's logs and records. If `checkpoint` is a work item ID, delete that checkpoint too."""
        delete_scratch_files(self.path)
        if checkpoint:
            checkpoint_archive.delete_checkpoint_directory(self._checkpoints / id_to_file_name(checkpoint))


def delete_stale_checkpoints(data_dir: Path, works: Collection[str], max_age_s: float) -> list[Path]:
    """Delete checkpoint directories not modified for `max_age_s`, except those of the running items in `works`."""
    return checkpoint_archive.delete_old_checkpoints(
        data_dir / "checkpoints", {id_to_file_name(work) for work in works}, max_age_s
    )


class CheckpointDirectory:
    """A work item's checkpoint directory on this node. All methods block on disk I/O."""

    def __init__(self, data_dir: Path, work: str, blobs: BlobStore) -> None:
        self.path = data_dir / "checkpoints" / id_to_file_name(work)
        self._work = work
        self._blobs = blobs

    def is_up_to_date_with_archive(self, digest: str) -> bool:
        """Return whether the directory is based on the archive `digest` and is at least as new."""
        return checkpoint_archive.is_directory_as_new_as_archive(self.path, digest)

    def discard(self) -> None:
        """Delete the directory, if it exists. Raises OSError."""
        checkpoint_archive.discard_checkpoint_directory(self.path)

    def record_saved_archive_digest(self, digest: str) -> None:
        """Record that the archive `digest` is registered with the cluster. Raises OSError."""
        checkpoint_archive.record_base_digest(self.path, digest)

    def pack(self) -> tuple[str, int] | None:
        """Archive the directory into the artifact store. Return (digest, size), or None if the directory is empty.

        Raises OSError, and BadCheckpoint if the checkpoint is too large.
        """
        writer = self._blobs.writer(MAX_BYTES)
        try:
            # Including the work item ID makes the digest unique, so the archive can be deleted with its item.
            if checkpoint_archive.pack_checkpoint_directory(self.path, cast("IO[bytes]", writer), comment=self._work):
                return writer.commit(), writer.size_bytes
            return None
        except FileTooLarge as error:
            raise BadCheckpoint(str(error)) from error
        finally:
            writer.abandon()  # This has no effect after a successful commit.

    def unpack(self, packed: Path, digest: str) -> None:
        """Replace the directory with the contents of an archive. An invalid archive changes nothing.

        Raises OSError and BadCheckpoint.
        """
        checkpoint_archive.unpack_checkpoint_archive(packed, self.path, digest)


MAX_RESULT_BYTES = 4 * 1024 * 1024
