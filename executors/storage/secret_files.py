"""Recognizes files that contain credentials, by their content, their name or their permissions.

Every content pattern starts with literal text, which lets the regular expression engine skip through large files.
"""

from __future__ import annotations

import codecs
import fnmatch
import io
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import IO

from executors.text.secret_prefixes import JOIN_PREFIX, TOKEN_PREFIX, VOTER_JOIN_PREFIX

#: The project's own credentials and private keys, which are found in binary files too. A private key pattern requires
#: key data, so code that only mentions the PEM header does not match. The key's lines may be inside a string literal,
#: as in a service account's JSON key, and may follow headers such as `Proc-Type:`.
_KEY_PATTERNS = (
    (
        "a private key",
        re.compile(
            rb"-----BEGIN [A-Z0-9 ]{0,30}PRIVATE KEY(?: BLOCK)?-----"
            rb"(?:\\[rn]|[\s\"',+#]|(?:Proc-Type|DEK-Info|Version|Comment): [^\n\\]{0,100}+){0,200}+[A-Za-z0-9+/]{40}"
        ),
    ),
    ("a private key", re.compile(rb"Private-Lines: [0-9]+\s+[A-Za-z0-9+/]{40}")),
    ("a cluster token", re.compile(TOKEN_PREFIX.encode() + rb"(?=[\w-]{0,42}[A-Z])[\w-]{43}(?![\w-])")),
    *(
        ("a join value", re.compile(prefix.encode() + rb"(?=[\w-]{0,39}[A-Z])[\w-]{40}"))
        for prefix in (JOIN_PREFIX, VOTER_JOIN_PREFIX)
    ),
)
#: The access tokens of services that training projects commonly use.
_SERVICE_PATTERNS = (
    ("AWS", re.compile(rb"AKIA[A-Z2-7]{16}\b")),
    ("GitHub", re.compile(rb"gh[opsu]_[A-Za-z0-9]{36}\b")),
    ("GitHub", re.compile(rb"github_pat_\w{82}")),
    ("GitLab", re.compile(rb"glpat-[\w-]{20}")),
    ("Google", re.compile(rb"AIza[\w-]{35}(?![\w-])")),
    ("Hugging Face", re.compile(rb"hf_(?=[a-z]{0,33}[A-Z])[A-Za-z]{34}\b")),
    ("OpenAI or Anthropic", re.compile(rb"sk-(?:proj|ant)-[\w-]{40}")),
    ("PyPI", re.compile(rb"pypi-AgE[\w-]{50}")),
    ("RunPod", re.compile(rb"rpa_[A-Za-z0-9]{40}")),
    ("Slack", re.compile(rb"xox[abp]-[0-9]{8,}-[\w-]{20}")),
    ("Slack", re.compile(rb"hooks\.slack\.com/services/T\w+/B\w+/\w{24}")),
    ("Tailscale", re.compile(rb"tskey-[a-z]+-\w+-\w{20}")),
)
_URL_PASSWORD = re.compile(rb"://[\w.%+-]{0,64}:(?P<value>[\w.%+~!=-]{8,256})@")
#: The value in `= "VALUE"`, `": "VALUE"`, `=VALUE` and similar forms. It is not a call, an attribute or an index.
_ASSIGNED_VALUE = rb"""["'\]]{0,2}(?:: ?str)?[ \t]*[:=][ \t]*["']?(?P<value>[\w+/-]{%d,512}+)(?![.(\[])"""
#: Assignments to a variable whose name ends in one of these words. They are matched against lowercase text. The word
#: `key` alone is not enough, because game engines are full of hash keys.
_SECRET_ASSIGNMENTS = (
    *(re.compile(word + rb"[_-]?key" + _ASSIGNED_VALUE % 16) for word in (b"api", b"access", b"account", b"auth")),
    re.compile(rb"token" + _ASSIGNED_VALUE % 20),
    re.compile(rb"secret(?:[_-]?key)?" + _ASSIGNED_VALUE % 16),
    re.compile(rb"passw(?:or)?d" + _ASSIGNED_VALUE % 12),
)
#: An environment variable such as `VAST_KEY=VALUE`, or the argument in `wandb.login(key="VALUE")`.
_KEY_VARIABLES = (
    re.compile(rb"""KEY=["']?(?P<value>[\w+/-]{20,512}+)(?![.(\[])"""),
    re.compile(rb"""login(?:\((?:key=)?["']| )(?P<value>[\w-]{32,512}+)"""),
)
_SINGLE_WORD = re.compile(rb"\s*(?P<value>[\w+/-]{24,512})=*\s*")
#: File names that explain a single random word, as in `REVISION` and `net.sha256`.
_DIGEST_FILE_NAME = re.compile(r"sha\d|md5|sum|hash|digest|commit|rev|version|\.sha$")
_PLACEHOLDER = re.compile(rb"(?i)example|xxxxx|00000000|your|dummy|fake|placeholder")

_ENVIRONMENT_FILES = (".env", ".env.*", "*.env", ".envrc")
_CREDENTIAL_FILES = (
    *(".netrc", "_netrc", ".pgpass", ".pypirc", ".npmrc", ".git-credentials", ".s3cfg", ".boto", "rclone.conf"),
    *("kaggle.json", "kubeconfig", "*.p12", "*.pfx", "*.jks", "*.keytab", "*.kdbx"),
    *("id_rsa", "id_dsa", "id_ecdsa", "id_ed25519", "*.join", "*.token"),
)
_CREDENTIAL_FOLDERS = frozenset({".aws", ".azure", ".gnupg", ".kube", ".lambda_cloud", ".runpod", ".secrets", ".ssh"})
#: A data file that is named after a secret, such as `vast_api_key` or `secrets.toml`, but not `secrets.py`. A language
#: model's `tokens.txt` and a table of `keys.json` do not match.
_SECRET_DATA_FILE = re.compile(
    r"(?:(?:.*[._-])?(?:secrets?|credentials?|passwords?|token|api[_-]?keys?)(?:\.(?:txt|json|toml|ya?ml|ini|cfg|conf))?"
    r"|.*[_-]key(?:\.txt)?)"
)
#: Results have such names too, as in `loss_per_token.json` and `answer_key.txt`.
_AMBIGUOUS_NAME = re.compile(r"(?!.*(?:secret|credential|password|api[_-]?key)).*(?:token|key)(?:\.\w+)?")
_LONG_WORD = re.compile(rb"[\w+/-]{16,}")
_ENVIRONMENT_FILE, _CREDENTIAL_FILE = (
    re.compile("|".join(map(fnmatch.translate, patterns))) for patterns in (_ENVIRONMENT_FILES, _CREDENTIAL_FILES)
)
#: File name components that indicate a template without real values, as in `.env.example`.
_TEMPLATE_MARKS = frozenset({"example", "sample", "template", "dist"})
_CHUNK_BYTES, _OVERLAP_BYTES = 1024 * 1024, 4096
#: No pattern matches a shorter text, such as the single number that is the result of many lines of a sweep.
_SHORTEST_SECRET_BYTES = len("://:12345678@")
_READ_BY_OTHERS = 0o044


def detect_secret_in_file(root: Path, path: str) -> str:
    """Return why the file at `path` below `root` looks like a credential, or "" if it does not. Raises OSError."""
    if (root / path).is_symlink():
        return ""  # Only the link is packed, not its target.
    with (root / path).open("rb") as content:
        return detect_secret(path, content)


def detect_secret(path: str, content: IO[bytes]) -> str:
    """Return why a file looks like a credential, or "" if it does not. The reason never quotes the content."""
    return _detect_secret_by_name(path) or _detect_secret_by_content(path, content, is_single_word_secret=True)


def detect_secret_in_result(path: str, content: bytes) -> str:
    """Like `detect_secret`, but a random word or an ambiguous name alone is no evidence.

    Both are common among a command's results, and an omitted result is lost, whereas a refused upload can be repeated.
    """
    is_ambiguous = _AMBIGUOUS_NAME.fullmatch(path.rpartition("/")[2].lower())
    is_name_evidence = not is_ambiguous or any(_looks_random(word[0]) for word in _LONG_WORD.finditer(content))
    reason = _detect_secret_by_name(path, is_data_file_secret=is_name_evidence)
    return reason or _detect_secret_by_content(path, io.BytesIO(content), is_single_word_secret=False)


def _detect_secret_by_name(path: str, *, is_data_file_secret: bool = True) -> str:
    *folders, name = path.lower().split("/")
    if _TEMPLATE_MARKS.intersection(re.split(r"[._-]", name)):
        return ""
    if ".env" in folders or _ENVIRONMENT_FILE.match(name):
        return "is an environment file"
    is_secret_data_file = is_data_file_secret and _SECRET_DATA_FILE.fullmatch(name)
    if _CREDENTIAL_FOLDERS.intersection(folders) or _CREDENTIAL_FILE.match(name) or is_secret_data_file:
        return "has the name of a credentials file"
    return ""


def _detect_secret_by_content(path: str, content: IO[bytes], *, is_single_word_secret: bool) -> str:
    chunk = content.read(_CHUNK_BYTES)
    is_utf16 = chunk.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    is_text = is_utf16 or b"\0" not in chunk
    chunk = chunk[2:] if is_utf16 else chunk.removeprefix(codecs.BOM_UTF8)
    text, line_number = b"", 1
    while chunk:
        line_number += text[:-_OVERLAP_BYTES].count(b"\n") if is_text else 0
        text = text[-_OVERLAP_BYTES:] + (chunk.replace(b"\0", b"") if is_utf16 else chunk)
        for kind, offset in _find_secrets(text, is_text=is_text):
            line_number += text.count(b"\n", 0, offset)
            return f"contains {kind} in line {line_number}" if is_text else f"contains {kind}"
        chunk = content.read(_CHUNK_BYTES)
    word = is_single_word_secret and _SINGLE_WORD.fullmatch(text)
    if word and _looks_random(word["value"]) and not _DIGEST_FILE_NAME.search(PurePosixPath(path.lower()).name):
        return "contains only one random word, like a key"
    return ""


def _find_secrets(text: bytes, *, is_text: bool) -> Iterator[tuple[str, int]]:
    """Yield the kind and the offset of each secret."""
    if len(text) < _SHORTEST_SECRET_BYTES:
        return
    for kind, pattern in _KEY_PATTERNS:
        yield from ((kind, match.start()) for match in pattern.finditer(text))
    if not is_text:
        return
    for service, pattern in _SERVICE_PATTERNS:
        for match in pattern.finditer(text):
            # A prefix also occurs by chance inside other data, such as a Base64 image in a notebook.
            starts_word = not re.fullmatch(rb"[A-Za-z0-9+]", text[match.start() - 1 : match.start()])
            if starts_word and not _PLACEHOLDER.search(match[0]):
                yield f"a token for {service}", match.start()
    searches = (
        ("a URL with a password", text, (_URL_PASSWORD,)),
        ("a key, token or password", text, _KEY_VARIABLES),
        ("a key, token or password", text.lower(), _SECRET_ASSIGNMENTS),
    )
    for kind, searched_text, patterns in searches:
        for pattern in patterns:
            for match in pattern.finditer(searched_text):
                if _looks_random(text[match.start("value") : match.end("value")]):
                    yield kind, match.start()


def _looks_random(value: bytes) -> bool:
    """Tell a generated secret from a name, a path or a number, in which letters and digits rarely alternate."""
    if value.startswith((b"0x", b"0X")) and len(value) <= len("0x") + len("0123456789abcdefULL"):
        return False  # A 64-bit constant, such as a Zobrist key.
    changes = re.findall(rb"[0-9](?=[A-Za-z])|[A-Za-z](?=[0-9])|[A-Z]{2}(?=[a-z][A-Z])|[a-z](?=[A-Z]{2})", value)
    return len(changes) >= 3 and not _PLACEHOLDER.search(value)


def find_owner_only_files(root: Path, paths: Sequence[str]) -> set[str]:
    """Return the files that only their owner can read, unless such permissions are the default, as with umask 077."""
    umask = os.umask(0o077)
    os.umask(umask)
    private = {path for path in paths if not (root / path).lstat().st_mode & _READ_BY_OTHERS}
    is_default = umask & _READ_BY_OTHERS == _READ_BY_OTHERS or len(private) > len(paths) / 2
    return set() if is_default else private
