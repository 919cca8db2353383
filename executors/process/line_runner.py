"""The program of a shared job, which runs short lines of a sweep in turn.

    python -I -S line_runner.py JOB_DIR

It reads `lines.json`, and appends "EXIT_CODE RUN_MS" to `lines.log` for each line that ends. The files and the output
of such a line move to `lines/NAME/`, and its new files in the job's copy of a project move to `trees/NAME/`. Each line
gets its own `spec.json` and job ID.

Each job has a last line, which is announced in `lines.log`. That line takes over the job's logs, `out/` and exit code,
so the shim treats it like the program of any other job. A line becomes the last one if it is the end of the list, still
runs when the window closes, prints much, leaves a process behind or meets a signal. So does a line that changes what a
later line would find: the files of the project, the Python packages, the checkpoint directory, or the entries of the
job's directory.

Like the shim, this program can outlive an upgrade, and imports only the standard library and its own directory.
"""

# pathlib would double the start-up time.
# ruff: noqa: PTH102, PTH103, PTH104, PTH120, PTH123, PTH208

from __future__ import annotations

import json
import os
import re
import select
import signal
import stat
import sys
import time

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

if TYPE_CHECKING or __package__:
    from executors.process import directory_scans, job_processes, tree_changes
else:
    sys.path.append(os.path.dirname(__file__))
    import directory_scans
    import job_processes
    import tree_changes

ORDER_FILE, JOURNAL_FILE, RESULTS_DIR, TREES_DIR = "lines.json", "lines.log", "lines", "trees"
#: Receives the `out/` of a line instead of RESULTS_DIR if it has a file with the name of a log.
OUTS_DIR = "line-outs"
#: Receives the caches and environments that lines have created in the project.
CACHES_DIR = "line-caches"
LAST_LINE_MARK = "last"
#: These names equal those in `executors.packages.layers` and `executors.jobs.environment`, which cannot be imported.
JOB_LAYER, PYTHON_VARIABLE = ".venv-job", "RINGRIFT_PYTHON"
STREAMS = ("stdout", "stderr")
LOG_NAMES = tuple(f"{stream}.log" for stream in STREAMS)
#: The output that is kept in memory. Beyond it, the shim must limit the size of the logs.
MAX_BUFFERED_BYTES = 1 << 20
#: Python ignores these signals, and its children would inherit that.
_IGNORED_SIGNALS = (signal.SIGPIPE, signal.SIGXFSZ)
#: The signals that a whole process group can receive. They are meant for the line.
_GROUP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
_FIRST_SIGNAL_EXIT_CODE = 129
#: The files that the node can add to the job's directory while lines run. An unlisted one would only end the sharing.
_NODE_FILE = re.compile(r"(?:pids|memory)\.json(?:\..*)?|lease(?:\..*)?|output\.spare|std(?:out|err)\.(?:\d+\.)?log")
#: Words that Bash would pass on unchanged. The excluded names are also programs, which differ from Bash's own.
_PLAIN_COMMAND = re.compile(r"(?!(?:echo|kill|printf|pwd|test|time)\b)[\w./-]+(?: +[\w./,:@%+=-]+)*", re.ASCII)


class LineRunner:
    def __init__(self, job_dir: str, shell: list[str], window_s: float) -> None:
        self._job_dir, self._out, self._cwd = job_dir, f"{job_dir}/out", os.getcwd()  # noqa: PTH109
        self._shell = shell
        self._program_paths: dict[str, str] = {}
        self._tree = f"{job_dir}/tree"
        self._tree_changes = tree_changes.TreeChanges(self._tree)
        self._deadline_s = time.monotonic() + window_s
        self._environment = _read_original_environment() | {b"PWD": os.fsencode(self._cwd)}
        self._journal = os.open(f"{job_dir}/{JOURNAL_FILE}", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self._job_entries = {*os.listdir(job_dir), TREES_DIR, OUTS_DIR, CACHES_DIR}
        self._package_dirs = _find_package_dirs(job_dir)
        self._packages = self._list_packages()
        self._readers, self._writers = zip(*(os.pipe() for _ in STREAMS), strict=True)
        self._buffers = [bytearray() for _ in STREAMS]
        self._received_signal = 0
        self._wakeup_reader, wakeup_writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        signal.set_wakeup_fd(wakeup_writer, warn_on_full_buffer=False)
        signal.signal(signal.SIGCHLD, lambda number, frame: None)
        for number in _GROUP_SIGNALS:
            signal.signal(number, self._record_signal)
        self._poller = select.poll()
        for descriptor in (*self._readers, self._wakeup_reader):
            self._poller.register(descriptor, select.POLLIN)

    def _record_signal(self, number: int, frame: object) -> None:
        self._received_signal = number

    def describe_next_line(self, job: str, spec: str) -> None:
        self._environment[b"RINGRIFT_JOB_ID"] = job.encode()
        # Truncating the file to zero would make ext4 write it to the disk.
        descriptor = os.open(f"{self._job_dir}/spec.json", os.O_WRONLY | os.O_CREAT, 0o644)
        size_bytes = os.write(descriptor, spec.encode())
        if os.fstat(descriptor).st_size > size_bytes:
            os.ftruncate(descriptor, size_bytes)
        os.close(descriptor)

    def run_short_line(self, name: str, text: str) -> None:
        """Run a line and record its outcome. Does not return if the line becomes the last one."""
        self._exit_if_signaled()
        start_s = time.monotonic()
        pid, exit_code = self._start_line(text), None
        while exit_code is None and self._may_continue():
            self._read_output(max(self._deadline_s - time.monotonic(), 0))
            exit_code = _reap_line(pid, os.WNOHANG)
        if exit_code is None or exit_code >= _FIRST_SIGNAL_EXIT_CODE or _has_children() or not self._may_continue():
            self._hand_job_to_line(pid, exit_code)
        has_changed_job = self._has_line_written_to_job_dir() or self._list_packages() != self._packages
        if has_changed_job or not self._move_new_files_of_tree(name):
            self._hand_job_to_line(pid, exit_code)
        while self._read_output(0):
            pass
        self._move_results(name)
        os.write(self._journal, f"{exit_code} {round(1000 * (time.monotonic() - start_s))}\n".encode())

    def _start_line(self, text: str) -> int:
        """Start a plain command directly, as make does, because starting Bash takes longer than many commands."""
        if _PLAIN_COMMAND.fullmatch(text):
            try:
                return self._spawn(text.split())
            except OSError:
                pass  # Bash runs a builtin or a script without a shebang line, and explains any other error.
        return self._spawn([*self._shell, text])

    def _spawn(self, argv: list[str]) -> int:
        actions = [(os.POSIX_SPAWN_DUP2, writer, target) for target, writer in enumerate(self._writers, 1)]
        program = self._find_program(argv[0])
        return os.posix_spawnp(program, argv, self._environment, file_actions=actions, setsigdef=_IGNORED_SIGNALS)

    def _find_program(self, name: str) -> str:
        """Search PATH once for each program, as Bash does. Return the name itself if it has a slash or is not found."""
        if "/" not in name and name not in self._program_paths:
            paths = (f"{directory or '.'}/{name}" for directory in os.get_exec_path())
            self._program_paths[name] = next((path for path in paths if _is_program(path)), name)
        return self._program_paths.get(name, name)

    def run_last_line(self, text: str) -> NoReturn:
        os.write(self._journal, f"{LAST_LINE_MARK}\n".encode())
        for number in (*_GROUP_SIGNALS, *_IGNORED_SIGNALS):
            signal.signal(number, signal.SIG_DFL)
        self._exit_if_signaled()
        os.execvpe(self._shell[0], [*self._shell, text], self._environment)  # noqa: S606

    def _exit_if_signaled(self) -> None:
        if self._received_signal:
            sys.exit(128 + self._received_signal)

    def _may_continue(self) -> bool:
        is_output_small = sum(map(len, self._buffers)) < MAX_BUFFERED_BYTES
        return is_output_small and not self._received_signal and time.monotonic() < self._deadline_s

    def _read_output(self, timeout_s: float) -> bool:
        """Wait for output or for a signal, and return whether either has arrived."""
        events = self._poller.poll(1000 * timeout_s)
        for descriptor, _ in events:
            data = os.read(descriptor, 1 << 16)
            if descriptor != self._wakeup_reader:
                self._buffers[self._readers.index(descriptor)] += data
        return bool(events)

    def _has_line_written_to_job_dir(self) -> bool:
        """Return whether the line has saved a checkpoint, reported progress or left files of its own there."""
        new_entries = set(os.listdir(self._job_dir)) - self._job_entries
        return bool(_list_names(f"{self._job_dir}/checkpoint")) or not all(map(_NODE_FILE.fullmatch, new_entries))

    def _list_packages(self) -> set[str]:
        """An installation or an upgrade adds an entry to the job's layer, whose base no installer changes."""
        return {name for path in self._package_dirs for name in _list_names(path)} - {"__pycache__"}

    def _move_new_files_of_tree(self, name: str) -> bool:
        """Restore the job's copy of a project. Return False, and move nothing, if moving new files cannot do that."""
        new_paths = self._tree_changes.find_new_paths()
        if new_paths is None:
            return False
        modes = (os.lstat(f"{self._tree}/{path}").st_mode for path in new_paths)
        if any(stat.S_ISDIR(mode) and not mode & stat.S_IWUSR for mode in modes):
            return False  # Only root can move a read-only directory.
        result_paths = {path for path in new_paths if directory_scans.is_scanned(self._tree, path)}
        for path in new_paths:
            # A cache must leave too: Python would reuse the bytecode of a module that each line generates.
            target = f"{self._job_dir}/{TREES_DIR if path in result_paths else CACHES_DIR}/{name}/{path}"
            os.makedirs(os.path.dirname(target), exist_ok=True)
            os.rename(f"{self._tree}/{path}", target)
        return True

    def _move_results(self, name: str) -> None:
        directory, own_names = f"{self._job_dir}/{RESULTS_DIR}/{name}", _list_names(self._out)
        if any(log_name in own_names for log_name in LOG_NAMES):
            os.makedirs(f"{self._job_dir}/{OUTS_DIR}", exist_ok=True)
            os.rename(self._out, f"{self._job_dir}/{OUTS_DIR}/{name}")
            os.mkdir(directory)
        elif own_names:
            os.rename(self._out, directory)
        elif any(self._buffers):
            os.mkdir(directory)
        if not os.path.isdir(self._out):  # noqa: PTH112
            os.mkdir(self._out)  # The line itself may have deleted its directory.
        os.chdir(self._cwd)
        for log_name, buffer in zip(LOG_NAMES, self._buffers, strict=True):
            if buffer:
                with open(f"{directory}/{log_name}", "wb") as log:
                    log.write(buffer)
                buffer.clear()

    def _hand_job_to_line(self, pid: int, exit_code: int | None) -> NoReturn:
        """Connect a started line to the job's logs, and exit as that line does."""
        os.write(self._journal, f"{LAST_LINE_MARK}\n".encode())
        for stream, reader, writer, buffer in zip(
            (sys.stdout, sys.stderr), self._readers, self._writers, self._buffers, strict=True
        ):
            os.close(writer)
            stream.buffer.write(buffer)
            stream.flush()
            # The copying must outlast a signal to the group and this process, as the line's other processes can.
            actions = [(os.POSIX_SPAWN_DUP2, reader, 0), (os.POSIX_SPAWN_DUP2, stream.fileno(), 1)]
            os.posix_spawnp("cat", ["cat"], {}, file_actions=actions, setsigmask=_GROUP_SIGNALS)
        sys.exit(_reap_line(pid, 0) if exit_code is None else exit_code)


def _read_original_environment() -> dict[bytes, bytes]:
    """Python changes LC_CTYPE in its own environment, which would make a line differ from one that runs alone."""
    with open("/proc/self/environ", "rb") as file:
        return dict(entry.partition(b"=")[::2] for entry in file.read().split(b"\0") if entry)


def _find_package_dirs(job_dir: str) -> list[str]:
    """Return the site-packages of the job's layer, which is in the job's directory or in its copy of the project."""
    layers = {f"{job_dir}/{JOB_LAYER}"}
    if (python := os.environ.get(PYTHON_VARIABLE, "")).startswith(f"{job_dir}/"):
        layers.add(os.path.dirname(os.path.dirname(python)))
    names = ((layer, name) for layer in layers for name in _list_names(f"{layer}/lib") if name.startswith("python"))
    return [f"{layer}/lib/{name}/site-packages" for layer, name in names]


def _reap_line(pid: int, options: int) -> int | None:
    """Return a line's exit code, which is 128 + N after signal N, or None if the line is running."""
    reaped_pid, status = os.waitpid(pid, options)
    exit_code = os.waitstatus_to_exitcode(status)
    return (exit_code if exit_code >= 0 else 128 - exit_code) if reaped_pid else None


def _is_program(path: str) -> bool:
    return os.access(path, os.X_OK) and os.path.isfile(path)  # noqa: PTH113


def _list_names(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []


def _has_children() -> bool:
    try:
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    except ChildProcessError:
        return False
    return True


def main(job_dir: str) -> NoReturn:
    with open(f"{job_dir}/{ORDER_FILE}", "rb") as file:
        order = json.load(file)
    job_processes.become_subreaper()
    os.mkdir(f"{job_dir}/{RESULTS_DIR}")
    runner = LineRunner(job_dir, order["shell"], order["window_s"])
    *short_lines, (_, last_text, last_job, last_spec) = order["lines"]
    for name, text, job, spec in short_lines:
        runner.describe_next_line(job, spec)
        runner.run_short_line(name, text)
    runner.describe_next_line(last_job, last_spec)
    runner.run_last_line(last_text)


if __name__ == "__main__":
    main(sys.argv[1])
