"""Nodes and buckets keep the files of a previous cluster until an operator registers or purges them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from executors.agent.artifacts import bucket_audit
from executors.agent.artifacts.object_store import OWNER_OBJECT, Bucket, S3ObjectStore
from executors.storage.errors import BlobError
from executors.storage.metadata import ArtifactMetadata, OrphanedCopy
from ringrift_cluster.api.routes import artifact_replication as routes
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.orphan_survey import build_registration_commands, merge_orphan_copies
from ringrift_cluster.client import Client, Refused
from ringrift_cluster.protocol.artifacts import MAX_UPLOAD_BYTES
from ringrift_cluster.protocol.orphans import OrphanRegistration
from statemachine.commands.artifacts import AddGames, AddHolder, ForgetArtifact, RegisterArtifact
from statemachine.commands.models import PromoteModel
from statemachine.commands.orphans import RegisterOrphan
from statemachine.replica import ReplicaStatus, Stale
from statemachine.schema.artifacts import TRAINING_STATE, Artifact
from statemachine.schema.models import Model, ModelStatus
from statemachine.types import Evidence
from tests.statemachine.test_recovery import FIRST
from tests.support import s3
from tests.support.memory_cluster import MemoryCluster
from tests.support.storage_nodes import EAGER, StorageNode, StorageSite, run_storage_maintenance, serve_storage_nodes
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.system

CONFIG = "square8_2p"
RULES = '{"collect_ms": 50, "manifest_age_ms": 50, "push_after_ms": 3600000, "store_audit_ms": 50}'
NO_GRACE = replace(EAGER, blob_min_age_s=0.0, request_timeout_s=0.0)


class NamedCluster(MemoryCluster):
    def __init__(self, cluster_id: str) -> None:
        super().__init__()
        self.fields: dict[str, Any] = {"cluster_id": cluster_id}

    def status(self) -> ReplicaStatus:
        return replace(super().status(), **self.fields)


def join(
    nodes: StorageSite,
    cluster_id: str,
    *,
    bucket: Bucket | None = None,
    quota: int = 0,
) -> StorageNode:
    """Start a new, empty cluster, and the node `s` in it with the files that it already has."""
    nodes.cluster = NamedCluster(cluster_id)
    nodes.set_artifact_rules(RULES)
    store = S3ObjectStore(bucket, cluster_id) if bucket else None
    return nodes.node("s", options=NO_GRACE, object_store=store, quota_bytes=quota)


def promote(node: StorageNode, data: bytes) -> str:
    digest, cluster = node.create_artifact(data, "model"), node.site.cluster
    previous = cluster.state.index.champions.get(CONFIG, "")
    cluster.apply_commands(PromoteModel(CONFIG, digest, previous, Evidence("operator", note="stronger")))
    return digest


async def check(node: StorageNode) -> None:
    """Run one complete storage check."""
    await node.storage._run_due_tasks(node.site.cluster.state.artifact_rules, is_forced=True)


async def audit(node: StorageNode) -> None:
    assert node.storage.audit is not None
    await node.storage.audit.run_if_due(0.0, skip_backoff=True)
    await node.storage.orphans.report_orphans()


async def first_cluster(nodes: StorageSite, bucket: Bucket | None = None) -> tuple[str, str, str]:
    """Return two successive champions and a file of games, stored in the cluster `old`."""
    node = join(nodes, "old", bucket=bucket)
    first, games = promote(node, b"first"), node.blobs.add(b"games")
    nodes.cluster.apply_commands(AddGames(games, 5, CONFIG, "s", 30, "games.db"))
    await check(node)
    second = promote(node, b"second")
    await check(node)
    return first, second, games


async def cli(nodes: StorageSite, *words: str, code: int = 0) -> Any:
    arguments = ["artifacts", *words, "--json", "--api", f"{nodes.url}/s"]
    result = await asyncio.to_thread(CliRunner().invoke, app, arguments)
    assert result.exit_code == code, f"{result.output} {result.exception!r}"
    return msgspec.json.decode(result.stdout) if result.stdout else None


async def listed(nodes: StorageSite, *words: str) -> set[str]:
    return {file["digest"] for file in (await cli(nodes, *(words or ["orphans"])))["files"]}


async def alert(nodes: StorageSite) -> int:
    status = (await nodes.http.get(f"{nodes.url}/s/status")).json()
    return sum(alarm["count"] for alarm in status["alarms"] if alarm["kind"] == "orphaned_files")


def run(root: Path, test: Callable[[StorageSite], Awaitable[None]]) -> None:
    async def go() -> None:
        async with serve_storage_nodes(root) as nodes:
            await test(nodes)

    asyncio.run(go())


def test_an_empty_cluster_keeps_every_file_and_registers_models_and_games(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(routes, "PAGE_FILES", 2)

    async def go(nodes: StorageSite) -> None:
        first, second, games = await first_cluster(nodes)
        export = nodes.nodes["s"].create_artifact(b"export", "dataset")
        await check(nodes.nodes["s"])
        node = join(nodes, "new")
        await check(node)
        assert await alert(nodes) == 4
        assert await listed(nodes, "register", "--dry-run") == {first, second, games}
        state = nodes.cluster.state
        assert not state.artifacts
        await cli(nodes, "register")
        await check(node)
        assert node.blobs.digests() == {first, second, games}
        assert (state.index.champions, state.models[first].status) == ({CONFIG: second}, ModelStatus.FORMER)
        assert (nodes.artifact_row(games).name, nodes.artifact_row(games).counts) == ("games.db", {"games": 30})
        assert await listed(nodes) == {export}
        # A registered file belongs to the new cluster, which can delete it.
        nodes.cluster.apply_commands(ForgetArtifact(games))
        await check(node)
        assert (node.blobs.digests(), await listed(nodes)) == ({first, second}, {export})

    run(tmp_path, go)


def test_a_training_state_is_reported_and_registered(tmp_path: Path) -> None:
    async def go(nodes: StorageSite) -> None:
        old = join(nodes, "old")
        model, training_state = promote(old, b"model"), old.blobs.add(b"state")
        nodes.cluster.apply_commands(RegisterArtifact(training_state, 5, TRAINING_STATE, CONFIG, "s"))
        models = nodes.cluster.state.models
        models[model] = msgspec.structs.replace(models[model], state=training_state)
        await check(old)
        node = join(nodes, "new")
        await check(node)
        state = nodes.cluster.state
        assert state.cluster.orphaned_states == {"s": (CONFIG,)}

        await cli(nodes, "register")
        await check(node)
        assert not state.cluster.orphaned_states
        assert state.models[model].state == training_state
        assert await listed(nodes) == set()

    run(tmp_path, go)


def test_a_node_reports_its_states_after_a_restore_only_when_it_has_listed_its_store(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_listing() -> None:
        raise OSError("the disk does not respond")

    async def go(nodes: StorageSite) -> None:
        node = join(nodes, "restored")
        nodes.cluster.machine.begin_new_cluster("restored", FIRST, "a test")
        with monkeypatch.context() as patch, pytest.raises(OSError, match="disk"):
            patch.setattr(node.blobs, "digests", fail_listing)
            await check(node)
        await node.storage.orphans.report_orphans()
        assert nodes.cluster.state.cluster.orphaned_states == {"s": ()}
        await check(node)
        assert not nodes.cluster.state.cluster.orphaned_states

    run(tmp_path, go)


def test_the_search_for_states_reads_each_orphan_once_despite_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests: list[Sequence[str]] = []
    read_digests: list[str] = []

    async def go(nodes: StorageSite) -> None:
        await first_cluster(nodes)
        node = join(nodes, "new")
        describe_orphans = node.storage.inventory.describe_orphans

        async def fail_second_request(digests: Sequence[str]) -> list[OrphanedCopy]:
            requests.append(digests)
            if len(requests) == 2:
                raise OSError("the disk does not respond")
            read_digests.extend(digests)
            return await describe_orphans(digests)

        monkeypatch.setattr("executors.agent.artifacts.orphans.METADATA_BATCH", 1)
        monkeypatch.setattr(node.storage.inventory, "describe_orphans", fail_second_request)
        for _ in range(3):
            with suppress(OSError):
                await check(node)

    run(tmp_path, go)
    assert len(read_digests) == len(set(read_digests)) == 3


def test_an_origin_of_a_file_that_is_not_in_the_request_is_refused() -> None:
    files = [{"digest": "ab" * 32, "size_bytes": 1, "artifact_kind": "games", "holders": ["s"]}]
    assert type(*msgspec.convert({"files": files}, OrphanRegistration).to_commands()) is RegisterOrphan
    with pytest.raises(msgspec.ValidationError, match="cdcd"):
        msgspec.convert({"files": files, "origins": {"cd" * 32: {}}}, OrphanRegistration)


def test_a_restored_cluster_keeps_the_newer_champion_even_over_its_quota(tmp_path: Path) -> None:
    async def go(nodes: StorageSite) -> None:
        first, second, games = await first_cluster(nodes)
        node = join(nodes, "restored", quota=1)
        nodes.cluster.apply_commands(RegisterArtifact(first, 5, "model", CONFIG, "s"))
        garbage = node.blobs.add(b"stored under the new ID")
        await check(node)
        assert (node.blobs.digests(), await listed(nodes)) == ({first}, {second, games})
        assert node.blobs.path(garbage) is None
        assert node.blobs.measure_used_bytes() == len(b"firstsecondgames")

    run(tmp_path, go)


@pytest.mark.parametrize("fields", [{"cluster_id": "new"}, {"contact_age_ms": 60_000}])
def test_the_answer_of_another_cluster_at_the_same_address_deletes_nothing(
    fields: dict[str, Any], tmp_path: Path
) -> None:
    async def go(nodes: StorageSite) -> None:
        node = join(nodes, "old")
        await check(node)
        digest = node.blobs.add(b"newer than this node's snapshot")
        assert isinstance(nodes.cluster, NamedCluster)
        nodes.cluster.fields |= fields
        with pytest.raises(Stale):
            await check(node)
        assert node.blobs.digests() == {digest}

    run(tmp_path, go)


def test_purge_needs_confirmation_and_deletes_only_the_selected_orphans(tmp_path: Path) -> None:
    async def go(nodes: StorageSite) -> None:
        first, second, games = await first_cluster(nodes)
        node = join(nodes, "new")
        await check(node)
        assert await alert(nodes) == 3
        await cli(nodes, "purge", code=2)
        await cli(nodes, "purge", "", "--yes", code=5)
        await cli(nodes, "purge", "--node", "other", "--yes", code=5)
        assert await listed(nodes, "purge", "--dry-run", "--yes") == await listed(nodes) == {first, second, games}
        assert await listed(nodes, "purge", "--kind", "games", "--yes") == {games}
        own = node.blobs.add(b"not an orphan")
        nodes.cluster.apply_commands(RegisterArtifact(second, 6, "model", CONFIG, "elsewhere"))
        assert await node.storage.inventory.purge_orphans([first, second, own]) == [first]
        assert node.blobs.digests() == {own}
        await check(node)
        assert (node.blobs.digests(), list(node.blobs.orphans.iterdir())) == ({second}, [])

    run(tmp_path, go)


def test_files_without_metadata_are_registered_as_the_operator_describes_them(tmp_path: Path) -> None:
    async def go(nodes: StorageSite) -> None:
        blobs = join(nodes, "old").blobs
        model, games = blobs.add(b"PK\x03\x04 weights"), blobs.add(b"SQLite format 3\0")
        node = join(nodes, "new")
        await check(node)
        assert {file["file_format"] for file in (await cli(nodes, "orphans"))["files"]} == {"zip", "sqlite"}
        assert await listed(nodes, "register") == set()
        for words in ([model], [games, "--kind", "games", "--config", CONFIG], ["--kind", "model", "--config", CONFIG]):
            await cli(nodes, "register", *words, code=2)
        await cli(nodes, "register", model[:8], "--kind", "model", "--config", CONFIG)
        await cli(nodes, "register", games, "--kind", "games", "--config", CONFIG, "--games", "9")
        async with run_storage_maintenance(node):
            await wait_until_async(lambda: node.blobs.digests() == {model, games})
        assert nodes.cluster.state.models[model].status is ModelStatus.CANDIDATE
        assert (nodes.artifact_row(games).name, nodes.artifact_row(games).counts) == ("games.db", {"games": 9})

    run(tmp_path, go)


def test_outdated_metadata_of_an_offline_node_does_not_decide_the_champion() -> None:
    def copy(digest: str, status: ModelStatus, promoted_at_ms: int) -> OrphanedCopy:
        model = Model(digest, CONFIG, 1, status, 1, 1, promoted_at_ms=promoted_at_ms)
        return OrphanedCopy(digest, 1, 1, ArtifactMetadata("old", Artifact(digest, 1, "model", CONFIG, 1, 1), model))

    latest = merge_orphan_copies({"a": copy("2", ModelStatus.CANDIDATE, 0), "b": copy("2", ModelStatus.CHAMPION, 20)})
    commands = build_registration_commands([latest, merge_orphan_copies({"a": copy("1", ModelStatus.CHAMPION, 10)})])
    assert [(c.status, c.holders) for c in commands] == [("champion", ("a", "b")), ("former", ("a",))]


def test_the_client_rejects_an_oversized_file_before_hashing_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (tmp_path / "sparse").open("wb") as file:
        file.truncate(MAX_UPLOAD_BYTES + 1)
    monkeypatch.delattr("hashlib.file_digest")

    async def go(nodes: StorageSite) -> None:
        with Client(nodes.url) as client, pytest.raises(Refused) as caught:
            client.add_games(tmp_path / "sparse", CONFIG, 1)
        assert caught.value.code == "too_large"

    run(tmp_path, go)


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with s3.server("ours") as address:
        yield address


@pytest.fixture
def bucket(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Bucket:
    monkeypatch.setattr(bucket_audit, "UNKNOWN_OBJECT_AGE_S", -60.0)
    return Bucket("ours", tmp_path.name, url, credentials=s3.credentials(tmp_path))


def keys(bucket: Bucket) -> set[str]:
    rows = s3.client(bucket.endpoint).list_objects_v2(Bucket="ours", Prefix=f"{bucket.prefix}/")["Contents"]
    return {row["Key"].rpartition("/")[2] for row in rows}


def owner(bucket: Bucket) -> str:
    response = s3.client(bucket.endpoint).get_object(Bucket="ours", Key=f"{bucket.prefix}/{OWNER_OBJECT}")
    return str(response["Body"].read().decode())


@pytest.mark.parametrize("takeover", ["claim-bucket", "delete the owner object"])
def test_a_restored_cluster_takes_over_its_bucket_without_losing_a_file(
    takeover: str, bucket: Bucket, tmp_path: Path
) -> None:
    async def go(nodes: StorageSite) -> None:
        first, second, games = await first_cluster(nodes, bucket)
        blobs = nodes.nodes["s"].blobs
        without_metadata = blobs.add(b"PK\x03\x04 of an earlier release")
        await S3ObjectStore(bucket, "old").put(without_metadata, blobs.path_for_digest(without_metadata))
        blobs.collect_garbage(blobs.digests(), 0.0)
        node = join(nodes, "restored", bucket=bucket)
        nodes.cluster.apply_commands(RegisterArtifact(first, 5, "model", CONFIG, bucket.name))
        before = keys(bucket)
        await check(node)
        assert (await node.fetch(first)).read_bytes() == b"first"
        await cli(nodes, "purge", "--yes", code=1)
        await cli(nodes, "claim-bucket", code=2)
        assert (keys(bucket), owner(bucket)) == (before, "old")

        if takeover == "claim-bucket":
            await cli(nodes, "claim-bucket", "--yes")
        else:
            s3.client(bucket.endpoint).delete_object(Bucket="ours", Key=f"{bucket.prefix}/{OWNER_OBJECT}")
        await audit(node)
        await audit(node)
        assert keys(bucket) == before
        assert owner(bucket) not in ("old", "restored"), "earlier releases must refuse the prefix"
        assert await listed(nodes) == {second, games, without_metadata}
        assert await alert(nodes) == 3

        await cli(nodes, "register")
        assert nodes.cluster.state.index.champions == {CONFIG: second}
        assert (await node.fetch(second)).read_bytes() == b"second"
        assert node.storage.audit is not None
        assert await node.storage.audit.purge_orphans([first, second]) == []
        assert await listed(nodes, "purge", "--yes") == {without_metadata}
        await audit(node)
        nodes.cluster.apply_commands(ForgetArtifact(games))
        await audit(node)
        assert keys(bucket) == {OWNER_OBJECT, first, f"{first}.json", second, f"{second}.json"}
        assert owner(bucket) == "restored"

    run(tmp_path, go)


def test_a_node_reports_its_states_after_a_restore_only_when_it_has_listed_its_bucket(
    bucket: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail_listing(_: S3ObjectStore) -> None:
        raise BlobError("the bucket does not respond")

    async def go(nodes: StorageSite) -> None:
        node = join(nodes, "restored", bucket=bucket)
        nodes.cluster.machine.begin_new_cluster("restored", FIRST, "a test")
        await node.storage.inventory.reconcile()
        with monkeypatch.context() as patch:
            patch.setattr(S3ObjectStore, "list_contents", fail_listing)
            await audit(node)
        assert nodes.cluster.state.cluster.orphaned_states == {"s": ()}
        await audit(node)
        assert not nodes.cluster.state.cluster.orphaned_states

    run(tmp_path, go)


def test_objects_of_an_earlier_release_inherit_the_owner_of_the_bucket(bucket: Bucket, tmp_path: Path) -> None:
    async def go(nodes: StorageSite) -> None:
        node, store = join(nodes, "old", bucket=bucket), S3ObjectStore(bucket, "old")
        model, garbage = node.create_artifact(b"model", "model"), node.blobs.add(b"garbage")
        for digest in (model, garbage):
            await store.put(digest, node.blobs.path_for_digest(digest))
        nodes.cluster.apply_commands(AddHolder(model, bucket.name))
        await store.put_metadata(ArtifactMetadata("old", Artifact("f" * 64, 1, "failed upload", "", 1, 1)))
        await audit(node)
        assert keys(bucket) == {OWNER_OBJECT, model, f"{model}.json"}

    run(tmp_path, go)


def test_a_cluster_that_lost_its_bucket_deletes_nothing_there(bucket: Bucket, tmp_path: Path) -> None:
    async def go(nodes: StorageSite) -> None:
        *_, games = await first_cluster(nodes, bucket)
        await S3ObjectStore(bucket, "restored").claim_store_for_this_cluster()
        nodes.cluster.apply_commands(ForgetArtifact(games))
        await audit(nodes.nodes["s"])
        assert games in keys(bucket)

    run(tmp_path, go)
