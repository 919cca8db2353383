"""Another distribution with a package of the same name is detected, whichever was installed or removed last."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from executors.process.shim_client import ExitRecord
from executors.results import classification, output_errors
from statemachine.settings.templates import Template

ROOT = Path(__file__).parents[2]
#: The files that run before a conflict is reported.
STARTUP_FILES = (
    *(f"ringrift_cluster/{name}.py" for name in ("__init__", "cli/__init__", "cli/main", "client/__init__")),
    *("ringrift_cluster/compat/__init__.py", "ringrift_cluster/compat/package_conflicts.py"),
    *("statemachine/__init__.py", "executors/__init__.py"),
)
START = "import sys; sys.argv[1:] = ['--version']; from ringrift_cluster.cli.main import main; main()"


@pytest.fixture
def site(tmp_path: Path) -> Path:
    for name in STARTUP_FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    return tmp_path


def run_python(site: Path, code: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([sys.executable, "-SE", "-c", code], cwd=site, capture_output=True, text=True, timeout=60)


def test_a_distribution_that_overwrote_a_package_is_named(site: Path):
    (site / "executors/__init__.py").write_text("raise SyntaxError")
    metadata = site / "rival-1.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Name: rival\n")
    (metadata / "RECORD").write_text("executors/__init__.py,,\n")
    result = run_python(site, START)
    assert (result.returncode, result.stderr.count("\n")) == (2, 1)
    assert "pip uninstall rival" in result.stderr


def test_the_client_reports_files_that_an_uninstallation_deleted(site: Path):
    (site / "statemachine/__init__.py").unlink()
    error = run_python(site, "import ringrift_cluster.client").stderr.splitlines()[-1]
    assert error.startswith("ImportError")
    assert "--force-reinstall" in error


def test_overwriting_the_other_distribution_is_only_a_warning(site: Path):
    (site / "statemachine/statemachine.py").touch()
    result = run_python(site, START)
    assert result.returncode == 0
    assert "python-statemachine" in result.stderr


@pytest.mark.parametrize(
    ("line", "is_conflict"),
    [
        ("ImportError: cannot import name 'TransactionTable' from 'statemachine.state' (/env/state.py)", True),
        ("ImportError: cannot import name 'StateMachine' from 'statemachine' (unknown location)", True),
        ("ImportError: cannot import name 'workloads' from 'executors' (/env/executors/__init__.py)", True),
        ("ModuleNotFoundError: No module named 'statemachine.state'", True),
        ("/env/bin/python: No module named executors.workloads", True),
        ("ModuleNotFoundError: No module named 'statemachine'", False),
        ("ImportError: cannot import name 'Pool' from 'dask.executors'", False),
    ],
)
def test_the_error_of_a_job_explains_the_conflict(line: str, is_conflict: bool):
    ended = ExitRecord(code=1, signal=0, cause="exited")
    failure = classification.classify_failed_exit(ended, Template(("python",)), line, "", notice=False)
    assert (output_errors.PACKAGE_CONFLICT_ADVICE in failure.error) is is_conflict
