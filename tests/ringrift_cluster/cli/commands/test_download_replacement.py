"""A download skips an identical file, and replaces a different one only if the user has named it."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from ringrift_cluster.client import Unavailable
from ringrift_cluster.client.artifact_reader import ArtifactReader, Piece
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.problems import ProblemDocument
from statemachine.commands.artifacts import RemoveArtifacts
from tests.ringrift_cluster.cli.commands.stored_outputs import CONFIG, Worker, contents, sha256
from tests.ringrift_cluster.cli.commands.stored_outputs import here as here
from tests.ringrift_cluster.cli.commands.stored_outputs import worker as worker
from tests.support.messages import mentions


@pytest.fixture
def transferred(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The digests of the small artifacts that were transferred."""
    digests: list[str] = []
    read_piece = ArtifactReader.read_piece

    def record_transfer(reader: ArtifactReader) -> Flow[Piece]:
        piece = yield from read_piece(reader)
        digests.append(sha256(piece.data))
        return piece

    monkeypatch.setattr(ArtifactReader, "read_piece", record_transfer)
    return digests


def read_inodes(folder: Path) -> dict[Path, int]:
    return {path: path.stat().st_ino for path in folder.rglob("*")}


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("work get item b.txt", "b.txt"),
        ("work get item b.txt --out mine", "mine/b.txt"),
        ("work get item b.txt --out mine/", "mine/b.txt"),
        ("work get item --out mine", "mine/b.txt"),
        ("work get item --out mine", "mine/b.txt/inside"),
        ("work get item --out mine", "mine/plots"),
        ("work get item", "item/net/w.bin"),
        ("work get item net", "net/w.bin"),
        (f"games get {CONFIG} --out mine", f"mine/{sha256(b'game')[:12]}-g.pgn"),
        (f"models get {CONFIG} g1", f"{CONFIG}-g1"),
        (f"models get {CONFIG} g1 --out mine", f"mine/{CONFIG}-g1"),
    ],
)
def test_an_unnamed_file_is_refused_before_any_transfer(
    cli: Any, worker: Worker, here: Path, transferred: list[str], command: str, name: str
) -> None:
    outputs = {"a.txt": b"a", "b.txt": b"b", "plots/c.txt": b"c", "net": worker.pack({"w.bin": b"w"})}
    worker.complete("item", outputs, "file")
    worker.play("first", {"f.pgn": b"first", "g.pgn": b"game"})
    worker.add_model(b"weights")
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_bytes(b"mine")
    before = read_inodes(here)
    cli(*command.split(), code=2)
    assert (contents(here), read_inodes(here), transferred) == ({name: b"mine"}, before, [])


def test_a_repeated_download_transfers_only_new_files(
    cli: Any, worker: Worker, here: Path, transferred: list[str]
) -> None:
    state = worker.pack({"z": b"older", "a": b"newer"}, keep_order=True)
    worker.complete("item", {"a.txt": b"a", "net": worker.pack({"sub/w.bin": b"w"}), "state": state}, "file")
    worker.play("first", {"g.pgn": b"one"})
    worker.add_model(b"weights")
    commands = ["work get item", "work get item net", f"games get {CONFIG}", f"models get {CONFIG} g1 --out best.pt"]
    for command in commands:
        cli(*command.split())
    before = read_inodes(here)
    transferred.clear()
    results = [json.loads(cli(*command.split(), "--json")) for command in commands]
    assert [result.get("unchanged_files") or result["unchanged"] for result in results] == [3, 1, 1, True]
    worker.play("second", {"g.pgn": b"two"})
    result = json.loads(cli("games", "get", CONFIG, "--json"))
    assert (result["games"], result["unchanged_files"], transferred) == (2, 1, [sha256(b"two")])
    assert before.items() < read_inodes(here).items()


def test_a_named_file_is_replaced_unless_it_is_identical(cli: Any, worker: Worker, here: Path) -> None:
    worker.complete("item", {"a.txt": b"a"}, "file")
    worker.play("first", {"g.pgn": b"game\n\n"})
    worker.add_model(b"weights")
    Path("out.pgn.part").write_bytes(b"mine")
    for command, content in {
        "work get item a.txt": b"a",
        f"games get {CONFIG}": b"game\n\n",
        f"models get {CONFIG} g1": b"weights",
    }.items():
        cli(*command.split(), "--out", "out.pgn")
        before = read_inodes(here)
        cli(*command.split(), "--out", "out.pgn")
        assert (contents(here), read_inodes(here)) == ({"out.pgn": content, "out.pgn.part": b"mine"}, before)


def test_outputs_with_the_same_local_name_do_not_replace_each_other(worker: Worker, here: Path) -> None:
    worker.complete("item", {"a.txt": b"first", "../a.txt": b"second"}, "file")
    with pytest.raises(FileExistsError):
        worker.client.download_outputs("item", here)
    assert contents(here) == {"a.txt": b"first"}


def test_a_named_directory_follows_the_model(cli: Any, worker: Worker, here: Path) -> None:
    first_digest = worker.add_model(worker.pack({"w.bin": b"1", "old.txt": b"old"}))
    worker.add_model(worker.pack({"w.bin": b"2"}))
    cli("models", "get", CONFIG, "g1", "--out", "champion")
    before = read_inodes(here)
    cli("models", "get", CONFIG, "g1", "--out", "champion")
    assert read_inodes(here) == before
    cli("models", "get", CONFIG, "g2", "--out", "champion")
    assert contents(here) == {"champion/w.bin": b"2"}
    worker.client.download_output(first_digest, Path("champion"))
    assert contents(here / "champion") == {"w.bin": b"1", "old.txt": b"old"}
    assert [path.name for path in here.iterdir()] == ["champion"]


def test_a_directory_is_replaced_after_its_model_has_expired(cli: Any, worker: Worker, here: Path) -> None:
    first_digest = worker.add_model(worker.pack({"w.bin": b"1"}))
    worker.add_model(worker.pack({"w.bin": b"2"}))
    cli("models", "get", CONFIG, "g1", "--out", "champion")
    del worker.voter.machine.state.artifacts[first_digest]
    cli("models", "get", CONFIG, "g2", "--out", "champion")
    assert contents(here) == {"champion/w.bin": b"2"}


@pytest.mark.parametrize("changed_name", ["w.bin", "notes.txt"])
def test_a_directory_that_the_user_has_changed_is_kept(cli: Any, worker: Worker, here: Path, changed_name: str) -> None:
    worker.add_model(worker.pack({"w.bin": b"1"}))
    digest = worker.add_model(worker.pack({"w.bin": b"2"}))
    cli("models", "get", CONFIG, "g1", "--out", "champion")
    Path("champion", changed_name).write_bytes(b"mine")
    before = contents(here), read_inodes(here)
    cli("models", "get", CONFIG, "g2", "--out", "champion", code=2)
    with pytest.raises(FileExistsError):
        worker.client.download_output(digest, Path("champion"))
    assert (contents(here), read_inodes(here)) == before


@pytest.mark.parametrize(("current_directory", "out"), [(".", "champion/"), ("champion", "."), ("champion/sub", "..")])
def test_a_slash_or_the_current_directory_keeps_an_earlier_download(
    cli: Any, worker: Worker, here: Path, monkeypatch: pytest.MonkeyPatch, current_directory: str, out: str
) -> None:
    for content in (b"1", b"2"):
        worker.add_model(worker.pack({"sub/w.bin": content}))
    cli("models", "get", CONFIG, "g1", "--out", "champion")
    monkeypatch.chdir(current_directory)
    cli("models", "get", CONFIG, "g2", "--out", out)
    assert contents(here / "champion") == {"sub/w.bin": b"1", f"{CONFIG}-g2/sub/w.bin": b"2"}


def test_a_file_and_a_directory_do_not_replace_each_other(cli: Any, worker: Worker, here: Path) -> None:
    worker.add_model(worker.pack({"w.bin": b"1"}))
    file_digest = worker.add_model(b"weights")
    Path("file").write_bytes(b"mine")
    cli("models", "get", CONFIG, "g1", "--out", "file", code=2)
    cli("models", "get", CONFIG, "g1", "--out", "directory")
    with pytest.raises(FileExistsError):
        worker.client.download_output(file_digest, Path("directory"))
    assert contents(here) == {"file": b"mine", "directory/w.bin": b"1"}


def test_an_interrupted_replacement_restores_the_directory(
    worker: Worker, here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    old_digest, new_digest = (worker.add_model(worker.pack({"w.bin": content})) for content in (b"1", b"2"))
    worker.client.download_output(old_digest, here / "champion")
    rename = Path.rename

    def interrupt_rename_of_draft(source: Path, target: Path) -> Path:
        if source.name == target.name:
            raise KeyboardInterrupt
        return rename(source, target)

    monkeypatch.setattr(Path, "rename", interrupt_rename_of_draft)
    with pytest.raises(KeyboardInterrupt):
        worker.client.download_output(new_digest, here / "champion")
    assert contents(here) == {"champion/w.bin": b"1"}


def test_an_interrupted_transfer_leaves_the_old_file(
    cli: Any, worker: Worker, here: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    worker.play("item", {"1.pgn": b"one", "2.pgn": b"two", "3.pgn": b"three"})
    read_piece = ArtifactReader.read_piece
    interrupted_readers = set()

    def fail_in_third_file(reader: ArtifactReader) -> Flow[Piece]:
        if reader in interrupted_readers:
            raise Unavailable(ProblemDocument("saturated", "the node is busy"))
        piece = yield from read_piece(reader)
        if piece.data != b"three":
            return piece
        interrupted_readers.add(reader)
        return Piece(b"th", is_last=False)

    monkeypatch.setattr(ArtifactReader, "read_piece", fail_in_third_file)
    Path("all.pgn").write_bytes(b"old")
    cli("games", "get", CONFIG, "--out", "all.pgn", code=3)
    cli("work", "get", "item", "3.pgn", "--out", "all.pgn", code=3)
    assert mentions(cli("work", "get", "item", code=3), 2, 3)
    assert contents(here) == {"all.pgn": b"old", "item/1.pgn": b"one", "item/2.pgn": b"two"}


def test_a_local_copy_of_an_expired_output_completes_the_download(cli: Any, worker: Worker, here: Path) -> None:
    worker.complete("item", {"a.txt": b"a"}, "file")
    cli("work", "get", "item")
    worker.voter.commit_commands(RemoveArtifacts("a test", (sha256(b"a"),)))
    assert json.loads(cli("work", "get", "item", "--json"))["unchanged_files"] == 1
