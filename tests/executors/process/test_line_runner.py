"""A line of a shared job finds the project as the first line did, whatever the lines before it have done."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from executors.jobs.environment import PYTHON_VARIABLE
from executors.packages import layers
from executors.process import line_runner
from executors.results import sweep_lines

PROJECT_FILES = ("a.cfg", "b.cfg", "lib/__pycache__/old.pyc", "target/CACHEDIR.TAG", "target/program")
DESCRIBE_PROJECT = "find . -printf '%p %m\\n' | sort; grep -r . . | sort"


def run_lines_in_project(job: Path, texts: list[str]) -> sweep_lines.Journal:
    for name in PROJECT_FILES:
        path = job / "tree" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)
        os.utime(path, (1, 1))
    (job / "out").mkdir()
    (job / "spec.json").touch()
    lines = [(f"s-{number}", text, f"s-{number}.1", "{}") for number, text in enumerate([*texts, "true"], 1)]
    (job / line_runner.ORDER_FILE).write_text(json.dumps({"shell": ["bash", "-c"], "window_s": 3600, "lines": lines}))
    subprocess.run([sys.executable, "-I", "-S", line_runner.__file__, job], cwd=job / "tree", check=True)
    return sweep_lines.read_journal(job)


@pytest.mark.parametrize(
    "text",
    [
        "mkdir .cache; echo 1 > .cache/features",
        "mkdir __pycache__; echo 1 > __pycache__/config.pyc",
        "echo 1 > lib/__pycache__/config.pyc",
        "mkdir env; touch env/pyvenv.cfg",
        "mkdir build; touch build/CACHEDIR.TAG",
        "echo 1 > target/object",
    ],
)
def test_a_new_cache_is_no_result_and_reaches_no_later_line(tmp_path: Path, text: str):
    journal = run_lines_in_project(tmp_path, [DESCRIBE_PROJECT, text, DESCRIBE_PROJECT])
    assert [exit_code for exit_code, _ in journal.entries] == [0, 0, 0]
    before, after = ((tmp_path / f"lines/{name}/stdout.log").read_text() for name in ("s-1", "s-3"))
    assert after == before
    assert sweep_lines.select_results(tmp_path, ["s-2"])[0].entries == {}


def test_the_files_that_the_node_writes_meanwhile_do_not_end_the_sharing(tmp_path: Path):
    text = "cd ..; touch pids.json pids.json.7.partial memory.json lease output.spare stdout.log"
    assert len(run_lines_in_project(tmp_path, [text, "true"]).entries) == 2


def test_new_files_and_repositories_go_to_their_own_line(tmp_path: Path):
    run_lines_in_project(tmp_path, ["mkdir .git logs; touch .git/HEAD logs/a lib/b", "test ! -e .git && touch c"])
    first, second = sweep_lines.select_results(tmp_path, ["s-1", "s-2"])
    assert {"logs/a", "lib/b"} <= first.entries.keys()
    assert ".git" in first.summarize_omissions()
    assert second.entries.keys() == {"c"}


@pytest.mark.parametrize(
    "text",
    [
        "chmod +x a.cfg",
        "chmod 500 lib",
        "cp -p b.cfg a.cfg",
        "mv b.cfg a.cfg",
        "echo 1 > target/program",
        "mkdir -m 555 data",
        "mkdir ../scratch",
        "echo {} >> ../progress.jsonl",
        "echo {} > ../result.json",
    ],
)
def test_a_line_whose_changes_cannot_be_undone_is_the_last_of_its_job(tmp_path: Path, text: str):
    journal = run_lines_in_project(tmp_path, ["true", text, "true"])
    assert (len(journal.entries), journal.is_closed) == (1, True)


@pytest.mark.parametrize("place", [layers.JOB_LAYER, "tree/.venv"])
@pytest.mark.parametrize(("entry", "shared_lines"), [("new-1.0.dist-info", 1), ("__pycache__", 3)])
def test_a_line_that_installs_a_package_is_the_last_of_its_job(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: str, entry: str, shared_lines: int
):
    layers.create_layer(Path(sys.prefix), tmp_path / place)
    if place != layers.JOB_LAYER:
        monkeypatch.setenv(PYTHON_VARIABLE, f"{tmp_path}/{place}/bin/python")
    (packages,) = (tmp_path / place).glob("lib/*/site-packages")
    journal = run_lines_in_project(tmp_path, ["true", f"mkdir '{packages}/{entry}'", "true"])
    assert len(journal.entries) == shared_lines
