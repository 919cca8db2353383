"""Operations on artifacts: upload, download, replica locations and replication status."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Literal

from ringrift_cluster.client.destinations import write_via_draft_file
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.artifacts import (
    ArtifactBatch,
    ArtifactFilter,
    ArtifactInfoQuery,
    ArtifactList,
    ArtifactView,
    ManifestList,
    NodeFiles,
    Stored,
    Sync,
    SyncStatus,
    SyncStatusQuery,
)
from ringrift_cluster.protocol.base import Cursor, Outcome
from ringrift_cluster.protocol.games import GameQuery, GamesFiles, GamesFilter, Played, Playing, ShownGame
from ringrift_cluster.protocol.wire import encode_request

#: Chunk size for uploads.
PIECE_BYTES = 4 * 1024 * 1024


class FileOperations(OperationGroup):
    @operation
    def artifacts(
        self, *, kind: str = "", config: str = "", node_id: str = "", limit: int = 100, after: str = ""
    ) -> Flow[ArtifactList]:
        """List artifacts, newest first."""
        query = ArtifactFilter(kind=kind, config=config, peer=node_id, limit=limit, after=after)
        return self.session.get("/artifacts", ArtifactList, query)

    @operation
    def artifact(self, digest: str, *, needs: bool = False) -> Flow[ArtifactView]:
        """Return an artifact's metadata and the nodes that store it, and with `needs` also what needs it."""
        query = ArtifactInfoQuery(needs=needs)
        return self.session.get(f"{build_resource_path('artifacts', digest)}/info", ArtifactView, query)

    @operation
    def upload(self, path: Path, *, kind: str = "file", config: str = "", initial: bool = False) -> Flow[str]:
        """Upload a file in chunks through one node and return its digest. A `model` file becomes a candidate model.

        `initial` marks an untrained model, which is `g0` if its config has no model.
        """
        file_name = path.name[-256:] if kind == "model" else ""
        query = {"kind": kind, "config": config, "name": file_name, "initial": "true" if initial else ""}
        stored = yield from self._upload_chunks(path, {name: value for name, value in query.items() if value})
        return stored.digest

    @operation
    def add_games(self, path: Path, config: str, games: int, *, name: str = "") -> Flow[Stored]:
        """Upload a file of games, which count as newly played. The result's `new` is false for a duplicate file."""
        return self._upload_chunks(
            path, {"kind": "games", "config": config, "games": str(games), "name": name or path.name}
        )

    @operation
    def games(
        self, config: str, *, limit: int = 100, after: str = "", kind: Literal["games", "records"] | None = None
    ) -> Flow[GamesFiles]:
        """List the stored games files of a config, newest first.

        `kind` selects training data or records. Default: both, or only the records if self-play writes them.
        """
        return self.session.get("/games", GamesFiles, GamesFilter(config=config, limit=limit, after=after, kind=kind))

    @operation
    def game(self, file: str, number: int = 1, *, last: int = 0) -> Flow[ShownGame]:
        """Return the positions of one game in a games file, or only the `last` ones. Games are numbered from 1."""
        return self.session.get(build_resource_path("games", file), ShownGame, GameQuery(number=number, last=last))

    @operation
    def play(self, config: str, moves: Sequence[str] = (), *, model: str = "champion", player: int = 1) -> Flow[Played]:
        """Return a model's reply in a game against a human `player`, given the moves so far.

        The last of the response's `positions` lists the legal `moves` by name. To continue, append one of them to the
        response's `moves` and pass that list to the next call.
        """
        return self.session.send_to_any_node(Playing(model=model, config=config, moves=tuple(moves), player=player))

    def _upload_chunks(self, path: Path, query: dict[str, str]) -> Flow[Stored]:
        # Imported lazily because it loads OpenSSL, which most commands do not need.
        from ringrift_cluster.client.operations._uploads import upload_file

        return upload_file(self.session, path, query, PIECE_BYTES)

    @operation
    def download(self, digest: str, path: Path) -> Flow[int]:
        """Download an artifact to `path` through one node and return its size in bytes."""
        from ringrift_cluster.client.artifact_reader import stream_artifact  # Imported lazily because it loads OpenSSL.

        with write_via_draft_file(path) as draft, draft.open("wb") as file:
            return (yield from stream_artifact(self.session, digest, file))

    @operation
    def download_batch(self, digests: Sequence[str]) -> Flow[dict[str, bytes]]:
        """Return the verified contents of up to 128 small artifacts by digest, with one request.

        The result omits artifacts that the node does not store, that are larger than 512 KiB, or that would make the
        total exceed 2 MiB. Use `download` for those.
        """
        import hashlib  # Imported lazily because it loads OpenSSL.

        from ringrift_cluster.client.artifact_reader import build_mismatch_error, decode_batch

        body = encode_request(ArtifactBatch(tuple(digests)))
        headers = {"content-type": "application/json"}
        response = yield from self.session.send_request("POST", "/artifacts/batch", body=body, headers=headers)
        contents = {digest: bytes(content) for digest, content in decode_batch(response.body).items()}
        for digest, content in contents.items():
            if hashlib.sha256(content).hexdigest() != digest:
                raise build_mismatch_error(digest)
        return contents

    @operation
    def manifest(self, *, limit: int = 100, after: str = "") -> Flow[ManifestList]:
        """Return a summary of the artifacts stored on each node."""
        return self.session.get("/manifest", ManifestList, Cursor(limit=limit, after=after))

    @operation
    def node_files(self, node_id: str, *, limit: int = 100, after: str = "") -> Flow[NodeFiles]:
        """List the artifacts stored on one node."""
        return self.session.get(build_resource_path("manifest", node_id), NodeFiles, Cursor(limit=limit, after=after))

    @operation
    def sync_status(self, *, after: int = 0) -> Flow[SyncStatus]:
        """Return the replication status: which replicas are missing on which nodes."""
        return self.session.get("/sync/status", SyncStatus, SyncStatusQuery(after=after))

    @operation
    def sync(self, *, reason: str = "") -> Flow[Outcome]:
        """Make every node check its stored artifacts now."""
        return self.session.send(Sync(reason))
