"""Tests of the invocation, options and error handling of all commands."""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster import __version__
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.app import EXIT_CODES, app
from ringrift_cluster.cli.core.context import format_connection_error_hint
from ringrift_cluster.cli.tree import ADVANCED_COMMANDS
from ringrift_cluster.client import Problem, Unreachable
from ringrift_cluster.config.node_settings import Settings
from statemachine.commands.matches import RecordMatch
from statemachine.commands.peers import JoinPeer
from statemachine.commands.searches import BeginGeneration
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import MatchResult, PeerFacts, Tally
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions

root = app


#: Commands that start a process instead of printing a value.
STARTERS = {"serve", "demo"}


def commands(group: Any, *path: str) -> Iterator[tuple[tuple[str, ...], Any]]:
    """Yield every command with its standard path."""
    if not hasattr(group, "commands"):
        yield path, group
        return
    if path and group.invoke_without_command:
        yield path, group
    for name, command in group.commands.items():
        yield from commands(command, *path, name)


ALL = dict(commands(root))


def test_every_command_that_shows_something_takes_json() -> None:
    assert len(ALL) > 20
    without = {path for path, command in ALL.items() if not any("--json" in p.opts for p in command.params)}
    # `projects schema` always prints JSON.
    assert without == {("projects", "schema"), *((name,) for name in STARTERS)}


def test_every_command_says_what_it_does_and_so_does_every_option() -> None:
    for path, command in ALL.items():
        assert command.help, path
        for option in command.params:
            assert getattr(option, "help", None) or getattr(option, "hidden", False), (path, option.name)


def test_serve_takes_every_setting_but_the_secrets_themselves() -> None:
    flags = {p.name for p in ALL[("serve",)].params} - {"config", "yes"}
    assert set(Settings.model_fields) - flags == {"alert_url", "auth_token", "cluster_secret", "join", "join_token"}
    assert flags <= set(Settings.model_fields)


#: Arguments for each command that prints output, for the small cluster below.
CALLS: dict[tuple[str, ...], list[str]] = {
    ("cluster", "voters", "list"): [],
    ("status",): [],
    ("nodes",): [],
    ("cluster", "leader"): [],
    ("nodes", "drain"): ["gpu-1", "--reason", "new disk"],
    ("nodes", "undrain"): ["gpu-1"],
    ("nodes", "gpus"): [],
    ("nodes", "gpus", "list"): [],
    ("artifacts", "list"): ["--kind", "model"],
    ("artifacts", "manifest"): ["gpu-1"],
    ("artifacts", "status"): [],
    ("artifacts", "sync"): ["--reason", "after the move"],
    ("nodes", "gpus", "drain"): ["gpu-1", "GPU-0", "--reason", "a reset", "--for-s", "60"],
    ("nodes", "gpus", "undrain"): ["gpu-1", "GPU-0"],
    ("pause",): ["--reason", "power work"],
    ("resume",): [],
    ("cluster", "feature-level"): [],
    ("nodes", "shutdown"): ["--force"],
    ("events",): [],
    ("cluster", "history"): [],
    ("jobs",): ["--ended"],
    ("elo",): [],
    ("cluster", "cost"): [],
    ("configs", "schedule"): [],
    ("why",): ["gpu-1"],
    ("configs", "show"): [],
    ("models",): [],
    ("models", "list"): [],
    ("matches", "list"): [],
    ("matches", "nodes"): [],
    ("matches", "void"): ["m1", "--reason", "its engine was broken"],
    ("work", "add"): ["selfplay", "--config", "hex8_2p", "-p", "games=5"],
    ("work", "list"): [],
    ("work", "show"): ["w1"],
    ("work", "cancel"): ["w1"],
    ("work", "retry"): ["w1"],
    ("tournament", "start"): ["connect4_2p", "heuristic", "random", "--format", "swiss"],
    ("tournament", "show"): ["cup"],
    ("tournament", "list"): [],
    ("tournament", "cancel"): ["cup"],
    ("tests", "start"): ["connect4_2p", "heuristic", "random", "--fixed"],
    ("tests", "show"): [],
    ("tests", "list"): [],
    ("tests", "cancel"): ["ab"],
    ("tournament", "ssh", "start"): ["r1", "--board", "hex8", "--tiers", "D1,D2", "-p", "mode=fast", "--dry-run"],
    ("tournament", "ssh", "show"): ["r0"],
    ("tournament", "ssh", "cancel"): ["r0", "--reason", "the wrong tiers"],
    ("search", "start"): ["--space", "x=1..9,integer", "--space", "y=a|b", "--id", "s1"],
    ("search", "list"): [],
    ("search", "show"): ["s0"],
    ("search", "report"): ["s0", "1", "0", "0.5"],
    ("search", "apply"): ["s0", "template/probe"],
    ("search", "cancel"): ["s0", "--reason", "good enough"],
    ("settings",): [],
    ("settings", "show"): [],
    ("settings", "set"): ["retention", '{"work_ms": 60000}'],
    ("settings", "change"): ["limits", "jobs_per_gpu=2"],
    ("settings", "seed"): ["demo"],
    ("state", "dump"): [],
    ("cluster", "tokens", "list"): [],
    ("cluster", "tokens", "own"): [],
    ("cluster", "tokens", "revoke"): ["t1"],
}


@pytest.mark.parametrize("path", CALLS, ids=" ".join)
def test_each_command_prints_text_for_people_and_json_for_programs(
    path: tuple[str, ...], cli: Any, voter: FakeVoter
) -> None:
    cli("work", "add", "other", "--id", "w1")
    if path == ("work", "retry"):
        cli("work", "cancel", "w1")
    if path == ("matches", "void"):
        tally = (Tally(seats_a=1, seats_b=1, wins_a=3, wins_b=0, draws=0),)
        voter.commit_commands(RecordMatch("m1", "hex8_2p", MatchResult(a="heuristic", b="random", tally=tally)))
    if path == ("cluster", "tokens", "revoke"):
        cli("cluster", "tokens", "add", "t1")
    if path[:2] == ("tournament", "ssh"):
        cli("settings", "set", "template/tournament", '{"argv": ["play"]}')
        cli("settings", "set", "host/h1", '{"gateway": "a", "address": "10.0.0.9", "user": "u"}')
        cli("tournament", "ssh", "start", "r0", "--board", "hex8", "--tiers", "D1,D2", "--hosts", "h1")
    elif path[0] == "search":
        cli("settings", "set", "template/probe", '{"argv": ["probe"]}')
        cli("search", "start", "--space", "x=1e-3..1,log,start=0.1", "--id", "s0")
        voter.commit_commands(BeginGeneration("s0", 1, (("0.1",), ("0.2",)), ""))
        cli("search", "report", "s0", "1", "0", "0.5")
    elif path[0] in ("tournament", "tests"):
        cli("settings", "seed", "demo")
        cli("tournament", "start", "connect4_2p", "heuristic", "random", "--id", "cup")
        cli("tests", "start", "connect4_2p", "heuristic", "random", "--id", "ab")
    text = cli(*path, *CALLS[path])
    assert text.strip()
    if path == ("work", "retry"):
        cli("work", "cancel", "w1")
    lines = cli(*path, *CALLS[path], "--json").splitlines()
    decoded = [json.loads(line) for line in lines]
    assert decoded
    assert len(decoded) == 1 or path == ("events",)


def test_the_matches_of_a_node_are_voided_from_the_command_line(cli: Any, voter: FakeVoter) -> None:
    tally = (Tally(seats_a=1, seats_b=1, wins_a=3, wins_b=0, draws=0),)
    voter.commit_commands(RecordMatch("m1", "hex8_2p", MatchResult(a="heuristic", b="random", tally=tally), "gpu-9"))
    assert mentions(cli("matches", "void", "--node", "gpu-9", "--since", "2d", "--reason", "broken"), "1 gpu-9")


def test_repeated_start_reports_that_nothing_new_started(cli: Any) -> None:
    cli("settings", "seed", "demo")
    words = ("tournament", "start", "connect4_2p", "heuristic", "random", "--id", "cup")
    started = cli(*words)
    assert "ringrift-node tournament show cup" in started
    assert cli(*words) == started
    assert "--id" not in started
    cli("tournament", "cancel", "cup")
    assert "--id" in cli(*words)


@pytest.mark.parametrize("group", sorted({path[0] for path in ALL if len(path) == 2}))
def test_a_group_names_its_commands_when_another_one_is_typed(group: str) -> None:
    mine = [path[1] for path, command in ALL.items() if path[0] == group and len(path) == 2]
    said = runner.invoke(app, [group, "zzz", "zzz"])
    assert said.exit_code == 2
    assert mentions(said.output, "zzz", *mine)


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("statsu", "status"), ("jbos", "jobs"), ("nods", "nodes"), ("evnts", "events"), ("noodes", "nodes"),
        ("feature-levle", "feature-level"), ("work lst", "list"),
    ],
)  # fmt: skip
def test_a_command_that_does_not_exist_names_the_one_that_is_meant(typed: str, meant: str) -> None:
    said = runner.invoke(app, typed.split())
    assert said.exit_code == 2
    assert mentions(said.output, meant)
    assert not mentions(said.output, "undrain"), "only similar commands are suggested"


def test_a_test_of_two_players_without_start_shows_how_it_is_written() -> None:
    assert "start [CONFIG] PLAYER [OPPONENT]" in runner.invoke(app, ["tests", "hex8_2p", "g2", "g1"]).output


def test_a_group_that_lists_alone_takes_options_for_its_list_only(cli: Any) -> None:
    assert cli("nodes", "gpus", "--node", "gpu-1") == cli("nodes", "gpus", "list", "--node", "gpu-1")
    assert cli("settings", "--json") == cli("settings", "show", "--json")
    assert mentions(cli("settings", "--api", "x", "set", "timing", "{}", code=2), "set")


def test_an_unknown_node_or_item_names_the_nearest_or_who_lists_them(cli: Any) -> None:
    cli("work", "add", "selfplay", "--id", "sp-1")
    for words in (("nodes", "drain", "gpu-7"), ("why", "gpu-7"), ("work", "cancel", "sp-7"), ("work", "show", "sp-7")):
        near = "gpu-1" if words[-1] == "gpu-7" else "sp-1"
        assert mentions(cli(*words, code=5), near)
    assert "ringrift-node nodes" in cli("nodes", "drain", "xyzzy", code=5)
    assert "ringrift-node work list" in cli("logs", "xyzzy", code=5)
    assert mentions(cli("why", "xyzzy", code=5), "nodes work list")


#: Commands that accept a game config that does not exist yet.
MAKERS = {("work", "add"), ("search", "start"), ("projects", "try"), ("projects", "add"), ("serve",), ("doctor",)}
MAKERS |= {("train",)}
#: These commands accept configs of other clusters.
MAKERS |= {("artifacts", name) for name in ("orphans", "register", "purge")}
#: These commands need games or models, and are tested in test_resources.py.
MAKERS |= {("losses",), ("games", "show"), ("games", "play"), ("models", "get"), ("models", "export")}
#: This command needs players, and is tested in test_player_tests.py.
MAKERS |= {("tests", "start")}


@pytest.mark.parametrize(
    ("path", "option"),
    [
        (path, option)
        for path, command in ALL.items()
        for option in command.params
        if option.name == "config" and not option.required and path not in MAKERS
    ],
    ids=str,
)
def test_unknown_config_error_lists_existing_configs(path: tuple[str, ...], option: Any, cli: Any, url: str) -> None:
    asked = ["--config"] if option.param_type_name == "option" else []
    if path == ("jobs", "cancel"):
        asked.insert(0, "--yes")
    cli("settings", "seed", "demo")
    cli("work", "add", "selfplay", "--config", "hex8_3p", "--force")
    assert cli(*path, *asked, "hex8_3p")
    done = runner.invoke(app, [*path, *asked, "hex9_3p"], env={"RINGRIFT_API": url})
    assert done.exit_code == 5
    assert mentions(done.output, "hex9_3p hex8_3p connect4_2p square8_2p")


def test_config_used_only_by_work_items_is_known(cli: Any) -> None:
    cli("work", "add", "selfplay", "--config", "own")
    assert "own" not in cli("work", "list", "--config", "own", "--status", "failed")


def test_a_list_that_a_wrong_word_leaves_empty_names_the_right_ones(cli: Any, url: str) -> None:
    def said(*words: str) -> str:
        return runner.invoke(app, [*words], env={"RINGRIFT_API": url}).stderr

    assert mentions(said("work", "list", "--type", "selfplay"), "selfplay")
    cli("work", "add", "selfplay")
    assert mentions(said("work", "list", "--type", "selfpaly"), "selfpaly selfplay")
    assert said("work", "list", "--type", "selfplay") == ""
    assert "modle" in said("artifacts", "list", "--kind", "modle")


def test_the_loop_of_a_cluster_without_configs_says_how_to_get_some(cli: Any) -> None:
    for words, code in ((("configs", "show"), 0), (("configs", "show", "hex8_2p"), 5), (("configs", "schedule"), 0)):
        assert "ringrift-node train" in cli(*words, code=code)


def test_all_commands_are_called_by_some_test() -> None:
    others = {
        ("serve",), ("demo",), ("logs",), ("cluster", "raft", "verify"),
        ("models", "promote"), ("models", "rollback"), ("models", "add"), ("models", "get"),
        ("models", "export"),
        ("models", "show"), ("models", "pin"), ("models", "unpin"), ("models", "reproduce"),
        ("cluster", "tokens", "add"), ("cluster", "backup"), ("cluster", "restore"), ("cluster", "raft", "recover"),
        ("cluster", "voters", "add"), ("cluster", "voters", "remove"),
        ("cluster", "certs", "init"), ("cluster", "certs", "issue"), ("cluster", "certs", "renew"),
        ("cluster", "certs", "revoke"), ("cluster", "certs", "show"),
        ("nodes", "restart"), ("cluster", "channels"),  # test_relay.py
        ("nodes", "retire"), ("cluster", "examples"), ("games", "add"), ("games", "show"),  # test_games.py
        ("games", "play"),  # test_play.py
        ("games", "list"), ("games", "remove"), ("artifacts", "remove"), ("artifacts", "show"),  # test_games.py
        ("cluster", "certs", "browser"),  # test_browser_certificate.py
        ("settings", "remove"),  # test_settings.py
        *(("artifacts", name) for name in ("orphans", "register", "purge", "claim-bucket")),  # test_orphans.py
        ("work", "get"), ("games", "get"), ("tests", "games"),  # test_downloads.py
        ("nodes", "readmit"),  # test_excluded_nodes.py
        ("init",),  # test_init.py
        ("train",),  # test_train.py
        ("configs", "create"),  # test_create_config.py
        ("losses",),  # test_losses.py
        ("nodes", "join-command"),  # tests/system/cluster/test_join_command.py
        ("doctor",),  # tests/system/cluster/test_doctor.py
    }  # fmt: skip
    others |= {path for path in ALL if path[0] == "branch"}  # test_branches.py
    others |= {path for path in ALL if path[0] == "configs"}  # test_configs.py
    others |= {path for path in ALL if path[0] == "fleet"}  # test_fleet.py
    others |= {path for path in ALL if path[0] == "projects"}  # test_workload.py, test_versions.py
    others |= {("jobs", "cancel"), ("jobs", "retry"), ("templates", "list"), ("templates", "show")}  # test_resources.py
    others |= {("nodes", "show"), ("jobs", "show")}  # test_conventions.py
    others |= {path for path in ALL if path[0] == "tests"}  # test_player_tests.py
    others |= {("run",), ("dashboard",), ("templates", "delete")}  # test_run.py, test_dashboard.py, test_deletions.py
    others |= {("work", "wait"), ("work", "delete")}  # test_sweeps.py, test_deletions.py
    others |= {("jobs", "dismiss"), ("jobs", "rerun")}  # test_rerun.py
    others |= {("tournament", "ssh", "list"), ("settings", "list")}  # test_conventions.py
    # A group alone runs its `list` command.
    listing = {path: (*path, "list") for path, command in ALL.items() if hasattr(command, "commands")}
    assert {listing.get(path, path) for path in ALL} == {listing.get(path, path) for path in {*CALLS, *others}}


def test_missing_resource_is_named_in_the_error(tmp_path: Path) -> None:
    assert str(tmp_path) in runner.invoke(app, ["cluster", "certs", "show", "--dir", str(tmp_path)]).output
    missing = [
        "cluster",
        "restore",
        str(tmp_path / "none"),
        "--data-dir",
        str(tmp_path / "d"),
        "--cluster",
        "a=127.0.0.1:1",
    ]
    said = runner.invoke(app, missing)
    assert said.exit_code == 2
    assert mentions(said.output, tmp_path / "none")


@pytest.mark.parametrize("group", ["", *sorted({path[0] for path in ALL if len(path) == 2})])
def test_the_list_of_commands_fits_80_columns_and_cuts_no_sentence_off(group: str) -> None:
    said = runner.invoke(app, [*filter(None, [group]), "--help"], env={"COLUMNS": "80"}).output
    assert "..." not in said.replace("[ARGS]...", "")
    assert max(map(len, said.splitlines())) <= 80


def test_help_lists_each_command_once_by_task() -> None:
    listed = runner.invoke(app, ["help", "all"], env={"COLUMNS": "80"}).output
    named = re.findall(r"^  ([a-z-]+)  ", listed, flags=re.MULTILINE)
    assert sorted(named) == sorted(app.commands)
    assert len(named) <= 33


@pytest.mark.parametrize("arguments", [[], ["--help"], ["help"]])
def test_the_first_help_fits_50_lines_and_leads_to_the_rest(arguments: list[str]) -> None:
    def list_rows(*words: str) -> set[str]:
        output = runner.invoke(app, words, env={"COLUMNS": "80"}).output
        return set(re.findall(r"^  (\w+)  ", output, flags=re.MULTILINE))

    first_help = runner.invoke(app, arguments, env={"COLUMNS": "80"}).output
    assert len(first_help.splitlines()) <= 50
    assert {"serve", "state"} <= list_rows(*arguments)
    topics = re.findall(r"`help\s+([a-z-]+)`", first_help)
    other_rows = {row for topic in topics for row in list_rows("help", topic)} - list_rows(*arguments)
    assert other_rows == {*ADVANCED_COMMANDS, *map(str, EXIT_CODES)}


@pytest.mark.parametrize("name", sorted(ADVANCED_COMMANDS))
def test_a_command_that_the_first_help_omits_is_completed_and_suggested(name: str) -> None:
    assert name in [item.value for item in app.shell_complete(app.make_context("x", [], resilient_parsing=True), "")]
    assert name in runner.invoke(app, [f"{name}qq"]).output.replace(f"{name}qq", "")


def test_version_is_printed() -> None:
    said = runner.invoke(app, ["--version"])
    assert (said.exit_code, said.output) == (0, f"ringrift-cluster {__version__}\n")


def test_errors_are_one_sentence_and_the_documented_exit_code(cli: Any, url: str) -> None:
    assert "w9" in cli("work", "show", "w9", code=5)
    assert "nonsense" in cli("elo", "nonsense", code=5)
    assert "JSON" in cli("settings", "set", "timing", "{", code=2)
    assert "heartbeat" in cli("settings", "set", "timing", '{"heartbeat_ms": 60000}', code=1)
    assert "games" in cli("work", "add", "x", "-p", "games", code=2)
    assert "--file" in cli("work", "add", code=2)
    assert "nope" in cli("state", "dump", "--table", "nope", code=2)
    assert "--data-dir" in cli("state", "dump", "--index", "1", code=2)
    assert "nope" in cli("tests", "start", "--gating", "--config", "nope", code=5)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    result = runner.invoke(app, ["status", "--api", f"127.0.0.1:{port}"])
    assert result.exit_code == 3
    assert f"--api 127.0.0.1:{port}" in result.output


def test_a_command_that_is_not_understood_at_the_other_end_says_what_may_be_missing_here() -> None:
    def lost(detail: str) -> Unreachable:
        return Unreachable(Problem(detail=detail))

    strange, plain = lost("[SSL: CERTIFICATE_VERIFY_FAILED] ..."), lost("http://a:1 did not answer")
    assert "ca.crt" in format_connection_error_hint(strange, "https://a:1", Path("ca.crt"))
    assert "RINGRIFT_TLS_CA" in format_connection_error_hint(strange, "https://a:1", None)
    assert "RINGRIFT_TLS_CA" in format_connection_error_hint(plain, "a:1", None)
    assert "TLS" not in format_connection_error_hint(plain, "a:1", Path("ca.crt")) + format_connection_error_hint(
        lost("a cannot be reached"), "a:1", None
    )


@pytest.mark.parametrize("command", ["shutdown", "restart"])
def test_command_without_a_node_argument_asks_for_confirmation(
    cli: Any, server: tuple[Services, str], monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    told: list[str] = []
    monkeypatch.setattr(server[0].process, "shutdown", lambda _: told.append(command))
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True, raising=False)
    monkeypatch.setattr("ringrift_cluster.cli.commands.node_shutdown._identify_voter", lambda *_: None)
    cli("nodes", command)  # The cluster has no other node that could be meant.
    assert told.pop() == command
    server[0].replica.commit_commands(
        JoinPeer("gpu-2", 1, "boot", "follower", "http://gpu-2", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL))
    )
    asked = cli("nodes", command, text="n\n", code=1)
    assert mentions(asked, "a leader")
    assert not told
    cli("nodes", command, text="y\n")
    cli("nodes", command, "a")
    cli("nodes", command, "--json")
    assert len(told) == 3
