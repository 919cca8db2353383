"""The codes for the causes that end a token."""

from __future__ import annotations

from enum import StrEnum

from statemachine.cluster import tokens


class TokenEnd(StrEnum):
    """Why a token is no longer valid. A node decides from this code whether it may join again."""

    NODE_EXPIRED = "node_expired"
    NODE_LEFT = "node_left"
    NODE_NOT_REGISTERED = "node_not_registered"
    OTHER = "other"


_CODES = {
    tokens.NODE_EXPIRED: TokenEnd.NODE_EXPIRED,
    tokens.NODE_LEFT: TokenEnd.NODE_LEFT,
    tokens.NODE_NOT_REGISTERED: TokenEnd.NODE_NOT_REGISTERED,
}


def get_token_end(ended: str) -> TokenEnd:
    """Return the code for the stored value of `Token.ended`."""
    return _CODES.get(ended, TokenEnd.OTHER)
