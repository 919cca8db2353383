"""Converts game records in this process, as the program behind `games add` and `games get` does."""

from __future__ import annotations

import random
import zipfile
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import numpy as np

from executors.game_records.conversion import ExportRequest, Game, ImportRequest, ShardReady, SourceReport
from executors.workloads import games, selfplay, shards
from executors.workloads._records.exporting import export_games
from executors.workloads._records.importing import import_records
from executors.workloads.contract import StopSignal
from executors.workloads.engines import Random
from executors.workloads.games.base import AnyGame
from executors.workloads.games.boards import CONFIGS
from executors.workloads.recorder import Recorder


@cache
def load_game(rules: str) -> AnyGame:
    return games.load(rules) if rules in CONFIGS else games.load("game", rules)


@dataclass(frozen=True)
class Imported:
    report: SourceReport
    shard_paths: list[Path]
    #: The stored games as lines of moves.
    lines: list[str]


def import_content(folder: Path, rules: str, content: str | bytes, name: str = "records") -> Imported:
    game, source, shard_path = load_game(rules), folder / name, folder / "shard.npz"
    source.write_bytes(content.encode() if isinstance(content, str) else content)
    (folder / "fingerprints").touch()
    request = ImportRequest(Game(game.key), [[bytes(source)]], str(folder / "fingerprints"), str(shard_path))
    shard_paths, reports = list[Path](), []
    for message in import_records(game, request):
        if isinstance(message, ShardReady):
            shard_paths.append(shard_path.replace(folder / f"imported-{len(shard_paths)}.npz"))
        elif isinstance(message, SourceReport):
            reports.append(message)
    return Imported(reports[0], shard_paths, export_shards(folder, rules, shard_paths, ".txt").splitlines())


def export_shards(folder: Path, rules: str, shard_paths: list[Path], suffix: str, player: str = "") -> str:
    game, out_path = load_game(rules), folder / f"exported{suffix}"
    request = ExportRequest(Game(game.key), "mine", dict.fromkeys(map(str, shard_paths), player), suffix, str(out_path))
    assert not any(isinstance(message, SourceReport) and message.error for message in export_games(game, request))
    return out_path.read_text()


def write_random_games(path: Path, rules: str, count: int, opening_plies: int = 0, key: str = "") -> Path:
    game, generator = load_game(rules), np.random.default_rng(1)
    recorder, seating = Recorder(game, 0, count), selfplay.Seating(game, [Random(game, generator)])
    for _ in selfplay.play(game, seating, recorder, count, count, opening_plies, generator, StopSignal()):
        pass
    shards.write(path, key or game.key, recorder.drain(), game.openspiel, has_chance=game.has_chance)
    return path


def damage_text(text: str, generator: random.Random) -> str:
    start = generator.randrange(len(text))
    return text[:start] + generator.choice(("", *'()[]{};\\"\n\u00e9 1-')) + text[start + generator.randrange(4) :]


def zero_a_member(path: Path, name: str) -> None:
    """Overwrite a few bytes of one array in a shard, as a bad disk would."""
    with zipfile.ZipFile(path) as archive:
        member = archive.getinfo(f"{name}.npy")
    with path.open("r+b") as file:
        file.seek(member.header_offset + len(member.FileHeader()) + member.compress_size // 2)
        file.write(bytes(8))
