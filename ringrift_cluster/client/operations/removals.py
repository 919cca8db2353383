"""Operations that remove artifacts."""

from __future__ import annotations

from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.removals import FileRemoval


class RemovalOperations(OperationGroup):
    @operation
    def remove_artifacts(self, *files: str, reason: str = "") -> Flow[Outcome]:
        """Remove files, each given by at least 8 digits of its digest. Either all are removed, or none."""
        return self.session.send(FileRemoval(files=files, reason=reason))

    @operation
    def remove_games(self, config: str, *files: str, reason: str = "") -> Flow[Outcome]:
        """Remove games files of a config, each given by digest or by the name under which it was added."""
        removal = FileRemoval(files=files, kind="games", config=config, reason=reason)
        return self.session.send(removal)

    @operation
    def remove_node_games(self, config: str, node_id: str, *, max_age_s: float = 0, reason: str = "") -> Flow[Outcome]:
        """Remove the games files that a node has played for a config. With `max_age_s`, only files up to that age."""
        removal = FileRemoval(node_id=node_id, max_age_seconds=max_age_s, kind="games", config=config, reason=reason)
        return self.session.send(removal)
