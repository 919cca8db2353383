"""Backups with files: what they contain, and what happens when a file is missing or damaged."""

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
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from executors.storage.store import BlobStore
from executors.storage.writers import BlobWriter
from ringrift_cluster.api.context import Services
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands import backup, backup_files
from ringrift_cluster.raft import backup_archive
from statemachine.artifacts.training_needs import find_model_to_continue_training
from statemachine.commands.artifacts import AddHolder, DropHolder, RegisterArtifact, RemoveArtifacts
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.models import KeepModel, PromoteModel
from statemachine.commands.origins import Purpose
from statemachine.models.training_line import find_head
from statemachine.origins import add_item_origin, build_pipeline_origin
from statemachine.schema.artifacts import LOSS_CURVES, TRAINING_STATE
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.snapshot_format import MAGIC, SnapshotDamaged
from statemachine.types import Evidence, Input, Output
from tests.ringrift_cluster.cli.calls import runner
from tests.support.fake_voters import FakeVoter
from tests.support.pipes import named_pipe
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_claimable_work,
    change_setting,
    claim_work,
    define_game_config,
    define_template,
    join_node,
)

REQUIRED, OPTIONAL = ("champion", "kept", "code"), ("previous", "candidate", "previous code")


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


def test_restore_brings_back_the_files_that_training_needs(
    cli: Any, digests: dict[str, str], file: Path, tmp_path: Path
) -> None:
    taken = json.loads(cli("cluster", "backup", str(file), "--with-files", "--json"))
    expected = {digests[name]: name in REQUIRED for name in (*REQUIRED, *OPTIONAL)}
    assert {entry["digest"]: entry["required"] for entry in taken["files"]} == expected
    assert list(file.parent.iterdir()) == [file]
    assert file.stat().st_mode & 0o777 == 0o600
    restored = json.loads(restore(cli, file))
    assert (restored["files"], restored["missing"], restored["index"]) == (taken["files"], [], taken["index"])
    new = BlobStore(tmp_path / "new" / "artifacts")
    assert {new.path_for_digest(digest).read_text() for digest in new.digests()} == {*REQUIRED, *OPTIONAL}


def test_many_loss_files_share_a_row_of_the_summary(cli: Any, voter: FakeVoter, store: BlobStore, file: Path) -> None:
    digests = {store.add(bytes([number])) for number in range(backup.MAX_LISTED_FILES + 1)}
    voter.commit_commands(
        join_node("a"), *(RegisterArtifact(digest, 1, LOSS_CURVES, CONFIG, "a") for digest in digests)
    )
    assert cli("cluster", "backup", str(file), "--with-files").count(CONFIG) == 1
    assert {entry["digest"] for entry in json.loads(restore(cli, file))["files"]} == digests


def test_a_backup_waits_only_briefly_for_loss_curves(
    cli: Any, voter: FakeVoter, store: BlobStore, digests: dict[str, str], file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    curves, limits_s, stream_artifact = store.add(b"curves"), {}, backup_files.stream_artifact
    voter.commit_commands(join_node("s"), RegisterArtifact(curves, 6, LOSS_CURVES, CONFIG, "s"))

    def record_time_limit(session: Any, digest: str, out: Any) -> Any:
        limits_s[digest] = session.retry_s
        return stream_artifact(session, digest, out)

    monkeypatch.setattr(backup_files, "stream_artifact", record_time_limit)
    cli("cluster", "backup", str(file), "--with-files")
    assert limits_s.pop(curves) == backup.DISPENSABLE_RETRY_S
    assert set(limits_s.values()) == {backup.DOWNLOAD_RETRY_S}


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


@pytest.mark.parametrize("is_newest_removed", [False, True])
def test_restore_brings_back_the_training_state_to_continue_and_that_of_the_champion(
    cli: Any, voter: FakeVoter, store: BlobStore, file: Path, tmp_path: Path, is_newest_removed: bool
) -> None:
    digests = train_with_state(voter, store)
    if is_newest_removed:
        voter.commit_commands(RemoveArtifacts(reason="diverged", digests=(digests["newest state"],)))
    continued = "previous" if is_newest_removed else "newest"

    cli("cluster", "backup", str(file), "--with-files")
    restore(cli, file)

    new = BlobStore(tmp_path / "new" / "artifacts")
    contents = {new.path_for_digest(digest).read_text() for digest in new.digests()}
    assert {name for name in contents if name.endswith("state")} == {"champion state", f"{continued} state"}
    assert continued in contents
    model = find_model_to_continue_training(backup_archive.read_backup(file).machine.state, CONFIG)
    assert model is not None
    assert (model.digest, model.state) == (digests[continued], digests[f"{continued} state"])


@pytest.mark.system
@pytest.mark.parametrize("problem", ["none", "state is gone", "retention overtakes"])
def test_a_backup_has_the_newest_training_state_that_it_can_get(
    cli: Any, voter: FakeVoter, store: BlobStore, file: Path, monkeypatch: pytest.MonkeyPatch, problem: str
) -> None:
    digests = train_with_state(voter, store)
    voter.commit_commands(
        join_node("s", labels=("storage",)), *(AddHolder(digests[name], "s") for name in ("old", "old state"))
    )
    stream_artifact = backup_files.stream_artifact

    def stream_after_deletions(session: Any, digest: str, out: Any) -> Any:
        if digest == digests["newest state"] and problem != "none":
            runs = ["newest"] if problem == "state is gone" else ["newest", "previous", "old"]
            for run in runs:
                store.path_for_digest(digests[f"{run} state"]).unlink()
        return stream_artifact(session, digest, out)

    monkeypatch.setattr(backup_files, "stream_artifact", stream_after_deletions)
    taken = json.loads(cli("cluster", "backup", str(file), "--with-files", "--json"))
    restore(cli, file)

    assert [entry["digest"] for entry in taken["missing"]] == ([] if problem == "none" else [digests["newest state"]])
    restored = StateMachineCluster()
    restored.machine = backup_archive.read_backup(file).machine
    restored.index, restored.term = restored.machine.index, restored.machine.term + 1
    restored.apply_steps(join_node("n"))
    restored_digests = BlobStore(file.parent.with_name("new") / "artifacts").digests()
    restored.apply_steps(*(AddHolder(digest, "n") for digest in restored_digests))
    restored.apply_steps(*(DropHolder(digest, node) for digest in digests.values() for node in ("a", "s")))
    run = {"none": "newest", "state is gone": "previous", "retention overtakes": "old"}[problem]
    head = find_head(restored.state, CONFIG)
    assert head is not None
    assert (head.model, head.state) == (digests[run], digests[f"{run} state"])


@pytest.mark.usefixtures("digests")
def test_a_plain_backup_is_a_bare_snapshot(cli: Any, file: Path) -> None:
    cli("cluster", "backup", str(file), "--allow-missing", code=2)
    assert not file.exists()
    cli("cluster", "backup", str(file))
    assert backup_archive.read_backup(file).manifest is None


@pytest.mark.system
@pytest.mark.parametrize("name", [*REQUIRED, *OPTIONAL])
@pytest.mark.parametrize("damaged", [False, True])
def test_a_missing_or_damaged_file_is_never_left_out_silently(
    cli: Any, digests: dict[str, str], store: BlobStore, file: Path, name: str, damaged: bool
) -> None:
    digest, words = digests[name], ["cluster", "backup", str(file), "--with-files", "--json"]
    store.path_for_digest(digest).unlink()
    if damaged:
        store.path_for_digest(digest).write_text(name.upper())
    if name in REQUIRED:
        file.write_text("earlier")
        assert digest[:12] in cli(*words, code=3)
        assert [path.read_text() for path in file.parent.iterdir()] == ["earlier"]
        words.append("--allow-missing")
    assert [entry["digest"] for entry in json.loads(cli(*words))["missing"]] == [digest]
    assert [entry["digest"] for entry in json.loads(restore(cli, file))["missing"]] == [digest]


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
    cli("cluster", "backup", str(file), "--with-files")
    rewrite(file, lambda members: damage(members, f"artifacts/{digests['champion']}"))
    restore(cli, file, code=2)
    assert not (tmp_path / "new").exists()


@pytest.mark.system
@pytest.mark.usefixtures("digests")
def test_random_damage_is_detected_or_loses_nothing(cli: Any, file: Path) -> None:
    cli("cluster", "backup", str(file), "--with-files")
    whole, original, rng = file.read_bytes(), backup_archive.read_backup(file), random.Random(1)
    detected = 0
    for _ in range(200):
        at = rng.randrange(len(whole))
        file.write_bytes(whole[:at] + rng.choice((b"", bytes([whole[at] ^ 1]) + whole[at + 1 :])))
        try:
            contents = backup_archive.read_backup(file)
        except SnapshotDamaged:
            detected += 1
        else:
            assert contents.header == original.header
            assert [one.digest for one in contents.manifest.files] == [one.digest for one in original.manifest.files]
    assert detected > 50


@pytest.mark.usefixtures("digests")
def test_a_restore_that_fills_the_disk_leaves_no_voter_and_can_be_repeated(
    cli: Any, file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    cli("cluster", "backup", str(file), "--with-files")
    with monkeypatch.context() as patch:
        patch.setattr(BlobWriter, "write", full)
        restore(cli, file, code=2)
    assert not (tmp_path / "new" / "raft").exists()
    assert not list((tmp_path / "new" / "artifacts" / "partial").iterdir())
    assert json.loads(restore(cli, file))["files"]


@pytest.mark.system
@pytest.mark.usefixtures("digests")
def test_files_are_streamed(cli: Any, voter: FakeVoter, store: BlobStore, file: Path) -> None:
    size_bytes = 64 << 20
    digest = store.add(bytes(size_bytes))
    voter.commit_commands(RegisterArtifact(digest, size_bytes, "model", CONFIG, "a"))
    cli("cluster", "backup", str(file))  # loads the modules
    tracemalloc.start()
    try:
        cli("cluster", "backup", str(file), "--with-files")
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


WITH_AND_WITHOUT_FILES = pytest.mark.parametrize("options", [(), ("--with-files",)])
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
    index = backup_archive.read_backup(file).header.index
    with named_pipe(pipe := file.with_name("pipe")) as read_pipe:
        assert not cli("cluster", "backup", str(pipe), *options)
        file.write_bytes(read_pipe())
    assert backup_archive.read_backup(file).header.index >= index
    assert set(file.parent.iterdir()) == {file, link, pipe}


@pytest.mark.usefixtures("digests")
def test_a_file_can_be_named_like_stdout(cli: Any, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(file.parent)
    cli("cluster", "backup", "./-")
    assert Path("-").is_file()
    cli("cluster", "restore", "./-", "--data-dir", "new", "--cluster", "n=127.0.0.1:9000")


def test_a_failed_backup_streams_nothing(cli: Any, digests: dict[str, str], store: BlobStore, file: Path) -> None:
    store.path_for_digest(digests["champion"]).unlink()
    with named_pipe(file) as read_pipe:
        cli("cluster", "backup", str(file), "--with-files", code=3)
        assert read_pipe() == b""


@pytest.mark.usefixtures("digests")
def test_a_backup_fails_if_the_reader_of_its_pipe_exits(cli: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    monkeypatch.setattr(backup, "open_stream", lambda _: os.fdopen(writer, "wb"))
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


def test_a_restore_names_an_unusable_temporary_directory(cli: Any, file: Path, temporary_directory: Path) -> None:
    file.write_bytes(gzip.compress(MAGIC))
    temporary_directory.rmdir()
    assert "TMPDIR" in restore(cli, file, code=2)
