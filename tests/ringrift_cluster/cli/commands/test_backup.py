"""Backups: what they contain, and what happens when a file is missing or damaged."""

from __future__ import annotations

import bz2
import errno
import gzip
import io
import json
import lzma
import os
import random
import sys
import tarfile
import tempfile
import tracemalloc
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from executors.storage.paced_writes import PacedFile
from executors.storage.store import BlobStore
from executors.types import MAX_BATCH_FILES, SMALL_FILE_BYTES
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands import backup_destination, backup_files, backup_output, restore_staging
from ringrift_cluster.cli.commands.backup_destination import open_backup_destination
from ringrift_cluster.client.artifact_reader import PIECE_BYTES
from ringrift_cluster.client.destinations import DRAFT_SUFFIX
from statemachine.artifacts.training_needs import find_model_to_continue_training
from statemachine.commands.artifacts import DropHolder, ForgetArtifact, RegisterArtifact
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.models import KeepModel, PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import LeavePeer
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.snapshot_format import MAGIC, SnapshotDamaged
from statemachine.types import Evidence, Input, Output
from tests.ringrift_cluster.cli.calls import runner
from tests.support.backups import read_backup
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions
from tests.support.pipes import named_pipe
from tests.support.state_machine import (
    CONFIG,
    add_claimable_work,
    change_setting,
    claim_work,
    define_game_config,
    define_template,
    digest_of,
)


@pytest.fixture
def store(server: tuple[Services, str]) -> BlobStore:
    return server[0].files.blobs


@pytest.fixture
def digests(voter: FakeVoter, store: BlobStore) -> dict[str, str]:
    """Give the cluster models, code and games; return their digests by name, which is also their content."""
    voter.commit_commands(define_template(), define_game_config())
    kinds = dict.fromkeys(("kept", "old", "previous", "champion", "candidate"), "model")
    kinds |= dict.fromkeys(("old code", "previous code", "code"), "project") | {"games": "games"}
    digests = {name: store.add(name.encode()) for name in kinds}
    voter.commit_commands(
        *(RegisterArtifact(digests[name], len(name), kind, CONFIG, "a") for name, kind in kinds.items())
    )
    champion = ""
    for name in ("kept", "old", "previous", "champion"):
        voter.commit_commands(PromoteModel(CONFIG, digests[name], champion, Evidence(kind="operator", note="by hand")))
        champion = digests[name]
    versions = tuple(ProjectVersion(digests[name]) for name, kind in kinds.items() if kind == "project")
    project = ProjectVersions(versions, digests["code"], before=digests["previous code"])
    voter.commit_commands(KeepModel(digests["kept"], keep=True), change_setting("project/othello", project))
    return digests


@pytest.fixture
def file(tmp_path: Path) -> Path:
    (tmp_path / "backups").mkdir()
    return tmp_path / "backups" / "cluster.backup"


def restore(cli: Any, file: Path, code: int = 0) -> str:
    data_dir = file.parent.with_name("new")
    return cli(
        "cluster",
        "restore",
        str(file),
        "--data-dir",
        str(data_dir),
        "--cluster",
        "n=127.0.0.1:9000",
        "--json",
        code=code,
    )


def read_restored_contents(file: Path) -> set[str]:
    store = BlobStore(file.parent.with_name("new") / "artifacts")
    return {store.path_for_digest(digest).read_text() for digest in store.digests()}


def list_digests(entries: Iterable[dict[str, Any]]) -> set[str]:
    return {entry["digest"] for entry in entries}


@pytest.mark.parametrize("options", [(), ("--with-files",), ("--all-files",), ("--with-files", "--all-files")])
def test_a_backup_has_every_file(cli: Any, digests: dict[str, str], file: Path, options: tuple[str, ...]) -> None:
    taken = json.loads(cli("cluster", "backup", str(file), *options, "--json"))
    assert list_digests(taken["files"]) == set(digests.values())
    assert list(file.parent.iterdir()) == [file]
    assert (file.stat().st_mode & 0o777, file.stat().st_size) == (0o600, taken["size_bytes"])
    restored = json.loads(restore(cli, file))
    assert (restored["files"], restored["missing"], restored["index"]) == (taken["files"], [], taken["index"])
    assert read_restored_contents(file) == set(digests)
    assert {path.name for path in file.parent.with_name("new").iterdir()} == {"artifacts", "lock", "raft"}


def test_files_of_every_size_survive(
    cli: Any, url: str, voter: FakeVoter, store: BlobStore, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes = [*range(MAX_BATCH_FILES + 5), *[SMALL_FILE_BYTES] * 5, SMALL_FILE_BYTES + 1, PIECE_BYTES, PIECE_BYTES + 1]
    digests = {store.add(random.Random(number).randbytes(size)): size for number, size in enumerate(sizes)}
    voter.commit_commands(*(RegisterArtifact(digest, size, "games", CONFIG, "a") for digest, size in digests.items()))
    monkeypatch.setattr(backup_output, "LOG_INTERVAL_S", 0.0)
    result = runner.invoke(app, ["cluster", "backup", str(file), "--api", url])
    assert mentions(result.stderr.splitlines()[-1], "100%", len(sizes))
    assert result.stdout.count(CONFIG) == 1
    assert list_digests(json.loads(restore(cli, file))["files"]) == digests.keys()
    assert BlobStore(file.parent.with_name("new") / "artifacts").digests() == digests.keys()


def train_with_state(voter: FakeVoter, store: BlobStore) -> dict[str, str]:
    """Complete four training jobs; return the digests of their models and states by content."""
    voter.commit_commands(define_template(state=True), define_game_config())
    digests, inputs = {}, ()
    for run in ("champion", "old", "previous", "newest"):
        kinds = {run: "model", f"{run} state": TRAINING_STATE}
        digests |= {name: store.add(name.encode()) for name in kinds}
        item = replace(add_claimable_work(run, "training"), inputs=inputs)
        origin = build_pipeline_origin(Purpose.TRAINING)
        voter.commit_commands(add_item_origin(item, origin), claim_work(run, "a"))
        job = voter.machine.state.jobs[f"{run}.1"]
        outputs = tuple(Output(kind, digests[name], len(name), kind) for name, kind in kinds.items())
        voter.commit_commands(CompleteJob(job.job, job.fence, outputs=outputs))
        inputs = (Input("init", digests[run]), Input("state", digests[f"{run} state"]))
        if run == "champion":
            voter.commit_commands(PromoteModel(CONFIG, digests[run], "", Evidence(kind="operator", note="by hand")))
    return digests


def test_restore_brings_back_the_training_states(cli: Any, voter: FakeVoter, store: BlobStore, file: Path) -> None:
    digests = train_with_state(voter, store)
    cli("cluster", "backup", str(file))
    restore(cli, file)
    assert read_restored_contents(file) == set(digests)
    model = find_model_to_continue_training(read_backup(file).machine.state, CONFIG)
    assert model is not None
    assert (model.digest, model.state) == (digests["newest"], digests["newest state"])


@pytest.mark.usefixtures("digests")
def test_a_state_only_backup_is_a_bare_snapshot(cli: Any, file: Path) -> None:
    for option in ("--allow-missing", "--with-files", "--all-files"):
        cli("cluster", "backup", str(file), "--state-only", option, code=2)
    assert not file.exists()
    for _ in range(2):
        assert (
            json.loads(cli("cluster", "backup", str(file), "--state-only", "--json"))["size_bytes"]
            == file.stat().st_size
        )
    assert read_backup(file).manifest is None


@pytest.mark.parametrize("compress", [bytes, gzip.compress])
@pytest.mark.usefixtures("digests")
def test_a_state_only_backup_never_replaces_one_with_files(
    cli: Any, file: Path, compress: Callable[[bytes], bytes]
) -> None:
    cli("cluster", "backup", str(file))
    file.write_bytes(earlier := compress(file.read_bytes()))
    (link := file.with_name("link")).symlink_to(file.name)
    for name in (file, link):
        cli("cluster", "backup", str(name), "--state-only", code=2)
    assert file.read_bytes() == earlier
    assert set(file.parent.iterdir()) == {file, link}


@pytest.mark.parametrize("name", ["champion", "old code", "games"])
@pytest.mark.parametrize("damaged", [False, True])
def test_a_missing_or_damaged_file_is_never_left_out_silently(
    cli: Any, digests: dict[str, str], store: BlobStore, file: Path, name: str, damaged: bool
) -> None:
    digest, words = digests[name], ["cluster", "backup", str(file), "--json"]
    store.path_for_digest(digest).unlink()
    if damaged:
        store.path_for_digest(digest).write_text(name.upper())
    file.write_text("earlier")
    assert digest[:12] in cli(*words, code=3)
    assert [path.read_text() for path in file.parent.iterdir()] == ["earlier"]
    assert list_digests(json.loads(cli(*words, "--allow-missing"))["missing"]) == {digest}
    assert list_digests(json.loads(restore(cli, file))["missing"]) == {digest}
    assert read_restored_contents(file) == digests.keys() - {name}


@pytest.mark.parametrize("damage", [lambda data: data[:-1], lambda data: data[:PIECE_BYTES], lambda data: data[::-1]])
def test_a_large_file_that_fails_midway_does_not_spoil_the_archive(
    cli: Any, voter: FakeVoter, store: BlobStore, digests: dict[str, str], file: Path, damage: Callable[[bytes], bytes]
) -> None:
    digest = store.add(content := b"1" + bytes(PIECE_BYTES + 9))
    voter.commit_commands(RegisterArtifact(digest, len(content), "model", CONFIG, "a"))
    store.path_for_digest(digest).unlink()
    store.path_for_digest(digest).write_bytes(damage(content))
    cli("cluster", "backup", str(file), code=3)
    for _ in range(2):  # The remains of the file do not count as a copy that would be lost.
        cli("cluster", "backup", str(file), "--allow-missing")
    assert list_digests(json.loads(restore(cli, file))["missing"]) == {digest}
    assert read_restored_contents(file) == set(digests)
    store.path_for_digest(digest).unlink()


@pytest.mark.usefixtures("digests")
def test_the_files_of_dead_nodes_and_lost_files_are_reported_together(cli: Any, voter: FakeVoter, file: Path) -> None:
    absent, lost = digest_of("absent"), digest_of("lost")
    voter.commit_commands(*(RegisterArtifact(digest, 5, "games", CONFIG, "gpu-1") for digest in (absent, lost)))
    voter.commit_commands(DropHolder(lost, "gpu-1"), LeavePeer("gpu-1", 1))
    assert mentions(cli("cluster", "backup", str(file), code=3), absent[:12], lost[:12], "gpu-1")
    assert not list(file.parent.iterdir())
    assert list_digests(json.loads(cli("cluster", "backup", str(file), "--allow-missing", "--json"))["missing"]) == {
        absent,
        lost,
    }


def test_an_incomplete_backup_never_replaces_the_copy_of_a_file_that_it_lacks(
    cli: Any, digests: dict[str, str], store: BlobStore, file: Path
) -> None:
    words = ("cluster", "backup", str(file), "--allow-missing")
    cli(*words)
    earlier = file.read_bytes()
    store.path_for_digest(digests["games"]).unlink()
    assert digests["games"][:12] in cli(*words, code=3)
    assert [path.read_bytes() for path in file.parent.iterdir()] == [earlier]
    file.unlink()
    cli(*words)
    cli(*words)


@pytest.mark.parametrize("busy_snapshots", [1, 3, backup_files.MAX_SNAPSHOTS])
def test_a_file_that_expires_during_the_backup_is_replaced_by_a_newer_state(
    cli: Any,
    voter: FakeVoter,
    store: BlobStore,
    digests: dict[str, str],
    file: Path,
    monkeypatch: pytest.MonkeyPatch,
    busy_snapshots: int,
) -> None:
    take_snapshot, games = voter.snapshot_file, [digests["games"]]

    async def take_snapshot_and_replace_games(max_behind: int = 0) -> Any:
        snapshot = await take_snapshot(max_behind)
        if len(games) <= busy_snapshots:
            store.path_for_digest(games[-1]).unlink()
            games.append(store.add(b"games %02d" % len(games)))
            voter.commit_commands(
                ForgetArtifact(games[-2], "old"), RegisterArtifact(games[-1], 8, "games", CONFIG, "a")
            )
        return snapshot

    monkeypatch.setattr(voter, "snapshot_file", take_snapshot_and_replace_games)
    if busy_snapshots == backup_files.MAX_SNAPSHOTS:
        cli("cluster", "backup", str(file), code=3)
        assert not file.exists()
        return
    cli("cluster", "backup", str(file))
    listed = read_backup(file).machine.state.artifacts.keys()
    assert listed == {*digests.values(), games[-1]} - {games[0]}
    assert list_digests(json.loads(restore(cli, file))["files"]) == listed
    with tarfile.open(file) as tar:
        assert len(tar.getnames()) == len(listed) + 2, "no file is copied twice"


@pytest.mark.usefixtures("digests")
def test_two_backups_never_share_a_draft(cli: Any, file: Path) -> None:
    file.with_name(file.name + DRAFT_SUFFIX).write_text("the draft of a killed backup")
    with open_backup_destination(str(file)) as destination:
        destination.out.write(b"first")
        cli("cluster", "backup", str(file), code=2)
    assert [path.read_text() for path in file.parent.iterdir()] == ["first"]


@pytest.mark.usefixtures("digests")
def test_a_failed_sync_of_one_step_fails_the_backup(cli: Any, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    errors = [OSError(errno.EIO, "Input/output error")]

    def fail_once(descriptor: int) -> None:
        if errors:
            raise errors.pop()

    monkeypatch.setattr(backup_destination, "STEP_BYTES", 1)
    monkeypatch.setattr(backup_destination, "sync_descriptor", fail_once)
    file.write_text("earlier")
    cli("cluster", "backup", str(file), code=2)
    assert [path.read_text() for path in file.parent.iterdir()] == ["earlier"]


def test_a_backup_that_cannot_fit_is_refused_at_once(cli: Any, voter: FakeVoter, file: Path) -> None:
    voter.commit_commands(RegisterArtifact(digest_of("huge"), 1 << 50, "games", CONFIG, "a"))
    assert str(file.parent) in cli("cluster", "backup", str(file), code=2)
    assert not list(file.parent.iterdir())


def rewrite(file: Path, change: Callable[[dict[str, bytes]], object]) -> None:
    with tarfile.open(file) as tar:
        members = {member.name: tar.extractfile(member).read() for member in tar}
    change(members)
    with tarfile.open(file, "w") as tar:
        for name, content in members.items():
            member = tarfile.TarInfo(name)
            member.size = len(content)
            tar.addfile(member, io.BytesIO(content))


@pytest.mark.system
@pytest.mark.parametrize(
    "damage",
    [
        lambda members, champion: members.pop(champion),
        lambda members, champion: members.update({champion: b"CHAMPION"}),
        lambda members, _: members.pop("manifest.json"),
        lambda members, _: members.update({"state.snap": members["state.snap"][:-1]}),
        lambda members, _: members.update({"manifest.json": b'{"format": 2, "files": [], "missing": []}'}),
        lambda members, _: members.update({"manifest.json": members["manifest.json"].replace(b"files", b"filez")}),
    ],
)
def test_a_damaged_archive_changes_nothing(
    cli: Any, digests: dict[str, str], file: Path, tmp_path: Path, damage: Callable[..., object]
) -> None:
    cli("cluster", "backup", str(file))
    rewrite(file, lambda members: damage(members, f"artifacts/{digests['champion']}"))
    restore(cli, file, code=2)
    assert not (tmp_path / "new").exists()


@pytest.mark.system
@pytest.mark.usefixtures("digests")
def test_random_damage_is_detected_or_loses_nothing(cli: Any, file: Path) -> None:
    cli("cluster", "backup", str(file))
    whole, original, rng = file.read_bytes(), read_backup(file), random.Random(1)
    detected = 0
    for _ in range(200):
        at = rng.randrange(len(whole))
        file.write_bytes(whole[:at] + rng.choice((b"", bytes([whole[at] ^ 1]) + whole[at + 1 :])))
        try:
            contents = read_backup(file)
        except SnapshotDamaged:
            detected += 1
        else:
            assert contents.header == original.header
            assert [one.digest for one in contents.manifest.files] == [one.digest for one in original.manifest.files]
    assert detected > 50


@pytest.mark.parametrize("failing_step", [(PacedFile, "write"), (restore_staging, "sync_descriptor")])
@pytest.mark.usefixtures("digests")
def test_a_restore_that_fills_the_disk_leaves_no_voter_and_can_be_repeated(
    cli: Any, file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing_step: tuple[object, str]
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    cli("cluster", "backup", str(file))
    with monkeypatch.context() as patch:
        patch.setattr(*failing_step, full)
        restore(cli, file, code=2)
    assert not (tmp_path / "new").exists()
    assert json.loads(restore(cli, file))["files"]


@pytest.mark.system
@pytest.mark.usefixtures("digests")
def test_files_are_streamed(cli: Any, voter: FakeVoter, store: BlobStore, file: Path) -> None:
    size_bytes = 128 << 20
    digest = store.add(bytes(size_bytes))
    voter.commit_commands(RegisterArtifact(digest, size_bytes, "model", CONFIG, "a"))
    cli("cluster", "backup", str(file))  # loads the modules
    tracemalloc.start()
    try:
        cli("cluster", "backup", str(file))
        restored = json.loads(restore(cli, file))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert digest in [entry["digest"] for entry in restored["files"]]
    assert peak_bytes < size_bytes / 2


@pytest.fixture
def temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (directory := tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    return directory


WITH_AND_WITHOUT_FILES = pytest.mark.parametrize("options", [(), ("--state-only",)])
COMPRESSORS = pytest.mark.parametrize("compress", [gzip.compress, lzma.compress, bz2.compress])


@WITH_AND_WITHOUT_FILES
@pytest.mark.usefixtures("digests")
def test_a_backup_can_be_piped_to_a_restore(
    url: str, tmp_path: Path, temporary_directory: Path, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...]
) -> None:
    monkeypatch.chdir(temporary_directory)
    taken = runner.invoke(app, ["cluster", "backup", "-", *options, "--json", "--api", url])
    summary = json.loads(taken.stderr)
    assert (taken.exit_code, len(taken.stdout_bytes)) == (0, summary["size_bytes"])
    words = ["cluster", "restore", "-", "--data-dir", str(tmp_path / "new"), "--cluster", "n=127.0.0.1:9000", "--json"]
    restored = json.loads(runner.invoke(app, words, input=taken.stdout_bytes).stdout)
    assert (restored["index"], restored["files"]) == (summary["index"], summary["files"])
    assert not list(temporary_directory.iterdir())


@WITH_AND_WITHOUT_FILES
@pytest.mark.usefixtures("digests")
def test_a_backup_replaces_neither_a_link_nor_a_pipe(cli: Any, file: Path, options: tuple[str, ...]) -> None:
    file.write_text("earlier")
    (link := file.with_name("link")).symlink_to(file.name)
    cli("cluster", "backup", str(link), *options)
    assert link.is_symlink()
    index = read_backup(file).header.index
    with named_pipe(pipe := file.with_name("pipe")) as read_pipe:
        assert not cli("cluster", "backup", str(pipe), *options)
        file.write_bytes(read_pipe())
    assert read_backup(file).header.index >= index
    assert set(file.parent.iterdir()) == {file, link, pipe}


@pytest.mark.usefixtures("digests")
def test_a_file_can_be_named_like_stdout(cli: Any, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(file.parent)
    cli("cluster", "backup", "./-")
    assert Path("-").is_file()
    cli("cluster", "restore", "./-", "--data-dir", "new", "--cluster", "n=127.0.0.1:9000")


def test_the_stream_of_a_failed_backup_cannot_be_restored(
    cli: Any, url: str, digests: dict[str, str], store: BlobStore, file: Path
) -> None:
    store.path_for_digest(digests["games"]).unlink()
    taken = runner.invoke(app, ["cluster", "backup", "-", "--api", url])
    assert taken.exit_code == 3
    file.write_bytes(taken.stdout_bytes)
    restore(cli, file, code=2)
    assert not file.parent.with_name("new").exists()


@pytest.mark.usefixtures("digests")
def test_a_backup_fails_if_the_reader_of_its_pipe_exits(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    monkeypatch.setattr(backup_destination, "open_stream", lambda _: os.fdopen(writer, "wb"))
    cli("cluster", "backup", "-", code=2)


@pytest.mark.usefixtures("digests")
def test_a_terminal_is_refused(cli: Any, file: Path) -> None:
    controller, terminal = os.openpty()
    with os.fdopen(controller, "rb"), os.fdopen(terminal, "wb"):
        file.symlink_to(f"/dev/fd/{terminal}")
        cli("cluster", "backup", str(file), code=2)
        restore(cli, file, code=2)


@pytest.mark.usefixtures("digests")
def test_a_stream_that_also_receives_stderr_is_refused(url: str, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with file.open("w") as output, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", output)
        patch.setattr(sys, "stderr", output)
        code = app.main(["cluster", "backup", "-", "--api", url], standalone_mode=False)
    assert code == 2
    assert MAGIC not in file.read_bytes()


@pytest.mark.system
@COMPRESSORS
@WITH_AND_WITHOUT_FILES
@pytest.mark.usefixtures("digests")
def test_a_compressed_backup_is_restored_unless_it_is_damaged(
    cli: Any,
    file: Path,
    tmp_path: Path,
    temporary_directory: Path,
    options: tuple[str, ...],
    compress: Callable[[bytes], bytes],
) -> None:
    taken = json.loads(cli("cluster", "backup", str(file), *options, "--json"))
    plain = file.read_bytes()
    whole = compress(plain)
    middle = len(whole) // 2
    flipped = whole[:middle] + bytes([whole[middle] ^ 1]) + whole[middle + 1 :]
    for damaged in (whole[:7], whole[:middle], whole[:-1], flipped, compress(plain[: len(plain) // 4])):
        file.write_bytes(damaged)
        restore(cli, file, code=2)
        assert not (tmp_path / "new").exists()
    file.write_bytes(compress(plain[:100]) + compress(plain[100:]))  # Parallel compressors write several streams.
    restored = json.loads(restore(cli, file))
    assert (restored["index"], restored["files"]) == (taken["index"], taken["files"])
    assert set(BlobStore(tmp_path / "new" / "artifacts").digests()) == {entry["digest"] for entry in taken["files"]}
    assert not list(temporary_directory.iterdir())


@pytest.mark.parametrize(
    ("content", "command"),
    [(b"\x04\x22\x4d\x18...", "lz4 -d"), (b"PK\x03\x04...", "unzip"), (gzip.compress(b"PK\x03\x04..."), "unzip")],
    ids=["lz4", "zip", "zip in gzip"],
)
def test_another_compression_is_refused_with_its_command(cli: Any, file: Path, content: bytes, command: str) -> None:
    file.write_bytes(content)
    assert f"`{command}`" in restore(cli, file, code=2)


@pytest.mark.usefixtures("digests")
def test_a_restore_needs_no_temporary_directory(cli: Any, file: Path, temporary_directory: Path) -> None:
    cli("cluster", "backup", str(file))
    file.write_bytes(gzip.compress(file.read_bytes()))
    temporary_directory.rmdir()
    assert json.loads(restore(cli, file))["files"]


def test_a_failed_restore_keeps_the_files_of_the_data_directory(cli: Any, digests: dict[str, str], file: Path) -> None:
    cli("cluster", "backup", str(file))
    whole = file.read_bytes()
    old_store = BlobStore(file.parent.with_name("new") / "artifacts")
    old_store.add(b"champion")
    old_store.add(b"newer than the backup")
    file.write_bytes(whole[: whole.index(b"manifest.json")])
    restore(cli, file, code=2)
    assert read_restored_contents(file) == {"champion", "newer than the backup"}
    file.write_bytes(whole)
    restore(cli, file)
    assert read_restored_contents(file) == {*digests, "newer than the backup"}
