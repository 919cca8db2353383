"""Decides which values of environment variables are secrets, and replaces them with `$NAME` in messages and logs."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping

from statemachine.secret_values import MIN_MASKED_CHARS

#: Maps each secret text to the name of its variable.
Secrets = Mapping[str, str]

#: Matches `HF_TOKEN`, `AWS_ACCESS_KEY_ID` and `PGPASSWORD`, but not `MAX_TOKENS` or `PASSWORD_STORE_DIR`.
_KEY_NAME = re.compile(
    r"(?:(?:^|_)(?:KEY|PASS|PWD|PAT|AUTH|DSN)|APIKEY|TOKEN|SECRET|PASSW(?:OR)?D|PASSPHRASE|CREDENTIALS?"
    r"|WEBHOOK(?:_URL)?|CONNECTION_STRING)"
    r"(?:_(?:ID|KEY|BASE|BASE64|B64|JSON|VALUE)|_?\d+)*$",
    re.IGNORECASE,
)
#: Matches `HF_TOKEN_WRITE` and `OPENAI_API_KEY_PROD`, but also settings such as `TOKEN_TYPE`.
_QUALIFIED_KEY_NAME = re.compile(
    r"(?:^|_)(?:API_?KEY|TOKEN|SECRET|PASSWORD)_(?!.*(?:DIR|FILE|PATH|NAME|URL)$)", re.IGNORECASE
)
_URL_PASSWORD = re.compile(r"://[^\s/:@]*:([^\s/@]+)@")
#: Git servers and package indexes accept a token in place of the user's name.
_URL_TOKEN = re.compile(r"://([^\s/:@]{20,})(?::[^\s/@]*)?@")
#: A word or a number, such as `disabled` or `127.0.0.1`, which programs also print for other reasons.
_COMMON_TEXT = re.compile(r"[A-Za-z]{1,12}|[\d.eE+-]{1,15}")
_PATH = re.compile(r"(?:~|\.\.?)?/")
#: One in 64 keys in Base64 starts like a path. Its letters change their case far more often.
_BASE64 = re.compile(r"(?=(?:.*?[a-z\d][A-Z]){3})[A-Za-z\d+/=]{20,}")
#: The characters that a message has beside a quotation that it has shortened.
_QUOTATION_ENDS = " \n'\"`"


def find_secrets(variables: Mapping[str, str], *, are_all_secret: bool = False) -> dict[str, str]:
    """Return the values whose names mark them as keys, and the passwords in URLs. Short values and paths are omitted.

    With `are_all_secret`, the other values count too, unless they are a single word or number.
    """
    secrets: dict[str, str] = {}
    for name, value in variables.items():
        texts = _URL_PASSWORD.findall(value) + _URL_TOKEN.findall(value)
        is_key = _KEY_NAME.search(name) is not None
        if is_key or are_all_secret or _QUALIFIED_KEY_NAME.search(name):
            # A program can print the lines of a private key separately, or with other line endings.
            lines = (line.strip() for line in value.splitlines())
            texts += [line for line in lines if not _is_path(line) and (is_key or not _COMMON_TEXT.fullmatch(line))]
        secrets |= {text: name for text in texts if len(text) >= MIN_MASKED_CHARS}
    return secrets


def _is_path(text: str) -> bool:
    return _PATH.match(text) is not None and not _BASE64.fullmatch(text)


def mask_message(message: str, secrets: Secrets) -> str:
    """Replace the secrets in a message, also where a shortened quotation has cut one. The message never grows."""
    masks = [(text, f"${secrets[text]}") for text in sorted(secrets, key=len, reverse=True)]
    for text, mask in masks:
        message = message.replace(text, mask[: len(text)])
    for text, mask in masks:
        message = _mask_cut_beginnings(message, text, mask)
        # The end of a secret is the beginning of the reversed secret.
        message = _mask_cut_beginnings(message[::-1], text[::-1], mask, is_reversed=True)[::-1]
    return message


def _mask_cut_beginnings(message: str, secret: str, mask: str, *, is_reversed: bool = False) -> str:
    start = -1
    while (start := message.find(secret[:MIN_MASKED_CHARS], start + 1)) >= 0:
        part = os.path.commonprefix([message[start : start + len(secret)], secret])  # noqa: RUF071 - not a path
        end = start + len(part)
        if message[end : end + 1] in _QUOTATION_ENDS and not _COMMON_TEXT.fullmatch(part):
            message = message[:start] + mask[: len(part)][:: -1 if is_reversed else 1] + message[end:]
    return message


class OutputMasks:
    """Masks a program's output. Asterisks pad `$NAME` to the secret's length, so every byte keeps its offset."""

    def __init__(self, secrets: Secrets) -> None:
        names = {os.fsencode(text): name for text, name in secrets.items()}
        #: A longer secret comes first, because it can contain a shorter one.
        self._masks = {
            secret: f"${names[secret]}".encode("ascii", "replace").ljust(len(secret), b"*")[: len(secret)]
            for secret in sorted(names, key=len, reverse=True)
        }
        self.max_secret_bytes = max(map(len, names), default=0)

    def apply(self, output: bytes, *, is_start_cut: bool, is_end_cut: bool) -> bytes:
        """Mask the secrets, and at a cut also a part of a secret that is as long as the shortest secret."""
        for secret, mask in self._masks.items():
            if output.rfind(secret) >= 0:  # This search is faster than that of `replace`.
                output = output.replace(secret, mask)
        for secret, mask in self._masks.items():
            if is_start_cut and (size := max(_list_overlaps(secret, output), default=0)) >= MIN_MASKED_CHARS:
                output = mask[:size] + output[size:]
            if is_end_cut and (size := max(_list_overlaps(output, secret), default=0)) >= MIN_MASKED_CHARS:
                output = output[:-size] + mask[:size]
        return output

    def count_undecided_bytes(self, output: bytes) -> int:
        """Return the number of bytes at the end of the output that further output can turn into a secret."""
        sizes = (size for secret in self._masks for size in _list_overlaps(output, secret[:-1]))
        return max(sizes, default=0)


NO_MASKS = OutputMasks({})


def _list_overlaps(left: bytes, right: bytes) -> Iterator[int]:
    """Yield the size of each end of `left` with which `right` begins."""
    start = max(len(left) - len(right), 0) - 1
    while right and (start := left.find(right[0], start + 1)) >= 0:
        if right.startswith(left[start:]):
            yield len(left) - start
