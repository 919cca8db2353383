"""A job's inputs are its own copies, and unchanged copies serve the next job."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from executors.jobs import input_files
from executors.process.linked_inputs import LINKED_INPUTS_FILE
from executors.storage import store, verified_marks
from executors.storage.file_copies import SQLITE_HEADER, remove_tree
from executors.storage.store import BlobStore

DATA = b"weights"


@pytest.fixture
def blobs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> BlobStore:
    monkeypatch.setattr(input_files, "clone_file", lambda source, target: False)
    return BlobStore(tmp_path / "store")


def start_job(blobs: BlobStore, job: str, contents: dict[str, bytes]) -> Path:
    """Return the `inputs/` directory of a new job."""
    files = {name: blobs.path_for_digest(blobs.add(content)) for name, content in contents.items()}
    return place_files(blobs, job, files)


def place_files(blobs: BlobStore, job: str, files: dict[str, Path]) -> Path:
    job_dir = blobs.root.parent / job
    input_files.place_inputs_in_job_dir(job_dir, files, state=False, stored=True, copies=blobs.working_copies)
    return job_dir / "inputs"


def end_job(blobs: BlobStore, inputs: Path) -> None:
    blobs.working_copies.reclaim_job_copies(inputs.parent)
    remove_tree(inputs)


def read_idle_copies(blobs: BlobStore) -> set[bytes]:
    return {path.read_bytes() for path in blobs.root.glob("working-copies/*/*")}


def overwrite(path: Path) -> None:
    path.chmod(0o644)
    path.write_bytes(DATA.upper())


def overwrite_and_restore_time(path: Path) -> None:
    status = path.stat()
    while path.stat().st_ctime_ns == status.st_ctime_ns:  # A real program starts after the next tick of the clock.
        overwrite(path)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def link_elsewhere(path: Path) -> None:
    os.link(path, path.parent.parent / "kept")


@pytest.mark.parametrize("change", [overwrite, overwrite_and_restore_time, link_elsewhere, Path.unlink])
def test_a_change_reaches_neither_the_store_nor_another_job(blobs: BlobStore, change: Callable[[Path], None]) -> None:
    files = {"init": blobs.path_for_digest(blobs.add(DATA))}
    writer = place_files(blobs, "writer", files)
    concurrent = place_files(blobs, "concurrent", files)
    change(writer / "init")
    end_job(blobs, writer)
    assert not read_idle_copies(blobs)
    later = place_files(blobs, "later", files)
    assert {path.read_bytes() for path in (files["init"], concurrent / "init", later / "init")} == {DATA}


def test_an_unchanged_copy_serves_one_later_job_at_a_time(blobs: BlobStore) -> None:
    files = dict.fromkeys(["games-1", "games-1.npz"], blobs.path_for_digest(blobs.add(DATA)))
    first = place_files(blobs, "first", files)
    with (first / "games-1").open("rb") as copy:
        end_job(blobs, first)
        assert blobs.working_copies.idle_bytes == len(DATA)
        second = place_files(blobs, "second", files)
        assert os.path.samestat(os.fstat(copy.fileno()), (second / "games-1.npz").stat())
    assert blobs.working_copies.idle_bytes == 0
    assert not (place_files(blobs, "third", files) / "games-1").samefile(second / "games-1")


def test_an_idle_copy_that_a_leftover_process_has_written_is_not_used(blobs: BlobStore) -> None:
    files = {"init": blobs.path_for_digest(blobs.add(DATA))}
    first = place_files(blobs, "first", files)
    with (first / "init").open("ab") as copy:
        end_job(blobs, first)
        copy.write(b"!")
    assert (place_files(blobs, "second", files) / "init").read_bytes() == DATA


def test_the_copy_of_a_corrupt_file_is_not_used_after_the_repair(blobs: BlobStore) -> None:
    source = blobs.path_for_digest(blobs.add(DATA))
    overwrite_and_restore_time(source)
    end_job(blobs, place_files(blobs, "first", {"init": source}))
    blobs.quarantine(source.name)
    assert (start_job(blobs, "second", {"init": DATA}) / "init").read_bytes() == DATA


def test_only_idle_copies_give_way_and_the_oldest_goes_first(blobs: BlobStore) -> None:
    copies = blobs.working_copies
    running = start_job(blobs, "running", {"init": DATA})
    for name in ("old", "new"):
        end_job(blobs, start_job(blobs, name, {"init": name.encode()}))
    copies.measure_room_bytes = lambda: 6 - copies.idle_bytes
    assert not copies.make_room(7)
    assert read_idle_copies(blobs) == {b"old", b"new"}
    assert copies.make_room(3)
    assert read_idle_copies(blobs) == {b"new"}
    copies.shrink_to_limit(0)
    assert not read_idle_copies(blobs)
    assert (running / "init").read_bytes() == DATA


def test_idle_copies_expire_with_their_source_their_age_and_their_process(blobs: BlobStore) -> None:
    files = {name: blobs.path_for_digest(blobs.add(name.encode())) for name in "ab"}
    end_job(blobs, place_files(blobs, "first", files))
    files.pop("a").unlink()
    blobs.working_copies.delete_expired_copies()
    assert read_idle_copies(blobs) == {b"b"}
    blobs.working_copies.delete_expired_copies(retention_s=-1)
    assert not read_idle_copies(blobs)
    end_job(blobs, place_files(blobs, "second", files))
    BlobStore(blobs.root).working_copies.delete_expired_copies()
    assert not read_idle_copies(blobs)


@pytest.mark.parametrize("shortage", ["room", "time"])
def test_without_room_or_time_only_large_inputs_are_linked(
    blobs: BlobStore, shortage: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(input_files, "SMALL_INPUT_BYTES", len(DATA))
    if shortage == "room":
        blobs.working_copies.measure_room_bytes = lambda: 0
    else:
        monkeypatch.setattr(input_files, "MAX_COPYING_S", 0)
    inputs = start_job(blobs, "job", {"init": DATA, "games-1": b"games", "games-2": SQLITE_HEADER})
    assert [path.name for path in inputs.iterdir() if path.stat().st_nlink > 1] == ["games-1"]
    assert (inputs.parent / LINKED_INPUTS_FILE).exists()
    assert verified_marks.is_verified((inputs / "games-1").stat())


def test_a_trial_cannot_change_the_file_of_a_user(tmp_path: Path) -> None:
    source = tmp_path / "engine"
    source.write_bytes(DATA)
    source.chmod(0o755)
    input_files.place_inputs_in_job_dir(tmp_path / "job", {"a": source}, state=False, stored=False)
    assert os.access(tmp_path / "job/inputs/a", os.X_OK)
    overwrite(tmp_path / "job/inputs/a")
    assert source.read_bytes() == DATA


def test_an_output_with_a_second_name_is_copied_into_the_store(blobs: BlobStore, tmp_path: Path) -> None:
    (tmp_path / "cached").write_bytes(DATA)
    os.link(tmp_path / "cached", tmp_path / "output")
    digest, _ = blobs.add_local_file(tmp_path / "output")
    overwrite(tmp_path / "cached")
    assert blobs.path_for_digest(digest).read_bytes() == DATA


def test_an_output_that_changes_after_hashing_is_refused(
    blobs: BlobStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "output").write_bytes(b"half")
    monkeypatch.setattr(store, "write_back_in_steps", overwrite)
    with pytest.raises(OSError, match="changed"):
        blobs.add_local_file(tmp_path / "output")
    assert not blobs.digests()


def test_a_changed_file_stays_suspect_after_a_use_and_an_equal_output_replaces_it(
    blobs: BlobStore, tmp_path: Path
) -> None:
    digest = blobs.add(DATA)
    overwrite(blobs.path_for_digest(digest))
    blobs.touch(digest)
    (tmp_path / "output").write_bytes(DATA)
    blobs.add_local_file(tmp_path / "output")
    assert blobs.path_for_digest(digest).read_bytes() == DATA


def test_an_intact_file_of_an_earlier_release_gets_the_mark(blobs: BlobStore) -> None:
    path = blobs.path_for_digest(blobs.add(DATA))
    os.utime(path, (1, 1))
    assert BlobStore(blobs.root).touch_if_intact(path.name) == path
    assert verified_marks.is_verified(path.stat())


def limit_disk(blobs: BlobStore, monkeypatch: pytest.MonkeyPatch, free_bytes: int, threshold_bytes: int) -> BlobStore:
    """Reopen the store with 50 protected bytes, on a mock disk where only the jobs' copies take space."""
    usage = shutil.disk_usage(blobs.root)

    def measure_usage(path: Path) -> object:
        files = [file.stat() for file in blobs.root.parent.glob("*/inputs/*")]
        return usage._replace(free=free_bytes - sum(file.st_size for file in files if file.st_nlink == 1))

    monkeypatch.setattr(shutil, "disk_usage", measure_usage)
    monkeypatch.setattr(input_files, "MAX_DUPLICATE_BYTES", 0)
    return BlobStore(blobs.root, compute_threshold_bytes=lambda _: threshold_bytes, protected_bytes=50)


@pytest.mark.parametrize(
    ("name", "header", "free_bytes", "copy_count"),
    [
        ("model", b"", 1000, 3),
        ("init", b"", 1000, 5),
        ("init", b"", 450, 1),
        ("init", b"", 199, 0),
        ("games-1", SQLITE_HEADER, 450, 3),
    ],
)
def test_the_copies_of_many_jobs_leave_room(
    blobs: BlobStore, monkeypatch: pytest.MonkeyPatch, name: str, header: bytes, free_bytes: int, copy_count: int
) -> None:
    source = blobs.path_for_digest(blobs.add(header.ljust(100)))
    blobs = limit_disk(blobs, monkeypatch, free_bytes, threshold_bytes=400)
    inputs = [place_files(blobs, f"job-{number}", {name: source}) / name for number in range(8)]
    assert sum(not path.samefile(source) for path in inputs) == copy_count


def test_a_copy_in_progress_keeps_its_space_from_jobs_and_downloads(
    blobs: BlobStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = (blobs.path_for_digest(blobs.add(letter * 100)) for letter in (b"a", b"b"))
    blobs = limit_disk(blobs, monkeypatch, free_bytes=250, threshold_bytes=0)

    def copy_while_another_job_starts(source: Path, target: Path) -> None:
        target.write_bytes(b"half")
        assert blobs.reservations.measure_room_bytes() == 100
        assert (place_files(blobs, "second", {"init": second}) / "init").samefile(second)
        shutil.copyfile(source, target)

    monkeypatch.setattr(input_files, "copy_scratch_file", copy_while_another_job_starts)
    assert not (place_files(blobs, "first", {"init": first}) / "init").samefile(first)


@pytest.mark.parametrize("error_number", [errno.ENOSPC, errno.EDQUOT, errno.EIO])
def test_a_failed_copy_takes_no_space(
    blobs: BlobStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error_number: int
) -> None:
    def fail_at_second_file(source: Path, target: Path) -> None:
        target.write_bytes(b"half")
        if target.name == "games-2":
            raise OSError(error_number, "mock")

    monkeypatch.setattr(input_files, "copy_scratch_file", fail_at_second_file)
    files = {name: blobs.path_for_digest(blobs.add(name.encode())) for name in ("games-1", "games-2")}
    if error_number == errno.EIO:
        with pytest.raises(OSError, match="mock"):
            place_files(blobs, "job", files)
        assert not (tmp_path / "job/inputs").exists()
    else:
        inputs = place_files(blobs, "job", files)
        assert all((inputs / name).samefile(source) for name, source in files.items())
    assert all(source.read_text() == name for name, source in files.items())
    assert blobs.working_copies.measure_reserved_bytes() == 0
