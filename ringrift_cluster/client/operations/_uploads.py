"""Sends a file to a node in chunks. `executors.storage.upload_protocol` decides how to continue after a failure."""

from __future__ import annotations

import hashlib
import os
from http import HTTPStatus
from io import BufferedReader
from pathlib import Path

from msgspec.structs import replace

from executors.storage.upload_protocol import DIGEST_MISMATCH, Chunk, UploadCursor, UploadProgress
from ringrift_cluster.client.errors import ClientError, Invalid, NotFound, Refused
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow, HttpReply, Session, Wait
from ringrift_cluster.protocol.artifacts import MAX_UPLOAD_BYTES, Stored
from ringrift_cluster.protocol.problems import ProblemDocument
from ringrift_cluster.protocol.wire import decode_response


def upload_file(session: Session, path: Path, query: dict[str, str], chunk_bytes: int) -> Flow[Stored]:
    """Upload the part of a file that the node is missing, and register the file. Raises ClientError and OSError."""
    with path.open("rb") as file:
        upload = _FileUpload(session, file, query)
        cursor = UploadCursor(upload.size_bytes, chunk_bytes, session.read_clock, session.retry_s)
        # If the last response is lost, the repeated request finds the games registered, and reports a duplicate.
        has_new_games = "games" in query and not (yield from upload.is_registered())
        stored = yield from upload.send_chunks(cursor)
    return replace(stored, new=True) if has_new_games and cursor.may_have_completed else stored


class _FileUpload:
    def __init__(self, session: Session, file: BufferedReader, query: dict[str, str]) -> None:
        self._session = session
        self._file = file
        self._query = query
        self.size_bytes = file.seek(0, os.SEEK_END)
        if self.size_bytes > MAX_UPLOAD_BYTES:
            detail = (
                f"{file.name} is {self.size_bytes} bytes, which exceeds the limit of {MAX_UPLOAD_BYTES} (4 GiB); "
                "split the file"
            )
            raise Refused(ProblemDocument("too_large", detail))
        self._digest = self._compute_digest()
        self._resource = build_resource_path("artifacts", self._digest)

    def is_registered(self) -> Flow[bool]:
        try:
            yield from self._session.send_request("GET", f"{self._resource}/info")
        except NotFound:
            return False
        return True

    def send_chunks(self, cursor: UploadCursor) -> Flow[Stored]:
        while True:
            chunk = cursor.plan_next_chunk()
            body = self._read_chunk(chunk)
            node_url = self._session.current_url
            try:
                response = yield from self._put_chunk(chunk, body)
            except ClientError as error:
                yield from self._recover_from_failure(error, node_url, cursor)
                continue
            if response.status == HTTPStatus.CREATED:
                return decode_response(response.body, Stored)
            progress = decode_response(response.body, UploadProgress)
            if not cursor.record_accepted_chunk(node_url, chunk, progress):
                detail = (
                    f"the upload of {self._file.name} to {node_url} stalled at byte {chunk.start}; use another node"
                )
                raise Refused(ProblemDocument("unexpected", detail))

    def _put_chunk(self, chunk: Chunk, body: bytes) -> Flow[HttpReply]:
        headers = {"content-range": chunk.content_range} if self.size_bytes else {}
        # The session would repeat the whole chunk, which never arrives if the connection breaks often.
        return self._session.send_request(
            "PUT", self._resource, params=self._query, body=body, headers=headers, retry=False, timeout_s=60.0
        )

    def _recover_from_failure(self, error: ClientError, node_url: str, cursor: UploadCursor) -> Flow[None]:
        """Move the cursor to the offset of a node that responds, or raise the error if the upload cannot continue."""
        if error.code == DIGEST_MISMATCH and self._compute_digest() != self._digest:
            raise self._build_changed_file_error() from error
        pause_s = cursor.record_failure(error.problem.status, error.code)
        if pause_s is None:
            raise error
        yield Wait(pause_s)
        if cursor.should_keep_receiver():
            self._session.return_to_node(node_url)
        progress = yield from self._session.get(f"{self._resource}/upload", UploadProgress)
        cursor.record_progress(self._session.current_url, progress)

    def _read_chunk(self, chunk: Chunk) -> bytes:
        self._file.seek(chunk.start)
        body = self._file.read(chunk.end - chunk.start)
        if self._file.seek(0, os.SEEK_END) != self.size_bytes:
            raise self._build_changed_file_error()
        return body

    def _compute_digest(self) -> str:
        self._file.seek(0)
        return hashlib.file_digest(self._file, "sha256").hexdigest()

    def _build_changed_file_error(self) -> Invalid:
        detail = f"{self._file.name} changed during the upload; wait until the file is complete, and upload it again"
        return Invalid(ProblemDocument(DIGEST_MISMATCH, detail, HTTPStatus.UNPROCESSABLE_ENTITY.value))
