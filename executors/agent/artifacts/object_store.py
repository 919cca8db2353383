"""An S3-compatible bucket as one more holder of files. The only module that uses obstore.

    PREFIX/ringrift-cluster                 the ID of the cluster that owns the prefix, perhaps followed by INHERITED
    PREFIX/ab/abcdef...                     a complete file, named by its sha256
    PREFIX/metadata/CLUSTER/abcdef....json  the file's metadata in a cluster that stored or listed it

Credentials come from the environment (AWS_ACCESS_KEY_ID and so on, or the role of the machine) or from a file like
~/.aws/credentials. They never appear in an error or a log.
"""

from __future__ import annotations

import asyncio
import configparser
import io
import logging
import os
import re
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from executors.agent.artifacts.cluster_files import ClusterFiles
from executors.agent.artifacts.eviction import Scrubber
from executors.agent.context import AgentContext
from executors.storage import metadata
from executors.storage.bucket_contents import BucketContents, BucketObject
from executors.storage.disk_errors import trouble_with
from executors.storage.download import Rest, SourceFailed
from executors.storage.fetch import NotStored, ObjectStore
from executors.storage.metadata import ArtifactMetadata, Orphan
from executors.storage.store import BlobError
from executors.text import files as text_files
from statemachine.artifacts.replication import Copy
from statemachine.commands.artifacts import AddHolder
from statemachine.schema.artifacts import STORE

if TYPE_CHECKING:
    from obstore import GetOptions
    from obstore.store import S3Credential, S3Store


log = logging.getLogger(__name__)

OWNER_OBJECT = "ringrift-cluster"
#: size of the parts of an upload; larger when there would be more than MOST_PARTS
PART_BYTES = 8 * 1024 * 1024
PARTS_AT_A_TIME = 4
MOST_PARTS = 10_000
#: bytes of a download that the library collects
CHUNK_BYTES = 256 * 1024
#: a cancelled upload has this long to delete its parts
TAKE_BACK_S = 5.0
CONNECT_TIMEOUT = timedelta(seconds=5)
#: a download fails when nothing arrives for this time
SILENCE = timedelta(seconds=60)
RETRY = {"max_retries": 3, "retry_timeout": timedelta(seconds=60)}
#: The library does not see the progress of an upload, so this limits each part: four at a time need 0.3 Mbit/s. A
#: failed part is sent again while its signature is valid (15 minutes).
PART_TIME = timedelta(minutes=15)
PART_RETRY = {"max_retries": 20, "retry_timeout": timedelta(minutes=14)}
#: the library requires a limit for a whole request; a download that exceeds it continues with the next request
NO_LIMIT = timedelta(days=7)
_URL = re.compile(r"(?:s3://)?([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])((?:/[A-Za-z0-9._-]+)*)/?")
#: an answer to a request with a header that the service does not know
_NOT_IMPLEMENTED = re.compile(r"\b501 Not Implemented\b|<Code>NotImplemented</Code>")
_QUOTED = re.compile(r"""[“”„"].*[“”"]|[‘’'].*[‘’']""")  # noqa: RUF001
_KEYS = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token", "region")
_METADATA_KEY = re.compile(r"metadata/([^/]+)/([0-9a-f]{64})\.json")
_FILE_KEY = re.compile(r"([0-9a-f]{2})/(\1[0-9a-f]{62})")
#: Follows the owner's ID while the prefix has files of another cluster. Earlier releases would delete those files;
#: they read this as a different ID and refuse the prefix.
INHERITED = " inherited"
PERMISSIONS = "s3:ListBucket, s3:GetObject, s3:PutObject, s3:DeleteObject and s3:AbortMultipartUpload"


class StoreError(SourceFailed):
    """The object store failed; the text contains its answer."""


class StoreMisconfigured(StoreError):  # noqa: N818
    """The configuration of the object store is wrong; the text says what to change."""


@dataclass(frozen=True, slots=True)
class Bucket:
    """The address of an object store. `endpoint` is empty for AWS."""

    bucket: str
    prefix: str = ""
    endpoint: str = ""
    region: str = ""
    credentials: Path | None = None

    @property
    def name(self) -> str:
        """Its name among holders, and the label of nodes with access to it."""
        return f"{STORE}{self.bucket}{'/' if self.prefix else ''}{self.prefix}"


def parse(url: str) -> tuple[str, str]:
    """(bucket, prefix) of s3://BUCKET/PREFIX or BUCKET. Raises ValueError."""
    match = _URL.fullmatch(url)
    if match is None or len(url) > 100:
        raise ValueError("must be s3://BUCKET or s3://BUCKET/PREFIX")
    return match[1], match[2].strip("/")


def credentials_in(path: Path) -> dict[str, str]:
    """The keys of the section `default`, or of the only one. Raises StoreMisconfigured, which never quotes the file."""
    parser = configparser.ConfigParser(interpolation=None, default_section="\0")
    try:
        parser.read_string(text_files.read(path.expanduser()))
    except OSError as error:
        raise StoreMisconfigured(f"the credentials file {path} cannot be read ({trouble_with(path, error)})") from None
    except text_files.BadText as error:
        raise StoreMisconfigured(f"the credentials file {path} cannot be read ({error})") from None
    except configparser.Error:
        raise StoreMisconfigured(
            f"{path} is no file of credentials; it needs the lines [default],"
            " aws_access_key_id = ... and aws_secret_access_key = ..."
        ) from None
    sections = parser.sections()
    section = "default" if "default" in sections else sections[0] if len(sections) == 1 else ""
    found = {key: parser[section][key].strip() for key in _KEYS if section and key in parser[section]}
    if not {"aws_access_key_id", "aws_secret_access_key"} <= found.keys():
        raise StoreMisconfigured(f"{path} has no section [default] with aws_access_key_id and aws_secret_access_key")
    for key, value in found.items():
        if _QUOTED.fullmatch(value):
            raise StoreMisconfigured(f"{path} has {key} in quotes, which would be part of it; take them out")
    return found


class _Source(io.FileIO):
    """A file to upload. Reads fail once it is `ended`, which makes the library fail the upload."""

    ended = False

    def read(self, size: int | None = -1, /) -> bytes:
        if self.ended:
            raise InterruptedError("the upload was cancelled")
        return super().read(size)


class S3ObjectStore:
    """One bucket, for one cluster. Belongs to one event loop. All calls raise StoreError."""

    def __init__(self, bucket: Bucket, cluster_id: str) -> None:
        """Raises StoreMisconfigured."""
        self.name = bucket.name
        self._cluster_id = cluster_id
        #: the cluster that owned the prefix when that was last read
        self._owner: str | None = None
        self._store = _connect(bucket, {"read_timeout": SILENCE, "timeout": NO_LIMIT}, RETRY)
        # A read timeout would count from the beginning of an upload to its answer.
        self._uploads = _connect(bucket, {"timeout": PART_TIME}, PART_RETRY)

    @asynccontextmanager
    async def open(self, digest: str, have: int) -> AsyncIterator[Rest]:
        """The file without its first `have` bytes, as a `Source` gives it. Raises NotStored."""
        if self._owner is None:
            # Any cluster may read. This tells a missing bucket from a missing file.
            await self._read_owner()
        import obstore
        from obstore.exceptions import NotFoundError

        key = _key(digest)
        with self._as_store_errors():
            try:
                if have and have >= (await obstore.head_async(self._store, key))["size"]:
                    have = 0  # it is another file, and all of it has to be seen
                options: GetOptions = {"range": {"offset": have}} if have else {}
                found = await obstore.get_async(self._store, key, options=options)
            except (FileNotFoundError, NotFoundError):
                raise NotStored(f"{self.name} does not have it") from None
            yield have, found.stream(min_chunk_size=CHUNK_BYTES)

    async def put(self, digest: str, source: Path) -> None:
        """Store a verified file. It appears whole or not at all.

        A failed or cancelled upload leaves no parts in the store, unless the store does not answer.
        """
        await self._claim()
        import obstore

        with _Source(source) as file, self._as_store_errors():
            part = max(PART_BYTES, -(-source.stat().st_size // MOST_PARTS))
            putting = obstore.put_async(
                self._uploads, _key(digest), file, chunk_size=part, max_concurrency=PARTS_AT_A_TIME
            )
            upload = asyncio.ensure_future(putting)
            try:
                await asyncio.shield(upload)
            except asyncio.CancelledError:
                # The library deletes the parts of an upload that fails, but not of one that is cancelled.
                file.ended = True
                upload.add_done_callback(lambda over: over.cancelled() or over.exception())  # nobody waits for it
                await asyncio.wait([upload], timeout=TAKE_BACK_S)
                raise

    async def put_metadata(self, record: ArtifactMetadata) -> None:
        """Store the metadata of a file, which makes the file this cluster's."""
        assert record.artifact is not None
        await self._claim()
        await self._write(_metadata_key(self._cluster_id, record.artifact.digest), metadata.encode(record))

    async def contents(self) -> BucketContents:
        """List all files and their metadata objects, whichever cluster owns the prefix."""
        import obstore

        owner = await self._read_owner()
        contents = BucketContents(self._cluster_id, owner.removesuffix(INHERITED), owner.endswith(INHERITED))
        now = datetime.now(UTC)
        with self._as_store_errors():
            async for page in obstore.list(self._store):
                for row in page:
                    modified = row["last_modified"]
                    entry = BucketObject(
                        row["size"], int(modified.timestamp() * 1000), (now - modified).total_seconds()
                    )
                    if match := _FILE_KEY.fullmatch(row["path"]):
                        contents.files[match[2]] = entry
                    elif match := _METADATA_KEY.fullmatch(row["path"]):
                        contents.metadata.setdefault(match[2], {})[match[1]] = entry
        return contents

    async def describe(self, contents: BucketContents, digest: str) -> Orphan:
        """Read the latest metadata of a file in `contents`, or detect its format if it has none."""
        file, versions = contents.files[digest], contents.metadata.get(digest)
        record, head = ArtifactMetadata(""), b""
        if versions:
            cluster_id = max(versions, key=lambda name: versions[name].modified_ms)
            record = metadata.decode(await self._read(_metadata_key(cluster_id, digest)) or b"")
        if record.artifact is None and file.size_bytes:
            head = await self._read(_key(digest), {"range": (0, min(file.size_bytes, metadata.HEAD_BYTES))}) or b""
        return Orphan(digest, file.size_bytes, file.modified_ms, record, metadata.detect_format(head))

    async def delete(self, digest: str, clusters: Iterable[str] = ()) -> None:
        """Delete a file, and then the metadata that these clusters stored for it."""
        await self._claim()
        import obstore
        from obstore.exceptions import NotFoundError

        for key in (_key(digest), *(_metadata_key(cluster_id, digest) for cluster_id in clusters)):
            with self._as_store_errors(), suppress(FileNotFoundError, NotFoundError):
                await obstore.delete_async(self._store, key)

    async def check_owner(self) -> None:
        """Read the owner again, and raise StoreMisconfigured if it is another cluster."""
        self._owner = None
        await self._claim()

    async def take_over(self) -> None:
        """Make this cluster the owner of the prefix, but not of the files in it."""
        if (await self._read_owner()).removesuffix(INHERITED) != self._cluster_id:
            await self._write(OWNER_OBJECT, f"{self._cluster_id}{INHERITED}".encode())
            await self.check_owner()

    async def finish_takeover(self) -> None:
        """Record that no file of another cluster remains."""
        await self.check_owner()
        await self._write(OWNER_OBJECT, self._cluster_id.encode())

    async def _claim(self) -> None:
        """Check that this cluster owns the prefix: two clusters that list the same file must not both delete it."""
        if self._owner == self._cluster_id:
            return
        owner = (await self._read_owner()).removesuffix(INHERITED)
        if owner != self._cluster_id:
            raise StoreMisconfigured(
                f"{self.name} belongs to cluster {owner[:64]!r}, this is {self._cluster_id!r}, so it is read-only; if "
                "that cluster is gone, run `ringrift-node artifacts claim-bucket`, which keeps its files; otherwise "
                "give this cluster its own prefix"
            )

    async def _read_owner(self) -> str:
        """Return the text of the owner object, and create the object if it is missing."""
        content = await self._read(OWNER_OBJECT)
        if content is None:
            with self._as_store_errors():
                await self._sign()
            content = await self._read(OWNER_OBJECT) or b""
        text = content.decode("utf-8", "replace")
        self._owner = text.removesuffix(INHERITED)
        return text

    async def _read(self, key: str, options: GetOptions | None = None) -> bytes | None:
        """Return the content of a small object, or None if it does not exist."""
        import obstore
        from obstore.exceptions import NotFoundError

        with self._as_store_errors(), suppress(FileNotFoundError, NotFoundError):
            return bytes(await (await obstore.get_async(self._store, key, options=options)).bytes_async())
        return None

    async def _write(self, key: str, content: bytes) -> None:
        import obstore

        with self._as_store_errors():
            await obstore.put_async(self._store, key, content, use_multipart=False)

    async def _sign(self) -> None:
        """Write the cluster's id into a prefix that has none, unless another cluster is quicker."""
        import obstore
        from obstore.exceptions import AlreadyExistsError, GenericError

        mark = self._cluster_id.encode()
        async for page in obstore.list(self._store):
            if any(_FILE_KEY.fullmatch(row["path"]) for row in page):
                # The owner object was deleted, so it is unknown which cluster stored these files.
                mark += INHERITED.encode()
                break
        try:
            await obstore.put_async(self._store, OWNER_OBJECT, mark, mode="create", use_multipart=False)
        except AlreadyExistsError:
            return
        except GenericError as error:
            if not _NOT_IMPLEMENTED.search(str(error)):
                raise
            # Backblaze B2 and others know no conditional writes.
            await obstore.put_async(self._store, OWNER_OBJECT, mark, use_multipart=False)

    @contextmanager
    def _as_store_errors(self) -> Iterator[None]:
        """Raise errors of the library as a StoreError of one line, without signed addresses and headers."""
        from obstore.exceptions import BaseError, PermissionDeniedError, UnauthenticatedError

        try:
            yield
        except (PermissionDeniedError, UnauthenticatedError) as error:
            if "AccessDenied" in str(error):
                raise StoreError(
                    f"{self.name} denies access (403); the credentials need {PERMISSIONS}. Without s3:ListBucket, "
                    f"S3 also responds 403 for a missing object, such as {OWNER_OBJECT} in a new prefix"
                ) from None
            text = f"{self.name} refuses this node's credentials ({type(error).__name__})"
            raise StoreError(f"{text}; see AWS_ACCESS_KEY_ID or object_store_credentials_file") from None
        except (BaseError, FileNotFoundError) as error:
            raise StoreError(f"{self.name}: {_plain(str(error))}") from None


def _key(digest: str) -> str:
    return f"{digest[:2]}/{digest}"


def _metadata_key(cluster_id: str, digest: str) -> str:
    return f"metadata/{cluster_id}/{digest}.json"


def _plain(text: str) -> str:
    """The first line of an error, without what may be a signed address or a header."""
    line = text.strip().partition("\n")[0]
    return re.sub(r"(?i)([?&]|x-amz-|authorization|credential|signature)\S*", "", line)[:300]


def check_config(bucket: Bucket) -> None:
    """Check the configuration without a connection. Raises StoreMisconfigured."""
    _connect(bucket, {}, RETRY)


def _connect(bucket: Bucket, times: Mapping[str, timedelta], retry: Mapping[str, Any]) -> S3Store:
    try:
        from obstore.store import S3Store
    except ImportError:
        raise StoreMisconfigured("an object store needs the package obstore; install ringrift-cluster[s3]") from None
    keys = credentials_in(bucket.credentials) if bucket.credentials is not None else {}
    # Many stores do not support the request that deletes several objects at once.
    config: dict[str, Any] = {"bucket": bucket.bucket, "disable_bulk_delete": True}
    region = bucket.region or keys.get("region") or os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION")
    config["region"] = region or "us-east-1"
    if bucket.endpoint:
        # The library prefers AWS_ENDPOINT_URL_S3 of the environment to `endpoint`.
        config["endpoint"] = config["aws_endpoint_url_s3"] = bucket.endpoint
    options: Any = {"connect_timeout": CONNECT_TIMEOUT, "allow_http": bucket.endpoint.startswith("http://"), **times}
    return S3Store(
        prefix=bucket.prefix or None,
        config=config,  # type: ignore[arg-type]
        client_options=options,
        retry_config=retry,  # type: ignore[arg-type]
        credential_provider=_provider(keys) if keys else None,
    )


def _provider(keys: Mapping[str, str]) -> Callable[[], S3Credential]:
    """The credentials of a file, all of them.

    As settings they would be completed from the environment, whose AWS_SESSION_TOKEN belongs to other keys.
    """
    credential: S3Credential = {
        "access_key_id": keys["aws_access_key_id"],
        "secret_access_key": keys["aws_secret_access_key"],
        "token": keys.get("aws_session_token") or None,
        "expires_at": None,
    }
    return lambda: credential


class ObjectStoreSync:
    """Uploads the files that the replication plan assigns to the object store through this node."""

    def __init__(
        self,
        context: AgentContext,
        object_store: ObjectStore,
        cluster: ClusterFiles,
        scrubber: Scrubber,
        fail: Callable[[str], None],
    ) -> None:
        """`fail` takes the text of an error."""
        self._context = context
        self._object_store = object_store
        self._cluster = cluster
        self._scrubber = scrubber
        self._fail = fail
        self._transfers = context.transfers
        #: files that this node has uploaded
        self.stored = 0

    def takes(self, store: str) -> bool:
        """Whether this node has access to the store, and the store answered lately."""
        return self._object_store.name == store and not self._transfers.backoff.wait_s(store)

    async def put(self, copy: Copy) -> bool:
        """Verify a file of this node and upload it; returns whether it is stored."""
        object_store, backoff = self._object_store, self._transfers.backoff
        path = self._context.blobs.location(copy.digest)
        with self._context.blobs.pinned([copy.digest]):
            try:
                if await self._scrubber.digest(path) != copy.digest:
                    await self._scrubber.replace_bad_copy(copy.digest)
                    return False
                await self._transfers.limiter.take(copy.size_bytes)
                # The metadata comes first, so that the bucket never has a file of unknown origin.
                for record in (await self._cluster.metadata([copy.digest])).values():
                    await object_store.put_metadata(record)
                await object_store.put(copy.digest, path)
            except FileNotFoundError:
                return False  # evicted meanwhile
            except BlobError as error:
                backoff.failed(object_store.name)
                self._fail(str(error))
                log.warning("event=store_waits digest=%s store=%s error=%s", copy.digest, object_store.name, error)
                return False
        backoff.answered(object_store.name)
        await self._context.propose([AddHolder(copy.digest, object_store.name)])
        self.stored += 1
        return True
