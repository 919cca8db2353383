"""A download says how many of the games it delivered, and why it omitted the others."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.app import app
from ringrift_cluster.client import NotFound
from ringrift_cluster.protocol.outputs import Downloaded
from statemachine.commands.artifacts import DropHolder, RemoveArtifacts
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.work import AddWork, ClaimWork
from statemachine.settings.templates import OutputRule
from tests.ringrift_cluster.cli.calls import runner
from tests.ringrift_cluster.cli.commands.stored_outputs import CONFIG, Worker, contents, sha256
from tests.ringrift_cluster.cli.commands.stored_outputs import here as here
from tests.ringrift_cluster.cli.commands.stored_outputs import worker as worker
from tests.support.state_machine import build_pair_result, change_setting


def summarize(result: Downloaded) -> tuple[int, int, dict[str, int]]:
    return result.games, result.total_games, {omission.reason: omission.games for omission in result.omitted}


def remove_file(worker: Worker, content: bytes) -> None:
    worker.voter.commit_commands(RemoveArtifacts("a test", (sha256(content),)))


def make_file_unreachable(worker: Worker, services: Services, content: bytes) -> None:
    services.files.blobs.path_for_digest(digest := sha256(content)).unlink()
    holders = worker.voter.machine.state.artifacts[digest].holders
    worker.voter.commit_commands(*(DropHolder(digest, holder) for holder in holders))


def test_extensions_are_joined_without_regard_to_case(cli: Any, worker: Worker, here: Path) -> None:
    worker.play("item", {"g.pgn": b"one", "g.PGN": b"two", "g.txt": b"three"})
    for out in ("all.pgn", "all.Pgn"):
        text = cli("games", "get", CONFIG, "--out", out)
        assert "2 of 3" in text
        assert "g.txt" in text
        assert Path(out).read_bytes() == b"one\n\ntwo\n\n"
    result = json.loads(cli("games", "get", CONFIG, "--out", "all.pgn", "--json"))
    assert (result["delivered_files"], result["total_files"], result["missing"]) == (2, 3, [])
    assert result["omitted"] == [{"reason": "other_format", "games": 1, "files": ["g.txt"]}]


def test_the_summary_of_a_download_to_stdout_goes_to_stderr(url: str, worker: Worker) -> None:
    worker.play("item", {"1.txt": b"one", "2.txt": b"two"})
    remove_file(worker, b"one")
    result = runner.invoke(app, ["games", "get", CONFIG, "--out", "-"], env={"RINGRIFT_API": url})
    assert (result.exit_code, result.stdout) == (0, "two\n")
    assert "1 of 2" in result.stderr


@pytest.mark.parametrize("join", [False, True])
def test_every_game_of_a_config_is_accounted_for(worker: Worker, here: Path, join: bool) -> None:
    worker.play("expired", {"g.txt": b"zero"})
    worker.play("first", {"g.txt": b"one"})
    worker.play("same-as-first", {"g.txt": b"one"})
    worker.play("twice-the-same", {"a.txt": b"two", "b.txt": b"two"})
    (imported := worker.folder / "club.txt").write_bytes(b"five games")
    worker.client.add_games(imported, CONFIG, 5)
    remove_file(worker, b"zero")

    def download(newest: int) -> tuple[int, int, dict[str, int]]:
        return summarize(worker.client.download_games(here / "all.txt", config=CONFIG, join=join, newest=newest))

    assert download(0) == download(7) == (7, 10, {"duplicate": 2, "expired": 1})
    assert download(2) == (5, 9, {"not_selected": 4})


@pytest.mark.parametrize("out", ["all.txt", "all"])
def test_a_listed_file_without_a_reachable_copy_is_a_failure(
    cli: Any, worker: Worker, here: Path, server: tuple[Services, str], out: str
) -> None:
    worker.play("item", {"kept.txt": b"kept\n", "lost.txt": b"lost\n"})
    make_file_unreachable(worker, server[0], b"lost\n")
    assert "lost.txt" in cli("games", "get", CONFIG, "--out", out, code=5)
    assert list(contents(here).values()) == [b"kept\n"]
    result = worker.client.download_games(here / out, config=CONFIG, join=out.endswith(".txt"))
    assert (summarize(result), result.missing) == ((1, 2, {"unreachable": 1}), ["lost.txt"])


def test_an_incomplete_joined_file_replaces_nothing(
    cli: Any, worker: Worker, here: Path, server: tuple[Services, str]
) -> None:
    worker.play("item", {"kept.txt": b"kept\n", "lost.txt": b"lost\n"})
    cli("games", "get", CONFIG, "--out", "all.txt")
    complete = contents(here)
    make_file_unreachable(worker, server[0], b"lost\n")
    assert "lost.txt" in cli("games", "get", CONFIG, "--out", "all.txt", code=5)
    assert contents(here) == complete
    assert worker.client.download_games(Path(os.devnull), config=CONFIG, join=True).games == 1


def test_an_expired_output_is_a_failure_but_an_expired_game_is_not(cli: Any, worker: Worker, here: Path) -> None:
    cli("settings", "seed", "fleet")
    for content in (b"a", b"b"):
        worker.add_model(content)
    cli("tests", "start", CONFIG, "g1", "g2", "--id", "test")
    worker.complete("first", {"1.pgn": b"one", "2.pgn": b"two"}, test="test")
    worker.complete("second", {"1.pgn": b"one"}, test="test")
    remove_file(worker, b"two")
    outputs = worker.client.download_outputs("first", here / "first")
    assert (summarize(outputs), outputs.missing) == ((1, 2, {"expired": 1}), ["2.pgn"])
    games = worker.client.download_games(here / "games", test_id="test")
    assert (summarize(games), games.missing) == ((1, 3, {"expired": 1, "duplicate": 1}), [])
    assert json.loads(cli("tests", "games", "test", "--out", "all.pgn", "--json"))["games"] == 2
    remove_file(worker, b"one")
    cli("tests", "games", "test", "--out", "all.pgn", code=5)
    assert Path("all.pgn").read_bytes() == b"one\n\none\n\n"


def test_the_total_of_a_test_includes_games_without_a_file(cli: Any, worker: Worker, here: Path) -> None:
    cli("settings", "seed", "fleet")
    cli("tests", "start", CONFIG, "random", "heuristic", "--id", "test")
    item = AddWork("test/match", "evaluation", CONFIG, gauntlet="test", params={"meeting": "test"})
    worker.voter.commit_commands(item, ClaimWork("claim", "gpu-1", ("evaluation",)))
    job = worker.voter.machine.state.jobs["test/match.1"]
    worker.voter.commit_commands(CompleteJob(job.job, job.fence, match=build_pair_result("random", "heuristic", 1, 1)))
    worker.complete("stored", {"g.pgn": b"one"}, test="test")
    assert summarize(worker.client.download_games(here, test_id="test")) == (1, 4, {"expired": 3})
    with pytest.raises(NotFound):
        worker.client.download_games(here, test_id="test", kind="games")


def test_a_config_whose_games_have_all_expired_says_how_many(worker: Worker, here: Path) -> None:
    worker.play("item", {f"{number}.txt": bytes([number]) for number in range(3)})
    for number in range(3):
        remove_file(worker, bytes([number]))
    with pytest.raises(NotFound, match="3 games"):
        worker.client.download_games(here, config=CONFIG)


def test_the_games_of_uncounted_files_are_not_reported_as_expired(worker: Worker, here: Path) -> None:
    worker.play("item", {"g.txt": b"one"})
    state = worker.voter.machine.state
    state.artifacts[sha256(b"one")] = replace(state.artifacts[sha256(b"one")], counts={})
    result = worker.client.download_games(here, config=CONFIG)
    assert (summarize(result), result.delivered_files) == ((0, 1, {"uncounted": 1}), 1)


def test_imported_games_are_mentioned_if_the_default_kind_is_records(cli: Any, worker: Worker, here: Path) -> None:
    cli("settings", "seed", "fleet")
    state = worker.voter.machine.state
    name = state.config(CONFIG).selfplay.stage.template
    template = state.template(name)
    outputs = (*template.outputs, OutputRule("*.pgn", "records"))
    worker.voter.commit_commands(change_setting(f"template/{name}", replace(template, outputs=outputs)))
    worker.play("item", {"g.pgn": b"one"}, "records")
    (imported := worker.folder / "club.txt").write_bytes(b"five games")
    worker.client.add_games(imported, CONFIG, 5)
    assert summarize(worker.client.download_games(here, config=CONFIG)) == (1, 6, {"other_kind": 5})
    assert summarize(worker.client.download_games(here, config=CONFIG, kind="games"))[0] == 5
