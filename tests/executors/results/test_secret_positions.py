"""Stored results keep a log unchanged, and tell a reader which secrets the log contains."""

from __future__ import annotations

import tarfile
from pathlib import Path

import pytest

from executors.results import secret_positions
from executors.storage import directory_archive
from executors.storage.directory_archive import ArchiveEntry
from executors.storage.store import BlobStore

KEY = "9f3b1c7e5a2d4086b7c1e9f04d6a8b35"


@pytest.mark.parametrize("offset", [0, directory_archive._BUFFER_BYTES - 1, 2 * directory_archive._BUFFER_BYTES - 31])
def test_a_reader_finds_only_the_secrets_that_the_log_contains(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, offset: int
) -> None:
    monkeypatch.setenv("HF_TOKEN", KEY)
    monkeypatch.setenv("UNUSED_TOKEN", "never-printed")
    output = b"." * offset + f"{KEY}\n".encode()
    (tmp_path / "log").write_bytes(output)
    entries = {"w": ArchiveEntry(), "w/stdout.log": ArchiveEntry(str(tmp_path / "log"), len(output))}
    blobs = BlobStore(tmp_path / "store")
    archive = blobs.path_for_digest(secret_positions.store_results(entries, tmp_path, blobs)[0])
    with tarfile.open(archive) as tar:
        member = tar.getmember("w/stdout.log")
        log = tar.extractfile(member)
        assert log is not None
        assert secret_positions.read_secrets_of_log(log, member.pax_headers["comment"]) == {KEY: "HF_TOKEN"}
    directory_archive.unpack(archive, tmp_path / "results")
    assert {path.name: path.read_bytes() for path in (tmp_path / "results/w").iterdir()} == {"stdout.log": output}
