"""The directory of one job, and the checkpoint directory that all jobs of an item share.

    <data>/jobs/<job>-<fence>/    a program that is started again gets <job>-<fence>.1, then .2 and so on
        spec.json                 the item, its parameters, inputs, seed, GPUs, fence
        inputs/NAME               links to verified files, copies of SQLite databases
        inputs-PREFIX.txt         paths of the inputs whose name starts with PREFIX
        out/                      what the program makes
        tree/, home/, tmp/        its copy of the source tree and private directories, if the template asks
        commit                    what git had checked out in the source tree
        checkpoint                link to <data>/checkpoints/<work>
        progress.jsonl            totals so far, one object a line
        losses.json               how far the losses of a training were read
        result.json               the program's own result
        stdout.log, stderr.log, order.json, lease, pids.json, exit.json, shim.log

    <data>/checkpoints/<work>/         what the program keeps there
    <data>/checkpoints/<work>/.saved   the digest of the packed copy that the cluster knows

The checkpoint directory is packed into one file of the store and registered at an interval while a job runs, and when
the job ends without a result. The next job of the item unpacks that file, unless the directory on its node already
continues from it.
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
from executors.jobs.checkpoint_archive import MAX_BYTES, SAVED, BadCheckpoint
from executors.jobs.checkpoint_snapshot import SNAPSHOT
from executors.process import control as process_control
from executors.storage.file_copies import link_or_copy_input, remove_tree
from executors.storage.store import BlobStore, FileTooLarge
from executors.text import lenient_json
from executors.types import Progress
from statemachine.errors import UNDECODABLE
from statemachine.queries import Assignment
from statemachine.settings.templates import Template

log = logging.getLogger(__name__)

#: of new progress lines, only this many bytes are read: totals are cumulative, so the last line counts
PROGRESS_WINDOW_BYTES = 64 * 1024

_decode_progress = lenient_json.decoder(Progress)
#: the count of a job whose progress lines cannot be used; it grows with them, so the job does not count as hung
PROGRESS_BYTES = "progress_bytes"


class ProgressSource(Protocol):
    """Reads progress that a program does not write to progress.jsonl."""

    #: why it could not read what there is, and what to change; empty while it can
    unread: str

    def poll(self) -> Progress | None: ...


class BadInputName(Exception):  # noqa: N818
    """An input's name cannot be a path below inputs/."""


@dataclass(frozen=True, slots=True)
class ProgramContext:
    """Where a program finds its job directory and Python, and the environment it starts from."""

    folder: Path
    python: str
    environ: Mapping[str, str]


def check_input_name(name: str) -> str:
    """Returns the name of an input if it is a path below `inputs/`. Raises BadInputName."""
    if any(part in ("", ".", "..") for part in name.split("/")):
        raise BadInputName(f"the input name {name!r} is no path below inputs/; rename it")
    return name


def _unusable(line: bytes, problem: str) -> str:
    written = line[:200].decode("utf-8", "replace")
    return f'{problem} in the line {written} of progress.jsonl; write lines such as {{"counts": {{"games": 12}}}}'


def file_name(key: str) -> str:
    """An id as one path component; `/` becomes `%2F`."""
    return quote(key, safe=":@+")


class JobDir:
    """Makes and reads the directory of one start of a job. All methods block on the disk; none hashes."""

    def __init__(self, data_dir: Path, job: str, fence: int, work: str = "", restarts: int = 0) -> None:
        """`work` names the checkpoint directory; `restarts` is the number of starts before this one."""
        self.path = data_dir / "jobs" / f"{file_name(job)}-{fence}{f'.{restarts}' if restarts else ''}"
        self._checkpoints = data_dir / "checkpoints"
        self.work = work
        self._read_to = 0
        self._complained = False

    @property
    def out(self) -> Path:
        return self.path / "out"

    def prepare(
        self, assignment: Assignment, names: Collection[str], template: Template, program: ProgramContext
    ) -> templates.Paths:
        """Make the directory and write what the program reads about its item. `names` are those of its inputs.

        Raises OSError, and BadInputName when a name would lead out of `inputs/`.
        """
        job, work = assignment.job, assignment.work
        inputs = {name: program.folder / "inputs" / check_input_name(name) for name in names}
        if self.path.exists():
            remove_tree(self.path)  # an earlier process of this node died during this
        process_control.private_dir(self.path.parent)
        process_control.private_dir(self.path)
        lists: dict[str, Path] = {}
        for prefix in templates.list_prefixes(template):
            paths = sorted(str(p) for n, p in inputs.items() if n.startswith(prefix))
            name = templates.list_file(prefix)
            (self.path / name).write_text("".join(f"{p}\n" for p in paths))
            lists[prefix] = program.folder / name
        spec = {
            "job": job.job,
            "fence": job.fence,
            "work": work.spec,
            "params": work.spec.params,
            "inputs": {i.name: {"digest": i.digest, "path": str(inputs[i.name])} for i in assignment.inputs},
            "seed": templates.seed_of(job.work),
            "gpus": list(job.gpus),
            "cpu_slots": job.needs.cpu_slots,
        }
        (self.path / "spec.json").write_bytes(msgspec.json.format(msgspec.json.encode(spec), indent=1))
        return templates.Paths(program.folder, program.python, inputs, lists)

    def populate(self, files: Mapping[str, Path], template: Template) -> None:
        """Make the directories of the program and link the inputs (name to verified file) into them.

        Raises NotInstalled and OSError.
        """
        private = environment.private_dirs(self.path).values() if template.private else ()
        checkpoint = self._checkpoints / file_name(self.work)
        self.commit = process_control.create_job_dir(
            self.path, tuple(private), template.tree, checkpoint, template.leave_out
        )
        for name, source in templates.input_files(template, files).items():
            target = self.path / "inputs" / name
            target.parent.mkdir(parents=True, exist_ok=True)
            link_or_copy_input(source, target)

    @property
    def commit(self) -> str:
        """What git had checked out in the source tree; empty when that is unknown."""
        try:
            return (self.path / "commit").read_text()
        except OSError:
            return ""

    @commit.setter
    def commit(self, commit: str) -> None:
        if commit:
            (self.path / "commit").write_text(commit)

    def progress(self, source: ProgressSource | None = None) -> Progress | None:
        """New totals since the last call; None when there are none.

        They come from progress.jsonl, else from `source`. When no line of the file can be used and there is no other
        source, the length of the file is the count, and the job's stderr.log says what is wrong.
        """
        lines, problem = self._new_lines(), ""
        for line in reversed(lines):
            try:
                totals = _decode_progress(line)
            except UNDECODABLE as error:
                problem = problem or _unusable(line, str(error))
                continue
            if totals.counts or totals.total:
                break
            problem = problem or _unusable(line, "it has no counts")
        else:
            if source is not None:
                found = source.poll()
                self._complain(source.unread)
                return found
            if not lines:
                return None
            totals = Progress({PROGRESS_BYTES: self._read_to})
        self._complain(problem)
        return totals

    def _new_lines(self) -> list[bytes]:
        """Complete lines added to progress.jsonl since the last call; only the last ones when there are many."""
        try:
            with (self.path / "progress.jsonl").open("rb") as file:
                size = os.fstat(file.fileno()).st_size
                if size < self._read_to:
                    self._read_to = 0  # the program truncated its file
                start = max(self._read_to, size - PROGRESS_WINDOW_BYTES)
                file.seek(start)
                data = file.read(PROGRESS_WINDOW_BYTES)
        except OSError:
            return []
        end = data.rfind(b"\n") + 1
        if end:
            self._read_to = start + end
        return [line for line in data[:end].splitlines() if line.strip()]

    def _complain(self, problem: str) -> None:
        """Write once to the log of the node and to stderr.log what is wrong with the progress, if anything is."""
        if self._complained or not problem:
            return
        self._complained = True
        log.warning("event=progress_not_used folder=%s error=%s", self.path.name, problem)
        # On an SSH host there is no order.json here, and stderr.log is a copy that must stay equal to the host's.
        if (self.path / "order.json").exists():
            with contextlib.suppress(OSError), (self.path / "stderr.log").open("a", encoding="utf-8") as file:
                file.write(f"{output_patterns.COMPLAINT}{problem}\n")

    def result(self) -> bytes | None:
        """result.json, cut one byte after the accepted length; None when there is none."""
        try:
            with (self.path / "result.json").open("rb") as file:
                return file.read(MAX_RESULT_BYTES + 1)
        except OSError:
            return None

    def output(self, path: str) -> Path | None:
        """A regular file below out/; None when there is none, or a link leads out of it."""
        found = self.out / path
        if found.is_symlink() or not found.is_file() or not found.resolve().is_relative_to(self.out.resolve()):
            return None
        return found

    def clear(self, *, checkpoint: str = "") -> None:
        """Delete all but the logs; with a work id its checkpoint as well."""
        remove_tree(self.out)
        for snapshot in self.path.glob(f"{SNAPSHOT}*"):
            with contextlib.suppress(OSError):
                snapshot.unlink()
        for name in ("inputs", "tree", "home", "tmp"):
            remove_tree(self.path / name)
        if checkpoint:
            remove_tree(self._checkpoints / file_name(checkpoint))


def sweep_checkpoints(data_dir: Path, works: Collection[str], max_age_s: float) -> list[Path]:
    """Delete checkpoint directories that were not written to for `max_age_s`; `works` are the items that run here."""
    return checkpoint_archive.delete_old(data_dir / "checkpoints", {file_name(work) for work in works}, max_age_s)


class Checkpoint:
    """The checkpoint directory of one item on this node. All methods block on the disk."""

    def __init__(self, data_dir: Path, work: str, blobs: BlobStore) -> None:
        self.path = data_dir / "checkpoints" / file_name(work)
        self._work = work
        self._blobs = blobs

    def goes_on_from(self, digest: str) -> bool:
        """Whether the directory was unpacked from, or packed into, that file, and is at least as new."""
        return checkpoint_archive.continues_from(self.path, digest)

    def saved(self, digest: str) -> None:
        """Record that the cluster knows this packed copy. Raises OSError."""
        (self.path / SAVED).write_text(digest)

    def pack(self, *, links: bool = True) -> tuple[str, int] | None:
        """(digest, bytes) of the packed directory in the store; None when there is nothing in it.

        Raises OSError, and BadCheckpoint when it is too large.
        """
        writer = self._blobs.writer(MAX_BYTES)
        try:
            # The item's name makes the digest unique, so the file can be deleted with its item.
            if checkpoint_archive.pack(self.path, cast("IO[bytes]", writer), comment=self._work, links=links):
                return writer.commit(), writer.size_bytes
            return None
        except FileTooLarge as error:
            raise BadCheckpoint(str(error)) from error
        finally:
            writer.abandon()  # which does nothing to a file that is in the store

    def unpack(self, packed: Path, digest: str) -> None:
        """Replace the directory by a packed copy. A copy that cannot be used changes nothing.

        Raises OSError and BadCheckpoint.
        """
        checkpoint_archive.unpack(packed, self.path, digest)


MAX_RESULT_BYTES = 4 * 1024 * 1024
