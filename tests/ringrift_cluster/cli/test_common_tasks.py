"""Runs the commands for common tasks on a cluster that has been training."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace

from executors.engines.positions import Position
from executors.engines.protocol import Turn
from executors.jobs.job_dir import id_to_file_name
from executors.jobs.logs import JobLogReader
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.history import parse_day_to_time_range
from ringrift_cluster.monitoring.history_store import HistoryStore
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.jobs import FailJob
from statemachine.commands.models import PromoteModel
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.types import Evidence
from tests.support.fake_voters import FakeVoter, build_services
from tests.support.fleet import Fleet
from tests.support.http_server import serve_app

#: A config of the small cluster below.
CONFIG = "hex8_3p"
#: These commands use only the API and files in the working directory. They run in this order.
COMMANDS = (
    "status",
    f"configs show {CONFIG}",
    f"configs set {CONFIG} weight=30",
    f"pause {CONFIG}",
    f"resume {CONFIG}",
    "pause",
    "resume",
    f"elo {CONFIG}",
    "cluster history 'elo/*' --hours 168",
    "events --kinds promoted --last 1",
    f"models show {CONFIG} champion",
    f"models get {CONFIG} --out best.pt",
    f"models pin {CONFIG} g3",
    f"models rollback {CONFIG}",
    f"games show {CONFIG}",
    f"games play {CONFIG}",
    f"games add {CONFIG} old/*.db",
    f"games remove {CONFIG} old.db",
    "jobs",
    "jobs list --status failed",
    "why sp-1",
    "logs sp-1",
    "jobs retry sp-1",
    "jobs cancel sp-1",
    f"work get initial-{CONFIG}-0",
    "why gpu-7",
    "nodes",
    "nodes gpus",
    "nodes drain gpu-7 --stop-jobs",
    "nodes undrain gpu-7",
    "events -i --since 12h",
    "events --kinds SettingChanged",
    "cluster history --day yesterday",
    "cluster cost",
    "cluster backup cluster.backup --state-only",
)
#: a value that the output of each of these commands must contain
ANSWERS = {
    "why gpu-7": "gpu-7",
    "why sp-1": "KeyError",
    "cluster history --day yesterday": " 1,234 ",
    "logs": "playing",
    "models get": "best.pt",
    "games show": "player 2",
    "games play": "player 2",
    "models show": CONFIG,
    "models rollback": CONFIG,
    "jobs list --status failed": "KeyError",
    "cluster history 'elo": f"elo/{CONFIG}",
    "elo": "+/-",
    "events --kinds promoted": "ModelPromoted",
    "events --kinds SettingChanged": f"config/{CONFIG}",
    "configs show": "training",
    "nodes drain": "gpu-7",
}


@pytest.fixture
def url(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    voter = FakeVoter("a", tmp_path)
    services = build_services(voter, {"a": "http://127.0.0.1:1"})
    # The backup downloads the fleet's models, so they must exist.
    monkeypatch.setattr(
        "tests.support.fleet.digest_of", lambda text: services.files.blobs.add(text.encode().ljust(1000))
    )
    fleet = Fleet(peers=1)
    fleet.join("gpu-7", fleet.state.peers["node-0"].facts)
    while fleet.state.totals.get(CONFIG) is None or fleet.state.totals[CONFIG].promotions < 3:
        fleet.run_round()
    voter.adopt(fleet.machine)
    voter.commit_commands(AddWork("sp-1", "export", max_attempts=1), ClaimWork("c-1", "gpu-7", work_types=("export",)))
    fence = voter.machine.state.jobs["sp-1.1"].fence
    voter.commit_commands(FailJob("sp-1.1", fence, "user", "KeyError: 'board'", 1))
    folder = tmp_path / "jobs" / f"{id_to_file_name('sp-1.1')}-{fence}"
    folder.mkdir(parents=True)
    (folder / "stdout.log").write_text("playing\n")
    (folder / "exit.json").write_text("{}")
    history = HistoryStore(tmp_path / "history.sqlite")
    begin, end = (second // 60 for second in parse_day_to_time_range("yesterday", datetime.now()))
    for minute, games in ((begin, 100.0), (begin + 700, 1334.0), (end, 1334.0), (end + 1, 1400.0)):
        history.add_samples(
            minute, {f"games_per_hour/{CONFIG}": 60.0, f"games/{CONFIG}": games, f"elo/{CONFIG}": 500.0}
        )
    services.files.logs = JobLogReader(tmp_path)
    best = services.files.blobs.add(b"the best net")
    champion = voter.machine.state.index.champions[CONFIG]
    # This node has the model file and accepts jobs, so it plays the game.
    voter.commit_commands(JoinPeer("a", 1, "boot", "voter", "http://127.0.0.1:1", fleet.state.peers["node-0"].facts))
    told = Evidence(kind="operator", note="a test")
    voter.commit_commands(RegisterArtifact(best, 12, "model", CONFIG, "a"), PromoteModel(CONFIG, best, champion, told))

    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        return (Position(board=("12",), value=(0.0, 1.0)),)

    async def play(digest: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        return (Turn(board=("12",), value=(0.0, 1.0)),)

    services.files.read_game, services.files.play = read_game, play
    with serve_app(create_app(services)) as found:
        peers = voter.machine.state.peers
        peers.update({name: replace(peer, address=found) for name, peer in peers.items()})
        yield found


@pytest.mark.system
def test_every_everyday_question_is_answered_by_its_command(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask(command: str) -> Result:
        words = shlex.split(command)
        expanded = [
            str(path) for word in words for path in (Path().glob(word) if word.startswith("old/") else [word])
        ]  # as a shell would
        return CliRunner().invoke(app, expanded, env={"RINGRIFT_API": url})

    monkeypatch.chdir(tmp_path)
    (tmp_path / "old").mkdir()
    (tmp_path / "old/old.db").write_text("1 5 9 1 5 9 1 5 9 1\n")
    outputs = {}
    for command in COMMANDS:
        done = ask(command)
        assert done.exit_code == 0, (command, done.output, done.exception)
        assert done.stdout.strip(), command
        outputs[command] = done.stdout
    for words, value in ANSWERS.items():
        assert any(value in output for command, output in outputs.items() if command.startswith(words)), words
