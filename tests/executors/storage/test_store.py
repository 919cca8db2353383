from __future__ import annotations

import asyncio
import hashlib
import random
import re
import stat
from collections.abc import Callable
from pathlib import Path

import httpx
import pytest

from executors.storage.errors import FileTooLarge, WrongDigest
from executors.storage.fetch import ArtifactDownloader, FetchFailed
from executors.storage.store import BlobStore, StoredFile
from tests.executors.holders import DATA, DIGEST, Holder


def fetch(blobs: BlobStore, *addresses: str, size: int = len(DATA), times: int = 1) -> Path:
    holders = [(f"n{i}", address) for i, address in enumerate(addresses)]

    async def go() -> list[Path]:
        async with httpx.AsyncClient(timeout=5.0) as client:
            transfers = ArtifactDownloader(blobs, client, rng=random.Random(1))
            monkey = transfers._shuffle_holders_deterministically
            transfers._shuffle_holders_deterministically = lambda digest, given: sorted(monkey(digest, given))  # type: ignore[method-assign]
            return await asyncio.gather(
                *(transfers.fetch_file_without_retry(DIGEST, size, holders) for _ in range(times))
            )

    return asyncio.run(go())[0]


def test_the_file_count_follows_every_change_without_a_scan(tmp_path: Path) -> None:
    BlobStore(tmp_path / "store").add(b"from an earlier process")
    blobs, aside = BlobStore(tmp_path / "store"), tmp_path / "aside"
    blobs.measure_used_bytes()
    changes: list[Callable[[], object]] = [
        lambda: blobs.add(DATA),
        lambda: blobs.move_out_of_store(DIGEST, aside),
        lambda: blobs.move_into_store(aside, DIGEST),
        lambda: blobs.quarantine(DIGEST),
        lambda: blobs.add(DATA),
        lambda: blobs.begin_delete(DIGEST) and blobs.finish_delete(DIGEST),
        lambda: blobs.add(DATA),
        lambda: blobs.collect_garbage([DIGEST], -1.0),
    ]
    for change, expected in zip(changes, [2, 1] * 4, strict=True):
        for _ in range(2):
            change()
            assert blobs.file_count == len(blobs.digests()) == expected


def test_bytes_are_found_again_by_their_digest(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path)
    assert blobs.add(DATA) == DIGEST
    path = blobs.path(DIGEST)
    assert path is not None
    assert path.read_bytes() == DATA
    assert not stat.S_IMODE(path.stat().st_mode) & 0o222
    assert blobs.digests() == {DIGEST}


def test_a_name_that_is_no_digest_is_refused(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path)
    for name in ("", "../../etc/passwd", "A" * 64, "a" * 63):
        with pytest.raises(ValueError, match=re.escape(repr(name))):
            blobs.path(name)


def test_an_upload_with_other_bytes_than_announced_leaves_nothing(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path)
    writer = blobs.writer()
    writer.write(b"other")
    with pytest.raises(WrongDigest):
        writer.commit(expected=DIGEST)
    assert not blobs.digests()
    assert not list((tmp_path / "partial").iterdir())


def test_an_upload_over_its_limit_is_cut_off(tmp_path: Path) -> None:
    writer = BlobStore(tmp_path).writer(most=10)
    writer.write(b"0123456789")
    with pytest.raises(FileTooLarge):
        writer.write(b"x")
    writer.abandon()
    assert not list((tmp_path / "partial").iterdir())


def test_an_output_is_linked_into_the_store_and_stays_where_it_was(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path / "store")
    source = tmp_path / "model.pt"
    source.write_bytes(DATA)
    assert blobs.add_local_file(source) == (DIGEST, len(DATA))
    assert blobs.add_local_file(source) == (DIGEST, len(DATA))
    path = blobs.path(DIGEST)
    assert path is not None
    assert path.samefile(source)


def test_a_file_is_fetched_and_verified(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    assert fetch(BlobStore(tmp_path), holder().address).read_bytes() == DATA


def test_a_file_that_is_here_is_not_fetched(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    blobs, one = BlobStore(tmp_path), holder()
    blobs.add(DATA)
    assert fetch(blobs, one.address).read_bytes() == DATA
    assert one.ranges == []


def test_a_file_that_several_jobs_want_is_fetched_once(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    one = holder()
    fetch(BlobStore(tmp_path), one.address, times=5)
    assert len(one.ranges) == 1


def test_the_rest_comes_from_the_next_holder_when_one_is_lost(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    lost, good = holder(break_after=120_000), holder()
    assert fetch(BlobStore(tmp_path), lost.address, good.address).read_bytes() == DATA
    (asked,) = good.ranges
    assert asked is not None
    assert 0 < int(asked.removeprefix("bytes=").rstrip("-")) <= 120_000


def test_a_holder_that_ignores_ranges_is_read_from_the_beginning(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    lost, good = holder(break_after=120_000), holder(ignore_range=True)
    assert fetch(BlobStore(tmp_path), lost.address, good.address).read_bytes() == DATA


def test_wrong_bytes_are_refused_and_the_next_holder_is_asked_for_everything(
    tmp_path: Path, holder: Callable[..., Holder]
) -> None:
    wrong, good = holder(DATA[:-1] + b"?"), holder()
    assert fetch(BlobStore(tmp_path), wrong.address, good.address).read_bytes() == DATA
    assert good.ranges == [None]


def test_wrong_bytes_from_every_holder_store_nothing(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    blobs, wrong = BlobStore(tmp_path), DATA[:-1] + bytes([DATA[-1] ^ 1])
    with pytest.raises(FetchFailed, match=hashlib.sha256(wrong).hexdigest()[:12]):
        fetch(blobs, holder(wrong).address)
    assert not blobs.digests()
    assert not list((tmp_path / "partial").iterdir())


def test_a_holder_that_sends_too_much_is_cut_off(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    with pytest.raises(FetchFailed, match=rf"\b{len(DATA)}\b"):
        fetch(BlobStore(tmp_path), holder(grow=10_000_000).address)


def test_the_error_says_what_each_holder_answered(tmp_path: Path, holder: Callable[..., Holder]) -> None:
    gone = holder()
    address = gone.address
    gone.close()
    with pytest.raises(FetchFailed) as error:
        fetch(BlobStore(tmp_path), address, holder(status=404).address, "not an address")
    assert all(word in str(error.value) for word in ("n0", "n1", "404", "n2"))


def test_missing_holders_are_reported(tmp_path: Path) -> None:
    with pytest.raises(FetchFailed, match=DIGEST):
        fetch(BlobStore(tmp_path))


def test_sweep_keeps_referenced_pinned_and_recent_files(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path)
    named, pinned, nobody = (blobs.add(text) for text in (b"named", b"pinned", b"nobody"))
    assert (
        blobs.find_unreferenced_digests({named}, min_age_s=3600)
        == blobs.collect_garbage([nobody], min_age_s=3600)
        == []
    )
    with blobs.pin_files([pinned]):
        assert blobs.find_unreferenced_digests({named}, min_age_s=0) == [nobody]
        assert blobs.collect_garbage([pinned, nobody], min_age_s=0) == [nobody]
    assert blobs.digests() == {named, pinned}
    assert blobs.collect_garbage(blobs.find_unreferenced_digests({named}, min_age_s=0), min_age_s=0) == [pinned]


def test_a_pin_is_forgotten_when_its_last_holder_releases_it(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path)
    with blobs.pin_files([DIGEST, DIGEST]):
        with blobs.pin_files([DIGEST, "0" * 64]):
            assert not blobs.begin_delete("0" * 64)
        assert not blobs.begin_delete(DIGEST)
    assert blobs.begin_delete(DIGEST)
    assert not blobs._pins


def test_a_file_that_is_pinned_while_the_log_releases_it_is_not_deleted(tmp_path: Path) -> None:
    blobs = BlobStore(tmp_path)
    blobs.add(DATA)
    assert blobs.begin_delete(DIGEST)
    with blobs.pin_files([DIGEST]):
        assert not blobs.finish_delete(DIGEST)
    assert blobs.path_for_digest(DIGEST).read_bytes() == DATA
    assert blobs.finish_delete(DIGEST)
    assert blobs.path(DIGEST) is None


@pytest.mark.parametrize("is_seen_by_scan", [False, True])
def test_a_file_that_arrives_during_a_scan_is_counted_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_seen_by_scan: bool
) -> None:
    blobs = BlobStore(tmp_path)
    list_stored_files = blobs.list_stored_files

    def list_files_while_one_arrives() -> list[StoredFile]:
        earlier_files = list_stored_files()
        blobs.add(DATA)
        return list_stored_files() if is_seen_by_scan else earlier_files

    monkeypatch.setattr(blobs, "list_stored_files", list_files_while_one_arrives)
    assert blobs.measure_used_bytes() == len(DATA)
    assert (blobs.used_bytes, blobs.file_count) == (len(DATA), 1)
