"""Behavior that all commands share: configs, ID prefixes, output options and exit codes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from executors.jobs.job_dir import id_to_file_name
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands import jobs
from ringrift_cluster.cli.core import context, id_prefixes, watch
from tests.ringrift_cluster.cli.calls import runner


def statuses(cli: Any) -> dict[str, str]:
    return {row["spec"]["work"]: row["status"] for row in json.loads(cli("work", "-o", "json"))["items"]}


def test_a_kubectl_command_works(cli: Any) -> None:
    assert cli("get", "nodes", "--json") == cli("nodes", "list", "--json")
    assert "gpu-1" in cli("nodes", "show", "gpu-1")


def test_the_selfplay_controller_keeps_its_stored_key(cli: Any) -> None:
    cli("settings", "set", "controller/selfplay", '{"enabled": true}')
    cli("settings", "change", "controller/selfplay", "enabled=false")
    stored = json.loads(cli("settings", "show", "controller/population", "--json"))
    assert (stored["name"], stored["value"]["enabled"]) == ("controller/population", False)
    assert "controller/selfplay" in cli("settings")


def test_the_config_is_an_argument_or_an_option(cli: Any) -> None:
    cli("settings", "seed", "demo")
    config = next(iter(json.loads(cli("elo", "--json"))["configs"]))
    assert cli("elo", "--config", config) == cli("elo", config) != cli("elo")
    assert json.loads(cli("work", "add", "probe", config, "--json"))["config"] == config
    cli("work", "add", "probe", config, "--config", "other", code=2)


def test_a_mistyped_config_needs_force(cli: Any) -> None:
    cli("settings", "seed", "demo")
    config = next(iter(json.loads(cli("elo", "--json"))["configs"]))
    assert config in cli("work", "add", "probe", config[1:], code=2)
    assert statuses(cli) == {}
    cli("work", "add", "probe", config[1:], "--force")
    cli("work", "add", "probe", "unrelated")


def test_id_prefixes(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(id_prefixes, "MAX_PAGE_SIZE", 2)
    names = ("run", "run-alpha", "run-beta", "sp-10")
    for name in names:
        cli("work", "add", "probe", "--id", name)
    assert "run-alpha, run-beta" in cli("work", "cancel", "run-", code=2)
    cli("work", "cancel", "sp-1", code=5)
    assert statuses(cli) == dict.fromkeys(names, "pending")
    assert cli("why", "run-b") == cli("why", "run-beta")
    cli("work", "cancel", "run")
    cli("work", "cancel", "run-a")
    assert {name for name, status in statuses(cli).items() if status == "cancelled"} == {"run", "run-alpha"}


@pytest.mark.parametrize("resource", ["work", "jobs", "tests", "tournament", "tournament ssh", "search"])
def test_an_unknown_id_is_not_found(cli: Any, resource: str) -> None:
    cli(*resource.split(), "list")
    cli(*resource.split(), "show", "nothing", code=5)


def test_watch_prints_only_changes(cli: Any, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    steps = iter([lambda: None, lambda: cli("work", "add", "probe"), Mock(side_effect=KeyboardInterrupt)])
    monkeypatch.setattr(watch, "sleep", lambda _: next(steps)())
    output = cli("work", "list", "--watch", "-o", "json", code=130)
    assert [len(json.loads(line)["items"]) for line in output.splitlines()] == [0, 1]


def test_a_closed_pipe_is_not_reported_as_a_refusal(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(context, "emit", Mock(side_effect=BrokenPipeError(32, "Broken pipe")))
    cli("nodes", code=141)


@pytest.mark.parametrize("follow", [(), ("-f",)])
@pytest.mark.parametrize("condition", ["_is_stdout_a_terminal", "_has_job_failed", None])
def test_logs_add_stderr_without_changing_stdout(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, condition: str | None, follow: tuple[str, ...]
) -> None:
    folder = tmp_path / "jobs" / f"{id_to_file_name('w1.1')}-7"
    folder.mkdir(parents=True)
    for name, text in {"stdout.log": "progress\n", "stderr.log": "Traceback\n", "exit.json": "{}"}.items():
        (folder / name).write_text(text)
    if condition:
        monkeypatch.setattr(jobs, condition, lambda *_: True)
    result = runner.invoke(app, ["logs", "w1.1", *follow], env={"RINGRIFT_API": url})
    assert (result.exit_code, result.stdout) == (0, "progress\n")
    assert ("Traceback" in result.stderr) == bool(condition)
