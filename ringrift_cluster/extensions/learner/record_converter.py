"""Runs the program that converts game records. It needs the workloads' libraries, and may import a user's game."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from executors.engines.extras import advise_on_extra
from executors.engines.learner_checks import uses_builtin_trainer
from executors.engines.learner_libraries import OPENSPIEL_EXTRA, WORKLOADS_EXTRA
from executors.engines.learner_parameters import WORKLOADS
from executors.engines.names import MODULE_VARIABLE
from executors.game_records.conversion import Game, Message, Request, ShardReady
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.extensions.learner.game_module_check import unpack_game_module
from ringrift_cluster.extensions.learner.openspiel_settings import OPENSPIEL
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.protocol.wire import decode_response
from statemachine.settings.branches import CONFIG
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template

_PROGRAM = f"{WORKLOADS}._records"
_LOG_TAIL_BYTES = 4096


@dataclass(frozen=True, slots=True)
class LearnedGame:
    """The game of a config that the built-in trainer learns."""

    game: Game
    #: The project that holds a user's own game.
    project: str = ""

    def describe_missing_libraries(self) -> str:
        """Return why this machine cannot convert the game's records, or an empty string."""
        libraries = ("numpy", "open_spiel", "sgfmill") if self.game.openspiel else ("numpy",)
        missing_names = ", ".join(name for name in libraries if find_spec(name) is None)
        extra = OPENSPIEL_EXTRA if self.game.openspiel else WORKLOADS_EXTRA
        return missing_names and f"this machine lacks {missing_names}; {advise_on_extra(extra)}"


def find_learned_game(client: Client, key: str) -> LearnedGame | None:
    """Return None if the config does not exist, or if it has another trainer."""
    try:
        config = decode_response(client.setting(f"config/{key}").value, GameConfig)
        stage = config.training.stage
        template = decode_response(client.setting(f"template/{stage.template}").value, Template)
    except NotFound:
        return None
    if not uses_builtin_trainer(config, template):
        return None
    params = template.defaults | stage.params
    project = template.project if MODULE_VARIABLE in template.env else ""
    return LearnedGame(Game(params.get(CONFIG, key), params.get(OPENSPIEL, "")), project)


@dataclass(frozen=True, slots=True)
class Converter:
    game: Game
    #: A temporary directory for the files of the requests.
    folder: Path
    variables: dict[str, str]

    def send_request(self, request: Request) -> Iterator[Message]:
        """Yield the program's messages. It continues after a shard when the next message is requested."""
        log_path = self.folder / "converter.log"
        command = [sys.executable, "-P", "-m", _PROGRAM]
        env = {**os.environ, **self.variables, "OMP_NUM_THREADS": "1"}
        decoder = msgspec.json.Decoder(Message)
        with (
            log_path.open("wb") as log,
            subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log) as process,
        ):
            assert process.stdout is not None
            try:
                _send_line(process, msgspec.json.encode(request))
                for message in map(decoder.decode, process.stdout):
                    yield message
                    if isinstance(message, ShardReady):
                        _send_line(process, b"")
                process.wait()
            finally:
                process.kill()
        if process.returncode:
            raise fail(f"cannot convert the games: {_read_last_line(log_path, process.returncode)}", EXIT_USAGE)


def _send_line(process: subprocess.Popen[bytes], line: bytes) -> None:
    assert process.stdin is not None
    with suppress(BrokenPipeError):  # The program's log explains why it has ended.
        process.stdin.write(line + b"\n")
        process.stdin.flush()


def _read_last_line(log_path: Path, exit_code: int) -> str:
    with log_path.open("rb") as log:
        log.seek(max(log_path.stat().st_size - _LOG_TAIL_BYTES, 0))
        last_line = log.read().decode(errors="replace").strip().rpartition("\n")[2]
    return last_line if last_line and exit_code > 0 else f"the program ended with code {exit_code}."


@contextmanager
def open_converter(client: Client, learned: LearnedGame) -> Iterator[Converter]:
    """Yield a converter with the cluster's current version of a user's game. Exit if a library is missing."""
    if problem := learned.describe_missing_libraries():
        raise fail(f"cannot convert the games, because {problem}.", EXIT_USAGE)
    with TemporaryDirectory(prefix="ringrift-games-") as name:
        folder, variables = Path(name), {}
        if learned.project:
            variables[MODULE_VARIABLE] = str(download_game_module(client, learned.project, folder))
        yield Converter(learned.game, folder, variables)


def download_game_module(client: Client, project: str, folder: Path) -> Path:
    """Unpack the current version of a user's game in `folder`, and return its path. Exit if it cannot be unpacked."""
    versions = decode_response(client.setting(f"project/{project}").value, ProjectVersions)
    client.download(versions.selected, folder / "game.tar.gz")
    try:
        return unpack_game_module(folder / "game.tar.gz", folder / "game")
    except BadProject as error:
        raise fail(f"cannot unpack the game of project {project}: {error}.", EXIT_USAGE) from None
