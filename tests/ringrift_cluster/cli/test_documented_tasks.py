"""Runs the command for each task in docs/training/command-line.md on a cluster that has been training."""

from __future__ import annotations

import re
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

PAGE = Path(__file__).parents[3] / "docs" / "training" / "command-line.md"
#: The config used in docs/training/command-line.md, and a config of the small cluster below.
CONFIG, HERE = "connect-four", "hex8_3p"
#: a value that the output of each of these commands must contain
ANSWERS = {
    "why gpu-7": "gpu-7",
    "why sp-1": "KeyError",
    "cluster history --day yesterday": " 1,234 ",
    "logs": "playing",
    "models get": "best.pt",
    "games show": "player 2",
    "games play": "player 2",
    "models show": HERE,
    "models rollback": HERE,
    "jobs list --status failed": "KeyError",
    "cluster history 'elo": f"elo/{HERE}",
    "elo": "+/-",
    "events --kinds promoted": "ModelPromoted",
    "events --kinds SettingChanged": f"config/{HERE}",
    "configs show": "training",
    "nodes drain": "gpu-7",
}
#: The beginnings of the commands that are executed. They use only the API and files in the working directory.
EXECUTED = (
    *("status", "pause", "resume", "elo", "events", "why", "logs", "work get"),
    *("cluster backup cluster.backup", "cluster cost", "cluster history"),
    *("configs show", f"configs set {CONFIG} weight"),
    *(f"games add {CONFIG} old/", "games play", "games remove", "games show"),
    *("jobs cancel", "jobs list", "jobs retry"),
    *(f"models get {CONFIG} --out best.pt", "models pin", "models rollback", "models show"),
    *("nodes drain", "nodes gpus", "nodes undrain"),
)
#: Groups that are executed without a subcommand.
LISTINGS = ("jobs", "nodes")
#: These commands need a project, a browser, real games files or a node that runs jobs, and have their own tests.
NOT_RUN = (
    "dashboard",
    "projects update",
    "run",
    "jobs rerun",
    "tests start",
    "games get",
    f"configs set {CONFIG} epochs",
)


def documented_commands() -> list[str]:
    """Return the commands in the tables of docs/training/command-line.md, in order."""
    rows = re.findall(r"^\|.*\| *(`ringrift-node .*`) *\|$", PAGE.read_text(), flags=re.MULTILINE)
    return re.findall(r"`ringrift-node (.*?)`", "\n".join(rows))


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
    while fleet.state.totals.get(HERE) is None or fleet.state.totals[HERE].promotions < 3:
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
        history.add_samples(minute, {f"games_per_hour/{HERE}": 60.0, f"games/{HERE}": games, f"elo/{HERE}": 500.0})
    services.files.logs = JobLogReader(tmp_path)
    best = services.files.blobs.add(b"the best net")
    champion = voter.machine.state.index.champions[HERE]
    # This node has the model file and accepts jobs, so it plays the game.
    voter.commit_commands(JoinPeer("a", 1, "boot", "voter", "http://127.0.0.1:1", fleet.state.peers["node-0"].facts))
    told = Evidence(kind="operator", note="a test")
    voter.commit_commands(RegisterArtifact(best, 12, "model", HERE, "a"), PromoteModel(HERE, best, champion, told))

    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        return (Position(board=("12",), value=(0.0, 1.0)),)

    async def play(digest: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        return (Turn(board=("12",), value=(0.0, 1.0)),)

    services.files.read_game, services.files.play = read_game, play
    with serve_app(create_app(services)) as found:
        peers = voter.machine.state.peers
        peers.update({name: replace(peer, address=found) for name, peer in peers.items()})
        yield found


def test_every_everyday_question_is_answered_by_its_command(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask(command: str) -> Result:
        words = shlex.split(command.replace(CONFIG, HERE).replace("work get sp-1", f"work get initial-{HERE}-0"))
        expanded = [
            str(path) for word in words for path in (Path().glob(word) if word.startswith("old/") else [word])
        ]  # as a shell would
        return CliRunner().invoke(app, expanded, env={"RINGRIFT_API": url})

    monkeypatch.chdir(tmp_path)
    (tmp_path / "old").mkdir()
    (tmp_path / "old/old.db").write_text("1 5 9 1 5 9 1 5 9 1\n")
    outputs = {}
    for command in documented_commands():
        if command.startswith(NOT_RUN):
            continue
        assert command in LISTINGS or command.startswith(EXECUTED), f"add {command!r} to EXECUTED or NOT_RUN"
        done = ask(command)
        assert done.exit_code == 0, (command, done.output, done.exception)
        assert done.stdout.strip(), command
        outputs[command] = done.stdout
    for words, value in ANSWERS.items():
        assert any(value in output for command, output in outputs.items() if command.startswith(words)), words
