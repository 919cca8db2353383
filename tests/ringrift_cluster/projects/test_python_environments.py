"""With uv, Poetry and editable installations, each job imports its own code version and changes no shared files."""

from __future__ import annotations

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import pytest
from msgspec.structs import replace

from executors.agent.interactive.stage_programs import disable_source_tree_copy
from executors.agent.interactive.trial import Trial
from executors.jobs import model_build, python_tools
from executors.jobs.model_inputs import add_tree_to_template
from executors.storage.file_copies import remove_tree
from ringrift_cluster.cli.commands.rerun import running
from ringrift_cluster.projects import code_versions, manifest
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from tests.support.checkouts import FILE, write

PYPROJECT = """
[project]
name = "toy"
version = "1"
requires-python = ">=3.11"
scripts = { toy = "toy:main" }
optional-dependencies = { gpu = [] }

[build-system]
requires = []
build-backend = "backend"
backend-path = ["."]
"""
#: A build backend without dependencies, so that no test needs a package index.
BACKEND = """
import os, zipfile

def build_editable(wheel_directory, config_settings=None, metadata_directory=None):
    files = {
        "toy.pth": os.path.abspath("src"),
        "toy-1.dist-info/METADATA": "Metadata-Version: 2.1\\nName: toy\\nVersion: 1\\nProvides-Extra: gpu\\n",
        "toy-1.dist-info/WHEEL": "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n",
        "toy-1.dist-info/entry_points.txt": "[console_scripts]\\ntoy = toy:main\\n",
    }
    files["toy-1.dist-info/RECORD"] = "".join(f"{name},,\\n" for name in [*files, "toy-1.dist-info/RECORD"])
    with zipfile.ZipFile(os.path.join(wheel_directory, "toy-1-py3-none-any.whl"), "w") as wheel:
        for name, text in files.items():
            wheel.writestr(name, text)
    return "toy-1-py3-none-any.whl"
"""
PROGRAM = """
import os
def main():
    print({label!r}, os.path.realpath(__file__))
"""


class Build(NamedTuple):
    template: Template
    version: ProjectVersion
    tree: Path


class Origin(NamedTuple):
    """The label of the code version that a job has imported, and the imported file."""

    label: str
    file: Path


@pytest.fixture(autouse=True)
def active_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Run like a node that was started in an activated virtual environment."""
    environment = tmp_path / "active"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", environment], check=True)
    for name in [name for name in os.environ if name.startswith(("UV_", "POETRY_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("VIRTUAL_ENV", str(environment))
    monkeypatch.setenv("UV_OFFLINE", "1")
    monkeypatch.setenv("UV_CACHE_DIR", str(tmp_path / "uv-cache"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    return environment


def build_version(folder: Path, label: str, build: str, run: str) -> Build:
    checkout = folder / "toy"
    write(checkout, "pyproject.toml", text=PYPROJECT)
    write(checkout, "backend.py", text=BACKEND)
    write(checkout, "src/toy/__init__.py", text=PROGRAM.format(label=label))
    write(checkout, manifest.FILE, text=FILE.replace("python init.py", run) + f"\n[build]\nrun = {build!r}")
    project = manifest.load_project(checkout, "")
    (folder / label).mkdir()
    packed = code_versions.pack_project(project, folder / label)
    built = code_versions.unpack_project(project, packed, folder / label)
    return Build(built.stages[0].program, packed.version, built.checkout)


def run_job(folder: Path, template: Template) -> Origin:
    """Run a job under a shim, and delete its directory."""
    trial = Trial(folder, replace(template, outputs=()), {}, {})
    trial.run()
    output = (trial.folder.path / "stdout.log").read_text()
    assert output, (trial.folder.path / "stderr.log").read_text()
    remove_tree(folder)
    label, file = output.split()
    return Origin(label, Path(file))


def read_environment(tree: Path) -> dict[Path, bytes]:
    paths = (Path(root, name) for root, _, names in os.walk(tree / ".venv") for name in names)
    return {path: path.read_bytes() for path in paths if path.suffix != ".pyc" and not path.is_symlink()}


def assert_versions_are_isolated(folder: Path, build: str, run: str) -> None:
    builds = {label: build_version(folder, label, build, run) for label in ("old", "new")}
    environments = [read_environment(built.tree) for built in builds.values()]
    labels = [*builds] * 2
    with ThreadPoolExecutor(len(labels)) as pool:
        folders = [folder / f"job-{number}" for number in range(len(labels))]
        origins = list(pool.map(run_job, folders, [builds[label].template for label in labels]))
    assert origins == [Origin(label, builds[label].tree / "src/toy/__init__.py") for label in labels]
    assert [read_environment(built.tree) for built in builds.values()] == environments
    remove_tree(builds["old"].tree)
    assert run_job(folder / "last", builds["new"].template).label == "new"
    assert not list(folder.glob("active/lib/*/site-packages/toy*"))


def assert_players_run_own_version(folder: Path, build: str, run: str) -> None:
    old, new = (build_version(folder, label, build, "true") for label in ("old", "new"))
    match = add_tree_to_template(replace(new.template, argv=tuple(run.split())), "a", old.tree)
    assert run_job(folder / "match", match).label == "old"


@pytest.mark.system
@pytest.mark.parametrize(
    ("build", "run"),
    [("uv sync", "uv run --locked toy"), ("uv venv && uv pip install -e .", "uv run toy")],
)
def test_uv_jobs_are_isolated(build: str, run: str, tmp_path: Path) -> None:
    assert_versions_are_isolated(tmp_path, build, run)


@pytest.mark.system
def test_jobs_of_an_editable_installation_are_isolated(tmp_path: Path) -> None:
    pip = f"{sys.executable} -m pip --python .venv/bin/python install --no-index --no-build-isolation -e ."
    assert_versions_are_isolated(tmp_path, f"python -m venv --without-pip .venv && {pip}", "toy")


@pytest.mark.system
def test_a_uv_player_runs_its_own_version(tmp_path: Path) -> None:
    assert_players_run_own_version(tmp_path, "uv sync", "uv run --project {tree_a} toy")


@pytest.mark.long("test-slow")
def test_poetry_jobs_are_isolated(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "venv", tmp_path / "poetry"], check=True)
    subprocess.run([tmp_path / "poetry/bin/pip", "install", "--quiet", "poetry>=2,<3"], check=True)
    poetry = tmp_path / "poetry/bin/poetry"
    assert_versions_are_isolated(tmp_path, f"{poetry} install", f"{poetry} run toy")
    assert_versions_are_isolated(tmp_path / "plain", f"{poetry} install", "python -c 'import toy; toy.main()'")
    assert_players_run_own_version(tmp_path / "players", f"{poetry} install", f"{poetry} -C {{tree_a}} run toy")
    assert not list(tmp_path.glob("active/lib/*/site-packages/toy*"))


@pytest.mark.system
@pytest.mark.parametrize(
    ("build", "run"),
    [
        ("", "uv run toy"),
        ("echo compiled > engine", "uv run toy"),
        ("uv venv", "uv run toy"),
        ("python -m venv --without-pip .venv", "uv run toy"),
        ("uv sync --no-install-project", "uv run toy"),
        ("uv sync", "uv run --extra gpu toy"),
    ],
)
def test_uv_installs_for_the_job_what_the_build_has_not(build: str, run: str, tmp_path: Path) -> None:
    built = build_version(tmp_path, "only", build, run)
    environment = read_environment(built.tree)
    assert run_job(tmp_path / "job", built.template).file.is_relative_to(tmp_path / "job")
    assert run_job(tmp_path / "engine", disable_source_tree_copy(built.template)).file.is_relative_to(built.tree)
    assert read_environment(built.tree) == environment
    assert not (built.tree / python_tools.JOB_ENVIRONMENT).exists()


@pytest.mark.parametrize("build", ["uv sync --extra=gpu", "uv sync --all-extras", "pip install -r requirements.txt"])
def test_a_job_shares_an_environment_that_has_its_extras(build: str) -> None:
    assert python_tools.build_job_uv_variables([build], ["uv", "run", "--extra", "gpu", "toy"], {}) == {}


@pytest.mark.parametrize(
    ("build", "run", "variables"),
    [
        (["uv sync --no-install-project"], "uv run --no-sync python x.py", {}),
        (["uv sync --no-install-project"], "uv run python x.py", {"UV_NO_SYNC": "1"}),
        (["uv sync --no-install-project", "uv pip install dep"], "uv run python x.py", {}),
        (["uv sync --no-install-project", ".venv/bin/python -m pip install dep"], "uv run python x.py", {}),
        (["uv sync", "uv pip install dep"], "uv run python x.py --group first", {}),
    ],
)
def test_a_job_keeps_an_environment_that_uv_would_not_recreate(
    build: list[str], run: str, variables: dict[str, str]
) -> None:
    assert python_tools.build_job_uv_variables(build, run.split(), variables) == {}


def test_a_build_that_installs_uv_itself_with_pip_can_leave_the_project_to_the_job() -> None:
    build = ["python3 -m pip install uv", "uv sync --no-install-project"]
    assert "UV_PROJECT_ENVIRONMENT" in python_tools.build_job_uv_variables(build, ["uv", "run", "toy"], {})


@pytest.mark.system
def test_a_stage_with_its_own_environment_leaves_the_other_stages_intact(tmp_path: Path) -> None:
    built = build_version(tmp_path, "only", "uv sync", "uv run toy")
    own = replace(built.template, env={**built.template.env, "UV_PROJECT_ENVIRONMENT": ".venv-job"})
    assert run_job(tmp_path / "own", own).file.is_relative_to(tmp_path / "own")
    assert run_job(tmp_path / "shared", built.template).file.is_relative_to(built.tree)


@pytest.mark.system
@pytest.mark.parametrize("is_inherited", [False, True])
def test_the_users_variable_wins(is_inherited: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    template = build_version(tmp_path, "only", "uv sync", "uv run toy").template
    if is_inherited:
        monkeypatch.setenv("UV_NO_SYNC", "0")
    else:
        template = replace(template, env={**template.env, "UV_NO_SYNC": "0"})
    assert run_job(tmp_path / "job", template).file.is_relative_to(tmp_path / "job")


@pytest.mark.system
def test_engines_debuggers_and_model_builds_leave_the_environment_unchanged(tmp_path: Path) -> None:
    built = build_version(tmp_path, "only", "uv venv && uv pip install -e .", "uv run toy")
    environment = read_environment(built.tree)
    assert run_job(tmp_path / "engine", disable_source_tree_copy(built.template)).label == "only"
    trial = Trial(tmp_path / "rerun", built.template, {}, {})
    assert running.run_attached(trial, [], post_mortem=False) == 0
    subprocess.run(["sh", "-c", running.format_shell_command(trial)], check=True)
    write(tmp_path, "model")
    model_build.prepare_model_build(tmp_path / "embedded", built.version, built.tree, tmp_path / "model")
    model_build.run_model_build(tmp_path / "embedded", ["uv run toy > engine"], tmp_path / "log", os.environ)
    assert read_environment(built.tree) == environment


@pytest.mark.parametrize(
    ("build", "variables"),
    [
        ("make", {}),
        ("poetry install", {"POETRY_VIRTUALENVS_CREATE": "false"}),
        ("poetry config virtualenvs.create false && poetry install", {}),
    ],
)
def test_a_build_without_its_own_environment_keeps_the_active_one(build: str, variables: dict[str, str]) -> None:
    environ = {"VIRTUAL_ENV": "/opt/env", **variables}
    assert python_tools.build_installer_environment("", [build], environ) == environ


@pytest.mark.parametrize(
    ("command", "is_reported"),
    [("pip install -e .", True), ("python -m pip install '.[gpu]'", True), ("pip install -r ./needs.txt", False)],
)
def test_an_installation_into_the_nodes_environment_is_detected(command: str, is_reported: bool) -> None:
    assert python_tools.installs_project_with_pip([command]) is is_reported
