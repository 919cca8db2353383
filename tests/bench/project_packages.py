"""Compares the cost of a project's packages with release 0.8.0 and Ray: python -m tests.bench.project_packages

The project requires torch and numpy, and each system has three nodes on this machine. Ray needs its own environment:

    python -m venv .cache/ray-venv
    .cache/ray-venv/bin/pip install 'ray[default]==2.61.0' uv
    python -m tests.bench.project_packages --ray-python .cache/ray-venv/bin/python

The method is in tests/bench/README.md.
"""

from __future__ import annotations

import argparse
import os
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest import mock

from tests.bench.project_packages_systems import (
    NODES,
    PACKAGES_BUILD,
    RAY_INSTALLERS,
    VENV_BUILD,
    Project,
    RingriftSystem,
    System,
    run_process,
    run_ray,
    run_ringrift,
)
from tests.bench.releases import CURRENT, Release, alternate
from tests.bench.results import machine
from tests.compat.upgrade import unpack

PREVIOUS_NAME, PREVIOUS_COMMIT = "0.8.0", "282da93"
SYSTEMS = (CURRENT.name, PREVIOUS_NAME, *RAY_INSTALLERS)
CASES = ("first", "edit", "disk", "package", "start")
REQUIREMENTS = ("torch==2.13.0", "numpy")
#: Small packages that torch does not require.
ADDED_PACKAGE, SECOND_PROJECT_PACKAGE = "tabulate", "tqdm"
#: The node of the cases that need only one.
MEASURED_NODE = NODES[0]


class Table:
    """The figures of each system, in the order of their measurement."""

    def __init__(self) -> None:
        self.rows: dict[str, dict[str, str]] = defaultdict(dict)

    def record(self, system: System, row: str, value: str) -> None:
        self.rows[row][system.name] = value
        print(f"{system.name}: {row}: {value}", flush=True)

    def record_times(self, system: System, row: str, times_s: Sequence[float]) -> None:
        spread = f" ({min(times_s):.3f} to {max(times_s):.3f})" if len(times_s) > 1 else ""
        self.record(system, row, f"{statistics.median(times_s):.3f} s{spread}")

    def render(self) -> str:
        names = [name for name in SYSTEMS if any(name in cells for cells in self.rows.values())]
        rows = [(row, *(cells.get(name, "") for name in names)) for row, cells in self.rows.items()]
        lines = [("Measurement", *names), ("---", *["--:"] * len(names)), *rows]
        return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def measure_disk_bytes(directory: Path) -> int:
    """Return the allocated size of a directory's contents. Each inode counts once, and links are not followed."""
    sizes = {}
    for parent, directories, files in os.walk(directory):
        for name in (*directories, *files):
            try:
                status = Path(parent, name).lstat()
            except FileNotFoundError:  # The node deletes the directories of finished jobs.
                continue
            sizes[status.st_ino] = status.st_blocks * 512
    return sum(sizes.values())


def measure_node_bytes(system: System) -> int:
    return measure_disk_bytes(system.get_node_directory(MEASURED_NODE))


def list_torch_inodes(torch_file: Path) -> set[int]:
    """Return the inodes of the files that torch's wheel installs."""
    return {path.stat().st_ino for path in torch_file.parent.rglob("*") if path.is_file() and path.suffix != ".pyc"}


def record_edits(
    table: Table, system: System, project: Project, nodes: Sequence[str], edit_count: int, *, new_process: bool
) -> None:
    starts = []
    for _ in range(edit_count):
        project.edit_source()
        starts.append(system.time_update(project, nodes, new_process=new_process))
    client = "new process" if new_process else "running process"
    table.record_times(system, f"Edit, {client}: first node", [start.first_s for start in starts])
    table.record_times(system, f"Edit, {client}: all nodes", [start.last_s for start in starts])


def record_second_project(table: Table, system: System, one_version_bytes: int, options: argparse.Namespace) -> None:
    bytes_before = measure_node_bytes(system)
    project = Project(
        system.directory / "second", (*REQUIREMENTS, SECOND_PROJECT_PACKAGE), options.source, options.python
    )
    system.time_update(project, [MEASURED_NODE], import_torch=True)
    total_bytes = one_version_bytes + measure_node_bytes(system) - bytes_before
    table.record(system, "Disk: two projects", format_disk_use(total_bytes, one_version_bytes))


def record_added_package(table: Table, system: System, project: Project, torch_file: Path) -> None:
    bytes_before, inodes_before = measure_node_bytes(system), list_torch_inodes(torch_file)
    project.set_requirements((*REQUIREMENTS, ADDED_PACKAGE))
    project.edit_source()
    start = system.time_update(project, [MEASURED_NODE])
    table.record_times(system, "Added package: time", [start.first_s])
    inodes = list_torch_inodes(start.torch_file)
    table.record(system, "Added package: reused files of torch", f"{len(inodes & inodes_before):,} of {len(inodes):,}")
    # The first import can write bytecode.
    system.time_update(project, [MEASURED_NODE], import_torch=True)
    table.record(system, "Added package: disk", f"{(measure_node_bytes(system) - bytes_before) / 1e6:,.0f} MB")


def format_disk_use(size_bytes: int, one_version_bytes: int) -> str:
    return f"{size_bytes / 1e6:,.0f} MB ({size_bytes / one_version_bytes:.2f} x)"


def measure_changes(table: Table, system: System, options: argparse.Namespace) -> Project:
    """Run the selected cases that change a project, and return that project."""
    project = Project(system.directory / "first", REQUIREMENTS, options.source, options.python)
    nodes = NODES[: options.nodes] if {"first", "edit"} & set(options.cases) else [MEASURED_NODE]
    first, second = (system.time_update(project, nodes, import_torch=True) for _ in range(2))
    table.record_times(system, "Installation and first job", [first.ended_s])
    table.record_times(system, "Installation and two jobs", [first.ended_s + second.ended_s])
    one_version_bytes = measure_node_bytes(system)
    if {"edit", "disk"} & set(options.cases):
        record_edits(table, system, project, nodes, options.edits, new_process=True)
    versions_bytes = measure_node_bytes(system)
    if "edit" in options.cases:
        record_edits(table, system, project, nodes, options.edits, new_process=False)
    if "disk" in options.cases:
        table.record(system, "Disk: one version", f"{one_version_bytes / 1e6:,.0f} MB")
        table.record(system, f"Disk: {options.edits + 1} versions", format_disk_use(versions_bytes, one_version_bytes))
        record_second_project(table, system, one_version_bytes, options)
    if "package" in options.cases:
        record_added_package(table, system, project, system.time_update(project, [MEASURED_NODE]).torch_file)
    return project


def measure_previous_release(table: Table, system: System, options: argparse.Namespace) -> Project:
    """Time a single edit, because each version installs all packages again. Return the project."""
    project = Project(system.directory / "first", REQUIREMENTS, options.source, options.python)
    system.time_update(project, [MEASURED_NODE], import_torch=True)
    if "edit" in options.cases:
        record_edits(table, system, project, NODES[: options.nodes], 1, new_process=True)
    return project


def compare_job_starts(table: Table, projects: dict[RingriftSystem, Project], rounds: int) -> None:
    """Let the releases take turns to start each kind of job."""
    timers: dict[str, Callable[[RingriftSystem], float]] = {
        "Job start": lambda system: system.time_job(projects[system], import_torch=False),
        "Job start with `import torch`": lambda system: system.time_job(projects[system], import_torch=True),
        "Job start without a project": RingriftSystem.time_job_without_project,
        "`run -- python -c pass`, until its exit": RingriftSystem.time_empty_run_command,
    }
    for row, time_job in timers.items():
        times_s = defaultdict(list)
        for system in alternate(list(projects), rounds):
            times_s[system].append(time_job(system))
        for system in projects:
            table.record_times(system, row, times_s[system])


@contextmanager
def create_directory() -> Iterator[Path]:
    # The name is short, because the paths of Ray's sockets are limited to 107 bytes.
    with tempfile.TemporaryDirectory(prefix="bench-") as directory:
        yield Path(directory)


def measure_releases(table: Table, options: argparse.Namespace) -> None:
    with ExitStack() as stack:
        projects = {}
        if CURRENT.name in options.systems:
            directory = stack.enter_context(create_directory())
            system = stack.enter_context(run_ringrift(CURRENT, PACKAGES_BUILD, directory))
            projects[system] = measure_changes(table, system, options)
        if PREVIOUS_NAME in options.systems and {"edit", "start"} & set(options.cases):
            directory = stack.enter_context(create_directory())
            release = Release(PREVIOUS_NAME, unpack(PREVIOUS_COMMIT, directory / "release"))
            system = stack.enter_context(run_ringrift(release, VENV_BUILD, directory))
            projects[system] = measure_previous_release(table, system, options)
        if "start" in options.cases:
            compare_job_starts(table, projects, options.rounds)


def measure_ray(table: Table, options: argparse.Namespace) -> None:
    for name in (name for name in RAY_INSTALLERS if name in options.systems):
        if options.ray_python is None:
            print(f"{name} is not measured, because --ray-python is not given")
            continue
        with create_directory() as directory, run_ray(name, options.ray_python.absolute(), directory) as system:
            measure_changes(table, system, options)


def main(arguments: Sequence[str] | None = None) -> Table:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--ray-python", type=Path, help="the interpreter of an environment with Ray and uv")
    parser.add_argument("--systems", nargs="+", choices=SYSTEMS, default=SYSTEMS)
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES)
    parser.add_argument("--nodes", type=int, choices=(1, 2, 3), default=3, help="the nodes that run each edit")
    parser.add_argument("--edits", type=int, default=9, help="the number of edits from each kind of process")
    parser.add_argument("--rounds", type=int, default=11, help="the number of starts of each kind of job")
    parser.add_argument("--source", type=Path, help="a directory of further source files for the project")
    options = parser.parse_args(arguments)
    # Ray's jobs always run on the Python of its nodes.
    version_command = (
        str(options.ray_python or sys.executable),
        "-c",
        "import sys; print(*sys.version_info[:2], sep='.')",
    )
    options.python = run_process(version_command).strip()
    print(machine(), flush=True)
    table = Table()
    with create_directory() as cache_directory, mock.patch.dict(os.environ, XDG_CACHE_HOME=str(cache_directory)):
        # With this variable, each process would compile the modules that its installer did not compile.
        os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
        measure_releases(table, options)
        if set(options.cases) != {"start"}:
            measure_ray(table, options)
    print(f"\n{table.render()}")
    return table


if __name__ == "__main__":
    main()
