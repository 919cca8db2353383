"""Downloading the outputs of a work item, the games of a config or a test, and models."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import Any

import pytest

from executors.storage import directory_archive
from ringrift_cluster.client import ClientError
from statemachine.commands.artifacts import ForgetArtifact, RemoveArtifacts
from statemachine.commands.models import RefuseModel
from statemachine.commands.work import AddWork
from tests.ringrift_cluster.cli.commands.stored_outputs import CONFIG, Worker, contents, sha256
from tests.ringrift_cluster.cli.commands.stored_outputs import here as here
from tests.ringrift_cluster.cli.commands.stored_outputs import worker as worker
from tests.support.checkouts import write
from tests.support.fake_voters import FakeVoter
from tests.support.pipes import named_pipe


def test_outputs_of_an_item_are_downloaded_together_or_by_name(cli: Any, worker: Worker, here: Path) -> None:
    (worker.folder / "net").mkdir()
    (worker.folder / "net" / "w.bin").write_bytes(b"weights")
    with (worker.folder / "packed").open("wb") as archive:
        directory_archive.pack(worker.folder / "net", archive)
    packed = (worker.folder / "packed").read_bytes()
    worker.complete("item", {"plots/a.txt": b"a", "../b.txt": b"b", "net": packed}, "file")
    cli("work", "get", "item")
    expected = {"item/plots/a.txt": b"a", "item/b.txt": b"b", "item/net/w.bin": b"weights"}
    assert contents(here) == expected
    assert "plots/a.txt" in cli("work", "show", "item")
    assert cli("work", "get", "item", "plots/a.txt", "--out", "-") == "a"
    assert "plots/a.txt" in cli("work", "get", "item", "c.txt", code=5)
    for words in (("--out", "-"), ("net", "--out", "-"), ("net", "--out", "none/x")):
        cli("work", "get", "item", *words, code=2)
    assert contents(here) == expected

    worker.voter.commit_commands(
        RemoveArtifacts("a test", (hashlib.sha256(b"a").hexdigest(),)), AddWork("waits", "other")
    )
    assert "plots/a.txt" in cli("work", "get", "item", "--out", "rest", code=5)
    assert set(contents(here / "rest")) == {"b.txt", "net/w.bin"}
    cli("work", "get", "waits", code=5)
    with pytest.raises(ClientError):
        worker.client.outputs()


def test_games_of_a_test_are_joined_oldest_first(cli: Any, worker: Worker, here: Path) -> None:
    cli("settings", "seed", "fleet")
    for name in "ab":
        Path(name).write_text(name)
        cli("models", "add", CONFIG, name)
    cli("tests", "start", CONFIG, "g1", "g2", "--id", "test")
    cli("tests", "games", "test", code=5)
    worker.complete("first", {"1.pgn": b"one", "2.pgn": b"two\n", "1.bin": b"x"}, test="test")
    worker.complete("unrelated", {"1.pgn": b"other"})
    worker.complete("second", {"1.pgn": b"three\r\n\r\n", "1.bin": b"y"}, test="test")
    assert json.loads(cli("tests", "games", "test", "--out", "test.pgn", "--json"))["games"] == 3
    assert Path("test.pgn").read_bytes() == b"one\n\ntwo\n\nthree\r\n\r\n"
    cli("tests", "games", "test", "--out", "test.pgn", "--newest", "2")
    assert Path("test.pgn").read_bytes() == b"two\n\nthree\r\n\r\n"
    for out in ("test.bin", "test.sgf", "-"):
        cli("tests", "games", "test", "--out", out, code=1)
    cli("games", "get", CONFIG, "--test", "test", "--out", "all")
    assert len(contents(here / "all")) == 5
    cli("games", "get", CONFIG, "--test", "none", code=5)
    assert CONFIG in cli("games", "get", "square8_2p", "--test", "test", code=1)
    assert {path.name for path in here.iterdir()} == {"a", "b", "test.pgn", "all"}


def test_games_of_a_config_are_downloaded(cli: Any, worker: Worker, here: Path) -> None:
    for number in range(3):
        (path := worker.folder / "games.jsonl").write_text(f"[{number}]")
        worker.client.add_games(path, CONFIG, 2)
    assert cli("games", "get", CONFIG, "--out", "-") == "[0]\n[1]\n[2]\n"
    assert cli("games", "get", CONFIG, "--out", "-", "--newest", "3", "--kind", "games") == "[1]\n[2]\n"
    cli("games", "get", CONFIG, "--kind", "records", code=5)
    cli("games", "get", CONFIG)
    assert sorted(contents(here / f"{CONFIG}-games").values()) == [b"[0]", b"[1]", b"[2]"]


def test_a_download_can_go_to_a_descriptor_of_a_regular_file(cli: Any, worker: Worker, here: Path) -> None:
    worker.complete("item", {"a.txt": b"a"}, "file")
    with Path("redirected").open("wb") as file:
        cli("work", "get", "item", "a.txt", "--out", f"/dev/fd/{file.fileno()}")
    assert contents(here) == {"redirected": b"a"}


def test_a_deleted_model_is_named_by_its_generation(cli: Any, worker: Worker, voter: FakeVoter, here: Path) -> None:
    (file := worker.folder / "net.bin").write_bytes(b"weights")
    digest = json.loads(cli("models", "add", CONFIG, str(file), "--json"))["digest"]
    voter.commit_commands(RefuseModel(CONFIG, digest, "it cannot play"), ForgetArtifact(digest))
    assert "g1" in cli("models", "get", CONFIG, "g1", code=5)
    assert contents(here) == {}


def test_a_digest_alone_names_a_model(cli: Any, worker: Worker, here: Path) -> None:
    digest = worker.add_model(b"weights")
    for name in (digest, digest[:12]):
        assert cli("models", "get", name, "--out", "-") == "weights"
    cli("models", "get", sha256(b"other"), code=5)
    assert contents(here) == {}


def test_imported_models_keep_their_format(cli: Any, worker: Worker, here: Path) -> None:
    (file := worker.folder / "net-0.5.bin.gz").write_bytes(b"weights")
    (directory := worker.folder / "net").mkdir()
    (directory / "w.bin").write_bytes(b"w")
    for model in (file, directory):
        cli("models", "add", CONFIG, str(model))
    for out in ((), ("--out", "new/")):
        cli("models", "get", CONFIG, "g1", *out)
    cli("models", "get", CONFIG, "g2", "--out", "new")
    assert cli("models", "get", CONFIG, "g1", "--out", "-") == "weights"
    cli("models", "get", CONFIG, "g1", "--out", "missing/x.pt", code=2)
    name = f"{CONFIG}-g1.bin.gz"
    assert contents(here) == {name: b"weights", f"new/{name}": b"weights", f"new/{CONFIG}-g2/w.bin": b"w"}


def test_a_model_directory_may_contain_blank_marker_files(cli: Any, worker: Worker, here: Path) -> None:
    Path("net").mkdir()
    for name, content in {"w.bin": "w", "done": "\n", ".gitkeep": ""}.items():
        Path("net", name).write_text(content)
    cli("models", "add", CONFIG, "net")
    cli("models", "get", CONFIG, "g1", "--out", "copy")
    assert contents(here / "copy") == contents(here / "net")


def test_unusable_models_and_unknown_configs_take_no_generation(cli: Any, voter: FakeVoter, here: Path) -> None:
    cli("settings", "seed", "fleet")
    Path("empty").mkdir()
    Path("pointers").mkdir()
    Path("pointers/net.pt").write_text("version https://git-lfs.github.com/spec/v1\n")
    Path("empty.pt").touch()
    for name in ("empty", "empty.pt", "pointers", "pointers/net.pt"):
        cli("models", "add", CONFIG, name, code=2)
    Path("net.pt").write_text("weights")
    assert CONFIG in cli("models", "add", "chess", "net.pt", code=2)
    assert not voter.machine.state.artifacts
    cli("models", "add", "chess", "net.pt", "--force")


@pytest.mark.parametrize(
    "download",
    [
        lambda cli, client, digest, path: cli("work", "get", "item", "a.txt", "--out", str(path)),
        lambda cli, client, digest, path: cli("games", "get", CONFIG, "--kind", "games", "--out", str(path)),
        lambda cli, client, digest, path: client.download(digest, path),
        lambda cli, client, digest, path: client.download_output(digest, path),
        lambda cli, client, digest, path: client.download_games(path, config=CONFIG, kind="games", join=True),
    ],
)
def test_no_download_replaces_a_link_or_a_pipe(cli: Any, worker: Worker, here: Path, download: Any) -> None:
    (games := worker.folder / "a.txt").write_bytes(b"a\n")
    worker.client.add_games(games, CONFIG, 1)
    worker.complete("item", {"a.txt": b"a\n"}, "games")
    digest = hashlib.sha256(b"a\n").hexdigest()
    (link := here / "link.txt").symlink_to("target")
    download(cli, worker.client, digest, link)
    assert link.is_symlink()
    with named_pipe(pipe := here / "pipe.txt") as read_pipe:
        download(cli, worker.client, digest, pipe)
        assert read_pipe() == b"a\n"
    assert contents(here) == {"link.txt": b"a\n", "target": b"a\n"}


def test_a_directory_is_unpacked_behind_a_link_but_not_into_a_pipe(cli: Any, worker: Worker, here: Path) -> None:
    (directory := worker.folder / "net").mkdir()
    (directory / "w.bin").write_bytes(b"w")
    digest = json.loads(cli("models", "add", CONFIG, str(directory), "--force", "--json"))["digest"]
    Path("link").symlink_to("target")
    cli("models", "get", CONFIG, "g1", "--out", "link")
    with named_pipe(pipe := here / "pipe") as read_pipe:
        with pytest.raises(ClientError):
            worker.client.download_output(digest, pipe)
        assert read_pipe() == b""
    assert contents(here) == {"target/w.bin": b"w"}


def test_a_model_directory_with_a_credential_is_not_uploaded(cli: Any, worker: Worker, here: Path) -> None:
    write(here, "net/w.bin", "net/.env")
    before = worker.client.artifacts().artifacts
    assert ".env" in cli("models", "add", CONFIG, "net", "--force", code=2)
    assert worker.client.artifacts().artifacts == before
    write(here, "net/.ringriftignore", text="!/.env")
    cli("models", "add", CONFIG, "net", "--force")


def test_a_token_is_not_written_to_a_file_named_like_stdout(cli: Any, here: Path) -> None:
    cli("cluster", "tokens", "add", "reader", "--out", "-", code=2)
    assert contents(here) == {}


def test_a_renewed_certificate_replaces_the_targets_of_links(cli: Any, here: Path) -> None:
    cli("cluster", "certs", "init")
    cli("cluster", "certs", "issue", "a")
    for name in ("a.key", "a.crt"):
        Path("certs", name).rename(name)
        Path("certs", name).symlink_to(here / name)
    before = contents(here)
    cli("cluster", "certs", "renew", "a")
    after = contents(here)
    assert all(before[name] != after[name] == after[f"certs/{name}"] for name in ("a.key", "a.crt"))
    assert Path("a.key").stat().st_mode & 0o777 == 0o600
