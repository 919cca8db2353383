"""Secrets and virtual environments are never packed unnoticed, and ordinary projects are not blocked."""

from __future__ import annotations

import base64
import json
import os
import random
import shutil
import subprocess
import sys
import tarfile
import unicodedata
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

from ringrift_cluster.projects import checkout_files, code_versions, manifest, packing_rules, secret_files
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.security.secret_text import PREFIX
from tests.support.checkouts import FILE, PROGRAMS, git, write
from tests.support.messages import raises_with

pytestmark = pytest.mark.system

PEM, Format = serialization.Encoding.PEM, serialization.PrivateFormat
PRIVATE = ed25519.Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
KEY = PRIVATE.private_bytes(PEM, Format.PKCS8, serialization.NoEncryption()).decode()
TOKEN = PREFIX + base64.urlsafe_b64encode(random.Random(1).randbytes(32)).decode().rstrip("=")
CODE = {*PROGRAMS, manifest.FILE}


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    root = tmp_path / "othello"
    for name, text in {**PROGRAMS, manifest.FILE: FILE}.items():
        write(root, name, text=text)
    git(root, "init", "-q")
    git(root, "add", "-A")
    return root


def pack(root: Path) -> tuple[set[str], str]:
    """Return the packed paths other than the project's code, and the notes."""
    packed = code_versions.pack_project(manifest.load_project(root, ""), root.parent)
    with tarfile.open(packed.file) as tar:
        names = set(tar.getnames())
    assert names >= CODE
    return names - CODE - {packing_rules.FILE}, "\n".join(packed.notes)


@pytest.mark.parametrize("with_git", [True, False])
def test_untracked_secrets_and_environments_are_left_out_and_named(checkout: Path, with_git: bool) -> None:
    if not with_git:
        shutil.rmtree(checkout / ".git")
    by_name = (".env", ".env.local", "programs.env", "sub/.envrc", ".netrc", "gpus.join", ".aws/credentials")
    write(checkout, *by_name, "passwords.txt", "new.py", ".env.example")
    (checkout / "passwords.txt").chmod(0o600)
    write(checkout, "certs/ca.key", "tests/mine.pem", text=KEY)
    write(checkout, "start.sh", text=f"export RINGRIFT_TOKEN={TOKEN}\n")
    write(checkout, "env/pyvenv.cfg", "env/lib/a.py", ".venv311/pyvenv.cfg", "sub/conda/conda-meta/history")
    packed, notes = pack(checkout)
    assert packed == {"new.py", ".env.example"}
    for path in (*by_name, "passwords.txt", "certs/ca.key", "tests/mine.pem", "start.sh", ".venv311", "sub/conda"):
        assert path in notes
    assert ("new.py" in notes) == with_git
    assert TOKEN not in notes


def test_an_environment_is_recognized_when_git_ignores_its_marker(checkout: Path) -> None:
    write(checkout, ".git/info/exclude", text="pyvenv.cfg")
    write(checkout, "py/pyvenv.cfg", "py/bin/activate", "env/board.py")
    assert pack(checkout)[0] == {"env/board.py"}


@pytest.mark.parametrize("secret", [KEY, TOKEN], ids=["key", "token"])
def test_a_tracked_key_or_token_is_refused_until_the_user_decides(checkout: Path, secret: str) -> None:
    write(checkout, "deploy/secret", text=secret)
    git(checkout, "add", "-A")
    with pytest.raises(BadProject, match="deploy/secret"):
        pack(checkout)
    write(checkout, packing_rules.FILE, text="deploy/")
    assert pack(checkout)[0] == set()
    write(checkout, packing_rules.FILE, text="deploy/\n!deploy/secret")
    packed, notes = pack(checkout)
    assert packed == {"deploy/secret"}
    assert "deploy/secret" in notes


def test_tracked_fixtures_and_environment_files_are_packed_with_a_notice(checkout: Path) -> None:
    write(checkout, "tests/tls/server.key", text=KEY)
    write(checkout, ".env", "tools/pyvenv.cfg", ".env.example")
    git(checkout, "add", "-A")
    (checkout / "play.py").chmod(0o600)
    packed, notes = pack(checkout)
    assert packed == {"tests/tls/server.key", ".env", "tools/pyvenv.cfg", ".env.example"}
    assert all(name in notes for name in ("tests/tls/server.key", ".env", "tools"))
    assert not any(name in notes for name in (".env.example", "play.py"))


def test_permissions_mean_nothing_where_private_files_are_the_default(checkout: Path) -> None:
    os.umask(0o077)
    write(checkout, "new.py")
    write(checkout, "ca.key", text=KEY)
    assert pack(checkout)[0] == {"new.py"}
    os.umask(0o022)
    assert pack(checkout)[0] == set()
    for name in CODE:
        (checkout / name).chmod(0o600)
    assert pack(checkout)[0] == {"new.py"}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_ignore_file_leaves_out_and_forces_files(checkout: Path, encoding: str) -> None:
    write(checkout, ".git/info/exclude", text="data/")
    write(
        checkout, "data/books/a", "data/b", "game.env", "a.log", "sub/b.log", "sub/notes", "notes", "x.tmp", "s/y.tmp"
    )
    lines = ("# comment", "", "*.log ", "/notes", "**/*.tmp", "!data/books/", "!/*.env", "!absent")
    (checkout / packing_rules.FILE).write_text("\r\n".join(lines), encoding)
    assert pack(checkout)[0] == {"data/books/a", "game.env", "sub/notes"}


@pytest.mark.parametrize(("form", "locale"), [("NFD", "C.UTF-8"), ("NFC", "C")])
def test_non_ascii_patterns_match_in_any_locale_and_normal_form(tmp_path: Path, form: str, locale: str) -> None:
    write(tmp_path, "play.py", *(unicodedata.normalize(form, name) for name in ("größe/left-out", "größe/forced")))
    (tmp_path / packing_rules.FILE).write_text(".*\ngröße/\n!größe/forced", "utf-8")
    program = (
        "import sys, pathlib; from ringrift_cluster.projects import checkout_files\n"
        "files = checkout_files.list_files_to_pack(pathlib.Path(sys.argv[1]))\n"
        "print(*(path.rpartition('/')[2] for path in files.paths))"
    )
    env = {**os.environ, "LC_ALL": locale, "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    packed = subprocess.check_output([sys.executable, "-c", program, tmp_path], env=env, text=True)
    assert set(packed.split()) == {"play.py", "forced"}


def test_a_forced_file_that_git_ignores_makes_the_version_differ_from_its_commit(checkout: Path) -> None:
    write(checkout, ".gitignore", text="book")
    write(checkout, packing_rules.FILE, text="!book")
    git(checkout, "add", "-A")
    git(checkout, "commit", "-qm", "1")
    assert checkout_files.list_files_to_pack(checkout).clean
    write(checkout, "book")
    assert not checkout_files.list_files_to_pack(checkout).clean


@pytest.mark.parametrize("line", ["!../key", "!", "/", "!a**"])
def test_an_invalid_line_is_refused(checkout: Path, line: str) -> None:
    write(checkout, packing_rules.FILE, text=f"*.log\n{line}")
    with raises_with(BadProject, 2, line, packing_rules.FILE):
        pack(checkout)


def test_keys_are_recognized_in_their_usual_forms(tmp_path: Path) -> None:
    encrypted = rsa.generate_private_key(65537, 1024).private_bytes(
        PEM, Format.TraditionalOpenSSL, serialization.BestAvailableEncryption(b"password")
    )
    file = tmp_path / "file"
    for content in (
        encrypted,
        PRIVATE.private_bytes(PEM, Format.OpenSSH, serialization.NoEncryption()),
        json.dumps({"private_key": KEY}).encode(),
        KEY.replace("\n", "\r\n    ").encode(),
        KEY.encode("utf-16"),
        TOKEN.encode("utf-16"),
        *(b" " * ((1 << 20) - offset) + secret.encode() for offset in (2, 30) for secret in (KEY, TOKEN)),
    ):
        file.write_bytes(content)
        assert secret_files.detect_secret_by_content(file), content[-200:]
    for content in (
        PRIVATE.public_key().public_bytes(PEM, serialization.PublicFormat.SubjectPublicKeyInfo),
        f'if line == "{KEY.splitlines()[0]}":\n    return parse(line)'.encode(),
        f"def {PREFIX}{'plan_a_path_' * 4:.43}(): pass  # {PREFIX}...".encode(),
        random.Random(2).randbytes(1 << 20),
    ):
        file.write_bytes(content)
        assert not secret_files.detect_secret_by_content(file), content[:200]
