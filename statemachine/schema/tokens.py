"""The row type for API tokens."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import EPHEMERAL_NODES, NODE_KEYS
from statemachine.types import Scope
from statemachine.versioned_structs import SinceLevel


class Token(Struct, frozen=True, gc=False):
    """An API token. The state contains only the SHA-256 digest of its secret."""

    name: str
    scope: Scope
    sha256: str
    created_at_ms: int
    expires_at_ms: int = 0
    #: The node that a `node` token authenticates.
    peer: str = ""
    #: The join token that was exchanged for this token.
    bought_with: str = ""
    #: The maximum number of uses of a `join` token (0 for no limit), and the number of uses so far.
    uses: int = 0
    used: int = 0
    #: Why the token is no longer valid. Empty while it is valid.
    ended: str = ""
    ended_at_ms: int = 0
    #: On a join token: it admits only ephemeral nodes. On a node token: its join token may reclaim the node ID.
    ephemeral: Annotated[bool | UnsetType, SinceLevel(EPHEMERAL_NODES)] = UNSET
    #: On the token `node:ID`: the Ed25519 key that verifies the node's signatures, in hexadecimal.
    public_key: Annotated[str | UnsetType, SinceLevel(NODE_KEYS)] = UNSET
