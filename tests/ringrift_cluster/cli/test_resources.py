"""The verbs of jobs, projects and templates."""

from __future__ import annotations

import json
from typing import Any

import pytest
from click.exceptions import Exit

from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core.default_config import choose_config_and_model
from ringrift_cluster.client import Client
from statemachine.commands.matches import RecordMatch
from statemachine.commands.work import AddWork, CancelWork, ClaimWork, RunCommand
from statemachine.types import MatchResult, Tally
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions


def list_jobs(cli: Any, *options: str) -> list[str]:
    page = json.loads(cli("jobs", *options, "--json"))
    return [row["job"] for row in page["active_jobs"] + page["ended_jobs"]]


def test_jobs_are_filtered_cancelled_and_retried_by_job_or_item(cli: Any, voter: FakeVoter, url: str) -> None:
    voter.commit_commands(AddWork("probe", "other"), ClaimWork("c1", "worker"))
    with Client(url) as client:
        client.work_fail("probe.1", client.job("probe.1").job.fence, "KeyError")
        voter.pass_time(600)
        voter.commit_commands(ClaimWork("c2", "worker"))
        assert list_jobs(cli, "--status", "failed") == ["probe.1"]
        assert list_jobs(cli, "--status", "pending") == ["probe.2"]
        assert json.loads(cli("jobs", "show", "probe", "--json"))["job"]["job"] == "probe.2"
        # Naming the failed attempt must not stop its successor.
        cli("jobs", "cancel", "probe.1", code=1)
        assert client.work("probe").work.status == "claimed"
        cli("jobs", "cancel", "probe.2")
        assert client.work("probe").work.status == "cancelled"
        cli("work", "add", "other", "--id", "queued")
        cli("jobs", "cancel", "queued")
        cli("jobs", "retry", "queued")
        assert client.work("queued").work.status == "pending"
    for verb in ("show", "cancel", "retry"):
        cli("jobs", verb, "nothing", code=5)


def test_several_jobs_are_cancelled_and_retried(cli: Any, voter: FakeVoter, url: str, monkeypatch: Any) -> None:
    voter.commit_commands(AddWork("a", "other", unique="slot"), AddWork("b", "other"), AddWork("c", "misc"))
    with Client(url) as client:

        def list_cancelled() -> str:
            return "".join(name for name in "abc" if client.work(name).work.status == "cancelled")

        cli("jobs", "cancel", code=2)
        cli("jobs", "cancel", "a", "--all", "--yes", code=2)
        cli("jobs", "cancel", "a", "nothing", code=5)
        cli("jobs", "cancel", "--config", "nothing", "--yes", code=5)
        cli("jobs", "cancel", "--status", "running", "--yes")
        assert mentions(cli("jobs", "cancel", "--all", code=2), "a b c --yes")
        monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True, raising=False)
        monkeypatch.setattr("click.termui.visible_prompt_func", lambda _: "n")
        cli("jobs", "cancel", "--all", code=1)
        assert list_cancelled() == ""
        cli("jobs", "cancel", "--type", "other", "--yes")
        assert list_cancelled() == "ab"
        voter.commit_commands(AddWork("replacement", "other", unique="slot"))
        cli("jobs", "retry", "--all")
        assert list_cancelled() == "ab"
        outcomes = json.loads(cli("jobs", "retry", "--status", "cancelled", "--json"))["items"]
        assert {row["work"]: "replacement" in row["problem"] for row in outcomes} == {"a": True, "b": False}
        cli("jobs", "cancel", "b", "c")
        cli("jobs", "retry", "a", "b", code=1)
        assert list_cancelled() == "ac"


def test_a_filter_retries_a_whole_chain_of_dependencies(cli: Any, voter: FakeVoter) -> None:
    voter.commit_commands(AddWork("b", "other"))
    voter.commit_commands(AddWork("c", "other", depends_on=("b",)), AddWork("a", "other", depends_on=("c",)))
    for _ in range(2):
        voter.commit_commands(CancelWork("b"))
        assert {voter.machine.state.work[name].status for name in "abc"} == {"cancelled"}
        cli("jobs", "retry", "--status", "cancelled")
        assert {voter.machine.state.work[name].status for name in "abc"} == {"pending"}


def test_a_general_filter_does_not_run_a_command_again(cli: Any, voter: FakeVoter, url: str) -> None:
    voter.commit_commands(RunCommand("r", ("prog",), 1_000), CancelWork("r"))
    with Client(url) as client:
        cli("jobs", "retry", "--status", "cancelled")
        assert client.work("r").work.status == "cancelled"
        cli("jobs", "retry", "--status", "cancelled", "--type", "command")
        assert client.work("r").work.status == "pending"


def test_finished_jobs_are_listed_by_age_or_if_none_is_running(cli: Any, voter: FakeVoter, url: str) -> None:
    voter.commit_commands(AddWork("probe", "other"), ClaimWork("c1", "worker"))
    with Client(url) as client:
        client.work_fail("probe.1", client.job("probe.1").job.fence, "KeyError")
    voter.pass_time(600)
    assert "probe.1" in cli("jobs", "list", "--type", "other")
    assert list_jobs(cli, "--type", "other") == []
    assert list_jobs(cli, "--since", "1h") == ["probe.1"]
    assert list_jobs(cli, "--since", "1m") == []


def test_an_empty_log_refers_only_to_a_stream_with_output(url: str, monkeypatch: Any) -> None:
    logs = {"stdout": b"", "stderr": b""}
    monkeypatch.setattr(Client, "job_log", lambda *_, stream, **__: iter([logs[stream]]))

    def read_notice(stream: str) -> str:
        return runner.invoke(app, ["logs", "probe.1", "--stream", stream, "--api", url]).stderr

    for stream in logs:
        assert mentions(read_notice(stream), "stdout stderr")
        assert "--stream" not in read_notice(stream)
    logs["stderr"] = b"warning"
    assert "--stream stderr" in read_notice("stdout")


def record_match(config: str) -> RecordMatch:
    tally = (Tally(seats_a=1, seats_b=1, wins_a=3, wins_b=0, draws=0),)
    return RecordMatch(f"match-{config}", config, MatchResult(a="heuristic", b="random", tally=tally))


def test_the_only_config_can_be_omitted(cli: Any, voter: FakeVoter, url: str) -> None:
    cli("losses", code=5)
    voter.commit_commands(record_match("othello"))
    with Client(url) as client:
        assert choose_config_and_model(client, "", "") == ("othello", "champion")
        assert choose_config_and_model(client, "g3", "") == ("othello", "g3")
        voter.commit_commands(record_match("g3"))
        assert choose_config_and_model(client, "g3", "") == ("g3", "champion")
        with pytest.raises(Exit):
            choose_config_and_model(client, "", "")
    assert json.loads(cli("games", "--json"))["files"] == []
    for command in ("losses", "games show", "games play", "models get", "models export"):
        assert mentions(cli(*command.split(), code=2), "othello g3")
        assert "otello" in cli(*command.split(), "otello", code=5)


def test_templates_are_listed_with_the_configs_that_use_them(cli: Any) -> None:
    assert json.loads(cli("templates", "--json")) == {"templates": []}
    cli("settings", "seed", "demo")
    cli("settings", "set", "template/hello", '{"argv": ["echo", "a b"]}')
    config = json.loads(cli("settings", "show", "config/connect4_2p", "--json"))["value"]
    users = {row["name"]: row["configs"] for row in json.loads(cli("templates", "list", "--json"))["templates"]}
    assert users["hello"] == []
    assert "connect4_2p" in users[config["training"]["stage"]["template"]]
    assert "echo 'a b'" in cli("templates", "show", "hello")
    assert "hello" in cli("templates", "show", "helo", code=5)


def test_why_explains_a_config(cli: Any) -> None:
    cli("settings", "seed", "demo")
    assert cli("why", "connect4_2p") == cli("configs", "show", "connect4_2p")


def test_a_trial_asks_for_its_missing_values(cli: Any) -> None:
    cli("settings", "set", "template/train", '{"argv": ["train", "{init}", "{epochs}", "{inputs:games}", "{out}"]}')
    assert "`-i init=FILE -p epochs=VALUE`" in cli("projects", "try", "train", code=2)
    assert "`-i init=FILE`" in cli("projects", "try", "train", "-p", "epochs=1", "--node", "gpu-1", code=2)
