"""Stores artifact copies in an S3-compatible bucket. This is the only module that uses obstore.

    PREFIX/ringrift-cluster                 the ID of the cluster that owns the prefix, optionally followed by INHERITED
    PREFIX/ab/abcdef...                     a complete file, named by its SHA-256 digest
    PREFIX/metadata/CLUSTER/abcdef....json  the file's metadata, from a cluster that stored or listed the file

Credentials come from the environment (AWS_ACCESS_KEY_ID and related variables, or the machine's role) or from a file in
the format of ~/.aws/credentials. Credentials never appear in error or log messages.
"""

from __future__ import annotations

import asyncio
import configparser
import io
import os
import re
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from executors.engines.extras import advise_on_extra
from executors.gathering import wait_without_cancelling
from executors.storage import metadata
from executors.storage.bucket_contents import BucketContents, BucketObject
from executors.storage.disk_errors import diagnose_error
from executors.storage.download import OffsetStream, TransferInterrupted
from executors.storage.fetch import NotInObjectStore
from executors.storage.limits import RateLimiter
from executors.storage.metadata import ArtifactMetadata, OrphanedCopy
from executors.text import files as text_files
from statemachine.schema.artifacts import STORE

if TYPE_CHECKING:
    from obstore import GetOptions
    from obstore.store import S3Credential, S3Store


OWNER_OBJECT = "ringrift-cluster"
#: The variables from which obstore reads the keys of a bucket that has no credentials file.
CREDENTIAL_VARIABLES = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
#: Part size for multipart uploads. It is increased if a file would need more than `MAX_PARTS` parts.
PART_BYTES = 8 * 1024 * 1024
CONCURRENT_PARTS = 4
MAX_PARTS = 10_000
#: Minimum chunk size in which obstore delivers a download, and maximum chunk size in which it reads an upload.
CHUNK_BYTES = 256 * 1024
#: Time allowed for a cancelled upload to delete its parts.
UPLOAD_ABORT_TIMEOUT_S = 5.0
CONNECT_TIMEOUT = timedelta(seconds=5)
#: A download fails if no data arrives for this long.
READ_TIMEOUT = timedelta(seconds=60)
RETRY = {"max_retries": 3, "retry_timeout": timedelta(seconds=60)}
#: Timeout for uploading one part, because obstore cannot observe upload progress. Four concurrent parts need 0.3 Mbit/s
#: to meet it. A failed part is retried while its signature is valid (15 minutes).
PART_TIMEOUT = timedelta(minutes=15)
PART_RETRY = {"max_retries": 20, "retry_timeout": timedelta(minutes=14)}
#: obstore requires a timeout for the whole request. A download that exceeds it resumes with the next request.
REQUEST_TIMEOUT = timedelta(days=7)
_URL = re.compile(r"(?:s3://)?([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])((?:/[A-Za-z0-9._-]+)*)/?")
#: Matches the response to a request with a header that the service does not support.
_NOT_IMPLEMENTED = re.compile(r"\b501 Not Implemented\b|<Code>NotImplemented</Code>")
_QUOTED = re.compile(r"""[“”„"].*[“”"]|[‘’'].*[‘’']""")  # noqa: RUF001
_KEYS = ("aws_access_key_id", "aws_secret_access_key", "aws_session_token", "region")
_METADATA_KEY = re.compile(r"metadata/([^/]+)/([0-9a-f]{64})\.json")
_FILE_KEY = re.compile(r"([0-9a-f]{2})/(\1[0-9a-f]{62})")
#: Suffix of the owner's ID while the prefix contains files of another cluster. Earlier releases would delete those
#: files, but the suffix makes them see a different ID and reject the prefix.
INHERITED = " inherited"
PERMISSIONS = "s3:ListBucket, s3:GetObject, s3:PutObject, s3:DeleteObject and s3:AbortMultipartUpload"


class StoreError(TransferInterrupted):
    """An object store request failed. The message includes the store's response."""


class StoreMisconfigured(StoreError):  # noqa: N818
    """The object store configuration is invalid. The message explains what to change."""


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
        """The bucket's name in an artifact's list of holders, and the label of nodes that can access the bucket."""
        return f"{STORE}{self.bucket}{'/' if self.prefix else ''}{self.prefix}"


def parse_bucket_url(url: str) -> tuple[str, str]:
    """Parse s3://BUCKET/PREFIX or BUCKET into (bucket, prefix). Raises ValueError."""
    match = _URL.fullmatch(url)
    if match is None or len(url) > 100:
        raise ValueError("must be s3://BUCKET or s3://BUCKET/PREFIX")
    return match[1], match[2].strip("/")


def read_credentials(path: Path) -> dict[str, str]:
    """Read the keys from the `default` section of a credentials file, or from its only section.

    Raises StoreMisconfigured, whose message never includes the file's contents.
    """
    parser = configparser.ConfigParser(interpolation=None, default_section="\0")
    try:
        parser.read_string(text_files.read(path.expanduser()))
    except OSError as error:
        raise StoreMisconfigured(f"cannot read the credentials file {path} ({diagnose_error(path, error)})") from None
    except text_files.InvalidTextError as error:
        raise StoreMisconfigured(f"cannot read the credentials file {path} ({error})") from None
    except configparser.Error:
        raise StoreMisconfigured(
            f"{path} is not a valid credentials file; expected the lines [default],"
            " aws_access_key_id = ... and aws_secret_access_key = ..."
        ) from None
    sections = parser.sections()
    section = sections[0] if len(sections) == 1 else "default"
    credentials = {}
    if section in sections:
        credentials = {key: parser[section][key].strip() for key in _KEYS if key in parser[section]}
    if not {"aws_access_key_id", "aws_secret_access_key"} <= credentials.keys():
        raise StoreMisconfigured(f"{path} has no [default] section with aws_access_key_id and aws_secret_access_key")
    for key, value in credentials.items():
        if _QUOTED.fullmatch(value):
            raise StoreMisconfigured(f"{path}: remove the quotes around {key}; they would be read as part of the value")
    return credentials


class _AbortableUploadFile(io.FileIO):
    """A file being uploaded. Setting `is_aborted` makes reads fail, which makes obstore abort the upload."""

    def __init__(self, path: Path, record_position: Callable[[int], None] = lambda done_bytes: None) -> None:
        super().__init__(path)
        self.is_aborted = False
        self._record_position = record_position

    def read(self, size: int | None = -1, /) -> bytes:
        if self.is_aborted:
            raise InterruptedError("the upload was cancelled")
        # obstore asks for a whole part, and would keep two more copies of it while it assembles the part.
        data = super().read(size if size is None or size < 0 else min(size, CHUNK_BYTES))
        self._record_position(self.tell())
        return data


async def _read_at_limited_rate(file: _AbortableUploadFile, limiter: RateLimiter) -> AsyncIterator[bytes]:
    while piece := await asyncio.to_thread(file.read, limiter.choose_piece_bytes(CHUNK_BYTES)):
        await limiter.wait_for_bandwidth(len(piece))
        yield piece


async def _limit_upload_rate(
    file: _AbortableUploadFile, part_bytes: int, limiter: RateLimiter
) -> _AbortableUploadFile | AsyncIterator[bytes] | bytes:
    """Return the content of an upload. obstore sends a whole part at once, so the limit spaces out the parts."""
    if limiter.bytes_per_s <= 0:
        return file
    pieces = _read_at_limited_rate(file, limiter)
    if os.fstat(file.fileno()).st_size > part_bytes:
        return pieces
    # An iterator always causes a multipart upload, which takes three requests.
    return b"".join([piece async for piece in pieces])


class S3ObjectStore:
    """One cluster's client for a bucket. Use it from a single event loop. All methods can raise StoreError."""

    def __init__(self, bucket: Bucket, cluster_id: str) -> None:
        """Create the client. Raises StoreMisconfigured."""
        self.name = bucket.name
        self._cluster_id = cluster_id
        #: ID of the cluster that owned the prefix when the owner object was last read.
        self._owner: str | None = None
        self._store = _create_s3_store(bucket, {"read_timeout": READ_TIMEOUT, "timeout": REQUEST_TIMEOUT}, RETRY)
        # Uploads have no read timeout, because it would cover the whole time from the start of an upload to its
        # response.
        self._uploads = _create_s3_store(bucket, {"timeout": PART_TIMEOUT}, PART_RETRY)
        #: The digests of the multipart uploads that have not succeeded. Their next attempt sends one part at a time, in
        #: case concurrent parts have timed out on a slow link.
        self._unfinished_uploads: set[str] = set()

    @asynccontextmanager
    async def open(self, digest: str, have: int) -> AsyncIterator[OffsetStream]:
        """Stream a file from byte offset `have`, following the `Source` protocol. Raises NotInObjectStore."""
        if self._owner is None:
            # Any cluster may read files. Reading the owner distinguishes a missing bucket from a missing file.
            await self._read_or_create_owner_object()
        import obstore
        from obstore.exceptions import NotFoundError

        key = _build_artifact_object_key(digest)
        with self._convert_obstore_errors():
            try:
                if have and have >= (await obstore.head_async(self._store, key))["size"]:
                    have = 0  # The object does not match the partial download, so read it from the start.
                options: GetOptions = {"range": {"offset": have}} if have else {}
                response = await obstore.get_async(self._store, key, options=options)
            except FileNotFoundError, NotFoundError:
                raise NotInObjectStore(f"{self.name} does not contain the file") from None
            yield have, response.stream(min_chunk_size=CHUNK_BYTES)

    async def put(
        self,
        digest: str,
        source: Path,
        record_position: Callable[[int], None] = lambda done_bytes: None,
        limiter: RateLimiter = RateLimiter(),
    ) -> None:
        """Upload a verified file atomically. `record_position` is called, in any thread, with the bytes read so far.

        A failed or cancelled upload leaves no parts in the store, unless the store is unreachable.
        """
        await self._verify_prefix_ownership()
        import obstore

        with _AbortableUploadFile(source, record_position) as file, self._convert_obstore_errors():
            size_bytes = source.stat().st_size
            part_bytes = max(PART_BYTES, -(-size_bytes // MAX_PARTS))
            concurrent_parts = 1 if digest in self._unfinished_uploads else CONCURRENT_PARTS
            if size_bytes > part_bytes:
                self._unfinished_uploads.add(digest)
            request = obstore.put_async(
                self._uploads,
                _build_artifact_object_key(digest),
                await _limit_upload_rate(file, part_bytes, limiter),
                chunk_size=part_bytes,
                max_concurrency=concurrent_parts,
            )
            upload = asyncio.ensure_future(request)
            try:
                await wait_without_cancelling(upload)
            except asyncio.CancelledError:
                # obstore deletes the parts of a failed upload, but not the parts of a cancelled upload.
                file.is_aborted = True
                # Nothing awaits the upload, so retrieve its exception here.
                upload.add_done_callback(lambda task: task.cancelled() or task.exception())
                await asyncio.wait([upload], timeout=UPLOAD_ABORT_TIMEOUT_S)
                raise
        self._unfinished_uploads.discard(digest)

    async def put_metadata(self, record: ArtifactMetadata) -> None:
        """Store the metadata of a file, which marks the file as belonging to this cluster."""
        assert record.artifact is not None
        await self._verify_prefix_ownership()
        await self._write_object(
            _build_metadata_object_key(self._cluster_id, record.artifact.digest),
            metadata.encode_artifact_metadata(record),
        )

    async def list_contents(self) -> BucketContents:
        """List all files and their metadata objects, whichever cluster owns the prefix."""
        import obstore

        owner = await self._read_or_create_owner_object()
        contents = BucketContents(self._cluster_id, owner.removesuffix(INHERITED), owner.endswith(INHERITED))
        now = datetime.now(UTC)
        with self._convert_obstore_errors():
            async for page in obstore.list(self._store):
                for object_info in page:
                    modified = object_info["last_modified"]
                    entry = BucketObject(
                        object_info["size"], int(modified.timestamp() * 1000), (now - modified).total_seconds()
                    )
                    if match := _FILE_KEY.fullmatch(object_info["path"]):
                        contents.files[match[2]] = entry
                    elif match := _METADATA_KEY.fullmatch(object_info["path"]):
                        contents.metadata.setdefault(match[2], {})[match[1]] = entry
        return contents

    async def read_orphan_metadata(self, contents: BucketContents, digest: str) -> OrphanedCopy:
        """Read the latest metadata of a file in `contents`, or detect its format if it has none."""
        file, versions = contents.files[digest], contents.metadata.get(digest)
        record, head = ArtifactMetadata(""), b""
        if versions:
            cluster_id = max(versions, key=lambda name: versions[name].modified_ms)
            record = metadata.decode_artifact_metadata(
                await self._read_small_object(_build_metadata_object_key(cluster_id, digest)) or b""
            )
        if record.artifact is None and file.size_bytes:
            head_bytes = min(file.size_bytes, metadata.HEAD_BYTES)
            head = await self._read_small_object(_build_artifact_object_key(digest), {"range": (0, head_bytes)}) or b""
        return OrphanedCopy(digest, file.size_bytes, file.modified_ms, record, metadata.detect_file_format(head))

    async def delete(self, digest: str, clusters: Iterable[str] = ()) -> None:
        """Delete a file, and then the metadata that the given clusters stored for it."""
        await self._verify_prefix_ownership()
        import obstore
        from obstore.exceptions import NotFoundError

        for key in (
            _build_artifact_object_key(digest),
            *(_build_metadata_object_key(cluster_id, digest) for cluster_id in clusters),
        ):
            with self._convert_obstore_errors(), suppress(FileNotFoundError, NotFoundError):
                await obstore.delete_async(self._store, key)

    async def verify_owned_by_this_cluster(self) -> None:
        """Reread the owner of the prefix, and raise StoreMisconfigured if another cluster owns it."""
        self._owner = None
        await self._verify_prefix_ownership()

    async def claim_store_for_this_cluster(self) -> None:
        """Make this cluster the owner of the prefix, but not of the files in it."""
        if (await self._read_or_create_owner_object()).removesuffix(INHERITED) != self._cluster_id:
            await self._write_object(OWNER_OBJECT, f"{self._cluster_id}{INHERITED}".encode())
            await self.verify_owned_by_this_cluster()

    async def mark_no_foreign_files_remain(self) -> None:
        """Record that the prefix no longer contains files of another cluster."""
        await self.verify_owned_by_this_cluster()
        await self._write_object(OWNER_OBJECT, self._cluster_id.encode())

    async def _verify_prefix_ownership(self) -> None:
        """Check that this cluster owns the prefix, so that two clusters never both delete a file that they list."""
        if self._owner == self._cluster_id:
            return
        owner = (await self._read_or_create_owner_object()).removesuffix(INHERITED)
        if owner != self._cluster_id:
            raise StoreMisconfigured(
                f"{self.name} is read-only because it belongs to cluster {owner[:64]!r}, not to this cluster "
                f"({self._cluster_id!r}); if the owning cluster no longer exists, run "
                "`ringrift-node artifacts claim-bucket`, which keeps the existing files; otherwise "
                "give this cluster its own prefix"
            )

    async def _read_or_create_owner_object(self) -> str:
        """Return the text of the owner object, and create the object if it is missing."""
        content = await self._read_small_object(OWNER_OBJECT)
        if content is None:
            with self._convert_obstore_errors():
                await self._create_owner_object()
            content = await self._read_small_object(OWNER_OBJECT) or b""
        text = content.decode("utf-8", "replace")
        self._owner = text.removesuffix(INHERITED)
        return text

    async def _read_small_object(self, key: str, options: GetOptions | None = None) -> bytes | None:
        """Return the content of a small object, or None if it does not exist."""
        import obstore
        from obstore.exceptions import NotFoundError

        with self._convert_obstore_errors(), suppress(FileNotFoundError, NotFoundError):
            return bytes(await (await obstore.get_async(self._store, key, options=options)).bytes_async())
        return None

    async def _write_object(self, key: str, content: bytes) -> None:
        import obstore

        with self._convert_obstore_errors():
            await obstore.put_async(self._store, key, content, use_multipart=False)

    async def _create_owner_object(self) -> None:
        """Create the owner object with this cluster's ID, unless another cluster creates it first."""
        import obstore
        from obstore.exceptions import AlreadyExistsError, GenericError

        owner = self._cluster_id.encode()
        async for page in obstore.list(self._store):
            if any(_FILE_KEY.fullmatch(object_info["path"]) for object_info in page):
                # The owner object was deleted, so it is unknown which cluster stored these files.
                owner += INHERITED.encode()
                break
        try:
            await obstore.put_async(self._store, OWNER_OBJECT, owner, mode="create", use_multipart=False)
        except AlreadyExistsError:
            return
        except GenericError as error:
            if not _NOT_IMPLEMENTED.search(str(error)):
                raise
            # Backblaze B2 and some other services do not support conditional writes.
            await obstore.put_async(self._store, OWNER_OBJECT, owner, use_multipart=False)

    @contextmanager
    def _convert_obstore_errors(self) -> Iterator[None]:
        """Convert obstore errors to a single-line StoreError that omits signed URLs and headers."""
        from obstore.exceptions import BaseError, PermissionDeniedError, UnauthenticatedError

        try:
            yield
        except (PermissionDeniedError, UnauthenticatedError) as error:
            if "AccessDenied" in str(error):
                raise StoreError(
                    f"{self.name} denied access (403); the credentials need {PERMISSIONS}. Without s3:ListBucket, "
                    f"S3 also responds 403 for a missing object, such as {OWNER_OBJECT} in a new prefix"
                ) from None
            text = f"{self.name} rejected this node's credentials ({type(error).__name__})"
            raise StoreError(f"{text}; check AWS_ACCESS_KEY_ID or object_store_credentials_file") from None
        except (BaseError, FileNotFoundError) as error:
            raise StoreError(f"{self.name}: {_redact_secrets_from_error(str(error))}") from None


def _build_artifact_object_key(digest: str) -> str:
    return f"{digest[:2]}/{digest}"


def _build_metadata_object_key(cluster_id: str, digest: str) -> str:
    return f"metadata/{cluster_id}/{digest}.json"


def _redact_secrets_from_error(text: str) -> str:
    """Return the first line of an error message, without anything that could be a signed URL or a header."""
    line = text.strip().partition("\n")[0]
    return re.sub(r"(?i)([?&]|x-amz-|authorization|credential|signature)\S*", "", line)[:300]


def validate_bucket_config(bucket: Bucket) -> None:
    """Validate the bucket configuration without connecting. Raises StoreMisconfigured."""
    _create_s3_store(bucket, {}, RETRY)


def _create_s3_store(bucket: Bucket, timeouts: Mapping[str, timedelta], retry: Mapping[str, Any]) -> S3Store:
    try:
        from obstore.store import S3Store
    except ImportError:
        raise StoreMisconfigured(f"object stores require the obstore package; {advise_on_extra('s3')}") from None
    keys = read_credentials(bucket.credentials) if bucket.credentials is not None else {}
    # Many object stores do not support bulk delete requests.
    config: dict[str, Any] = {"bucket": bucket.bucket, "disable_bulk_delete": True}
    region = bucket.region or keys.get("region") or os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION")
    config["region"] = region or "us-east-1"
    if bucket.endpoint:
        # Set both keys, because obstore prefers the AWS_ENDPOINT_URL_S3 environment variable to `endpoint`.
        config["endpoint"] = config["aws_endpoint_url_s3"] = bucket.endpoint
    options: Any = {"connect_timeout": CONNECT_TIMEOUT, "allow_http": bucket.endpoint.startswith("http://"), **timeouts}
    return S3Store(
        prefix=bucket.prefix or None,
        config=config,  # type: ignore[arg-type]
        client_options=options,
        retry_config=retry,  # type: ignore[arg-type]
        credential_provider=partial(_read_current_credential, bucket.credentials) if bucket.credentials else None,
    )


def _read_current_credential(path: Path) -> S3Credential:
    """Provide the keys of a credentials file, which a user can renew while the node runs.

    If the keys were passed as settings, obstore would add AWS_SESSION_TOKEN from the environment, although that token
    belongs to other keys.
    """
    keys = read_credentials(path)
    return {
        "access_key_id": keys["aws_access_key_id"],
        "secret_access_key": keys["aws_secret_access_key"],
        "token": keys.get("aws_session_token") or None,
        # The file states no expiry, and obstore asks again only for a credential that expires.
        "expires_at": datetime.now(UTC),
    }
