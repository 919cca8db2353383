from __future__ import annotations

import json
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

from executors.agent.interactive import trial
from ringrift_cluster.cli.app import app
from tests.support.messages import mentions

runner = CliRunner()
PLAYS = "import sys; open('out/a.jsonl', 'w').write('game\\n' * int(sys.argv[1])); print('ready', flush=True)"


def template(where: Path, code: str = PLAYS, **more: object) -> str:
    rule = {"glob": "*.jsonl", "kind": "games", "count": "lines", "unit": "games", "partial": True}
    value = {"argv": ["{python}", "-c", code, "{games}"], "outputs": [rule]} | more
    path = where / "template.json"
    path.write_text(json.dumps(value))
    return f"@{path}"


def tried(*words: str, code: int = 0) -> str:
    result = runner.invoke(app, ["projects", "try", *words])
    assert result.exit_code == code, f"{words}: {result.output} {result.exception}"
    return result.output


def test_a_trial_says_what_would_count_and_be_published(tmp_path: Path) -> None:
    said = tried(template(tmp_path), "-p", "games=3", "--folder", str(tmp_path / "work"))
    assert mentions(said, "completed games=3 a.jsonl")


def test_a_trial_that_would_fail_exits_with_1_and_says_why(tmp_path: Path) -> None:
    said = tried(template(tmp_path), "-p", "games=0", "--folder", str(tmp_path / "work"), code=1)
    assert mentions(said, "failed no_output *.jsonl")


def test_a_trial_can_be_stopped_as_the_cluster_would(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def monotonic() -> float:
        """Pass the limit only after the program has written its games."""
        has_played = any(path.stat().st_size for path in tmp_path.glob("work/jobs/*/out/a.jsonl"))
        return time.monotonic() + 3600 * has_played

    monkeypatch.setattr(trial, "time", SimpleNamespace(**{**vars(time), "monotonic": monotonic}))
    where = template(tmp_path, PLAYS + "; import time; time.sleep(600)")
    said = tried(where, "-p", "games=2", "--stop-after", "3600", "--folder", str(tmp_path / "work"), "--json")
    report = json.loads(next(line for line in said.splitlines() if line.startswith("{")))
    assert (report["verdict"], report["counts"]) == ("stopped", {"games": 2})


def test_a_dry_run_starts_nothing(tmp_path: Path) -> None:
    said = tried(
        template(tmp_path, env={"MODE": "fast"}), "-p", "games=3", "--dry-run", "--folder", str(tmp_path / "w")
    )
    assert '"3"]' in said
    assert "MODE" in said
    assert not list(tmp_path.glob("w/jobs/*/out/*"))


def test_a_parameter_is_taken_under_the_name_that_it_had(tmp_path: Path) -> None:
    assert '"3"]' in tried(template(tmp_path), "-p", "num_games=3", "--dry-run", "--folder", str(tmp_path / "w"))


@pytest.mark.parametrize(
    ("change", "words", "values"),
    [
        ({}, (), "games=VALUE"),
        ({"summary": "games"}, ("-p", "games=1"), "summary"),
        ({"arg": 1}, ("-p", "games=1"), "arg"),
        ({}, ("-p", "games"), "games NAME=VALUE"),
        ({}, ("-i", "data=/nowhere/at/all"), "/nowhere/at/all"),
    ],
)
def test_what_cannot_be_tried_is_refused_in_a_sentence(
    tmp_path: Path, change: dict[str, Any], words: tuple[str, ...], values: str
) -> None:
    assert mentions(tried(template(tmp_path, **change), *words, "--folder", str(tmp_path / "work"), code=2), values)


@pytest.mark.parametrize(("change", "code"), [({}, 0), ({"summary": "games"}, 2)])
def test_a_dry_run_leaves_no_temporary_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, change: dict[str, Any], code: int
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    tried(template(tmp_path, **change), "-p", "games=3", "--dry-run", code=code)
    assert not list(tmp_path.glob("ringrift-*"))


def test_a_dry_run_keeps_the_directory_that_the_user_has_named(tmp_path: Path) -> None:
    notes = tmp_path / "mine" / "notes.txt"
    notes.parent.mkdir()
    notes.write_text("keep")
    tried(template(tmp_path), "-p", "games=3", "--dry-run", "--folder", str(notes.parent))
    assert notes.read_text() == "keep"
