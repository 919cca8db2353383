"""`train` never replaces a cluster that is unreachable, and stops only the training that it has started."""

from __future__ import annotations

import errno
import os
import re
import shlex
import signal
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.configs import validate_config_name
from ringrift_cluster.cli.commands.train import cluster, devices, session, targets
from ringrift_cluster.cli.commands.train.targets import TrainingTarget, derive_config_name
from ringrift_cluster.cli.commands.train.view import TrainingView, fetch_rows, format_progress, is_paused_at_limit
from ringrift_cluster.cli.core import context
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE, EXIT_USAGE
from ringrift_cluster.cli.core.interrupts import catch_termination_signals
from ringrift_cluster.client import Client, Unreachable
from ringrift_cluster.config.members import parse_member, store_node_id
from ringrift_cluster.controllers.training.pause_limits import pause_configs_at_limits
from ringrift_cluster.extensions.learner import create_config, export_model
from ringrift_cluster.monitoring.alerts.failing_selfplay import FAILING_SELFPLAY
from ringrift_cluster.node import local_node
from ringrift_cluster.projects import wizard
from ringrift_cluster.protocol.problems import ProblemDocument
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.query_results import Alarm
from tests.ringrift_cluster.cli.calls import runner
from tests.ringrift_cluster.cli.commands.projects.test_requirements import STAGES, write_manifest
from tests.ringrift_cluster.cli.test_readable_names import add_config, queue_training
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.http_server import serve_app
from tests.support.node_processes import free_ports
from tests.support.state_machine import define_template, join_node


@pytest.fixture(autouse=True)
def default_hangup() -> Iterator[None]:
    """Under `nohup`, `train` would ignore the SIGHUP with which a test ends it."""
    previous_handler = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, previous_handler)


@pytest.fixture
def data_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the data directory of a machine on which no node runs. Starting a node fails the test."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RINGRIFT_DATA_DIR", str(tmp_path / "data"))
    monkeypatch.setattr(cluster, "_is_listening", lambda node: False)
    monkeypatch.setattr(cluster, "LocalNode", lambda plan: pytest.fail("a node was started"))
    monkeypatch.setattr(context, "CONTACT_S", 0.0)
    return tmp_path / "data"


@pytest.mark.parametrize("source", ["flag", "variable", "saved", "voters", "file", "directory"])
def test_an_unreachable_cluster_is_not_replaced(data_dir: Path, tmp_path: Path, source: str) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    (tmp_path / "api").write_text(address)
    (tmp_path / "node.toml").write_text(f'cluster = "{address}"')
    variables = {
        "variable": {"RINGRIFT_API": address},
        "saved": {"RINGRIFT_HOME": str(tmp_path)},
        "voters": {"RINGRIFT_P2P_VOTERS": address},
        "file": {"RINGRIFT_CONFIG": str(tmp_path / "node.toml")},
    }
    if source == "directory":
        data_dir.mkdir()
        store_node_id(data_dir, "gpu-1")
    result = runner.invoke(
        app, ["train", "othello", *["--api", address] * (source == "flag")], env=variables.get(source)
    )
    assert result.exit_code == EXIT_UNAVAILABLE, result.output


@pytest.mark.parametrize("words", [["train", "hex"], ["models", "get", "hex"], ["games", "play", "hex"]])
def test_a_node_with_another_data_directory_is_not_used(
    data_dir: Path, url: str, monkeypatch: pytest.MonkeyPatch, words: list[str]
) -> None:
    (data_dir / "raft").mkdir(parents=True)
    (data_dir / "raft" / "journal.db").touch()
    monkeypatch.setattr(cluster, "_find_local_cluster", lambda settings: url)
    result = runner.invoke(app, words)
    assert result.exit_code == EXIT_USAGE
    assert str(data_dir) in result.stderr


@pytest.mark.parametrize("variable", ["RINGRIFT_AUTH_TOKEN", "RINGRIFT_TLS_CA"])
def test_credentials_name_a_cluster_too(data_dir: Path, monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    clusters = []
    monkeypatch.setattr(session, "_train_on_cluster", lambda call, target, node: clusters.append((call.api, node)))
    assert runner.invoke(app, ["train", "othello"], env={variable: "missing"}).exit_code == 0
    assert clusters == [(context.DEFAULT_API, None)]


@pytest.mark.parametrize(
    "words",
    [
        *(["./missing"], ["no_such_game"], [""], ["."], [".", "--gpu"], ["othello", "--json"], ["othello", "--gpu"]),
        *(["othello", "--config", "a.b"], ["othello", "--project", "p"], ["othello", "--pause-after", "soon"]),
        ["othello", "--pause-after-generations", "1.5"],
    ],
)
def test_bad_input_starts_and_stores_nothing(data_dir: Path, words: list[str]) -> None:
    assert runner.invoke(app, ["train", *words], env={"CUDA_VISIBLE_DEVICES": ""}).exit_code == EXIT_USAGE
    assert not data_dir.exists()


def test_a_request_that_has_failed_is_not_reported_as_slow() -> None:
    with Client(f"127.0.0.1:{free_ports(1)[0]}", retry_s=0) as client:
        with pytest.raises(Unreachable):
            client.status()
        assert client.session.waits_since is None


def test_different_games_get_different_configs() -> None:
    games = ["go", "go(komi=7)", "go(komi=-7)", "go(komi=7.5)", "go(board_size=7)", "go(board_size=7,komi=5)"]
    games += [f"go(board_size=9,komi=7.0,max_game_length={length})" for length in (200, 201)]
    for game in games:
        validate_config_name(derive_config_name(game))
    assert len(set(map(derive_config_name, games))) == len(games)
    assert derive_config_name("Othello()") == "othello"


@pytest.mark.parametrize("was_paused", [False, True])
def test_ctrl_c_stops_only_the_training_that_the_command_has_started(
    voter: FakeVoter, cli: Any, monkeypatch: pytest.MonkeyPatch, was_paused: bool
) -> None:
    training = queue_training(voter, "hex")
    voter.commit_commands(AddWork("mine", "export", "hex", template="run"), PlaceWork("mine", "gpu-1", 1))
    if was_paused:
        cli("pause", "hex")
    refresh, pauses_while_training = TrainingView.refresh, []

    def is_paused() -> bool:
        return "paused" in cli("configs", "list")

    def refresh_after_outage_and_interrupt(view: TrainingView, show_lines: Any) -> None:
        pauses_while_training.append(any(row.state == "paused" for row in fetch_rows(view._client, ["hex"])))
        if len(pauses_while_training) == 1:
            raise Unreachable(ProblemDocument("unreachable", "an outage"))
        refresh(view, show_lines)
        signal.raise_signal(signal.SIGINT)

    monkeypatch.setattr(session, "REFRESH_INTERVAL_S", 0.0)
    monkeypatch.setattr(TrainingView, "refresh", refresh_after_outage_and_interrupt)
    cli("train", "hex")
    jobs = voter.machine.state.jobs
    assert (pauses_while_training, is_paused()) == ([False, False], was_paused)
    assert (jobs[f"{training}.1"].desired, jobs["mine.1"].desired) == ("stop" if was_paused else "run", "run")


def interrupt(*arguments: Any) -> None:
    signal.raise_signal(signal.SIGINT)


def test_ctrl_c_just_after_the_creation_pauses_the_new_config(
    voter: FakeVoter, url: str, cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue_training(voter, "go")
    monkeypatch.setattr(TrainingTarget, "create_or_update_configs", lambda *_: interrupt(add_config(voter, "hex")))
    cli("train", "hex")
    with Client(url) as client:
        assert {view.config: view.paused for view in client.configs().configs} == {"go": False, "hex": True}


@pytest.mark.system
@pytest.mark.parametrize(
    ("winner_options", "options", "code"),
    [(None, [], 0), ([], [], 0), (["--gpu"], [], 0)],
)
def test_only_the_command_that_creates_a_config_pauses_it(
    url: str, cli: Any, monkeypatch: pytest.MonkeyPatch, winner_options: list[str] | None, options: list[str], code: int
) -> None:
    prepare_templates = create_config._prepare_templates

    def lose_race(*arguments: Any) -> None:
        monkeypatch.setattr(create_config, "_prepare_templates", prepare_templates)
        cli("configs", "create", "tic_tac_toe", "--openspiel", "tic_tac_toe", *winner_options or ())

    if winner_options is not None:
        monkeypatch.setattr(create_config, "_prepare_templates", lose_race)
    monkeypatch.setattr(TrainingView, "refresh", interrupt)
    cli("train", "tic_tac_toe", *options, code=code)
    with Client(url) as client:
        assert client.config("tic_tac_toe").paused == (winner_options is None)


def test_ctrl_c_pauses_the_config_of_a_new_project(
    url: str, cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "project").mkdir()
    project = write_manifest(tmp_path / "project", STAGES)
    monkeypatch.setattr(targets, "add_project", partial(targets.add_project, trial=False))
    monkeypatch.setattr("ringrift_cluster.cli.commands.projects.registration_output.FIRST_JOB_TIMEOUT_S", 0)
    monkeypatch.setattr(TrainingView, "refresh", interrupt)
    cli("train", project)
    with Client(url) as client:
        assert client.config("g").paused


def test_a_directory_without_a_project_starts_no_wizard(
    cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wizard, "should_run_wizard", lambda directory: pytest.fail("the wizard was considered"))
    assert f"projects add {tmp_path}" in cli("train", str(tmp_path), code=EXIT_USAGE)


def test_alerts_about_other_configs_are_omitted(
    url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    alerts = (
        Alarm("dead_letters", "training", 1, 0, "own", config="hex"),
        Alarm("dead_letters", "training", 2, 0, "other", config="go"),
        Alarm("dead_letters", "", 1, 0, "unlisted"),
        Alarm(FAILING_SELFPLAY.name, "selfplay", 1, 0, "other", config="chess"),
        Alarm(FAILING_SELFPLAY.name, "selfplay", 2, 0, "several", config="go"),
    )
    with Client(url) as client:
        status = replace(client.status(), alarms=alerts)
        monkeypatch.setattr(Client, "status", lambda client: status)
        view = TrainingView(client, ["hex"], 0)
        view._print_new_alerts()
        view._print_new_alerts()
    assert sorted(line.split()[-1] for line in capsys.readouterr().out.splitlines()) == ["own", "several", "unlisted"]


def test_a_suggested_command_works_after_a_failover(
    voter: FakeVoter, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue_training(voter, "hex")
    with ExitStack() as first_node:
        first_url = first_node.enter_context(serve_app(create_app(build_services(voter, {"a": url}))))

        def fail_over_and_interrupt(view: TrainingView, show_lines: Any) -> None:
            view._client.session.add_fallback_addresses([url])
            first_node.close()
            view._client.status()
            interrupt()

        monkeypatch.setattr(TrainingView, "refresh", fail_over_and_interrupt)
        output = runner.invoke(app, ["train", "hex", "--api", first_url]).output
    assert shlex.split(output.split("`")[-2]) == ["ringrift-node", "pause", "hex", "--api", url]


def test_a_config_at_its_limit_keeps_the_limit(
    voter: FakeVoter, url: str, cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue_training(voter, "hex")
    cli("pause", "hex", "--after", "20s")
    voter.pass_time(21)
    voter.commit_commands(*pause_configs_at_limits(voter.machine.state))
    monkeypatch.setattr(TrainingView, "refresh", interrupt)
    last_line = cli("train", "hex").splitlines()[-1]
    with Client(url) as client:
        view = client.config("hex")
        assert (view.paused, view.paused_by, len(view.limits)) == (True, "", 1)
        monkeypatch.setattr(TrainingView, "refresh", lambda *_: signal.raise_signal(signal.SIGHUP))
        cli(*shlex.split(last_line.split("`")[-2])[1:])
        view = client.config("hex")
    assert (view.paused, view.limits) == (False, [])


@pytest.mark.parametrize("was_paused", [False, True])
def test_a_given_limit_ends_the_command(
    voter: FakeVoter, url: str, cli: Any, monkeypatch: pytest.MonkeyPatch, was_paused: bool
) -> None:
    def reach_limit(*arguments: Any) -> None:
        voter.pass_time(21)
        voter.commit_commands(*pause_configs_at_limits(voter.machine.state))

    voter.commit_commands(define_template("run"))
    add_config(voter, "hex")
    if was_paused:
        cli("pause", "hex")
    monkeypatch.setattr(session, "REFRESH_INTERVAL_S", 0.0)
    monkeypatch.setattr(TrainingView, "refresh", reach_limit)
    cli("train", "hex", "--pause-after", "20s")
    with Client(url) as client:
        assert is_paused_at_limit(client.config("hex"))


@pytest.mark.parametrize("ending", [signal.SIGHUP, signal.SIGTERM, OSError(errno.EIO, "the terminal is gone")])
def test_only_ctrl_c_pauses_a_cluster_that_the_command_has_not_started(
    voter: FakeVoter, url: str, cli: Any, monkeypatch: pytest.MonkeyPatch, ending: signal.Signals | OSError
) -> None:
    def end_command(*arguments: Any) -> None:
        if isinstance(ending, OSError):
            raise ending
        signal.raise_signal(ending)

    training = queue_training(voter, "hex")
    cli("pause", "hex")
    monkeypatch.setattr(TrainingView, "refresh", end_command)
    runner.invoke(app, ["train", "hex", "--api", url])
    assert "hex" not in voter.machine.state.paused_configs
    assert voter.machine.state.jobs[f"{training}.1"].desired == "run"


@pytest.mark.system
def test_a_game_can_have_a_named_config(url: str, cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(TrainingView, "refresh", interrupt)
    for words in (["tic_tac_toe"], ["tic_tac_toe", "--config", "second"], ["tic_tac_toe", "--config", "second"]):
        cli("train", *words)
    cli("train", "connect_four", "--config", "second", code=EXIT_USAGE)
    with Client(url) as client:
        assert {view.config: view.paused for view in client.configs().configs} == {"second": True, "tic_tac_toe": True}


@pytest.mark.system
def test_the_hint_about_an_unused_gpu_moves_the_run_to_it(
    voter: FakeVoter, cli: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(TrainingView, "refresh", interrupt)
    monkeypatch.setattr(targets, "describe_gpus", lambda client: "")
    cli("configs", "create", "game", "--openspiel", "tic_tac_toe", "batch_size=32")
    before = voter.machine.state.stored_configs["game"]
    cli("train", "game", "--gpu", code=EXIT_USAGE)
    assert voter.machine.state.stored_configs["game"] == before

    monkeypatch.setattr(targets, "describe_gpus", devices.describe_gpus)
    voter.commit_commands(join_node("gpu-9", gpus=1))
    (command,) = re.findall(r"`ringrift-node (train [^`]*--gpu)`", cli("train", "game"))
    assert "--gpu" not in cli(*shlex.split(command))
    after = voter.machine.state.stored_configs["game"]
    assert [stage.needs.gpus for stage in after.stages.values()] == [0, 1, 1, 1]
    assert (after.initial, after.training.stage.params) == (before.initial, before.training.stage.params)
    assert (after.gate.harness, after.gate.stage.params) == (before.gate.harness, before.gate.stage.params)


def test_a_node_of_another_user_is_used_only_on_request(
    voter: FakeVoter, url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue_training(voter, "hex")
    variables = {"RINGRIFT_PORT": url.rpartition(":")[2], "RINGRIFT_DATA_DIR": str(tmp_path / "data")}
    monkeypatch.setattr(TrainingView, "refresh", interrupt)
    monkeypatch.setattr(cluster, "is_node_running", lambda data_dir: True)
    own_result = runner.invoke(app, ["train", "hex"], env=variables)
    assert own_result.exit_code == 0, own_result.output

    other_user_id = os.geteuid() + 1
    monkeypatch.setattr(cluster, "find_server_user", lambda connection: other_user_id)
    assert runner.invoke(app, ["train", "hex"], env=variables).exit_code == EXIT_USAGE
    assert runner.invoke(app, ["train", "hex", "--api", url], env=variables).exit_code == 0
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(("is_paused_meanwhile", "suggested_command"), [(False, "pause hex"), (True, "train hex")])
def test_a_watcher_suggests_the_command_that_fits_the_final_state(
    voter: FakeVoter, cli: Any, monkeypatch: pytest.MonkeyPatch, is_paused_meanwhile: bool, suggested_command: str
) -> None:
    def change_state_and_interrupt(view: TrainingView, show_lines: Any) -> None:
        if is_paused_meanwhile:
            view._client.config_pause("hex", "maintenance", by="alice")
        progress = "".join(format_progress(fetch_rows(view._client, ["hex"])[0]))
        assert progress.count("maintenance") == is_paused_meanwhile
        interrupt()

    queue_training(voter, "hex")
    monkeypatch.setattr(TrainingView, "refresh", change_state_and_interrupt)
    assert suggested_command in cli("train", "hex").splitlines()[-1]


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGINT])
def test_an_ignored_signal_stays_ignored(number: signal.Signals) -> None:
    previous_handler = signal.signal(number, signal.SIG_IGN)
    try:
        with catch_termination_signals() as is_interrupted:
            signal.raise_signal(number)
            assert not is_interrupted()
    finally:
        signal.signal(number, previous_handler)


@pytest.mark.parametrize("name", ["./x.bin", "x.bin", "./weights", "My model.pt"])
def test_the_export_of_a_file_does_not_look_for_the_local_run(
    data_dir: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(cluster, "reach_local_run", lambda call: pytest.fail("the command looked for a cluster"))
    monkeypatch.setattr(export_model, "_convert_model", lambda source, name, target, variables: str(target.touch()))
    Path(name).touch()
    assert runner.invoke(app, ["models", "export", name, "--out", "out.onnx"]).exit_code == 0
    assert Path("out.onnx").exists()


@pytest.mark.parametrize("is_foreign", [False, True], ids=["other port", "other user"])
def test_a_model_command_uses_no_other_cluster_instead_of_the_local_run(
    data_dir: Path, monkeypatch: pytest.MonkeyPatch, is_foreign: bool
) -> None:
    monkeypatch.setattr(local_node, "_read_only_voter", lambda data_dir, new_voter: parse_member("127.0.0.1:18780"))
    monkeypatch.setattr(cluster, "is_cluster_configured", lambda call: False)
    monkeypatch.setattr(cluster, "_is_listening", lambda node: is_foreign)
    monkeypatch.setattr(cluster, "_is_port_of_this_user", lambda node: False)
    monkeypatch.setenv("RINGRIFT_PORT", "18780" if is_foreign else "18790")
    result = runner.invoke(app, ["models", "get", "hex"])
    assert result.exit_code == EXIT_USAGE
    assert "18780" in result.stderr


@pytest.mark.parametrize("variables", [{}, {"RINGRIFT_P2P_VOTERS": "10.0.0.1"}], ids=["no run", "fleet"])
@pytest.mark.parametrize("is_foreign", [False, True])
def test_a_model_command_uses_the_default_address_silently_without_a_local_run(
    data_dir: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    variables: dict[str, str],
    is_foreign: bool,
) -> None:
    monkeypatch.setattr(cluster, "is_cluster_configured", lambda call: False)
    monkeypatch.setattr(cluster, "_is_listening", lambda node: is_foreign)
    monkeypatch.setattr(cluster, "_is_port_of_this_user", lambda node: False)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    call = context.CliContext()
    with cluster.reach_local_run(call) as api:
        assert api == call.api
    assert not capsys.readouterr().err
