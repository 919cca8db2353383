"""The order of syncs and markers. `make test-power-cuts` tests their effect on a real file system."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from executors.storage import publishing


@pytest.fixture
def draft(tmp_path: Path) -> Path:
    draft = tmp_path / "draft"
    (draft / "sub").mkdir(parents=True)
    (draft / "sub/file").write_text("data")
    (draft / "loop").symlink_to(tmp_path)
    os.mkfifo(draft / "pipe")
    return draft


@pytest.mark.parametrize("limit", [0, 100])
def test_without_syncfs_every_entry_is_synced_first(draft: Path, monkeypatch: pytest.MonkeyPatch, limit: int) -> None:
    target, marker, synced_inodes = draft.with_name("target"), draft.with_name("marker"), set()

    def record_sync(descriptor: int, flush_drive: bool) -> None:
        if not target.exists() and not marker.exists():
            synced_inodes.add(os.fstat(descriptor).st_ino)

    monkeypatch.setattr(publishing, "sync_descriptor", record_sync)
    monkeypatch.setattr(publishing, "MAX_SEPARATE_SYNCS", limit)
    monkeypatch.setattr(publishing, "sync_file_system", lambda directory: False)
    publishing.publish_directory(draft, rename_to=target, marker=marker, content=b"done")
    assert synced_inodes == {(target / name).stat().st_ino for name in (".", "sub", "sub/file")}
    assert marker.read_bytes() == b"done"


def test_a_failed_sync_publishes_nothing(draft: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_sync(descriptor: int, flush_drive: bool) -> None:
        raise OSError(errno.EIO, "bad disk")

    monkeypatch.setattr(publishing, "sync_descriptor", fail_sync)
    with pytest.raises(OSError, match="bad disk"):
        publishing.publish_directory(draft, rename_to=draft.with_name("target"), marker=draft.with_name("marker"))
    assert list(draft.parent.iterdir()) == [draft]
