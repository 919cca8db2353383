"""Cleans, generates and hashes tokens and secrets.

Every CLI command imports this module to clean its token. To keep startup fast, `secrets` and `hashlib` are imported
only in the functions that use them.
"""

from __future__ import annotations

import unicodedata

from executors.text.secret_prefixes import TOKEN_PREFIX

#: Unicode categories of characters that editors and shells leave around a value: newlines, byte order marks, spaces.
INVISIBLE = ("Cc", "Cf", "Zs", "Zl", "Zp")


class UnusableSecret(ValueError):  # noqa: N818 - an expected outcome
    """A token or secret is invalid. The message never includes the secret."""


def clean_secret(text: str) -> str:
    """Strip leading and trailing invisible characters. Raises UnusableSecret if nothing remains."""
    visible = [index for index, character in enumerate(text) if unicodedata.category(character) not in INVISIBLE]
    if not visible:
        raise UnusableSecret("the value is empty")
    return text[visible[0] : visible[-1] + 1]


def clean_token(text: str) -> str:
    """Clean a token like `clean_secret`, and check that it is valid in an HTTP header. Raises UnusableSecret."""
    token = clean_secret(text)
    if not token.replace("\t", " ").isprintable():
        raise UnusableSecret(
            "the token contains a line break or another invisible character, which is not allowed in an HTTP header;"
            " write the token on a single line"
        )
    return token


#: This prefix makes a secret recognizable if it is pasted somewhere by mistake.
PREFIX = TOKEN_PREFIX


def generate_secret() -> str:
    """Generate a secret with 256 random bits."""
    import secrets

    return PREFIX + secrets.token_urlsafe(32)


def hash_secret(secret: str) -> str:
    import hashlib

    return hashlib.sha256(secret.encode()).hexdigest()
