"""The systems that the benchmark `project_packages` compares, behind one interface."""

from __future__ import annotations

import json
import os
import re
import secrets
import shutil
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from ringrift_cluster.client import Client
from ringrift_cluster.protocol.command_runs import NewCommand
from statemachine.types import Needs
from tests.bench.releases import Release, run_cluster
from tests.support.checkouts import git
from tests.support.node_commands import cli
from tests.support.node_processes import TestCluster

NODES = ("v1", "v2", "v3")
JOB_PROGRAM = Path(__file__).with_name("project_packages_job.py")
RAY_SCRIPT = Path(__file__).with_name("project_packages_ray.py")
#: A project without training stages queues no work of its own.
MANIFEST = """
configs = ["{name}"]
[build]
{build}
[evaluation]
run = "python program.py {{a}} {{b}}"
summary = '(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost'
"""
PACKAGES_BUILD = 'packages = "requirements.txt"'
VENV_BUILD = 'run = ["python3 -m venv .venv", ".venv/bin/pip install -r requirements.txt"]'
#: The pause before each measurement, in which the processes of the previous one end.
SETTLE_S = 0.5


class Project:
    """A Git working tree with the job's program and its requirements."""

    def __init__(self, directory: Path, requirements: Sequence[str], extra_source: Path | None, python: str) -> None:
        self.directory = directory
        self.name = directory.name
        self.edit_number = 0
        directory.mkdir(parents=True)
        if extra_source:
            shutil.copytree(extra_source, directory / "source", ignore=shutil.ignore_patterns("__pycache__", ".*"))
        (directory / ".python-version").write_text(f"{python}\n")
        self.edit_source()
        self.set_requirements(requirements)
        git(directory, "init")

    def edit_source(self) -> None:
        self.edit_number += 1
        program = JOB_PROGRAM.read_text().replace("EDIT = 0", f"EDIT = {self.edit_number}")
        (self.directory / "program.py").write_text(program)

    def set_requirements(self, requirements: Sequence[str]) -> None:
        self.requirements = list(requirements)
        (self.directory / "requirements.txt").write_text("".join(f"{line}\n" for line in requirements))


class JobStarts(NamedTuple):
    """The times until the first and the last of some jobs were ready to work."""

    first_s: float
    last_s: float
    #: The file `torch/__init__.py` of the first job.
    torch_file: Path
    #: The time until the client knew that all jobs had ended.
    ended_s: float


class System(ABC):
    """Three nodes that run the job of a project."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name = name
        self.directory = directory
        self._reports = directory / "reports"

    @abstractmethod
    def get_node_directory(self, node: str) -> Path:
        """Return the directory that has the node's code versions, environments and package cache."""

    @abstractmethod
    def _upload_and_run(self, project: Project, nodes: Sequence[str], import_torch: bool, new_process: bool) -> None:
        """Upload the project, run its job once on each node, and wait until the jobs have ended."""

    def time_update(
        self, project: Project, nodes: Sequence[str], *, import_torch: bool = False, new_process: bool = True
    ) -> JobStarts:
        """Time the upload of the project's current files and the start of their job on each node."""
        start_s = self._start_timing()
        self._upload_and_run(project, nodes, import_torch, new_process)
        return self._read_job_starts(project, len(nodes), start_s)

    def _start_timing(self) -> float:
        self._reports.write_text("")
        time.sleep(SETTLE_S)
        return time.monotonic()

    def _read_job_starts(self, project: Project, job_count: int, start_s: float) -> JobStarts:
        reports = [json.loads(line) for line in self._reports.read_text().splitlines()]
        edits = [report["edit"] for report in reports]
        assert edits == [project.edit_number] * job_count, f"{self.name} ran {edits}, not edit {project.edit_number}"
        delays_s = [report["started_s"] - start_s for report in reports]
        return JobStarts(min(delays_s), max(delays_s), Path(reports[0]["torch_file"]), time.monotonic() - start_s)


class RingriftSystem(System):
    """Three voters of one release, all of which run jobs."""

    def __init__(self, release: Release, build: str, directory: Path, cluster: TestCluster, client: Client) -> None:
        super().__init__(release.name, directory)
        self._release = release
        self._build = build
        self._cluster = cluster
        self._client = client
        self._api_option = ("--api", cluster.nodes[NODES[0]].url)

    def get_node_directory(self, node: str) -> Path:
        return self._cluster.nodes[node].folder

    def time_job(self, project: Project, *, import_torch: bool) -> float:
        """Time the start of a job of the project's uploaded version."""
        start_s = self._start_timing()
        self._run_jobs(project, NODES[:1], import_torch)
        return self._read_job_starts(project, 1, start_s).first_s

    def time_job_without_project(self) -> float:
        """Time the start of the same program as a command that belongs to no project."""
        start_s = self._start_timing()
        self._run_commands(("python", "-I", str(JOB_PROGRAM), str(self._reports)), "", NODES[:1])
        return float(json.loads(self._reports.read_text())["started_s"] - start_s)

    def time_empty_run_command(self) -> float:
        """Time `run -- python -c pass`, from the start of the command line until its exit."""
        start_s = self._start_timing()
        self._run_command_line("run", *self._api_option, "--node", NODES[0], "--", "python", "-c", "pass")
        return time.monotonic() - start_s

    def _upload_and_run(self, project: Project, nodes: Sequence[str], import_torch: bool, new_process: bool) -> None:
        manifest = project.directory / "ringrift.toml"
        verb = "update" if manifest.exists() else "add"
        if verb == "add":
            manifest.write_text(MANIFEST.format(name=project.name, build=self._build))
            git(project.directory, "add", ".")
            git(project.directory, "commit", "-m", "Add the project")
        run_command_line = self._run_command_line if new_process else cli
        run_command_line("projects", verb, str(project.directory), "--no-try", *self._api_option)
        self._run_jobs(project, nodes, import_torch)

    def _run_command_line(self, *arguments: str) -> None:
        run_process(self._release.build_command(*arguments))

    def _run_jobs(self, project: Project, nodes: Sequence[str], import_torch: bool) -> None:
        options = ("--import-torch",) if import_torch else ()
        self._run_commands(("python", "program.py", str(self._reports), *options), project.name, nodes)

    def _run_commands(self, argv: tuple[str, ...], project_name: str, nodes: Sequence[str]) -> None:
        commands = [NewCommand(argv, project=project_name, needs=Needs(peers=(node,))) for node in nodes]
        for queued in [self._client.run_command(command) for command in commands]:
            status = self._client.wait_for_command(queued.work_id, poll_s=0.25)
            assert status.exit_code == 0, f"a job of {self.name} failed: {status.error}"


@contextmanager
def run_ringrift(release: Release, build: str, directory: Path) -> Iterator[RingriftSystem]:
    """Run three nodes of the release. `build` is the content of `[build]` in their projects."""

    def restore_default_settings(cluster: TestCluster) -> None:
        for node in cluster.nodes.values():
            node.cpu_slots = os.cpu_count() or 1
            node.progress_every_s = None

    with (
        run_cluster(release, voters=len(NODES), followers=0, configure=restore_default_settings) as cluster,
        Client(cluster.nodes[NODES[0]].url) as client,
    ):
        yield RingriftSystem(release, build, directory, cluster, client)


class RayInstaller(NamedTuple):
    """How Ray installs packages: the key of `runtime_env`, and the options beside `packages`."""

    key: str
    options: dict[str, list[str]]


RAY_INSTALLERS = {
    "ray-pip": RayInstaller("pip", {}),
    "ray-uv": RayInstaller("uv", {}),
    # Any list of options replaces Ray's default, which is `--no-cache`.
    "ray-uv-cache": RayInstaller("uv", {"uv_pip_install_options": ["--link-mode=hardlink"]}),
}


class RaySystem(System):
    """Three Ray nodes, and a driver that stays connected to them."""

    def __init__(
        self, name: str, directory: Path, script: list[str], environ: dict[str, str], driver: subprocess.Popen[str]
    ) -> None:
        super().__init__(name, directory)
        self._script = script
        self._environ = environ
        self._connected_driver = driver
        self._address = self._read_driver_line()

    def get_node_directory(self, node: str) -> Path:
        return self.directory / node

    def _upload_and_run(self, project: Project, nodes: Sequence[str], import_torch: bool, new_process: bool) -> None:
        installer = RAY_INSTALLERS[self.name]
        runtime_env = {
            "working_dir": str(project.directory),
            installer.key: {"packages": project.requirements, **installer.options},
            # By default, all nodes install the packages of a new driver, even those that get no task.
            "config": {"eager_install": len(nodes) == len(NODES)},
        }
        request = json.dumps(
            {"runtime_env": runtime_env, "nodes": nodes, "reports": str(self._reports), "import_torch": import_torch}
        )
        if new_process:
            run_process([*self._script, "driver", self._address, request], cwd=self.directory, environ=self._environ)
        else:
            print(request, file=self._connected_driver.stdin, flush=True)
            self._read_driver_line()

    def _read_driver_line(self) -> str:
        assert self._connected_driver.stdout is not None
        line = self._connected_driver.stdout.readline()
        assert line, f"Ray's driver has exited:\n{(self.directory / 'driver.log').read_text()}"
        return line.strip()


@contextmanager
def run_ray(name: str, python: Path, directory: Path) -> Iterator[RaySystem]:
    """Run three Ray nodes that install packages as `RAY_INSTALLERS[name]` says."""
    environ = {
        **_translate_pip_sources_for_uv(python),
        **os.environ,
        # Despite its name, this variable also restricts Ray to the loopback interface on Linux.
        "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
        "RAY_USAGE_STATS_ENABLED": "0",
        "RAY_AUTH_MODE": "token",
        "RAY_AUTH_TOKEN": secrets.token_hex(32),
        "RAY_TMPDIR": str(directory),
    }
    # Without -I, the benchmarks in the script's directory would hide the packages that have their names.
    script = [str(python), "-I", str(RAY_SCRIPT)]
    command = [*script, "cluster", str(directory), *NODES]
    with (
        (directory / "driver.log").open("w") as log,
        # Leaving this block closes the driver's standard input, and the driver then stops the nodes.
        subprocess.Popen(
            command, cwd=directory, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True
        ) as driver,
    ):
        yield RaySystem(name, directory, script, environ, driver)


def _translate_pip_sources_for_uv(python: Path) -> dict[str, str]:
    """Return the variables that give uv the index and the `find-links` of pip, whose configuration uv does not read."""
    settings = run_process([str(python), "-m", "pip", "config", "list"])
    variables = {}
    for option, variable in (("index-url", "UV_DEFAULT_INDEX"), ("find-links", "UV_FIND_LINKS")):
        if match := re.search(rf"^\S+\.{option}='(.*)'$", settings, re.MULTILINE):
            variables[variable] = ",".join(match[1].replace(r"\n", " ").split())
    return variables


def run_process(command: Sequence[str], *, cwd: Path | None = None, environ: dict[str, str] | None = None) -> str:
    """Run a command to its end, and return its standard output."""
    result = subprocess.run(
        command, cwd=cwd, env=environ, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, f"{command} failed:\n{result.stdout}{result.stderr}"
    return result.stdout
