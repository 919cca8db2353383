"""Commands about API tokens."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import BASE_LEVEL, EPHEMERAL_NODES, JOIN_TOKEN_REVOCATION, NODE_KEYS
from statemachine.types import HEX, Count, Digest, Id, Natural, Scope, Short, TokenName


class CreateToken(BaseCommand, frozen=True, tag="token.create"):
    """Create a token. The log contains only the SHA-256 digest of the secret."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    name: TokenName
    scope: Scope
    #: The digest of the secret. The secret is 256 random bits, so an unsalted hash is safe against guessing.
    sha256: Digest
    #: The node that a `node` token authenticates.
    peer: Annotated[str, Meta(max_length=128)] = ""
    #: The token's lifetime from when the command is applied. If 0, the token never expires.
    expires_in_ms: Natural = 0
    #: Maximum number of nodes that may join with a `join` token. Use 0 for no limit.
    uses: Count = 0


class RevokeToken(BaseCommand, frozen=True, tag="token.revoke"):
    """Revoke a token immediately."""

    required_level = BASE_LEVEL
    required_scope = Scope.ADMIN

    name: TokenName
    reason: Short = ""


class RedeemToken(BaseCommand, frozen=True, tag="token.redeem"):
    """Exchange one use of a join token for a node token."""

    required_level = BASE_LEVEL
    required_scope = Scope.JOIN

    join: TokenName
    peer: Id
    sha256: Digest


class CreateEphemeralJoinToken(BaseCommand, frozen=True, tag="token.create.ephemeral"):
    """Create a join token that admits only ephemeral nodes, and that cannot take the ID of any other node."""

    required_level = EPHEMERAL_NODES
    required_scope = Scope.ADMIN

    name: TokenName
    sha256: Digest
    expires_in_ms: Natural = 0
    uses: Count = 0


class RevokeJoinToken(BaseCommand, frozen=True, tag="token.revoke.nodes"):
    """Revoke a join token and the tokens of all nodes that joined with it."""

    required_level = JOIN_TOKEN_REVOCATION
    required_scope = Scope.ADMIN

    name: TokenName
    reason: Short = ""


class SetNodeKey(BaseCommand, frozen=True, tag="token.key"):
    """Store the public key of a node with the node's token. The key is valid for as long as that token is."""

    required_level = NODE_KEYS
    required_scope = Scope.NODE

    peer: Id
    #: An Ed25519 public key, in hexadecimal.
    public_key: Annotated[str, Meta(pattern=HEX)]
