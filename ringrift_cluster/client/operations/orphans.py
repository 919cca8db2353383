"""Operations on orphans: stored files that belong to another cluster and are not registered in this one."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlencode

from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.base import Outcomes
from ringrift_cluster.protocol.orphans import (
    BucketClaim,
    ClaimedBucket,
    OrphanPage,
    OrphanPurge,
    OrphanRegistration,
    PurgedOrphans,
)
from ringrift_cluster.protocol.wire import decode_response, encode_request
from statemachine.commands.orphans import RegisterOrphan


class OrphanOperations(OperationGroup):
    @operation
    def orphans(self, node_id: str, *, holder: str = "", after: str = "") -> Flow[OrphanPage]:
        """List one page of orphaned files on a node, or in the bucket `holder` that the node audits."""
        return self._relay_request_to_node(
            node_id, "/sync/orphans", OrphanPage, query=urlencode({"holder": holder, "after": after})
        )

    @operation
    def register_orphans(self, files: Sequence[RegisterOrphan]) -> Flow[Outcomes]:
        """Register up to 200 orphaned files from another cluster as artifacts of this cluster."""
        return self.session.send(OrphanRegistration.from_commands(files))

    @operation
    def purge_orphans(self, node_id: str, digests: Sequence[str], *, holder: str = "") -> Flow[PurgedOrphans]:
        """Delete up to 200 orphaned files from a node, or from the bucket `holder` that the node audits."""
        body = OrphanPurge(holder or node_id, list(digests))
        return self._relay_request_to_node(node_id, body.route.path, PurgedOrphans, method="POST", body=body)

    @operation
    def claim_bucket(self, node_id: str, holder: str) -> Flow[ClaimedBucket]:
        """Take over a bucket from another cluster, through a node with access to it. No file is deleted."""
        return self._relay_request_to_node(
            node_id, BucketClaim.route.path, ClaimedBucket, method="POST", body=BucketClaim(holder)
        )

    def _relay_request_to_node[T](self, node_id: str, path: str, kind: type[T], **request: object) -> Flow[T]:
        body = encode_request({"node_id": node_id, "path": path, **request})
        headers = {"content-type": "application/json"}
        # The relay already retries for a few seconds. Retrying here would only delay reporting that a node is down.
        response = yield from self.session.send_request(
            "POST", "/relay/forward", body=body, headers=headers, retry=False, timeout_s=30.0
        )
        return decode_response(response.body, kind)
