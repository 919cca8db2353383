"""Every question of docs/commands.md is answered by its command, on a cluster that has learnt for a while."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from datetime import datetime
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from executors.engines.positions import Position
from executors.engines.protocol import Turn
from executors.jobs.job_dir import file_name
from executors.jobs.logs import Logs
from ringrift_cluster.api.app import create_app
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.history import day_of
from ringrift_cluster.monitoring.history_store import HistoryStore
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.jobs import FailJob
from statemachine.commands.models import PromoteModel
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.types import Evidence
from tests.support.feeding import Voter, services_of
from tests.support.fleet import Fleet
from tests.support.served import served

PAGE = Path(__file__).parents[3] / "docs" / "commands.md"
#: the config of the page, and one of the small cluster below
CONFIG, HERE = "hex8_2p", "hex8_3p"
#: questions whose answer is in these words, which nothing else in the output has
ANSWERS = {
    "Is everything all right?": " attention",
    "Why is gpu-7 idle?": "gpu-7",
    "Why does my item wait?": "KeyError",
    "What did we play yesterday?": " 1,234 ",
    "Do we still get stronger?": f"elo/{HERE}",
    "What failed, and why?": "KeyError",
    "What did its program print?": "playing",
    "Which model is best for hex8_2p?": "+/-",
    "When was a model promoted last?": "ModelPromoted",
    "Who changed a setting?": f"config/{HERE}",
    "What does the training of hex8_2p wait for?": "training",
    "Give me the best net of hex8_2p": "best.pt",
    "How does it play hex8_2p?": "player 2 won",
    "Where does that net come from?": "is the champion",
    "Can I beat it?": "player 2 won",
    "Undo the last promotion": f"is the champion of {HERE}",
    "Stop everything on gpu-7": "its jobs are stopped",
}


def questions() -> dict[str, list[str]]:
    """The commands of each question, in the order of the page."""
    rows = re.findall(r"^\| (.+?) \| (`ringrift-node .*`) \|$", PAGE.read_text(), flags=re.MULTILINE)
    return {question: re.findall(r"`ringrift-node (.*?)`", commands) for question, commands in rows}


@pytest.fixture
def url(tmp_path: Path) -> Iterator[str]:
    fleet = Fleet(peers=1)
    fleet.join("gpu-7", fleet.state.peers["node-0"].facts)
    while fleet.state.totals.get(HERE) is None or fleet.state.totals[HERE].promotions < 3:
        fleet.turn()
    voter = Voter("a", tmp_path)
    voter.adopt(fleet.machine)
    voter.run(AddWork("sp-1", "export", max_attempts=1), ClaimWork("c-1", "gpu-7", work_types=("export",)))
    fence = voter.machine.state.jobs["sp-1.1"].fence
    voter.run(FailJob("sp-1.1", fence, "user", "KeyError: 'board'", 1))
    folder = tmp_path / "jobs" / f"{file_name('sp-1.1')}-{fence}"
    folder.mkdir(parents=True)
    (folder / "stdout.log").write_text("playing\n")
    (folder / "exit.json").write_text("{}")
    history = HistoryStore(tmp_path / "history.sqlite")
    begin, end = (second // 60 for second in day_of("yesterday", datetime.now()))
    for minute, games in ((begin, 100.0), (begin + 700, 1334.0), (end, 1334.0), (end + 1, 1400.0)):
        history.add(minute, {f"games_per_hour/{HERE}": 60.0, f"games/{HERE}": games, f"elo/{HERE}": 500.0})
    services = services_of(voter, {"a": "http://127.0.0.1:1"})
    services.files.logs = Logs(tmp_path)
    best = services.files.blobs.add(b"the best net")
    champion = voter.machine.state.index.champions[HERE]
    # It has the file and takes work, so it is the one that plays.
    voter.run(JoinPeer("a", 1, "boot", "voter", "http://127.0.0.1:1", fleet.state.peers["node-0"].facts))
    told = Evidence(kind="operator", note="a test")
    voter.run(RegisterArtifact(best, 12, "model", HERE, "a"), PromoteModel(HERE, best, champion, told))

    async def read_game(digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        return (Position(board=("12",), value=(0.0, 1.0)),)

    async def play(digest: str, moves: tuple[str, ...], player: int, within_s: float) -> tuple[Turn, ...]:
        return (Turn(board=("12",), value=(0.0, 1.0)),)

    services.files.read_game, services.files.play = read_game, play
    with served(create_app(services)) as found:
        yield found


def test_every_everyday_question_is_answered_by_its_command(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ask(command: str) -> Result:
        return CliRunner().invoke(app, shlex.split(command.replace(CONFIG, HERE)), env={"RINGRIFT_API": url})

    monkeypatch.chdir(tmp_path)
    (tmp_path / "old").mkdir()
    # There is no shell that would replace the star.
    (tmp_path / "old/*.db").write_text('{"moves": [1, 2]}\n{"moves": [2, 1]}\n')
    asked = questions()
    assert len(asked) >= 25
    assert ANSWERS.keys() <= asked.keys()
    for question, commands in asked.items():
        for command in commands:
            done = ask(command)
            assert done.exit_code == 0, (question, done.output, done.exception)
            assert done.stdout.strip(), question
            assert ANSWERS.get(question, "") in done.stdout, (question, done.stdout)
