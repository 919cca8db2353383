"""The human-readable output and errors of the main commands, and the errors for bad configuration files."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from syrupy.assertion import SnapshotAssertion

from ringrift_cluster import __version__
from ringrift_cluster.api.app import create_app
from ringrift_cluster.api.examples import build_example_response
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.core import slow_requests
from ringrift_cluster.cli.render.status import format_cluster_status
from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.extensions.ssh_fleet import update_order
from ringrift_cluster.extensions.ssh_fleet.commands.create import format_created_cluster
from ringrift_cluster.extensions.ssh_fleet.workflows.create import CreatedCluster
from ringrift_cluster.fleet import hosts_file
from ringrift_cluster.monitoring.alerts.availability import build_no_leader_alert
from ringrift_cluster.projects import manifest
from ringrift_cluster.protocol.overview import Overview
from ringrift_cluster.protocol.status import Status
from statemachine.commands.jobs import FailJob
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import ClaimWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import PeerFacts
from tests.ringrift_cluster.config import test_derived_config, test_settings
from tests.ringrift_cluster.config.conftest import decide
from tests.ringrift_cluster.extensions.ssh_fleet import test_update
from tests.ringrift_cluster.fleet import test_hosts_file
from tests.support import checkouts
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.fleet import Fleet
from tests.support.http_server import serve_app

#: runs one command per line, and returns the commands with their output and exit codes
Shell = Callable[[str], str]


@pytest.fixture(autouse=True)
def neutral_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("RINGRIFT_") and name != "RINGRIFT_HOME"]:
        monkeypatch.delenv(name)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", "/home/user")
    monkeypatch.setattr(slow_requests, "WAIT_NOTICE_DELAY_S", float("inf"))


@pytest.fixture
def voter(tmp_path: Path) -> FakeVoter:
    return FakeVoter("a", tmp_path / "voter")


@pytest.fixture
def shell(voter: FakeVoter, tmp_path: Path) -> Iterator[Shell]:
    with serve_app(create_app(build_services(voter, {"a": "http://127.0.0.1:1"}))) as url:

        def run(script: str) -> str:
            transcript = ""
            for line in map(str.strip, script.strip().splitlines()):
                result = CliRunner().invoke(
                    app,
                    shlex.split(line),
                    env={"RINGRIFT_API": url},
                    prog_name="ringrift-node",
                    terminal_width=80,
                    catch_exceptions=False,
                )
                transcript += f"$ {line}\n{result.output}"
                transcript += f"[exit code {result.exit_code}]\n" if result.exit_code else ""
            transcript = re.sub(r"digest [0-9a-f]{16}", "digest DIGEST", transcript).replace(__version__, "VERSION")
            return transcript.replace(str(tmp_path), "/tmp").replace(url, "http://node")

        yield run


@pytest.fixture
def worker(voter: FakeVoter) -> None:
    facts = PeerFacts(cpu_slots=4, feature_level=SUPPORTED_FEATURE_LEVEL, release="0.3.9")
    voter.commit_commands(JoinPeer("gpu-1", 1, "boot", "follower", "http://gpu-1:8770", facts))


@pytest.fixture
def fleet(voter: FakeVoter) -> Fleet:
    """Give the voter a simulated fleet that has trained a champion."""
    simulated = Fleet(peers=4)
    while "connect4_2p" not in simulated.state.index.champions:
        simulated.run_round()
    voter.adopt(simulated.machine)
    return simulated


@pytest.mark.usefixtures("worker")
def test_work_items_and_nodes(shell: Shell, voter: FakeVoter, snapshot: SnapshotAssertion) -> None:
    transcript = shell("""
        status
        nodes
        configs show
        work add --file '{"work_type": "selfplay", "work_id": "w1", "max_attempts": 1}'
        why w1
        why gpu-1
    """)
    voter.commit_commands(ClaimWork("c-1", "gpu-1"))
    voter.commit_commands(FailJob("w1.1", voter.machine.state.jobs["w1.1"].fence, "user", "KeyError: 'board'", 1))
    transcript += shell("""
        work show w1
        work add export --id batch --count 3
        work list
        jobs --ended
        work retry w1
        work cancel w1
        nodes drain gpu-1 --monitor
        nodes retire gpu-1
        nodes undrain gpu-1
        pause --reason 'new cables'
    """)
    voter.pass_time(360)
    assert transcript + shell("status --check\nresume") == snapshot


@pytest.mark.usefixtures("worker")
def test_command_errors(shell: Shell, snapshot: SnapshotAssertion) -> None:
    Path("damaged").write_bytes(b"RRSNAP1\nx")
    script = """
        statsu
        work show zzz
        settings --api x set timing {}
        cluster tokens list --token secret
        nodes drain gpu-7
        why xyzzy
        work show w9
        work add
        work add x -p games
        work add x -i a=nothing
        work add x --needs gpu=1
        work add --file none.json
        work list --type selfplay
        events --kinds WorkFaild
        events --since monday
        cluster history --day monday
        settings seed demo
        elo hex9_3p
        settings set timing {
        settings change limits jobs_per_gpu=1,234
        settings change config/hex8_3p wieght=1
        settings change config/hex8_3p training.stage.params.dropout=0.2
        search start --space rate=0-1
        search start --space lr=0,1..0,5
        search show
        models get hex8_3p
        models rollback hex8_3p
        models show a b c
        branch start hex8_3p x
        branch start hex8_3p aaaaaaaaaaaaaaaaaaaaaaaaa weight=2 --runs 2
        branch show hex8_3p
        cluster restore damaged --data-dir new --cluster n=127.0.0.1:9000
        cluster restore damaged --data-dir new --cluster 127.0.0.1:9000
        cluster restore damaged --data-dir new --cluster a=h:1/2,b=h:3/4
        cluster raft verify --data-dir none
        cluster certs show --dir none
        cluster certs issue v1 --dir none
        projects add .
    """
    assert shell(script) == snapshot


def test_training_and_branches(shell: Shell, fleet: Fleet, snapshot: SnapshotAssertion) -> None:
    transcript = shell("branch start connect4_2p slow training.stage.params.learning_rate=3e-4 --gpu-hours 40\n" * 2)
    for _ in range(40):
        fleet.run_round()
    transcript += shell("""
        configs show connect4_2p
        elo connect4_2p
        models show connect4_2p champion
        models pin connect4_2p champion
        models unpin connect4_2p champion
        branch show connect4_2p
        branch promote connect4_2p slow --reason stronger
        branch rollback connect4_2p slow --reason chance
        branch cancel connect4_2p slow --reason enough
        branch start connect4_2p x --version 1a2b
        branch start connect4_2p wide initial.params.channels=96
        tournament start connect4_2p heuristic random --id cup
        tournament cancel cup
        tournament start connect4_2p heuristic random --id cup
    """)
    assert transcript == snapshot


@pytest.mark.usefixtures("worker")
def test_fleet(shell: Shell, snapshot: SnapshotAssertion) -> None:
    Path("hosts.yaml").write_text(test_hosts_file.FILE)
    script = """
        fleet import hosts.yaml --dry-run
        fleet import hosts.yaml
        fleet list
        fleet terminate cpu-1 --reason unused
        fleet remove gpu-2
    """
    assert shell(script) == snapshot


def test_machines_left_out_of_an_update(snapshot: SnapshotAssertion) -> None:
    assert update_order.plan_rolling_update(test_update.FLEET, leader="v1", skip=["f2"]).skipped == snapshot


def test_incomplete_new_cluster(snapshot: SnapshotAssertion) -> None:
    created = CreatedCluster(
        "https://a:8770", "/x/browser.crt", "/x/token", "ringrift-node fleet install g=ADDRESS", ["b"], ["c"]
    )
    assert "\n".join(format_created_cluster(created)) == snapshot


def test_status_without_a_leader(snapshot: SnapshotAssertion) -> None:
    status = replace(build_example_response(Status, ()), leader_id=None, contact_age_ms=10**9, ready=False)
    status = replace(status, alarms=(build_no_leader_alert(status.node_id),))
    parts = format_cluster_status(status, Overview(configs=[]), "http://a:8770")
    assert "\n".join(part if isinstance(part, str) else "\n".join(part.render_lines()) for part in parts) == snapshot


def test_bad_node_settings(snapshot: SnapshotAssertion) -> None:
    messages = []
    for flags, _ in (*test_derived_config.CONTRADICTIONS.values(), *test_settings.WRONG_VALUES):
        with pytest.raises(SettingsError) as caught:
            decide(**flags)
        messages.append(str(caught.value))
    assert "\n".join(messages) == snapshot


def test_insecure_node_warnings(snapshot: SnapshotAssertion) -> None:
    configs = [
        decide(cluster=test_derived_config.REMOTE, bind="10.0.0.9", insecure=True, **flags)
        for flags in ({}, {"auth_token": "t"}, test_derived_config.TLS)
    ]
    assert "\n".join(config.exposure for config in configs) == snapshot


def test_bad_hosts_files(snapshot: SnapshotAssertion) -> None:
    messages = []
    for text, _ in test_hosts_file.BAD_FILES:
        with pytest.raises(hosts_file.InvalidHostsFile) as caught:
            test_hosts_file.read(text)
        messages.append(str(caught.value))
    assert "\n".join(messages) == snapshot


def test_bad_project_files(tmp_path: Path, snapshot: SnapshotAssertion) -> None:
    checkout, messages = tmp_path / "othello", []
    checkout.mkdir()
    for change, _ in checkouts.BAD_CHANGES:
        (checkout / manifest.FILE).write_text(checkouts.FILE.replace(*change))
        with pytest.raises(manifest.BadProject) as caught:
            manifest.build_game_config(manifest.load_project(checkout, "python"), "hex8_2p")
        messages.append(str(caught.value).replace(str(tmp_path), "/tmp"))
    assert "\n".join(messages) == snapshot
