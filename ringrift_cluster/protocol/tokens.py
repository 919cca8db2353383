"""API types for API tokens."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.quantities import TOKEN_LIFETIME_IN_SECONDS
from statemachine.types import Count, Digest, Id, Scope, Short, TokenName


class TokenView(Struct, frozen=True):
    """A token's metadata, without its secret. `ended` is why it is no longer valid. Times use the cluster clock."""

    name: str
    scope: Scope
    #: For a token with the node scope, the node that it may act for.
    node_id: str
    created_at_ms: int
    #: When the token expires, or 0 if it never expires.
    expires_at_ms: int
    #: The name of the join token that was exchanged for this token, if any.
    bought_with: str
    #: Number of nodes that may join with a join token. 0 means no limit.
    uses: int
    #: Number of times that a join token has been used.
    used: int
    ended: str


class TokenList(Struct, frozen=True):
    """A page of the API tokens, by name and without their secrets."""

    tokens: list[TokenView]
    #: Number of tokens in the cluster.
    total: int
    clock_ms: int
    next: str = ""


class OwnToken(Struct, frozen=True):
    """The caller's token and the scopes that it grants."""

    name: str
    scope: Scope
    grants: list[Scope]


class Made(Struct, frozen=True):
    """A new token. `secret` is shown only in this response, and is empty if the client generated it."""

    name: str
    scope: Scope
    secret: str
    expires_at_ms: int
    index: int


class NewToken(Write[Made], frozen=True, kw_only=True):
    """Create a token.

    The secret appears only in the response and is never logged. If the response is lost, revoke the token and create
    another.
    """

    route = Post("/tokens", Scope.ADMIN, "tokens", example={"name": "grafana", "scope": "read"})

    name: TokenName
    scope: Scope
    #: For a token with the node scope, the node that it may act for.
    node_id: Annotated[str, Meta(max_length=128)] = ""
    #: 0 means that the token never expires.
    expires_seconds: Annotated[float, Meta(ge=0, le=10**9), TOKEN_LIFETIME_IN_SECONDS] = 0.0
    #: Number of nodes that may join with a join token. 0 means no limit.
    uses: Count = 0
    #: The hash of a client-generated secret with at least 256 random bits. If omitted, the node generates the secret.
    sha256: Digest | None = None
    #: For a join token: admit only ephemeral nodes, and never under the ID of a permanent node.
    ephemeral: bool | UnsetType = UNSET


class Revocation(Write[Outcome], frozen=True):
    """Revoke a token immediately.

    Each node rejects the token as soon as it has applied the Raft log index in the response. The result is false if the
    token was already invalid. With `nodes`, the result lists the nodes whose tokens were revoked.
    """

    route = Post(
        "/tokens/revoke", Scope.ADMIN, "tokens", example={"name": "grafana", "reason": "it was in a screenshot"}
    )

    name: TokenName
    reason: Short = ""
    #: For a join token: also revoke the tokens of the nodes that joined with it.
    nodes: bool | UnsetType = UNSET


class Joined(Struct, frozen=True):
    """Confirms that a join token was exchanged for a node token."""

    #: The name of the new node token.
    name: str
    index: int


class Joining(Write[Joined], frozen=True):
    """Exchange a join token for a node token.

    Send this request to a voter, with the join token as the bearer token. Repeating the request with the same hash does
    not consume another use of the join token.
    """

    route = Post("/tokens/join", Scope.JOIN, "tokens", example={"node_id": "gpu-1", "sha256": "3f2a" * 16})

    node_id: Id
    #: The hash of a secret that the node has generated. The node keeps the secret, and sends it only as its token.
    sha256: Digest
