"""Recognizes files that contain secrets, by their content, their name or their permissions."""

from __future__ import annotations

import codecs
import os
import re
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from ringrift_cluster.security.secret_text import PREFIX

#: A private key pattern requires key data, so code that only mentions the PEM header does not match. The key's lines
#: may be inside a string literal, as in a service account's JSON key, and may follow headers such as `Proc-Type:`.
_CONTENTS = (
    (
        "contains a private key",
        re.compile(
            rb"-----BEGIN [A-Z0-9 ]{0,30}PRIVATE KEY(?: BLOCK)?-----"
            rb"(?:\\[rn]|[\s\"',+#]|(?:Proc-Type|DEK-Info|Version|Comment): [^\n\\]{0,100}+){0,200}+[A-Za-z0-9+/]{40}"
        ),
    ),
    ("contains a private key", re.compile(rb"Private-Lines: [0-9]+\s+[A-Za-z0-9+/]{40}")),
    ("contains a cluster token", re.compile(PREFIX.encode() + rb"(?=[\w-]{0,42}[A-Z])[\w-]{43}(?![\w-])")),
)
_ENVIRONMENT_FILES = (".env", ".env.*", "*.env", ".envrc")
_CREDENTIAL_FILES = (
    *(".netrc", "_netrc", ".pgpass", ".pypirc", ".git-credentials", ".s3cfg", "*.p12", "*.pfx"),
    *("id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", "*.join", "*.token", "root-token", "cluster-secret"),
)
#: File name components that indicate a template without real values, as in `.env.example`.
_TEMPLATE_MARKS = frozenset({"example", "sample", "template", "dist"})
_CHUNK_BYTES, _OVERLAP_BYTES = 1024 * 1024, 4096
_READ_BY_OTHERS = 0o044


def detect_secret_by_content(file: Path) -> str:
    """Describe the private key or cluster token in a file; return "" if there is none. Raises OSError."""
    if file.is_symlink():
        return ""  # Only the link is packed, not its target.
    with file.open("rb") as source:
        is_utf16 = source.read(2) in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)
        source.seek(0)
        text = b""
        while chunk := source.read(_CHUNK_BYTES):
            text = text[-_OVERLAP_BYTES:] + (chunk.replace(b"\0", b"") if is_utf16 else chunk)
            for reason, pattern in _CONTENTS:
                if pattern.search(text):
                    return reason
    return ""


def detect_secret_by_name(path: str) -> str:
    """Describe the kind of secret that a file of this name usually holds; return "" for other names."""
    *folders, name = PurePosixPath(path.lower()).parts
    if _TEMPLATE_MARKS.intersection(re.split(r"[._-]", name)):
        return ""
    if ".env" in folders or any(fnmatchcase(name, pattern) for pattern in _ENVIRONMENT_FILES):
        return "is an environment file"
    if ".aws" in folders or any(fnmatchcase(name, pattern) for pattern in _CREDENTIAL_FILES):
        return "is a credentials file"
    return ""


def find_owner_only_files(root: Path, paths: Sequence[str]) -> set[str]:
    """Return the files that only their owner can read, unless such permissions are the default, as with umask 077."""
    umask = os.umask(0o077)
    os.umask(umask)
    private = {path for path in paths if not (root / path).lstat().st_mode & _READ_BY_OTHERS}
    is_default = umask & _READ_BY_OTHERS == _READ_BY_OTHERS or len(private) > len(paths) / 2
    return set() if is_default else private
