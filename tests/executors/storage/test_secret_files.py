"""Credentials are recognized whatever their file is called, and ordinary code and data are not mistaken for them."""

from __future__ import annotations

import base64
import io
import json
import random
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

from executors.storage.secret_files import detect_secret, detect_secret_in_file
from ringrift_cluster.security.join_value import JoinValue, VoterJoinValue
from ringrift_cluster.security.secret_text import PREFIX

PEM, Format = serialization.Encoding.PEM, serialization.PrivateFormat
PRIVATE = ed25519.Ed25519PrivateKey.from_private_bytes(bytes(range(32)))
KEY = PRIVATE.private_bytes(PEM, Format.PKCS8, serialization.NoEncryption()).decode()
HEX = random.Random(1).randbytes(20).hex()
BASE64 = base64.urlsafe_b64encode(random.Random(1).randbytes(32)).decode().rstrip("=")
TOKEN = PREFIX + BASE64
REPOSITORY = Path(__file__).parents[3]


def detect(content: str | bytes, name: str = "notes.txt") -> str:
    return detect_secret(name, io.BytesIO(content.encode() if isinstance(content, str) else content))


def test_keys_are_recognized_in_their_usual_forms() -> None:
    encrypted = rsa.generate_private_key(65537, 1024).private_bytes(
        PEM, Format.TraditionalOpenSSL, serialization.BestAvailableEncryption(b"password")
    )
    for content in (
        encrypted,
        PRIVATE.private_bytes(PEM, Format.OpenSSH, serialization.NoEncryption()),
        json.dumps({"private_key": KEY}),
        KEY.replace("\n", "\r\n    "),
        b"\0binary" + KEY.encode(),
        *(b" " * ((1 << 20) - offset) + secret.encode() for offset in (2, 30) for secret in (KEY, TOKEN)),
    ):
        assert detect(content), content[-200:]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    "text",
    [
        f"run --token {TOKEN}",
        "start with " + JoinValue({"a": "a:8770"}, "certificate", TOKEN).encode(),
        "start with " + VoterJoinValue(("a",), "certificate", "key", TOKEN).encode(),
        f"{HEX}\r\n",
        f"{BASE64}=\n",
        f"export VAST_KEY={HEX}",
        f'os.environ["WANDB_API_KEY"] = "{HEX}"',
        f'api_key: str = "{HEX}"',
        f'wandb.login(key="{HEX}")',
        f"wandb login {HEX}",
        f'{{"clientSecret": "{BASE64}"}}',
        f"[store]\nsecret_access_key = {BASE64}\n",
        f"//registry.test/:_authToken={HEX}",
        f"db:\n  password: {BASE64[:16]}\n",
        f"url = https://me:{HEX}@git.test/engine.git",
        "id " + "AKIA" + "QWERTYUIOPASDFGH",
        "login('hf_" + "aB" * 17 + "')",
        f"clone with ghp_{HEX[:36]}",
    ],
    ids=range(18),
)
def test_a_secret_is_recognized_under_any_name(text: str, encoding: str) -> None:
    reason = detect(text.encode(encoding))
    assert reason
    assert not any(secret[:12] in reason for secret in (HEX, BASE64))


def test_the_reason_has_the_line_of_the_secret() -> None:
    assert "700001" in detect("a\n" * 700_000 + TOKEN).split()


@pytest.mark.parametrize(
    "name", [".env.local", "sub/.envrc", "a.join", ".ssh/config", "HF_TOKEN", "passwords.txt", "conf/secrets.yaml"]
)
def test_a_file_whose_secret_may_be_any_text_is_recognized_by_its_name(name: str) -> None:
    assert detect("hunter2", name)


def test_ordinary_files_are_not_credentials() -> None:
    for name in ("tokens.py", "secrets.py", "api_key.py", "token.h", "tokens.txt", "tokenizer.json", ".env.example"):
        assert not detect("x", name), name
    for name in ("REVISION", "net.sha256", ".git-blame-ignore-revs"):
        assert not detect(HEX, name), name
    for content in (
        PRIVATE.public_key().public_bytes(PEM, serialization.PublicFormat.SubjectPublicKeyInfo),
        f'if line == "{KEY.splitlines()[0]}":\n    return parse(line)',
        f"def {PREFIX}{'plan_a_path_' * 4:.43}(): pass  # {PREFIX}...",
        "key = 0x9D39247E33776D41\nSIDE_KEY=0x9D39247E33776D41ULL",
        f'{{"key": "{HEX}", "commit": "{HEX}"}}',
        'api_key = os.environ["WANDB_API_KEY"]\ntoken = read_base64_token_from_utf8_file(path)',
        "export API_KEY=${API_KEY}\npassword: your-password-1a2b3c\nurl = https://me:${PASSWORD}@git.test",
        'publicKeyToken="1fc8b3b9a1e18e3b"',
        "AKIA" + "IOSFODNN7EXAMPLE",
        "rnbqkbnr/pppppppp/8/8/8/8/PPPPPPPP/RNBQKBNR w KQkq - 0 1",
        random.Random(2).randbytes(1 << 20),
        base64.b64encode(random.Random(2).randbytes(1 << 20)),
    ):
        assert not detect(content), content[:200]


@pytest.mark.parametrize("directory", ["examples", "ringrift_cluster/deploy"])
def test_the_bundled_projects_have_no_credentials(directory: str) -> None:
    root = REPOSITORY / directory
    paths = [str(file.relative_to(root)) for file in root.rglob("*") if file.is_file()]
    assert paths
    assert [path for path in paths if detect_secret_in_file(root, path)] == []
