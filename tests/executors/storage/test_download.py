"""Downloads from sources that disconnect or send wrong or excess bytes, and downloads to a full disk."""

from __future__ import annotations

import asyncio
import errno
import hashlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from executors.storage import download
from executors.storage.download import Download, OffsetStream, TransferInterrupted
from executors.storage.errors import FileTooLarge, WrongDigest
from executors.storage.writers import HashingFileWriter

DATA = os.urandom(100_000)
DIGEST = hashlib.sha256(DATA).hexdigest()
STEP = 10_000


class Bytes:
    """A source that disconnects after a fixed number of bytes on every request."""

    def __init__(self, data: bytes = DATA, breaks_after: int = 10**9) -> None:
        self.data, self.breaks_after = data, breaks_after
        self.asked: list[int] = []
        self.resumes = True

    @asynccontextmanager
    async def __call__(self, have: int) -> AsyncIterator[OffsetStream]:
        self.asked.append(have)
        begin = have if self.resumes else 0

        async def chunks() -> AsyncIterator[bytes]:
            for at in range(begin, len(self.data), STEP):
                if at >= begin + self.breaks_after:
                    raise TransferInterrupted("the line broke")
                yield self.data[at : at + STEP]

        yield begin, chunks()


@pytest.fixture(autouse=True)
def small_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(download, "WRITE_BYTES", 2 * STEP)


def run(path: Path, call: Callable[[Download], Awaitable[object]], size_bytes: int = len(DATA)) -> Download:
    async def go() -> Download:
        one = Download(path, size_bytes, asyncio.to_thread)
        await call(one)
        return one

    return asyncio.run(go())


@pytest.mark.parametrize("size_bytes", [len(DATA), 0])
def test_a_source_that_breaks_off_is_asked_for_the_rest(size_bytes: int, tmp_path: Path) -> None:
    source = Bytes(breaks_after=3 * STEP)
    one = run(tmp_path / "x", lambda one: one.fetch(DIGEST, source), size_bytes)
    assert (tmp_path / "x").read_bytes() == DATA
    assert source.asked == [0, 30_000, 60_000, 90_000]
    assert (one.arrived_bytes, one.received_bytes) == (len(DATA), len(DATA))


def test_stalled_source_is_abandoned_and_the_next_one_resumes(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(DATA[:40_000])
    silent, good = Bytes(breaks_after=0), Bytes()
    with pytest.raises(TransferInterrupted, match="the line broke"):
        run(tmp_path / "x", lambda one: one.fetch(DIGEST, silent))
    assert silent.asked == [40_000]
    run(tmp_path / "x", lambda one: one.fetch(DIGEST, good))
    assert good.asked == [40_000]


def test_a_source_whose_file_was_replaced_meanwhile_begins_again(tmp_path: Path) -> None:
    source = Bytes(os.urandom(100_000), breaks_after=5 * STEP)

    @asynccontextmanager
    async def replaced(have: int) -> AsyncIterator[OffsetStream]:
        if have:
            source.data, source.breaks_after, source.resumes = DATA, 10**9, False
        async with source(have) as rest:
            yield rest

    run(tmp_path / "x", lambda one: one.fetch(DIGEST, replaced))
    assert (tmp_path / "x").read_bytes() == DATA
    assert source.asked == [0, 50_000]


def test_corrupt_prefix_causes_one_more_transfer_and_blames_no_source(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(bytes(40_000))
    source = Bytes()
    run(tmp_path / "x", lambda one: one.fetch(DIGEST, source))
    assert (tmp_path / "x").read_bytes() == DATA
    assert source.asked == [40_000, 0]


@pytest.mark.parametrize(
    ("data", "error"),
    [(DATA[:-1], WrongDigest), (bytes(len(DATA)), WrongDigest), (DATA + b"x", FileTooLarge)],
    ids=["short", "changed", "long"],
)
def test_wrong_bytes_leave_no_file(data: bytes, error: type[Exception], tmp_path: Path) -> None:
    source = Bytes(data)
    with pytest.raises(error):
        run(tmp_path / "x", lambda one: one.fetch(DIGEST, source))
    assert source.asked == [0]
    assert not (tmp_path / "x").exists()


def test_complete_file_is_verified_without_a_download(tmp_path: Path) -> None:
    (tmp_path / "x").write_bytes(DATA)
    source = Bytes()
    run(tmp_path / "x", lambda one: one.fetch(DIGEST, source))
    assert source.asked == []


@pytest.mark.parametrize(("number", "is_kept"), [(errno.ENOSPC, False), (errno.EDQUOT, False), (errno.EIO, True)])
def test_a_failed_write_keeps_the_partial_file_unless_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int, is_kept: bool
) -> None:
    write = HashingFileWriter.write

    def full(self: HashingFileWriter, data: bytes) -> None:
        if self.size_bytes >= 40_000:
            self._file.write(data[:7])  # the system writes what fits before it says that the disk is full
            raise OSError(number, os.strerror(number))
        write(self, data)

    source = Bytes()
    with monkeypatch.context() as patch, pytest.raises(OSError, match=os.strerror(number)):
        patch.setattr(HashingFileWriter, "write", full)
        run(tmp_path / "x", lambda one: one.fetch(DIGEST, source))
    assert (tmp_path / "x").exists() == is_kept
    run(tmp_path / "x", lambda one: one.fetch(DIGEST, source))
    assert (tmp_path / "x").read_bytes() == DATA
    assert len(source.asked) == 2
    assert (source.asked[1] >= 40_000) == is_kept


def test_a_cancelled_download_leaves_what_arrived(tmp_path: Path) -> None:
    source, half = Bytes(), asyncio.Event()

    @asynccontextmanager
    async def stuck(have: int) -> AsyncIterator[OffsetStream]:
        async def chunks() -> AsyncIterator[bytes]:
            yield DATA[:50_000]
            half.set()
            await asyncio.get_running_loop().create_future()

        yield 0, chunks()

    async def cancelled(one: Download) -> None:
        task = asyncio.create_task(one.fetch(DIGEST, stuck))
        await half.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    run(tmp_path / "x", cancelled)
    assert (tmp_path / "x").read_bytes() == DATA[:50_000]
    run(tmp_path / "x", lambda one: one.fetch(DIGEST, source))
    assert source.asked == [50_000]
