"""With pip, uv and Poetry, each job imports its own code, and no build or job changes an environment of another."""

from __future__ import annotations

import importlib.util
import os
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import msgspec
import pytest
import uv
from msgspec.structs import replace

from executors.agent.interactive.stage_programs import disable_source_tree_copy
from executors.agent.interactive.trial import Trial
from executors.jobs import model_build
from executors.jobs.model_inputs import add_tree_to_template
from executors.jobs.project_build import BuildFailed, run_version_build
from executors.packages.layers import JOB_LAYER, create_layer
from executors.storage.file_copies import remove_tree
from ringrift_cluster.cli.commands.rerun import running
from ringrift_cluster.projects import code_versions, manifest
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from tests.support.checkouts import FILE, write
from tests.support.wheels import configure_air_gapped_machine, read_files, write_source_package, write_wheel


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
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "user-cache"))
    monkeypatch.setenv("UV_CACHE_DIR", str(tmp_path / "uv-cache"))
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    return environment


def build_version(folder: Path, label: str, build: str, run: str) -> Build:
    """`build` is a command, or the keys of [build]."""
    checkout = folder / "toy"
    write_source_package(checkout, "toy", label)
    table = build if " = " in build else f"run = {build!r}"
    write(checkout, manifest.FILE, text=FILE.replace("python init.py", run) + f"\n[build]\n{table}")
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
    label, file = output.strip().split(" ", 1)
    return Origin(label, Path(file))


def read_environment(tree: Path) -> dict[Path, bytes]:
    return read_files(tree / ".venv") | read_files(tree / ".venv-build") | read_files((tree / ".venv/base").resolve())


def assert_versions_are_isolated(folder: Path, build: str, run: str) -> None:
    builds = {label: build_version(folder, label, build, run) for label in ("old", "new")}
    environments = [read_environment(built.tree) for built in builds.values()]
    labels = [*builds] * 2
    with ThreadPoolExecutor(len(labels)) as pool:
        folders = [folder / f"job-{number}" for number in range(len(labels))]
        origins = list(pool.map(run_job, folders, [builds[label].template for label in labels]))
    assert [origin.label for origin in origins] == labels
    assert all(origin.file.is_relative_to(job) for origin, job in zip(origins, folders, strict=True))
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
    [
        ("uv sync", "uv run --locked toy"),
        ("uv venv && uv pip install -e .", "uv run toy"),
        ("packages = 'pyproject.toml'", "toy"),
        ("packages = 'pyproject.toml'", "uv run toy"),
        ("pip install --no-build-isolation -e .", "toy"),
        ("uv pip install -e .", "python -c 'import toy; toy.main()'"),
    ],
)
def test_each_job_imports_its_own_copy_of_the_code(build: str, run: str, tmp_path: Path) -> None:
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
    assert not (built.tree / JOB_LAYER).exists()


@pytest.mark.system
def test_a_stage_with_its_own_environment_leaves_the_other_stages_intact(tmp_path: Path) -> None:
    built = build_version(tmp_path, "only", "uv sync", "uv run toy")
    own = replace(built.template, env={**built.template.env, "UV_PROJECT_ENVIRONMENT": ".venv-job"})
    assert run_job(tmp_path / "own", own).file.is_relative_to(tmp_path / "own")
    assert run_job(tmp_path / "shared", built.template).label == "only"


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
    model_build.run_model_build(tmp_path / "embedded", built.version.python, ["uv run toy > engine"], tmp_path / "log")
    assert read_environment(built.tree) == environment


INSTALLATIONS = {
    "pip": "pip install -q board==2",
    "python": "python -m pip install -q --force-reinstall board==2",
    "uv": "uv pip install -q --no-index --find-links $WHEELS board==2",
}


@pytest.fixture
def wheels(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    folder = configure_air_gapped_machine(tmp_path, monkeypatch)
    monkeypatch.setenv("WHEELS", str(folder))
    for version in "12":
        write_wheel(folder, "board", version)
    write(tmp_path, "toy/requirements.txt", text="board==1")
    return folder


def run_script(folder: Path, built: Build, script: str) -> Origin:
    return run_job(folder, replace(built.template, argv=("sh", "-ec", script)))


@pytest.mark.system
@pytest.mark.parametrize("installer", INSTALLATIONS)
@pytest.mark.parametrize(
    "build",
    [
        "packages = 'requirements.txt'",
        "pip install -r requirements.txt",
        "uv venv && uv pip install --no-index --find-links $WHEELS board==1",
    ],
)
def test_an_installation_in_a_job_changes_only_that_job(
    build: str, installer: str, wheels: Path, tmp_path: Path
) -> None:
    built = build_version(tmp_path, "only", build, "true")
    environment = read_environment(built.tree)
    assert run_script(tmp_path / "job", built, f"{INSTALLATIONS[installer]} >&2; board").label == "2"
    assert read_environment(built.tree) == environment
    assert run_script(tmp_path / "next", built, "board").label == "1"
    assert importlib.util.find_spec("board") is None


@pytest.mark.system
@pytest.mark.parametrize("job_folder", ["my job", "sweep:lr3", "linked"])
def test_no_path_sends_an_installation_to_the_shared_environment(job_folder: str, wheels: Path, tmp_path: Path) -> None:
    (tmp_path / "linked").symlink_to(tmp_path / "toy/..")
    (tmp_path / "linked/versions").mkdir()
    write(tmp_path, "versions/toy/requirements.txt", text="board==1")
    build = "python -m venv .venv && .venv/bin/pip install -r requirements.txt"
    built = build_version(tmp_path / "linked/versions", "only", build, "true")
    environment = read_environment(built.tree)
    assert run_script(tmp_path / job_folder / "job", built, "pip install board==2 >&2; board").label == "2"
    assert read_environment(built.tree) == environment


@pytest.mark.system
@pytest.mark.parametrize("installer", ["python", "uv"])
def test_a_job_cannot_install_into_an_interpreter_without_a_virtual_environment(
    installer: str, wheels: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A stand-in for a conda environment: a real interpreter with its own prefix, which has only pip.
    prefix, library = tmp_path / "envs/lab", Path(os.__file__).parent
    packages = prefix / "lib" / library.name / "site-packages"
    for folder in (packages, prefix / "bin", prefix / "conda-meta"):
        folder.mkdir(parents=True)
    shutil.copy(Path(sys.executable).resolve(), prefix / "bin/python")
    for entry in library.iterdir():
        if entry.name not in ("site-packages", "EXTERNALLY-MANAGED"):
            (packages.parent / entry.name).symlink_to(entry)
    (packages / "pip").symlink_to(Path(importlib.util.find_spec("pip").origin).parent)
    monkeypatch.delenv("VIRTUAL_ENV")
    monkeypatch.setenv("PATH", os.defpath)
    monkeypatch.setenv("CONDA_DEFAULT_ENV", "lab")
    command = INSTALLATIONS[installer].replace("uv ", f"{uv.find_uv_bin()} ")
    script = f"set -e; test $(python -c 'import sys; print(sys.prefix)') = {prefix}; {command} >&2 || echo refused /"
    template = Template(argv=("sh", "-c", script), env={"RINGRIFT_PYTHON": str(prefix / "bin/python")})
    assert run_job(tmp_path / "job", template).label == "refused"
    assert [path.name for path in packages.iterdir()] == ["pip"]


@pytest.mark.system
def test_the_scripts_of_the_nodes_packages_see_the_packages_of_a_build(wheels: Path, tmp_path: Path) -> None:
    write(tmp_path, "toy/test_board.py", text="import board\ndef test_import(): board.main()")
    built = build_version(tmp_path, "only", "pip install -r requirements.txt", "true")
    assert run_script(tmp_path / "job", built, "pytest -qs -p no:cacheprovider | head -1").label == "1"


@pytest.mark.system
def test_a_build_installs_for_no_other_interpreter_than_the_projects(wheels: Path, tmp_path: Path) -> None:
    keys = {"built_python": "", "template_python": str(tmp_path / "missing/python"), "store": None}
    for name in ("compiles", "installs"):
        (tmp_path / name).mkdir()
    run_version_build(tmp_path / "compiles", ["touch engine"], tmp_path / "log", **keys)
    with pytest.raises(BuildFailed, match="missing/python"):
        run_version_build(tmp_path / "installs", ["pip install board"], tmp_path / "log", **keys)
    with pytest.raises(manifest.BadProject, match="--system"):
        build_version(tmp_path, "only", "uv pip install --system --dry-run board", "true")


def test_only_the_editable_packages_of_the_copied_tree_move(active_environment: Path, tmp_path: Path) -> None:
    (packages,) = active_environment.glob("lib/*/site-packages")
    (packages / "own.pth").write_text(f"{tmp_path}/toy\n{tmp_path}/toy/src\n{tmp_path}/toy-utils/src")
    create_layer(active_environment, tmp_path / "layer", (tmp_path / "toy", tmp_path / "copy"))
    (moved,) = (tmp_path / "layer").glob("lib/*/site-packages/own.pth")
    assert moved.read_text().split() == [f"{tmp_path}/copy", f"{tmp_path}/copy/src", f"{tmp_path}/toy-utils/src"]


@pytest.mark.system
@pytest.mark.parametrize("installer", INSTALLATIONS)
def test_a_job_without_a_project_cannot_install_into_the_nodes_environment(
    installer: str, wheels: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("VIRTUAL_ENV", sys.prefix)
    monkeypatch.setenv("PIP_TARGET", str(tmp_path / "target"))
    # Where the isolation fails, the installation must not reach the environment of these tests.
    guard = 'test "$(command -v pip)" -ef "$VIRTUAL_ENV/bin/pip"; test -L "$VIRTUAL_ENV/base"'
    script = f"{guard}; python -c 'import msgspec'; {INSTALLATIONS[installer]} >&2; board"
    assert run_job(tmp_path / "job", Template(argv=("sh", "-ec", script))).file.is_relative_to(tmp_path / "job")


@pytest.mark.system
@pytest.mark.parametrize(
    "build", ["pip install -r requirements.txt", "uv venv && uv pip install --no-index --find-links $WHEELS board==1"]
)
def test_a_build_ignores_the_settings_for_the_machines_own_environment(
    build: str, wheels: Path, active_environment: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(tmp_path, "constraints.txt", text="board==2")
    with (tmp_path / "pip.conf").open("a") as file:
        file.write(f"target = {tmp_path / 'target'}\n")
    for name in ("PIP_CONSTRAINT", "UV_CONSTRAINT"):
        monkeypatch.setenv(name, str(tmp_path / "constraints.txt"))
    for name in ("CONDA_PREFIX", "UV_PYTHON", "UV_PROJECT_ENVIRONMENT", "PIP_PREFIX"):
        monkeypatch.setenv(name, str(active_environment))
    files = read_files(active_environment)
    assert run_script(tmp_path / "job", build_version(tmp_path, "only", build, "true"), "board").label == "1"
    assert read_files(active_environment) == files


@pytest.mark.system
def test_a_build_that_only_compiles_and_its_jobs_keep_the_nodes_packages(tmp_path: Path) -> None:
    program = "python -c 'import msgspec; print(1, msgspec.__file__)'"
    built = build_version(tmp_path, "only", program, program)
    assert run_job(tmp_path / "job", built.template).file == Path(msgspec.__file__)


@pytest.mark.system
def test_run_uses_the_packages_and_adds_to_them_for_its_version_only(wheels: Path, tmp_path: Path) -> None:
    write(tmp_path, "toy/requirements.txt", text="board==1")
    patched = build_version(
        tmp_path, "patched", "packages = 'requirements.txt'\nrun = ['board > built', 'pip install board==2']", "board"
    )
    plain = build_version(tmp_path, "plain", "packages = 'requirements.txt'", "board")
    assert (patched.tree / "built").read_text().startswith("1 ")
    assert [run_job(tmp_path / "job", built.template).label for built in (patched, plain)] == ["2", "1"]


@pytest.mark.system
@pytest.mark.parametrize("build", ["uv sync", "packages = 'pyproject.toml'"])
@pytest.mark.parametrize("command", ["true", "uv sync"])
def test_a_build_with_a_model_has_its_own_environment_and_code(build: str, command: str, tmp_path: Path) -> None:
    built = build_version(tmp_path, "only", build, "toy")
    environment = read_environment(built.tree)
    write(tmp_path, "model")
    folder = tmp_path / "embedded"
    model_build.prepare_model_build(folder, built.version, built.tree, tmp_path / "model")
    model_build.run_model_build(folder, built.version.python, [command, "toy > engine"], tmp_path / "log")
    assert (folder / "tree/engine").read_text().split()[1] == str(folder / "tree/src/toy/__init__.py")
    assert run_script(tmp_path / "job", built, f"{command}; toy").file.is_relative_to(tmp_path / "job")
    assert read_environment(built.tree) == environment
