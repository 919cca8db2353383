"""The error `token_over` of release 0.8.0, which states the cause only in its message."""

from __future__ import annotations


def extract_stored_token_end(detail: str) -> str:
    """Return the value of `Token.ended` with which such a message ends."""
    return detail.partition(" is no longer valid: ")[2]
