"""Files: where they are, and missing copies."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

import msgspec

from ringrift_cluster.client.errors import Refused
from ringrift_cluster.client.operations.operation import Resource, operation
from ringrift_cluster.client.paths import path_of
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.artifacts import (
    MAX_UPLOAD_BYTES,
    ArtifactFilter,
    ArtifactList,
    ArtifactView,
    ManifestList,
    NodeFiles,
    PlanPage,
    Stored,
    Sync,
    SyncStatus,
)
from ringrift_cluster.protocol.base import Cursor, Outcome
from ringrift_cluster.protocol.games import GameQuery, GamesFiles, GamesFilter, Played, Playing, ShownGame
from ringrift_cluster.protocol.problems import ProblemDocument

#: of a file that is uploaded
PIECE_BYTES = 4 * 1024 * 1024


class FileOperations(Resource):
    @operation
    def artifacts(
        self, *, kind: str = "", config: str = "", node_id: str = "", limit: int = 100, after: str = ""
    ) -> Flow[ArtifactList]:
        """Known files, newest first."""
        query = ArtifactFilter(kind=kind, config=config, peer=node_id, limit=limit, after=after)
        return self.session.get("/artifacts", ArtifactList, query)

    @operation
    def artifact(self, digest: str) -> Flow[ArtifactView]:
        """What is known of a file, and who has it."""
        return self.session.get(f"{path_of('artifacts', digest)}/info", ArtifactView)

    @operation
    def upload(self, path: Path, *, kind: str = "file", config: str = "") -> Flow[str]:
        """Bring a file into the cluster, in pieces through one node; answers its digest. A `model` is a candidate."""
        stored = yield from self._send(path, {"kind": kind, "config": config} if config else {"kind": kind})
        return stored.digest

    @operation
    def add_games(self, path: Path, config: str, games: int, *, name: str = "") -> Flow[Stored]:
        """Bring a file of games into the cluster; they count as if played now. `new` is false where they did before."""
        return self._send(path, {"kind": "games", "config": config, "games": str(games), "name": name or path.name})

    @operation
    def games(self, config: str, *, limit: int = 100, after: str = "") -> Flow[GamesFiles]:
        """Kept files of games of a config, newest first."""
        return self.session.get("/games", GamesFiles, GamesFilter(config=config, limit=limit, after=after))

    @operation
    def game(self, file: str, number: int = 1) -> Flow[ShownGame]:
        """One game of a file, counted from 1, position by position."""
        return self.session.get(path_of("games", file), ShownGame, GameQuery(number=number))

    @operation
    def play(self, config: str, moves: Sequence[str] = (), *, model: str = "champion", player: int = 1) -> Flow[Played]:
        """A model's answer to a person, who is `player`, after the moves of a game so far.

        The last of its `positions` has the `moves` to choose from, by name; the answer's `moves` with one of them go
        into the next call.
        """
        body = msgspec.json.encode(Playing(model=model, config=config, moves=tuple(moves), player=player))
        headers = {"content-type": "application/json"}
        answer = yield from self.session.ask("POST", "/games/play", body=body, headers=headers)
        return msgspec.json.decode(answer.body, type=Played)

    def _send(self, path: Path, query: dict[str, str]) -> Flow[Stored]:
        import hashlib  # not at the top: it loads OpenSSL, which no command but this needs

        with path.open("rb") as file:
            size = file.seek(0, 2)
            if size > MAX_UPLOAD_BYTES:
                detail = f"{path} has {size} bytes; the limit is {MAX_UPLOAD_BYTES} (4 GiB), so split the file"
                raise Refused(ProblemDocument("too_large", detail))
            file.seek(0)
            digest = hashlib.file_digest(file, "sha256").hexdigest()
            for first in range(0, max(size, 1), PIECE_BYTES):
                file.seek(first)
                piece = file.read(PIECE_BYTES)
                headers = {"content-range": f"bytes {first}-{first + len(piece) - 1}/{size}"} if size else {}
                answer = yield from self.session.ask(
                    "PUT", path_of("artifacts", digest), params=query, body=piece, headers=headers, timeout_s=60.0
                )
                if answer.status == 201:  # it is whole, or was there
                    break
        return msgspec.json.decode(answer.body, type=Stored)

    @operation
    def download(self, digest: str, path: Path) -> Flow[int]:
        """Write a file of the cluster to `path`, through one node; answers its size."""
        import hashlib  # not at the top, as above

        info = yield from self.session.get(f"{path_of('artifacts', digest)}/info", ArtifactView)
        size = info.artifact.size_bytes
        part, found = path.with_name(f"{path.name}.part"), hashlib.sha256()
        try:
            with part.open("wb") as file:
                while (first := file.tell()) < size:
                    answer = yield from self.session.ask(
                        "GET",
                        path_of("artifacts", digest),
                        params={"bring": "true"},
                        headers={"range": f"bytes={first}-{first + PIECE_BYTES - 1}"},
                        timeout_s=60.0,
                    )
                    found.update(answer.body)
                    file.write(answer.body)
            if found.hexdigest() != digest:
                raise Refused(ProblemDocument("digest_mismatch", f"{digest} arrived with other bytes; fetch it again"))
            part.replace(path)
        finally:
            part.unlink(missing_ok=True)
        return size

    @operation
    def manifest(self, *, limit: int = 100, after: str = "") -> Flow[ManifestList]:
        """What each node holds."""
        return self.session.get("/manifest", ManifestList, Cursor(limit=limit, after=after))

    @operation
    def node_files(self, node_id: str, *, limit: int = 100, after: str = "") -> Flow[NodeFiles]:
        """The files that one node holds."""
        return self.session.get(path_of("manifest", node_id), NodeFiles, Cursor(limit=limit, after=after))

    @operation
    def sync_status(self, *, after: int = 0) -> Flow[SyncStatus]:
        """Which copies are missing where."""
        return self.session.get("/sync/status", SyncStatus, PlanPage(after=after))

    @operation
    def sync(self, *, reason: str = "") -> Flow[Outcome]:
        """Have every node look at its files now."""
        return self.session.command("/admin/sync/trigger", Sync(reason))
