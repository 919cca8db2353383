"""A node verifies its copies, and reconciles its directory with the cluster state."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest

from statemachine.commands.artifacts import ForgetArtifact, ReportCorruptCopy
from tests.support.storage_nodes import (
    EAGER,
    RULES,
    StaleCluster,
    StorageSite,
    run_storage_maintenance,
    run_storage_test,
)
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system


def spoil(path: Path) -> None:
    """Corrupt a file as a failing disk does, without changing its modification time."""
    status = path.stat()
    overwrite(path)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))


def overwrite(path: Path) -> None:
    path.chmod(0o644)
    path.write_bytes(path.read_bytes()[::-1])


@pytest.mark.parametrize("is_found_by_job", [False, True])
def test_overwritten_files_are_repaired_or_withdrawn_before_the_periodic_verification(
    tmp_path: Path, is_found_by_job: bool
) -> None:
    async def go(made: StorageSite) -> None:
        one, other = made.node("one"), made.node("other")
        data = os.urandom(100)
        replicated = one.create_artifact(data)
        other.create_artifact(data)
        last_copies = [one.create_artifact(os.urandom(100)) for _ in range(3)]
        for digest in (replicated, *last_copies):
            overwrite(one.blobs.path_for_digest(digest))
            if is_found_by_job:
                assert one.blobs.touch_if_intact(digest) is None
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: one.storage.status().quarantined == 4)
            await wait_until_async(lambda: one.blobs.path(replicated))
            await wait_until_async(lambda: made.artifact_row(replicated).holders == ("one", "other"))
            await wait_until_async(lambda: not any(made.artifact_row(digest).holders for digest in last_copies))
        assert one.blobs.path_for_digest(replicated).read_bytes() == data

    run_storage_test(tmp_path, go)


def test_corrupt_copy_is_removed_withdrawn_and_fetched_again(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"scrub_ms": 20}')
        one, other = made.node("one"), made.node("other")
        data = os.urandom(50_000)
        digest = one.create_artifact(data)
        other.create_artifact(data)
        spoil(one.blobs.path_for_digest(digest))
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: one.storage.status().quarantined == 1)
            await wait_until_async(lambda: (one.blobs.path(digest) or other.blobs.path_for_digest("0" * 64)).exists())
            await wait_until_async(lambda: made.artifact_row(digest).holders == ("one", "other"))
        assert one.blobs.path_for_digest(digest).read_bytes() == data
        assert len(list((tmp_path / "one" / "quarantine").iterdir())) == 1

    run_storage_test(tmp_path, go)


def test_corrupt_last_copy_is_withdrawn(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules('{"scrub_ms": 20}')
        one = made.node("one")
        digest = one.create_artifact(os.urandom(50_000))
        spoil(one.blobs.path_for_digest(digest))
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: made.artifact_row(digest).holders == ())
        assert one.blobs.path(digest) is None

    run_storage_test(tmp_path, go)


def test_holder_that_served_corrupt_data_verifies_and_withdraws_its_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def go(made: StorageSite) -> None:
        liar, honest, reader = made.node("liar"), made.node("honest"), made.node("reader")
        data = os.urandom(50_000)
        digest = liar.create_artifact(data)
        honest.create_artifact(data)
        spoil(liar.blobs.path_for_digest(digest))
        monkeypatch.setattr(
            reader.transfers,
            "_shuffle_holders_deterministically",
            lambda digest, holders: sorted(holders, reverse=True),
        )
        async with run_storage_maintenance(reader, liar):
            assert (await reader.fetch(digest)).read_bytes() == data
            await wait_until_async(
                lambda: made.artifact_row(digest).doubted == () and "reader" in made.artifact_row(digest).holders
            )
            await wait_until_async(lambda: liar.storage.status().quarantined == 1)
        assert "honest" in made.artifact_row(digest).holders

    run_storage_test(tmp_path, go)


def test_wrongly_suspected_holder_is_cleared_by_verification(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        one = made.node("one")
        digest = one.create_artifact(b"fine")
        made.cluster.apply_commands(ReportCorruptCopy(digest, "one", "somebody"))
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: made.artifact_row(digest).doubted == ())
        assert made.artifact_row(digest).holders == ("one",)

    run_storage_test(tmp_path, go)


def test_directory_is_reconciled_with_the_cluster_state(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        made.set_artifact_rules(RULES % 60_000)
        one = made.node("one", options=replace(EAGER, blob_min_age_s=0.0))
        missing, unnamed, stray = (
            one.create_artifact(b"missing"),
            one.create_artifact(b"unnamed"),
            made.node("two").create_artifact(b"stray"),
        )
        one.blobs.path_for_digest(missing).unlink()
        made.cluster.apply_commands(ForgetArtifact(unnamed))
        one.blobs.add(b"stray")
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: made.artifact_row(missing).holders == ())
            await wait_until_async(lambda: one.blobs.path(unnamed) is None)
            await wait_until_async(lambda: made.artifact_row(stray).holders == ("one", "two"))

    run_storage_test(tmp_path, go)


def test_node_with_stale_state_deletes_no_registered_file(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        one = made.node("one", options=replace(EAGER, blob_min_age_s=0.0))
        known, unnamed = one.create_artifact(b"known"), one.blobs.add(b"unnamed")
        one.replica_client._replica = StaleCluster(made.cluster, "one", RULES % 60_000)
        made.cluster.is_disconnected = True
        async with run_storage_maintenance(one):
            await wait_until_async(lambda: "cut the cluster off" in one.storage.status().last_error)
            assert one.blobs.digests() == {known, unnamed}
            made.cluster.is_disconnected = False
            await wait_until_async(lambda: one.blobs.digests() == {known})

    run_storage_test(tmp_path, go)


def test_failed_reports_are_retried(tmp_path: Path) -> None:
    async def go(made: StorageSite) -> None:
        one, two = made.node("one"), made.node("two")
        digest = one.create_artifact(b"a model")
        made.cluster.is_disconnected = True
        async with run_storage_maintenance(two):
            await two.fetch(digest)
            await wait_until_async(lambda: "cut the cluster off" in two.storage.status().last_error)
            made.cluster.is_disconnected = False
            await wait_until_async(lambda: made.artifact_row(digest).holders == ("one", "two"))

    run_storage_test(tmp_path, go)
