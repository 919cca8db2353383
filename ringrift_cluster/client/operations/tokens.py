"""Operations on API tokens."""

from __future__ import annotations

import msgspec

from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.session import Flow
from ringrift_cluster.protocol.base import ALL_ROWS, Cursor, Outcome
from ringrift_cluster.protocol.tokens import Made, NewToken, OwnToken, Revocation, TokenList
from ringrift_cluster.security.secret_text import generate_secret, hash_secret


class TokenOperations(OperationGroup):
    @operation
    def tokens(self) -> Flow[TokenList]:
        """List all API tokens, without their secrets."""
        return self.session.get("/tokens", TokenList, Cursor(limit=ALL_ROWS))

    @operation
    def token_own(self) -> Flow[OwnToken]:
        """Return the permissions of this client's token."""
        return self.session.get("/tokens/own", OwnToken)

    @operation
    def token_create(self, token: NewToken) -> Flow[Made]:
        """Create a token.

        The client generates the secret and sends only its hash, so the secret is not lost if a response is lost.
        """
        secret = generate_secret()
        body = msgspec.structs.replace(token, sha256=hash_secret(secret))
        response = yield from self.session.send(body)
        return msgspec.structs.replace(response, secret=secret)

    @operation
    def token_revoke(self, name: str, reason: str = "", *, nodes: bool = False) -> Flow[Outcome]:
        """Revoke a token. The result is False if the token was already inactive.

        With `nodes`, also revoke the nodes that joined with a join token. The result then lists these nodes.
        """
        return self.session.send(Revocation(name, reason, nodes or msgspec.UNSET))
