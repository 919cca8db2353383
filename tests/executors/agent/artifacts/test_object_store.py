"""Artifact storage in a bucket, tested against an S3-compatible server on loopback."""

from __future__ import annotations

import asyncio
import gc
import hashlib
import os
import socket
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest

from executors.agent.artifacts import object_store
from executors.agent.artifacts.object_store import OWNER_OBJECT, Bucket, S3ObjectStore, StoreError, StoreMisconfigured
from executors.storage.errors import FileTooLarge
from tests.support import s3
from tests.support.storage_nodes import resume_download

pytestmark = pytest.mark.system

DATA = os.urandom(300_000)
DIGEST = hashlib.sha256(DATA).hexdigest()


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with s3.server("ours") as address:
        yield address


@pytest.fixture
def place(url: str, tmp_path: Path, request: pytest.FixtureRequest) -> Bucket:
    prefix = hashlib.sha256(request.node.name.encode()).hexdigest()[:12]
    return Bucket("ours", prefix, url, credentials=s3.credentials(tmp_path))


async def listed(store: S3ObjectStore) -> list[str]:
    return list((await store.list_contents()).files)


def test_a_file_is_put_found_listed_and_deleted(place: Bucket, tmp_path: Path) -> None:
    source, target = tmp_path / "source", tmp_path / "target"
    source.write_bytes(DATA)

    async def go() -> None:
        store = S3ObjectStore(place, "c1")
        assert store.name == f"store:ours/{place.prefix}"
        assert not await resume_download(store, DIGEST, target, len(DATA))
        await store.put(DIGEST, source)
        assert await resume_download(store, DIGEST, target, len(DATA))
        assert target.read_bytes() == DATA
        assert await listed(store) == [DIGEST]
        await store.delete(DIGEST)
        await store.delete(DIGEST)
        assert await listed(store) == []

    asyncio.run(go())


def test_multipart_upload_is_atomic(place: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(object_store, "PART_BYTES", 5 * 1024 * 1024)
    data = os.urandom(11 * 1024 * 1024)
    source = tmp_path / "source"
    source.write_bytes(data)
    digest = hashlib.sha256(data).hexdigest()

    async def go() -> None:
        store = S3ObjectStore(place, "c1")
        positions: list[int] = []
        await store.put(digest, source, positions.append)
        assert 0 < positions[0] < positions[-1] == len(data)
        assert await resume_download(store, digest, tmp_path / "target", len(data))

    asyncio.run(go())
    assert (tmp_path / "target").read_bytes() == data


def test_an_upload_reads_less_than_a_part_at_a_time(tmp_path: Path) -> None:
    (tmp_path / "source").write_bytes(bytes(3 * object_store.CHUNK_BYTES))
    with object_store._AbortableUploadFile(tmp_path / "source") as file:
        assert len(file.read(object_store.PART_BYTES)) == object_store.CHUNK_BYTES
        assert len(file.read()) == 2 * object_store.CHUNK_BYTES


@pytest.mark.parametrize("how", ["cancelled", "failed"])
def test_interrupted_upload_leaves_no_parts_in_the_bucket(
    how: str, place: Bucket, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(object_store, "PART_BYTES", 5 * 1024 * 1024)
    (tmp_path / "source").write_bytes(os.urandom(11 * 1024 * 1024))
    half, go_on = threading.Event(), threading.Event()
    read = object_store._AbortableUploadFile.read

    def slow(file: object_store._AbortableUploadFile, size: int | None = -1, /) -> bytes:
        if file.tell() > 5 * 1024 * 1024:
            half.set()
            assert go_on.wait(30)
            if how == "failed":
                raise OSError("failure")
        return read(file, size)

    monkeypatch.setattr(object_store._AbortableUploadFile, "read", slow)
    outside = s3.client(place.endpoint)

    def unfinished() -> int:
        return len(outside.list_multipart_uploads(Bucket="ours", Prefix=place.prefix).get("Uploads", ()))

    async def go() -> None:
        upload = asyncio.create_task(S3ObjectStore(place, "c1").put(DIGEST, tmp_path / "source"))
        assert await asyncio.to_thread(half.wait, 30)
        assert await asyncio.to_thread(unfinished) == 1
        if how == "cancelled":
            upload.cancel()
            await asyncio.sleep(0)
        go_on.set()
        with pytest.raises(asyncio.CancelledError if how == "cancelled" else OSError):
            await upload
        assert await listed(S3ObjectStore(place, "c1")) == []

    asyncio.run(go())
    assert unfinished() == 0
    gc.collect()
    assert "never retrieved" not in caplog.text


def test_data_beyond_the_expected_size_is_rejected(place: Bucket, tmp_path: Path) -> None:
    (tmp_path / "source").write_bytes(DATA)

    async def go() -> None:
        store = S3ObjectStore(place, "c1")
        await store.put(DIGEST, tmp_path / "source")
        with pytest.raises(FileTooLarge):
            await resume_download(store, DIGEST, tmp_path / "target", len(DATA) - 1)

    asyncio.run(go())


def test_a_prefix_belongs_to_one_cluster(place: Bucket, tmp_path: Path) -> None:
    (tmp_path / "source").write_bytes(DATA)

    async def go() -> None:
        await S3ObjectStore(place, "c1").put(DIGEST, tmp_path / "source")
        with pytest.raises(StoreMisconfigured, match=r"\bc1\b.*claim-bucket"):
            await S3ObjectStore(place, "c2").delete(DIGEST)
        assert await listed(S3ObjectStore(place, "c1")) == [DIGEST]

    asyncio.run(go())


def test_errors_are_one_line_and_omit_the_credentials(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(object_store, "RETRY", {"max_retries": 0})
    with socket.create_server(("127.0.0.1", 0)) as listener:
        closed = f"http://127.0.0.1:{listener.getsockname()[1]}"
    keys = s3.credentials(tmp_path)

    async def failing(place: Bucket) -> str:
        with pytest.raises(StoreError) as caught:
            await resume_download(S3ObjectStore(place, "c1"), DIGEST, tmp_path / "target", 0)
        return str(caught.value)

    for place in (Bucket("ours", "", closed, credentials=keys), Bucket("nowhere", "", url, credentials=keys)):
        text = asyncio.run(failing(place))
        assert text.startswith(f"{place.name}: ")
        assert "\n" not in text
        assert not {s3.KEY, s3.SECRET} & {word for word in (s3.KEY, s3.SECRET) if word in text}


@pytest.mark.parametrize(("code", "advice"), [("AccessDenied", "s3:ListBucket"), ("InvalidAccessKeyId", "AWS_ACCESS")])
def test_missing_permission_is_distinguished_from_wrong_credentials(code: str, advice: str, tmp_path: Path) -> None:
    class Forbidden(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = f"<Error><Code>{code}</Code></Error>".encode()
            self.send_response(403)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with HTTPServer(("127.0.0.1", 0), Forbidden) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        place = Bucket("ours", "", f"http://127.0.0.1:{server.server_port}", credentials=s3.credentials(tmp_path))
        with pytest.raises(StoreError, match=advice):
            asyncio.run(S3ObjectStore(place, "c1").verify_owned_by_this_cluster())


def test_renewed_keys_are_used_without_a_restart(tmp_path: Path) -> None:
    tokens = []

    class Expired(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            tokens.append(self.headers["x-amz-security-token"])
            self.send_response(403)
            self.send_header("content-length", "0")
            self.end_headers()

    path = s3.credentials(tmp_path)
    keys = path.read_text().rstrip()

    async def use_each_token(store: S3ObjectStore) -> None:
        # A file that is being rewritten fails only the requests of that moment.
        for text in (f"{keys}\naws_session_token = old", "", f"{keys}\naws_session_token = new"):
            path.write_text(text)
            with pytest.raises(StoreError):
                await store.verify_owned_by_this_cluster()

    with HTTPServer(("127.0.0.1", 0), Expired) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        place = Bucket("ours", "", f"http://127.0.0.1:{server.server_port}", credentials=path)
        asyncio.run(use_each_token(S3ObjectStore(place, "c1")))
        server.shutdown()
    assert tokens == ["old", "new"]


def test_credentials_come_from_the_environment_or_a_file(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", s3.KEY)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", s3.SECRET)
    (tmp_path / "source").write_bytes(DATA)
    asyncio.run(S3ObjectStore(Bucket("ours", "by-environment", url), "c1").put(DIGEST, tmp_path / "source"))
    said = s3.client(url).list_objects_v2(Bucket="ours", Prefix="by-environment/")
    assert [row["Key"] for row in said["Contents"]] == [
        f"by-environment/{DIGEST[:2]}/{DIGEST}",
        f"by-environment/{OWNER_OBJECT}",
    ]


@pytest.mark.parametrize(
    ("text", "named"),
    [
        (None, "credentials"),
        ("hush", "aws_access_key_id"),
        ("Access key ID,Secret access key\nme,hush\n", "aws_access_key_id"),
        ("[default]\naws_access_key_id = me\naws_secret_access_key = “hush”\n", "aws_secret_access_key"),
        ("[default]\naws_access_key_id = hush\n", "aws_secret_access_key"),
        ("[a]\naws_access_key_id = hush\n[b]\naws_access_key_id = hush\n", r"\[default\]"),
    ],
)
def test_invalid_credentials_file_is_reported_without_its_contents(
    text: str | None, named: str, tmp_path: Path
) -> None:
    path = tmp_path / "credentials"
    if text is not None:
        path.write_text(text)
    with pytest.raises(StoreMisconfigured, match=named) as caught:
        object_store.read_credentials(path)
    assert "hush" not in str(caught.value)
    assert str(path) in str(caught.value)


@pytest.mark.parametrize(
    ("url", "expected"),
    [("s3://b-1/x/y/", ("b-1", "x/y")), ("bucket", ("bucket", "")), ("s3://bucket", ("bucket", ""))],
)
def test_a_bucket_is_named_by_its_address(url: str, expected: tuple[str, str]) -> None:
    assert object_store.parse_bucket_url(url) == expected


@pytest.mark.parametrize(
    "url", ["", "https://b/x", "s3://", "s3://B", "s3://user:pass@b", "s3://b/a b", "s3://bk/" + "x" * 100]
)
def test_invalid_bucket_address_is_rejected(url: str) -> None:
    with pytest.raises(ValueError, match="s3://"):
        object_store.parse_bucket_url(url)
