"""Credentials and untracked files are not packed, and ordinary projects are not blocked."""

from __future__ import annotations

import base64
import gzip
import os
import random
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
import unicodedata
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519

from ringrift_cluster.projects import (
    checkout_files,
    code_versions,
    game_modules,
    git_revisions,
    manifest,
    packing_rules,
)
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.security.secret_text import PREFIX
from tests.support.checkouts import FILE, PROGRAMS, git, write
from tests.support.messages import raises_with

pytestmark = pytest.mark.system

PEM, Format = serialization.Encoding.PEM, serialization.PrivateFormat
PRIVATE = ed25519.Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
KEY = PRIVATE.private_bytes(PEM, Format.PKCS8, serialization.NoEncryption()).decode()
TOKEN = PREFIX + base64.urlsafe_b64encode(random.Random(1).randbytes(32)).decode().rstrip("=")
PLANTED = (
    *(".env", ".netrc", ".aws/credentials", "kaggle.json", "credentials.json", "secrets.toml", ".npmrc"),
    *("wandb_key.txt", "rclone.conf", "ringrift-secret", "new-root-token", "vast_api_key"),
)
PLANTED_TEXT = "KEY=0123456789abcdef0123456789abcdef\n"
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


def refuse(root: Path) -> str:
    """Return the error with which packing fails."""
    with pytest.raises(BadProject) as refusal:
        pack(root)
    return str(refusal.value)


def list_suggested_lines(error: str) -> list[str]:
    return [line for line in error.splitlines() if line.startswith("  /")]


def test_untracked_files_are_left_out_and_named(checkout: Path) -> None:
    write(checkout, *PLANTED, text=PLANTED_TEXT)
    write(checkout, "new.py", "zoo.py", *(f"data/{number}" for number in range(50)))
    write(checkout, "env/pyvenv.cfg", "env/lib/a.py", "sub/conda/conda-meta/history")
    packed, notes = pack(checkout)
    assert packed == set()
    for path in (*(path.partition("/")[0] for path in PLANTED), "new.py", "zoo.py", "data/", "sub/conda"):
        assert path in notes


@pytest.mark.parametrize("umask", [0o022, 0o077])
@pytest.mark.parametrize("place", ["tracked", "nothing tracked", "no repository"])
def test_credentials_are_refused_with_the_lines_that_resolve_the_refusal(
    checkout: Path, place: str, umask: int
) -> None:
    os.umask(umask)
    write(checkout, *PLANTED, "odd [1]*.txt", "#notes", text=PLANTED_TEXT)
    write(checkout, "tests/tls/server.key", text=KEY)
    write(checkout, "tokens.py", "secrets.py", ".env.example", "sub/kaggle.json.md")
    git(checkout, "add", "-A")
    if place != "tracked":
        shutil.rmtree(checkout / ".git")
    if place == "nothing tracked":
        git(checkout, "init", "-q")
    credentials = {*PLANTED, "odd [1]*.txt", "#notes", "tests/tls/server.key"}
    ordinary = {"tokens.py", "secrets.py", ".env.example", "sub/kaggle.json.md"}
    error = refuse(checkout)
    assert not (checkout.parent / "project.tar.gz").exists()
    assert all(path in error for path in credentials)
    assert PLANTED_TEXT.strip().removeprefix("KEY=") not in error
    lines = list_suggested_lines(error)
    write(checkout, packing_rules.FILE, text="\n".join(lines))
    assert pack(checkout)[0] == ordinary
    write(checkout, packing_rules.FILE, text="\n".join(f"!{line.strip()}" for line in lines))
    assert pack(checkout)[0] == ordinary | credentials


def test_forcing_a_directory_does_not_approve_its_credentials(checkout: Path) -> None:
    write(checkout, "data/book", "data/.env")
    write(checkout, packing_rules.FILE, text="!data/")
    assert list_suggested_lines(refuse(checkout)) == ["  /data/.env"]
    write(checkout, packing_rules.FILE, text="!data/**")
    assert list_suggested_lines(refuse(checkout)) == ["  /data/.env"]
    write(checkout, packing_rules.FILE, text="!data/\n/data/.env")
    assert pack(checkout)[0] == {"data/book"}
    write(checkout, packing_rules.FILE, text="!data/\n!data/*.env")
    assert pack(checkout)[0] == {"data/book", "data/.env"}


def test_a_credential_in_a_submodule_is_refused(checkout: Path, tmp_path: Path) -> None:
    write(tmp_path, "library/start.sh", text=f"export RINGRIFT_AUTH_TOKEN={TOKEN}\n")
    for command in (("init", "-q"), ("add", "-A"), ("commit", "-qm", "1")):
        git(tmp_path / "library", *command)
    git(checkout, "submodule", "add", "-q", str(tmp_path / "library"), "lib")
    assert list_suggested_lines(refuse(checkout)) == ["  /lib/start.sh"]


def test_a_link_does_not_bring_its_target_along(checkout: Path, tmp_path: Path) -> None:
    write(tmp_path, "outside/key", "othello/local", text=PLANTED_TEXT)
    for name, target in {"a": "../outside/key", "b": "../outside", "c": "local"}.items():
        (checkout / name).symlink_to(target)
    git(checkout, "add", "a", "b", "c")
    write(checkout, packing_rules.FILE, text="!a\n!b\n!b/*")
    assert pack(checkout)[0] == {"c"}
    assert PLANTED_TEXT.encode() not in gzip.decompress((tmp_path / "project.tar.gz").read_bytes())


def test_the_ignore_file_of_the_working_directory_decides_about_an_old_commit(checkout: Path, tmp_path: Path) -> None:
    write(checkout, "tests/server.key", text=KEY)
    git(checkout, "add", "-A")
    git(checkout, "commit", "-qm", "1")

    def pack_head() -> set[str]:
        place = Path(tempfile.mkdtemp(dir=tmp_path))
        packed = git_revisions.pack_commit(manifest.load_project(checkout, ""), git(checkout, "rev-parse", "@"), place)
        with tarfile.open(packed.file) as tar:
            return set(tar.getnames()) - CODE

    with raises_with(BadProject, "tests/server.key", str(checkout / packing_rules.FILE)):
        pack_head()
    write(checkout, packing_rules.FILE, text="/tests/server.key")
    assert pack_head() == set()
    write(checkout, packing_rules.FILE, text="!/tests/server.key")
    assert pack_head() == {"tests/server.key"}


@pytest.mark.parametrize("module", ["game", "game/rules.py"])
def test_a_game_module_with_a_credential_is_refused(tmp_path: Path, module: str) -> None:
    write(tmp_path, "game/rules.py", text=f"TOKEN = {TOKEN!r}")
    with raises_with(BadProject, "rules.py"):
        game_modules.pack_game_module(tmp_path / module, tmp_path)
    write(tmp_path, f"game/{packing_rules.FILE}", text="!/rules.py")
    assert game_modules.pack_game_module(tmp_path / module, tmp_path).file.exists()


def test_a_script_that_a_stage_runs_must_be_tracked(checkout: Path) -> None:
    git(checkout, "rm", "-q", "--cached", "play.py", "train.py", manifest.FILE)
    write(checkout, "rules.py", "model.pt")
    error = refuse(checkout)
    assert "rules.py" in error
    subprocess.run(error.split("`")[1], shell=True, check=True)
    assert pack(checkout)[0] == set()


@pytest.mark.parametrize("is_link", [False, True])
def test_the_packed_manifest_has_everything_but_the_env_values(checkout: Path, tmp_path: Path, is_link: bool) -> None:
    options = r"""params = { "a b" = "\"ü😀\\ \n\u007f", big = 1e22, on = true, temperature = 0.5 }"""
    text = FILE.replace("params = { temperature = 0.5 }", options + '\nenv = { A = "first-value" }')
    text += f"[training.env]\nAPI_KEY = {TOKEN!r} # was: second-value\n"
    if is_link:
        (checkout / manifest.FILE).unlink()
        (checkout / manifest.FILE).symlink_to("real.toml")
    (checkout / manifest.FILE).write_text(text, "utf-8")
    git(checkout, "add", "-A")
    project = manifest.load_project(checkout, "")
    packed = code_versions.pack_project(project, tmp_path)
    archive = gzip.decompress(packed.file.read_bytes())
    assert not any(value.encode() in archive for value in ("first-value", "second-value", TOKEN))
    expected = tomllib.loads(text)
    del expected["selfplay"]["env"], expected["training"]["env"]
    (tmp_path / "copy").mkdir()
    copy = code_versions.unpack_project(project, packed, tmp_path / "copy")
    assert tomllib.loads((copy.checkout / manifest.FILE).read_text("utf-8")) == expected
    assert copy.stages[1].program.env == {"A": "first-value"}
    (checkout / manifest.FILE).write_text(text.replace("first-value", "third-value"), "utf-8")
    assert code_versions.pack_project(project, tmp_path).version.digest != packed.version.digest


def test_a_secret_elsewhere_in_the_manifest_is_refused(checkout: Path) -> None:
    write(checkout, manifest.FILE, text=FILE.replace("match.py", f"match.py {TOKEN}"))
    assert manifest.FILE in refuse(checkout)


def test_an_environment_is_recognized_when_git_ignores_its_marker(checkout: Path) -> None:
    git(checkout, "rm", "-rq", "--cached", ".")
    write(checkout, ".git/info/exclude", text="pyvenv.cfg")
    write(checkout, "py/pyvenv.cfg", "py/bin/activate", "env/board.py")
    assert pack(checkout)[0] == {"env/board.py"}


def test_a_tracked_environment_is_packed_with_a_notice(checkout: Path) -> None:
    write(checkout, "tools/pyvenv.cfg")
    git(checkout, "add", "-A")
    packed, notes = pack(checkout)
    assert packed == {"tools/pyvenv.cfg"}
    assert "tools" in notes


def test_permissions_count_only_for_an_untracked_file_among_readable_ones(checkout: Path) -> None:
    (checkout / "play.py").chmod(0o600)
    assert pack(checkout)[0] == set()
    shutil.rmtree(checkout / ".git")
    assert list_suggested_lines(refuse(checkout)) == ["  /play.py"]
    os.umask(0o077)
    assert pack(checkout)[0] == set()
    os.umask(0o022)
    for name in CODE:
        (checkout / name).chmod(0o600)
    assert pack(checkout)[0] == set()


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_ignore_file_leaves_out_and_forces_files(checkout: Path, encoding: str) -> None:
    write(checkout, ".git/info/exclude", text="data/")
    write(
        checkout, "data/books/a", "data/b", "game.env", "a.log", "sub/b.log", "sub/notes", "notes", "x.tmp", "s/y.tmp"
    )
    git(checkout, "add", "-A")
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
